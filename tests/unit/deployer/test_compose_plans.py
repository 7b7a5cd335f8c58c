"""The plans of `up`, `down` and `rollback`, and their guard of the data, on hosts in memory."""

import cProfile
import json
import pstats
from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from tests.unit.deployer.memory_hosts import SITE, Killed, MemoryWorld, service
from weave.deployer.compose.data.data_guard import compare_writable_files
from weave.deployer.compose.planning.health import Goal, Verdict, evaluate
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import MISSING, Container, HostState, Record
from weave.errors import EnvironmentFailure, LocalError, WeaveError

DB, WEB = service("rows:/data"), service()
STORE = service(image="store")
AFTER_JOB = {"migrate": {"condition": "service_completed_successfully"}}
AFTER_DB = {"db": {"condition": "service_started"}}


@pytest.fixture
def memory() -> MemoryWorld:
    return MemoryWorld()


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    ("before", "after", "message"),
    [
        (DB, {"a": {"db": service("other:/data")}}, "would mount other at /data, but its data is in rows"),
        (DB, {"a": {"db": service("rows:/db")}}, "would mount nothing at /data"),
        (DB, {"a": {"db": WEB}}, "would mount nothing at /data"),
        (DB, {"a": {"db": STORE}}, "would mount nothing at /data"),
        (STORE, {"a": {"db": DB}}, "would mount rows at /data, but its data is in 0000"),
        (DB, {"a": {}, "b": {"db": DB}}, "db would start on b without its data, which is on a in rows"),
        (DB, {"a": {"db": DB}, "b": {"db": DB}}, "db would start on b without its data"),
        (DB, {"b": {"db": DB}}, "which is on a in rows"),
        (STORE, {"a": {}, "b": {"db": STORE}}, "which is on a in 0000"),
        (service("./d:/data"), {"a": {}, "b": {"new": service("./d:/data")}}, "which is on a in /srv/shop/d"),
        (DB, {"a": {"db": DB}, "b": {"new": service("rows:/x:ro")}}, "db on a and new on b would not share rows"),
    ],
)
def test_a_service_leaves_its_data_only_with_force(
    memory: MemoryWorld, before: dict, after: dict, message: str, is_down: bool
) -> None:
    memory.up({"a": {"db": before}})
    if is_down:
        memory.down("a")
    with pytest.raises(LocalError, match=message):
        memory.up(after)
    assert memory.events == []
    memory.up(after, force=True)
    assert memory.up(after) == []


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize(
    ("before", "after"),
    [
        (DB, service("rows:/data", "more:/more", image="new")),
        (service("./d:/data"), service("/srv/shop/d:/data")),
        (STORE, service(image="store", user="new")),
        (STORE, service(image="store2")),
    ],
)
def test_a_service_that_keeps_its_data_needs_no_force(memory: MemoryWorld, before, after, is_down: bool) -> None:
    memory.up({"a": {"db": before}})
    data = memory.hosts["a"].containers["db"].data["/data"]
    if is_down:
        memory.down("a")
    assert memory.up({"a": {"db": after}}) == ["a: start db"]
    assert (memory.hosts["a"].containers["db"].data["/data"], memory.up({"a": {"db": after}})) == (data, [])


@pytest.mark.parametrize("witness", ["operator", "other host"])
def test_a_rebuilt_host_needs_its_data_back(memory: MemoryWorld, witness: str) -> None:
    layout = {"a": {"db": DB}} | ({"b": {"web": WEB}} if witness == "other host" else {})
    memory.up(layout)
    memory.rebuild("a")
    if witness == "other host":
        memory.registry = {}
    with pytest.raises(LocalError, match="db has had data in rows on a, which is now missing"):
        memory.up(layout)
    memory.hosts["a"].disk["rows"] = 1
    assert memory.up(layout) == ["a: start db"]


def test_a_service_does_not_return_to_its_stale_data(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB, "web": WEB}, "b": {}})
    assert memory.up({"b": {"db": DB}, "a": {"web": WEB}}, force=True) == ["a: remove db", "b: start db"]
    with pytest.raises(LocalError, match="which is on b in rows"):
        memory.rollback("a", "b")


def test_a_skipped_host_may_have_the_data_of_a_new_service(memory: MemoryWorld) -> None:
    with pytest.raises(LocalError, match="may be on the skipped host b"):
        memory.up({"a": {"db": DB}, "b": {}}, skip="b")


def test_a_record_of_3_1_0_guards_its_data_and_its_other_hosts(memory: MemoryWorld) -> None:
    memory.hosts["a"].record = json.dumps(
        {"services": {"db": {"/data": "/srv/shop/d"}}, "hosts": ["a", "b"], "copied": []}
    )
    memory.hosts["a"].disk["/srv/shop/d"] = 1
    for services, message in (({"db": DB}, "its data is in /srv/shop/d"), ({"new": DB}, "may be on b")):
        with pytest.raises(LocalError, match=message):
            memory.up({"a": services})
    memory.up({"a": {"db": service("./d:/data")}})
    assert json.loads(memory.hosts["a"].record)["record"]["registry"]["a"][1] == [
        ["db", "/data", "./d", "started", True]
    ]


@pytest.mark.parametrize("operations", range(5))
def test_a_start_that_never_happened_left_no_data(memory: MemoryWorld, operations: int) -> None:
    memory.fault = (operations, Killed())
    with pytest.raises((Killed, EnvironmentFailure)):
        memory.up({"a": {"db": service("./rwos:/data", image="absent" if operations > 3 else "app")}})
    memory.fault = None
    assert memory.up({"a": {"db": DB}}) == ["a: start db"]


def test_force_with_a_service_concerns_only_that_service(memory: MemoryWorld) -> None:
    memory.up({"a": {"db": DB, "wiki": service("pages:/data", depends_on=AFTER_DB)}})
    changed = {"a": {"db": service("new:/data"), "wiki": service("empty:/data", depends_on=AFTER_DB)}}
    with pytest.raises(LocalError, match=r"add --force db$"):
        memory.up(changed, "wiki", force=True)
    assert memory.up(changed, "db", force=True) == ["a: start db"]
    with pytest.raises(LocalError, match=r"add --force wiki$"):
        memory.up(changed)


def test_a_failed_pull_stops_nothing(memory: MemoryWorld) -> None:
    memory.up({"a": {"web": WEB}, "b": {"db": DB}})
    with pytest.raises(EnvironmentFailure):
        memory.up({"a": {"web": service(image="new")}, "b": {"db": service("rows:/data", image="absent")}})
    assert memory.events == []


@pytest.mark.parametrize("job_host", ["a", "b"])
def test_a_job_runs_between_its_dependencies_and_its_dependants(memory: MemoryWorld, job_host: str) -> None:
    def deploy(version: str, job_image: str) -> list[str]:
        layout = {"a": {"web": service(image=version, depends_on=AFTER_JOB)}, "b": {"db": DB | {"image": version}}}
        layout[job_host]["migrate"] = service(image=job_image, depends_on=AFTER_DB)
        return memory.up(layout)

    deploy("1", "job")
    assert deploy("2", "job") == ["b: start db", f"{job_host}: start migrate", "a: start web"]
    assert deploy("2", "job") == []
    with pytest.raises(EnvironmentFailure, match="migrate has exited with status 1"):
        deploy("3", "crash")
    assert memory.images_of("web") == ["2"]


@pytest.mark.parametrize(("definition", "images"), [(WEB, ["app", "app"]), (DB, ["crash", "app"])])
def test_a_failure_stops_at_the_first_host_and_restores_only_a_service_without_data(
    memory: MemoryWorld, definition: dict, images: list[str]
) -> None:
    memory.up({host: {"web": definition} for host in "ab"})
    for _ in range(2):
        with pytest.raises(EnvironmentFailure, match=r"a: web has exited with status 1.*weave compose rollback"):
            memory.up({host: {"web": definition | {"image": "crash"}} for host in "ab"})
        assert ("a: logs web" in memory.events, memory.images_of("web")) == (True, images)
    memory.rollback("a", "b")
    assert memory.images_of("web") == ["app", "app"]


def test_a_site_keeps_its_container_if_the_successor_fails(memory: MemoryWorld) -> None:
    memory.up({"a": {"web": service(**SITE)}})
    serving = memory.hosts["a"].containers["web"]
    with pytest.raises(EnvironmentFailure, match="cannot replace web"):
        memory.up({"a": {"web": service(image="crash", **SITE)}})
    assert memory.hosts["a"].containers["web"] == serving


def test_a_rollback_undoes_the_last_change_despite_repetitions(memory: MemoryWorld) -> None:
    memory.up({"a": {"web": WEB}, "b": {"db": DB}})
    with pytest.raises(LocalError, match="no previous release"):
        memory.rollback("a", "b")
    for _ in range(2):
        memory.up({"a": {"web": service(image="new"), "added": WEB}, "b": {"db": DB}})
    assert (memory.rollback("a", "b"), memory.images_of("web")) == (["a: remove added", "a: start web"], ["app"])


def test_a_service_without_data_serves_until_its_new_host_does(memory: MemoryWorld) -> None:
    memory.up({"a": {"web": WEB}})
    assert memory.up({"a": {}, "b": {"web": WEB}}) == ["b: start web", "a: remove web"]


def test_the_plan_says_what_changes_and_why(memory: MemoryWorld) -> None:
    web = service(depends_on={"db": {"condition": "service_started", "restart": True}})
    memory.up({"a": {"db": DB, "web": web}, "b": {"other": WEB}})
    memory.up({"a": {"db": DB | {"user": "new"}, "web": web}, "b": {"other": WEB}})
    assert {"a: recreate db (user changed)", "a: recreate web (db is recreated)", "b: no change"} <= set(memory.output)


@pytest.mark.parametrize(
    ("deployed", "on_host", "local", "expected"),
    [
        ("old", "old", "new", (["./f"], [])),
        (None, MISSING, "new", (["./f"], [])),
        ("old", "written", "old", ([], [])),
        ("old", "new", "new", ([], [])),
        ("old", "written", "new", ([], ["./f"])),
        (None, "written", "new", ([], ["./f"])),
    ],
)
def test_a_writable_file_is_sent_only_over_the_deployed_content(deployed, on_host, local, expected) -> None:
    release = Release(facts={"web": {"files": {"./f": {"sha256": local}}}})
    state = HostState({}, "/srv", record=Record(files={"./f": deployed} if deployed else {}), contents={"./f": on_host})
    assert compare_writable_files(release, "web", state) == expected


@pytest.mark.parametrize(
    ("goal", "state", "verdict"),
    [
        (Goal.WORKING, {"uptime_s": 1}, Verdict()),
        (Goal.WORKING, {"uptime_s": 1, "health": "healthy"}, Verdict(is_ready=True)),
        (Goal.WORKING, {"uptime_s": 9, "health": "starting"}, Verdict()),
        (Goal.WORKING, {"readiness": {"Reason": "", "HasFailed": False, "IsStable": True}}, Verdict(is_ready=True)),
        (
            Goal.WORKING,
            {"readiness": {"Reason": "", "HasFailed": False, "IsStable": False}},
            Verdict(is_ready=True, needs_watch=True),
        ),
        (Goal.WORKING, {"readiness": {"Reason": "is not healthy", "HasFailed": False}}, Verdict()),
        (Goal.WORKING, {"readiness": {"Reason": "is deaf", "HasFailed": True}}, Verdict(failure="is deaf")),
        (Goal.WORKING, {"uptime_s": 9, "restarts": 1}, Verdict(failure="has crashed, and was restarted")),
        (Goal.WORKING, {"status": "exited"}, Verdict(failure="has exited with status 0")),
        (Goal.STARTED, {"status": "restarting"}, Verdict(is_ready=True)),
        (Goal.SETTLED, {"status": "restarting"}, Verdict(failure="is restarting", may_recover=True)),
        (Goal.SETTLED, {"status": "exited"}, Verdict(is_ready=True)),
        (Goal.HEALTHY, {"uptime_s": 9}, Verdict(failure="has no health check")),
        (Goal.COMPLETED, {"uptime_s": 9}, Verdict()),
    ],
)
def test_verdicts(goal: Goal, state: dict, verdict: Verdict) -> None:
    assert evaluate(Container("id", "web", **state), goal) == verdict


def test_the_work_of_a_plan_grows_linearly_with_the_services() -> None:
    def count_calls(count: int) -> int:
        services = {f"s{n}": service(f"v{n}:/v", f"./d{n}:/d", image=f"app{n // 2}") for n in range(count)}
        memory = MemoryWorld()
        with cProfile.Profile() as profile:
            memory.up({"a": services})
            memory.up({"a": services})
        calls = pstats.Stats(profile).stats.items()
        return sum(row[1] for (file, _, _), row in calls if "weave/deployer" in file)

    assert count_calls(100) < 12 * count_calls(10)


HOSTS = st.sampled_from("abc")
NAMES = st.sampled_from(["db", "wiki"])
MOUNTS = st.sampled_from([(), ("{}:/data",), ("./{}:/data",), ("{}:/other",), ("{}:/data", "./{}:/other")])
IMAGES = st.sampled_from(["app", "new", "store", "store2", "crash", "absent"])
FAULTS = st.none() | st.tuples(st.integers(0, 14), st.sampled_from([Killed(), EnvironmentFailure("lost")]))
ACTIONS = st.one_of(
    st.tuples(st.just("edit"), NAMES, st.sampled_from(["host"]), HOSTS),
    st.tuples(st.just("edit"), NAMES, st.sampled_from(["mounts"]), MOUNTS),
    st.tuples(st.just("edit"), NAMES, st.sampled_from(["image"]), IMAGES),
    st.tuples(st.just("up"), FAULTS, st.none()),
    st.tuples(st.just("up"), FAULTS, NAMES),
    st.tuples(st.sampled_from(["down", "rollback"]), FAULTS, st.none()),
    st.tuples(st.sampled_from(["rebuild", "prune"]), HOSTS),
)


@settings(max_examples=400, deadline=None)
@given(st.lists(ACTIONS, min_size=8, max_size=30))
@example([("up", (8, Killed()), None), ("rebuild", "a"), ("up", None, None)])
def test_no_service_ever_starts_without_its_data_unforced(actions: list[tuple]) -> None:
    """The data of a service is what its last start has mounted. `up` with a name is `up --force NAME`."""
    memory, data, forced = MemoryWorld(), {}, None
    files = {name: {"host": "a", "mounts": ("{}:/data",), "image": "app"} for name in ("db", "wiki")}

    def on_start(name: str, tokens: dict[str, int]) -> None:
        assert name == forced or data.get(name, {}).items() <= tokens.items()
        data[name] = tokens

    memory.on_start = on_start
    for action in actions:
        match action:
            case ("edit", name, key, value):
                files[name][key] = value
            case ("rebuild", host):
                memory.rebuild(host)
            case ("prune", host):  # docker rm, and docker volume prune
                memory.hosts[host].containers.clear()
                memory.hosts[host].disk.clear()
            case (command, fault, forced):
                memory.fault = fault
                layout = {host: {} for host in memory.hosts}
                for name, file in files.items():
                    layout[file["host"]][name] = service(*(m.format(name) for m in file["mounts"]), image=file["image"])
                with suppress(WeaveError, Killed):
                    if command == "up":
                        memory.up(layout, *filter(None, [forced]), force=bool(forced))
                    else:
                        getattr(memory, command)(*layout)
