"""Revisions, good releases and rollbacks, on hosts in memory."""

import random
from collections.abc import Callable
from contextlib import nullcontext, suppress
from copy import deepcopy
from dataclasses import replace

import pytest

from tests.unit.deployer.memory_hosts import Killed, MemoryWorld, build_release, service
from weave.deployer.compose.history import Outcome
from weave.deployer.compose.images.resolver import ImageRequest
from weave.deployer.compose.planning.preconditions import require_sources
from weave.deployer.compose.release import Release, parse_release
from weave.deployer.compose.state import HostState
from weave.errors import EnvironmentFailure, LocalError, WeaveError

AFTER_JOB = {"migrate": {"condition": "service_completed_successfully"}}
AFTER_WEB = {"web": {"condition": "service_started"}}
SHARED = [{"source": "shared"}]
SHARES_APP = {"volumes_from": ["app"], "depends_on": {"app": {"condition": "service_started"}}}


@pytest.fixture
def memory() -> MemoryWorld:
    return MemoryWorld()


def deploy(memory: MemoryWorld, *images: str, hosts: str = "a", **options: str) -> None:
    for image in images:
        memory.up({host: {"web": service(image=image)} for host in hosts}, **options)


def crash_in_the_check(memory: MemoryWorld, image: str) -> None:
    def crash() -> None:
        for host in memory.hosts.values():
            for name, container in host.containers.items():
                if container.image_id == image:
                    host.containers[name] = replace(container, status="exited", exit_code=1)

    memory.on_check = crash


def test_the_name_of_a_revision_never_changes() -> None:
    """The hosts store revisions, so another hash would recreate every container after an upgrade."""
    release = build_release({"web": service("rows:/data", configs=SHARED, labels={"a": "b"})}, "text")
    assert release.revision_of("web") == "5d1aa080b4f95cc182528b2db28ec3a0"


@pytest.mark.parametrize(
    ("keys", "is_equal"),
    [
        ({"scale": 2, "deploy": {"replicas": 2, "resources": {}}}, True),
        ({"x-note": "a", "pull_policy": "always", "profiles": ["tools"], "depends_on": {}}, True),
        ({"deploy": {"resources": {"limits": {"memory": "1"}}}}, False),
        ({"entrypoint": []}, False),
    ],
)
def test_a_revision_covers_only_what_a_container_has(keys: dict, is_equal: bool) -> None:
    first, second = (build_release({"web": service(**own)}).revision_of("web") for own in ({}, keys))
    assert (first == second) == is_equal


@pytest.mark.parametrize("section", ["volumes", "networks"])
def test_a_revision_covers_the_definitions_of_volumes_and_networks(section: str) -> None:
    old = build_release({"web": service("rows:/data", networks={"rows": None})})
    new = Release({**old.model, section: {"rows": {"name": "restored"}}}, old.facts)
    assert new.list_changes("web", old) == [{"volumes": "mount", "networks": "network"}[section]]


@pytest.mark.parametrize(("device", "is_refused"), [("./old", False), ("/srv/shop/old", False), ("/mnt/new", True)])
def test_other_options_of_an_existing_volume_are_refused(device: str, is_refused: bool) -> None:
    volume = {"name": "rows", "driver_opts": {"o": "bind", "device": device}}
    release = parse_release({"services": {"db": service("rows:/data")}, "volumes": {"rows": volume}}, {})
    existing = {"Driver": "local", "Options": {"o": "bind", "device": "/srv/shop/old"}}
    state = HostState({}, "/srv/shop", volume_definitions={"rows": existing})
    with pytest.raises(LocalError, match="give the volume a new `name`") if is_refused else nullcontext():
        require_sources("a", release, "db", state, {})


def test_a_shared_config_reaches_the_other_service_at_the_next_up(memory: MemoryWorld) -> None:
    layout = {"a": {"web": service(configs=SHARED), "worker": service(configs=SHARED)}}
    memory.up(layout)
    memory.config = "new"
    assert (memory.up(layout, "web"), memory.up(layout)) == (["a: start web"], ["a: start worker"])
    assert memory.rollback("a") == ["a: start worker"]
    assert [memory.hosts["a"].contents[name]["configs"][0]["content"] for name in layout["a"]] == ["new", ""]


def test_a_service_follows_the_owner_of_its_volumes(memory: MemoryWorld) -> None:
    for version in "12":
        layout = {"a": {"web": service(**SHARES_APP), "app": service(user=version)}}
        assert memory.up(layout) == ["a: start app", "a: start web"]
    del memory.hosts["a"].containers["app"]
    assert memory.up(layout) == ["a: start app", "a: start web"]


def test_a_service_follows_an_owner_that_has_returned_to_its_revision(memory: MemoryWorld) -> None:
    first, second = ({"a": {"web": service(**SHARES_APP), "app": service(user=version)}} for version in "12")
    memory.up(first)
    memory.up(second, "app")
    memory.up(first, "app")
    assert memory.up(first) == ["a: start web"]


def test_a_partial_up_after_a_failure_does_not_downgrade_the_database(memory: MemoryWorld) -> None:
    def layout(web: str) -> dict:
        return {"a": {"db": service("rows:/data"), "web": service(image=web)}}

    memory.up(layout("1"))
    memory.published["app"], memory.images = "17", ImageRequest(pulls=True)
    with pytest.raises(EnvironmentFailure):
        memory.up(layout("crash"))
    memory.images = ImageRequest()
    memory.up(layout("2"), "web")
    assert (memory.up(layout("2")), memory.images_of("db")) == ([], ["17"])


def test_a_late_crash_shows_its_log_and_is_restored_on_all_hosts(memory: MemoryWorld) -> None:
    deploy(memory, "good", hosts="ab")
    crash_in_the_check(memory, "late")
    with pytest.raises(EnvironmentFailure, match=r"web has exited.*a runs the previous.*b runs the.*release 1"):
        deploy(memory, "late", hosts="ab")
    assert ("a: logs web" in memory.events, memory.images_of("web")) == (True, ["good", "good"])
    assert [entry.outcome for entry in memory.history.values()] == [Outcome.GOOD, Outcome.FAILED]


def start_watching(memory: MemoryWorld, monkeypatch: pytest.MonkeyPatch) -> None:
    """Let each wait of the deployer end the watch of all containers. The image `late` crashes at that moment."""

    def sleep(_seconds: float) -> None:
        memory.events.append("watch")
        memory.young.clear()
        for host in memory.hosts.values():
            late = {name: row for name, row in host.containers.items() if row.image_id == "late"}
            host.containers |= {name: replace(row, status="exited", exit_code=1) for name, row in late.items()}

    memory.needs_watch = True
    memory.on_check = lambda: memory.events.append("check")
    monkeypatch.setattr("weave.deployer.compose.executor.time.sleep", sleep)


@pytest.mark.parametrize(
    ("second", "keys", "events"),
    [
        ("api", {}, ["a: start web", "b: start api", "check", "watch"]),
        ("web", {}, ["a: start web", "watch", "b: start web", "check", "watch"]),
        ("api", {"depends_on": AFTER_WEB}, ["a: start web", "watch", "b: start api", "check", "watch"]),
    ],
)
def test_a_watch_delays_only_dependants_and_the_next_replica(memory, monkeypatch, second, keys, events) -> None:
    memory.up({"a": {"web": service(image="1")}, "b": {second: service(image="1", **keys)}})
    start_watching(memory, monkeypatch)
    assert memory.up({"a": {"web": service(image="2")}, "b": {second: service(image="2", **keys)}}) == events


def test_all_services_that_crash_during_their_watch_are_restored(memory, monkeypatch) -> None:
    memory.up({"a": {"web": service(image="good")}, "b": {"api": service(image="good")}})
    start_watching(memory, monkeypatch)
    with pytest.raises(EnvironmentFailure, match=r"previous release of web again.*previous release of api again"):
        memory.up({"a": {"web": service(image="late")}, "b": {"api": service(image="late")}})
    assert (memory.images_of("web"), memory.images_of("api")) == (["good"], ["good"])


def test_a_host_keeps_five_good_releases_and_a_failed_one_displaces_none(memory: MemoryWorld) -> None:
    deploy(memory, *"123456")
    for user in "abcdefgh":
        with pytest.raises(EnvironmentFailure):
            memory.up({"a": {"web": service(image="crash", user=user)}})
    assert sorted(memory.hosts["a"].releases) == [*range(2, 7), *range(9, 15)]
    with pytest.raises(LocalError, match="no longer have release 1;"):
        memory.rollback("a", to=1)
    for number in (2, 6, 3):
        memory.rollback("a", to=number)
        assert (memory.images_of("web"), memory.rollback("a", to=number)) == ([str(number)], [])
    assert sorted(memory.hosts["a"].releases) == [2, 3, 4, 5, 6, 17]


def test_rejected_releases_do_not_displace_the_last_one_that_worked(memory: MemoryWorld) -> None:
    deploy(memory, "good")
    for image in "abcdefg":
        deploy(memory, image)
        memory.rollback("a")
        assert (memory.images_of("web"), memory.rollback("a")) == (["good"], [])


def test_a_rollback_completes_one_that_has_skipped_a_host(memory: MemoryWorld) -> None:
    deploy(memory, "old", "good", "bad", hosts="ab")
    assert (memory.rollback("a", "b", skip="b"), memory.rollback("a", "b")) == (["a: start web"], ["b: start web"])
    assert memory.images_of("web") == ["good", "good"]


def test_a_host_that_a_release_has_skipped_returns_to_what_it_ran_then(memory: MemoryWorld) -> None:
    deploy(memory, "1", hosts="ab")
    deploy(memory, "2", hosts="ab", skip="b")
    deploy(memory, "3", hosts="ab")
    memory.rollback("a", "b")
    assert memory.images_of("web") == ["2", "1"]


def test_services_roll_back_one_after_another(memory: MemoryWorld) -> None:
    for image in ("old", "good", "bad"):
        memory.up({"a": {"web": service(image=image), "api": service(image=image)}})
    assert [memory.rollback("a", selected=[name]) for name in ("web", "api")] == [["a: start web"], ["a: start api"]]
    assert (memory.images_of("web"), memory.images_of("api"), memory.rollback("a")) == (["good"], ["good"], [])


def test_a_rollback_after_a_failed_pull_changes_nothing(memory: MemoryWorld) -> None:
    deploy(memory, "old", "good")
    with pytest.raises(EnvironmentFailure, match="no such image"):
        deploy(memory, "absent")
    assert (memory.rollback("a"), memory.images_of("web")) == ([], ["good"])


def test_a_rollback_passes_over_an_equal_release(memory: MemoryWorld) -> None:
    deploy(memory, "old", "new")
    with pytest.raises(EnvironmentFailure):
        deploy(memory, "crash")
    deploy(memory, "new")
    assert (memory.rollback("a"), memory.rollback("a"), memory.images_of("web")) == (["a: start web"], [], ["old"])


def test_a_pull_without_a_change_adds_no_release(memory: MemoryWorld) -> None:
    memory.images = ImageRequest(pulls=True)
    deploy(memory, "1", "1", "1")
    assert list(memory.history) == [1]


@pytest.mark.parametrize("selected", [(), ("web",)])
def test_a_rollback_names_the_jobs_and_hooks_that_it_skips(memory: MemoryWorld, selected: tuple) -> None:
    for user in ("good", "bad"):
        web = service(user=user, depends_on=AFTER_JOB, pre_start=[{"command": ["migrate"]}])
        layout = {"a": {"web": web}, "b": {"migrate": service(image="job", user=user)}}
        assert memory.up(layout) == ["b: start migrate", "a: pre_start web", "a: start web"]
    assert memory.rollback("a", "b", selected=selected) == ["a: start web"]
    assert {"a: skip the pre_start of web", "b: skip the job migrate"} <= set(memory.output)
    assert memory.up(layout) == ["b: start migrate", "a: pre_start web", "a: start web"]


def test_a_job_that_a_rollback_has_skipped_stays_skipped(memory: MemoryWorld) -> None:
    def layout(user: str) -> dict:
        web, job = service(user=user, depends_on=AFTER_JOB), service(image="job", user=user)
        return {"a": {"web": web, "migrate": job, "other": service(user=user)}}

    memory.up(layout("good"))
    memory.up(layout("bad"))
    memory.rollback("a")
    memory.up(layout("new"), "other")
    memory.up(layout("new"))
    assert (memory.rollback("a"), "a: skip the job migrate" in memory.output) == (["a: start web"], True)


def test_a_restore_runs_no_old_hook(memory: MemoryWorld) -> None:
    hook = [{"command": ["migrate"]}]
    memory.up({"a": {"web": service(pre_start=hook)}})
    with pytest.raises(EnvironmentFailure, match="runs the previous release"):
        memory.up({"a": {"web": service(image="crash", pre_start=hook)}})
    assert memory.events == ["a: pre_start web", "a: start web", "a: logs web", "a: start web"]


def test_a_host_without_services_keeps_no_release(memory: MemoryWorld) -> None:
    deploy(memory, "1", hosts="ab")
    memory.up({"a": {"web": service(image="1")}, "b": {}})
    assert memory.hosts["b"].releases == {}
    with pytest.raises(LocalError, match=r"b no longer has release 1; .*weave compose up"):
        memory.rollback("a", "b")


def test_the_dry_run_prints_the_steps_that_the_command_then_runs(memory: MemoryWorld) -> None:
    deploy(memory, *"12345")
    layout = {"a": {"web": service(image="5", depends_on={"db": {"condition": "service_started"}}, user="new")}}
    layout["a"]["db"] = service(image="5")
    memory.dry_run = True
    assert memory.up(layout) == []
    planned, memory.dry_run = memory.output, False
    memory.up(layout)
    assert memory.output == planned
    assert [line.removeprefix("a: ") for line in planned] == [
        *("upload release 6", "create db", "recreate web (user changed)", "wait for web, db"),
        *("run weave check", "delete release 1, unused files and images"),
    ]


class Project:
    """The operator's files, which a seed edits at random, and a random command."""

    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.config = ""
        self.images = {"web": "1", "app": "1", "db": "1", "worker": "1", "migrate": "job"}
        self.users = dict.fromkeys(self.images, "0")
        self.hosts = {"web": "a", "app": "a", "db": "b", "worker": "ab", "migrate": "b"}

    def edit(self) -> None:
        choose = self.random.choice
        match choose(["config", "image", "image", "user", "hosts", "nothing"]):
            case "config":
                self.config = choose("xyz")
            case "image":
                self.images[choose(["web", "app", "db", "worker"])] = choose([*"123123", "crash", "absent"])
            case "user":
                self.users[choose(list(self.users))] = choose("012")
            case "hosts":
                self.hosts["worker"] = choose(["", "a", "b", "c", "ab", "bc"])
        for name, image in self.images.items():
            if image in ("crash", "absent") and self.random.random() < 0.5:
                self.images[name] = choose("123")

    @property
    def layout(self) -> dict:
        keys = {
            "web": SHARES_APP | {"configs": SHARED},
            "app": {"depends_on": AFTER_JOB},
            "worker": {"configs": SHARED},
            "migrate": {"depends_on": {"db": {"condition": "service_started"}}},
        }
        services = {
            name: service(*["rows:/data"] * (name == "db"), image=image, user=self.users[name], **keys.get(name, {}))
            for name, image in self.images.items()
        }
        return {host: {name: services[name] for name in services if host in self.hosts[name]} for host in "abc"}

    def up(self, memory: MemoryWorld, *selected: str, skip: str = "") -> None:
        memory.config = self.config
        memory.up(self.layout, *selected, skip=skip)

    def choose_command(self, up_share: float = 0.85) -> Callable[[MemoryWorld], object]:
        selected = self.random.choice([(), (), (), ("web",), ("db",), ("app",)])
        skip = self.random.choice(["", "", "", "", "a", "c"])
        if self.random.random() < up_share:
            return lambda memory: self.up(memory, *selected, skip=skip)
        return lambda memory: memory.rollback(*"abc", selected=selected, skip=skip)

    def interrupt(self, command: Callable[[MemoryWorld], object], memory: MemoryWorld) -> None:
        memory.fault = (
            self.random.randrange(self.random.choice([20, 60])),
            self.random.choice([Killed(), EnvironmentFailure("lost")]),
        )
        with suppress(WeaveError, Killed):
            command(memory)
        memory.fault = None

    def run_history(self, memory: MemoryWorld) -> None:
        """Run some edits and commands, of which any may fail."""
        for _ in range(self.random.randrange(1, 4)):
            self.edit()
            if self.random.random() < 0.3:
                self.interrupt(self.choose_command(), memory)
            else:
                succeeds(self.choose_command(), memory)


def succeeds(command: Callable[[MemoryWorld], object], memory: MemoryWorld) -> bool:
    with suppress(WeaveError):
        command(memory)
        return True
    return False


def describe_containers(memory: MemoryWorld) -> dict:
    """Return what each container has, as its host has seen at its creation."""
    rows = {}
    for host in memory.hosts.values():
        ids = {container.id: name for name, container in host.containers.items()}
        for name, container in host.containers.items():
            owners = [ids.get(owner, "a removed container") for owner in host.contents[name]["owners"]]
            rows[host.name, name] = (container.image_id, container.status, {**host.contents[name], "owners": owners})
    return rows


def describe_rollback(memory: MemoryWorld) -> tuple[bool, dict]:
    twin = deepcopy(memory)
    return succeeds(lambda world: world.rollback(*"abc"), twin), describe_containers(twin)


SEEDS = [*range(6), *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(6, 22))]


@pytest.mark.parametrize("seed", SEEDS)
def test_a_successful_up_leaves_what_a_first_up_would(seed: int) -> None:
    project, memory, compared = Project(seed), MemoryWorld(), 0
    while compared < 6:
        project.run_history(memory)
        first = MemoryWorld()
        if succeeds(project.up, first):
            project.up(memory)
            assert describe_containers(memory) == describe_containers(first)
            compared += 1


@pytest.mark.parametrize("seed", SEEDS)
def test_repeating_an_interrupted_command_gives_its_uninterrupted_result(seed: int) -> None:
    project, memory, compared = Project(seed), MemoryWorld(), 0
    while compared < 6:
        project.run_history(memory)
        project.edit()
        command, uninterrupted = project.choose_command(up_share=0.5), deepcopy(memory)
        if succeeds(command, uninterrupted):
            project.interrupt(command, memory)
            command(memory)
            assert describe_containers(memory) == describe_containers(uninterrupted)
            assert describe_rollback(memory) == describe_rollback(uninterrupted)
            command(memory)  # the interruption may also come after the last step
            assert describe_containers(memory) == describe_containers(uninterrupted)
            compared += 1
