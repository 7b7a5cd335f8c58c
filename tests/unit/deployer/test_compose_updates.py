"""The method by which a plan replaces the containers of a service."""

from dataclasses import replace

import pytest

from tests.unit.deployer.memory_hosts import service
from weave.deployer.compose.history import Entry, Outcome
from weave.deployer.compose.images.pins import parse_image
from weave.deployer.compose.planning.handovers import Handover, list_replica_ips
from weave.deployer.compose.planning.plan import Intent, make_plan
from weave.deployer.compose.planning.steps import Remove, Start
from weave.deployer.compose.planning.updates import Method, Update, add_start_intervals
from weave.deployer.compose.release import Release, parse_release
from weave.deployer.compose.state import Container, HostState, Image, Record
from weave.errors import LocalError

SITE = {"labels": {"weave.site": "shop.example.com 80"}, "networks": {"default": None}}
START_FIRST = {"deploy": {"update_config": {"order": "start-first"}}}
REPORT = {"Router": {"Name": "a", "Peers": []}, "IPAM": None, "IPAM6": None, "DNS": {}, "Replacements": []}
REPORT |= {"PermanentIPs": {"shop-web-1": ["10.32.0.5"]}, "PendingIPs": {}}
OLD = Container("old", "web", name="shop-web-1", image_id="app", config_hash="old", uptime_s=60, release=1)
SERVER = replace(OLD, readiness={"Reason": "", "HasFailed": False, "Ports": [80]})
NEW = replace(OLD, id="new", name="shop-web-2", config_hash="new", release=None)


def build_release(**services: dict) -> Release:
    networks = {"default": {"name": "shop_default"}, "lan": {"name": "lan", "driver": "macvlan"}}
    return parse_release({"services": services, "networks": networks, "volumes": {"rows": {"name": "rows"}}}, {})


def good_record(host: str, number: int, **fields: object) -> Record:
    entry = Entry(number, outcome=Outcome.GOOD, placement={host: ["web"]})
    return Record(host, current=number, history={number: entry}, **fields)


def plan_updates(release: Release, *containers: Container, hosts: str = "a", report: dict = REPORT) -> list[Update]:
    state = HostState(
        report,
        "/srv/shop",
        record=good_record("a", 1),
        releases={1: build_release(web=service(user="old"))},
        containers=containers or [OLD],
        images={"app": Image("app"), "store": Image("app", frozenset({"/data"}))},
        config_hashes={"web": "new"},
    )
    plan = make_plan(Intent(dict.fromkeys(hosts, release)), dict.fromkeys(hosts, state), {})
    updates = [change.update for change in plan.changes.values() if change.update]
    by_router = [step.update for step in plan.steps if isinstance(step, Start) and step.update]
    assert by_router == [update for update in updates if update.method is not Method.COMPOSE]
    return updates


def test_a_site_starts_first_and_only_its_first_host_monitors() -> None:
    updates = plan_updates(build_release(web=service(**SITE)), hosts="ab")
    assert updates == [Update(Method.START_FIRST, outdated=("old",), monitor_s=seconds) for seconds in (2, 0)]


def test_a_worker_starts_first_only_on_request() -> None:
    assert plan_updates(build_release(web=service(networks={"default": None}))) == []
    config = {"update_config": {"order": "start-first", "monitor": "1m0.5s"}}
    (update,) = plan_updates(build_release(web=service(networks={"default": None}, deploy=config)))
    assert (update.method, update.monitor_s) == (Method.START_FIRST, 61)


def test_a_backend_needs_no_label() -> None:
    report = REPORT | {"Services": [{"Backends": [{"ContainerID": "old"}]}]}
    assert plan_updates(build_release(web=service(networks={"default": None})), report=report)


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        (service("rows:/data"), "it has a writable mount at /data"),
        (service("rows:/data", **START_FIRST), "it has a writable mount at /data"),
        (service(image="store", **START_FIRST), "it has an anonymous volume"),
        (service(ports=[{"target": 80}], **START_FIRST), "it publishes a port"),
        (service(container_name="web"), "it has a container_name"),
        (service(networks={"default": {"ipv4_address": "10.32.0.9"}}), "it has a static address"),
        (service(networks={"default": None, "lan": None}), "lan is not a weave network"),
        (service(pid="container:other"), "it shares a namespace with another container"),
        (service(post_start=[{"command": "true"}]), "it has a hook"),
        (service(pre_start=[{"command": "true"}]), "it has a hook"),
        (service(future=True), "weave does not know its key future"),
        (service(deploy={"update_config": {"order": "stop-first"}}), "its update_config asks for that"),
    ],
)
def test_the_plan_says_why_a_service_stops_first(definition: dict, reason: str) -> None:
    (update,) = plan_updates(build_release(web=SITE | definition))
    refusal = ", but its published ports refuse connections" if "ports" in definition else ""
    assert update.describe("web").splitlines() == [
        f"replace web stop-first, because {reason}",
        f"web: connections wait while it restarts{refusal}",
    ]
    is_left_to_compose = any(word in reason for word in ("anonymous", "container_name", "hook", "key"))
    assert update.method is (Method.RECREATE if is_left_to_compose else Method.STOP_FIRST)


def test_a_server_without_a_label_stops_first_behind_a_hold() -> None:
    (update,) = plan_updates(build_release(web=service(networks={"default": None})), SERVER)
    assert (update.method, update.skips_readiness) == (Method.STOP_FIRST, False)


def test_the_successor_of_a_broken_service_need_not_be_ready_at_once() -> None:
    (update,) = plan_updates(build_release(web=service(**SITE)), replace(SERVER, health="unhealthy"))
    assert update.list_router_options() == ["--skip-readiness"]


def test_the_router_of_the_last_release_is_refused_only_for_a_replacement() -> None:
    report = {key: value for key, value in REPORT.items() if key != "PendingIPs"}
    assert plan_updates(build_release(web=service(networks={"default": None})), report=report) == []
    with pytest.raises(LocalError, match="weave provision a"):
        plan_updates(build_release(web=service(**SITE)), report=report)


def test_replicas_that_stop_first_are_drained() -> None:
    release = build_release(web=service("rows:/data", scale=2, **SITE))
    (update,) = plan_updates(release, OLD, replace(OLD, id="second", name="shop-web-2"))
    assert "web: another replica takes the connections while it restarts" in update.describe("web")


@pytest.mark.parametrize("status", ["created", "running", "exited"])
def test_the_remains_of_an_interrupted_update_are_removed(status: str) -> None:
    (update,) = plan_updates(build_release(web=service(**SITE)), replace(NEW, status=status), OLD)
    assert (update.outdated, update.surplus) == (("old",), ("new",))


WEB = service(networks={"default": None})


def plan_move(arrivals: dict[str, int], definition: dict = WEB, *, is_removed: bool = False) -> list:
    """Return the steps that take `web` from host a to host b, on which `nginx` starts."""
    recorded = {"web": [["10.32.0.5"]]} if is_removed else {}
    states = {
        host: HostState(
            REPORT,
            "/srv/shop",
            record=good_record(host, 1, arrivals={"web": arrivals[host]} if has_web else {}, replica_ips=recorded),
            releases={1: build_release(**{"web": definition} if has_web else {})},
            containers=[OLD] if has_web and not is_removed else [],
            images={"app": Image("app")},
        )
        for host, has_web in (("a", True), ("b", "b" in arrivals))
    }
    nginx = service(depends_on={"web": {"condition": "service_started"}})
    plan = make_plan(Intent({"a": Release(), "b": build_release(web=definition, nginx=nginx)}), states, {})
    steps = (step for step in plan.steps if isinstance(step, Start | Remove | Handover))
    return [f"start {min(step.goals)}" if isinstance(step, Start) else step for step in steps]


DRAIN = Remove("a", ("web",), drained=("old",))
HANDOVER = Handover("b", "web", "a", [["10.32.0.5"]], ("old",), removes=True)


def test_a_moved_service_gets_its_ips_before_its_dependants_start() -> None:
    assert plan_move({"a": 1}) == ["start web", HANDOVER, "start nginx"]


def test_the_ips_of_the_older_replica_survive() -> None:
    assert plan_move({"a": 1, "b": 2}) == [HANDOVER, "start nginx"]
    assert plan_move({"a": 2, "b": 1}) == plan_move({"a": 1, "b": 1}) == ["start nginx", DRAIN]


def test_a_repetition_hands_over_the_ips_of_a_removed_container() -> None:
    assert plan_move({"a": 1}, is_removed=True) == [
        "start web",
        replace(HANDOVER, predecessors=(), removes=False),
        "start nginx",
    ]


@pytest.mark.parametrize(
    ("definition", "methods"),
    [(service(**SITE), [Method.ADD]), (service("rows:/data", **SITE), []), (WEB, [])],
    ids=["site", "site with data", "worker"],
)
def test_a_further_replica_of_a_site_starts_on_standby(definition: dict, methods: list[Method]) -> None:
    images, release = {"app": Image("app")}, build_release(web=definition)
    record = good_record("a", 1)
    serving = HostState(REPORT, "/srv/shop", record=record, releases={1: release}, containers=[OLD], images=images)
    states = {"a": serving, "b": HostState(REPORT, "/srv/shop", images=images)}
    plan = make_plan(Intent(dict.fromkeys(states, release)), states, {})
    assert [change.update.method for change in plan.changes.values() if change.update] == methods


def test_a_container_with_a_static_ip_inherits_none() -> None:
    definition = service(networks={"default": {"ipv4_address": "10.32.0.9"}})
    assert plan_move({"a": 1}, definition) == ["start web", "start nginx", DRAIN]


def test_replicas_keep_their_ips_whatever_their_numbers() -> None:
    def list_replicas(*numbers: int) -> list[Container]:
        return [replace(OLD, id=f"c{number}", name=f"shop-web-{number}") for number in numbers]

    permanent = {f"shop-web-{number}": [f"10.32.0.{number}"] for number in (1, 2, 3, 10)}
    origin = HostState(REPORT | {"PermanentIPs": permanent}, "/srv/shop", containers=list_replicas(10, 3))
    recorded = Record(replica_ips=list_replica_ips(origin))
    for remaining in (origin.containers, list_replicas(10), []):
        replica_ips = list_replica_ips(replace(origin, containers=remaining, record=recorded))["web"]
        assigned = Handover("b", "web", "a", replica_ips).assign_ips(list_replicas(2, 1))
        assert assigned == {"c1": ["10.32.0.3"], "c2": ["10.32.0.10"]}


@pytest.mark.parametrize(
    ("definition", "container", "expected"),
    [
        (service(**SITE), SERVER, [Method.ADD, Remove("a", ("web",), drained=("old",))]),
        (WEB, SERVER, [None, Remove("a", ("web",), drained=("old",))]),
        (WEB, OLD, ["remove first", None]),
        (service(ports=[{"target": 80}], networks={"default": None}), SERVER, ["remove first", None]),
    ],
    ids=["site", "server", "worker", "published port"],
)
def test_a_renamed_server_serves_until_its_successor_is_ready(definition, container, expected) -> None:
    releases, images = {1: build_release(web=definition)}, {"app": Image("app")}
    state = HostState(
        REPORT, "/srv/shop", record=good_record("a", 1), releases=releases, containers=[container], images=images
    )
    events: list[object] = []
    for step in make_plan(Intent({"a": build_release(app=definition)}), {"a": state}, {}).steps:
        if isinstance(step, Start):
            events += [*["remove first"] * len(step.removed), step.update and step.update.method]
        elif isinstance(step, Remove):
            events.append(step)
    assert events == expected


CHECK = {"test": ["CMD", "true"], "interval": "1m0s"}
EARLY_CHECK = CHECK | {"start_period": "1m0s", "start_interval": "500ms"}


def choose_check(current: dict | None, wanted: dict, image_check: dict | None, api: tuple = (1, 44)) -> dict:
    state = HostState(
        REPORT,
        "/srv/shop",
        record=Record(current=1),
        releases={} if current is None else {1: build_release(web=service(**SITE, **current))},
        containers=[OLD],
        images={"app": Image("app", healthcheck=image_check)},
        docker_api=api,
    )
    release = build_release(web=service(**SITE, **{"healthcheck": wanted} if wanted else {}))
    return add_start_intervals(release, state).services["web"].get("healthcheck", {})


@pytest.mark.parametrize(
    ("current", "api", "expected"),
    [
        ({"healthcheck": CHECK, "user": "old"}, (1, 44), EARLY_CHECK),
        ({"healthcheck": EARLY_CHECK}, (1, 44), EARLY_CHECK),
        ({"healthcheck": CHECK, "user": "old"}, (1, 41), CHECK),
        ({"healthcheck": CHECK}, (1, 44), CHECK),
        ({"healthcheck": CHECK, "scale": 2}, (1, 44), CHECK),
        (None, (1, 44), CHECK),
    ],
)
def test_only_a_container_that_is_replaced_anyway_gets_an_early_health_check(current, api, expected) -> None:
    assert choose_check(current, CHECK, {}, api) == expected


@pytest.mark.parametrize(
    ("wanted", "image_check", "added"),
    [
        (CHECK, {"StartPeriod": 120 * 10**9}, {"start_period": "120000ms", "start_interval": "500ms"}),
        (CHECK, {"StartInterval": 10**9}, {}),
        (CHECK, None, {}),
        ({}, {"Test": ["CMD", "true"]}, {"start_period": "30s", "start_interval": "500ms"}),
        ({"disable": True}, {"Test": ["CMD", "true"]}, {}),
        ({}, {}, {}),
    ],
)
def test_an_early_health_check_keeps_the_settings_of_the_image(wanted, image_check, added) -> None:
    layers = [] if image_check is None else ["sha256:1"]
    image = parse_image({"Id": "app", "Config": {"Healthcheck": image_check}, "RootFS": {"Layers": layers}})
    assert choose_check({"user": "old"}, wanted, image.healthcheck) == wanted | added


def test_the_start_period_of_the_last_release_replaces_no_container() -> None:
    assert choose_check({"healthcheck": EARLY_CHECK}, CHECK, {"start_period": "120000ms"}) == EARLY_CHECK
