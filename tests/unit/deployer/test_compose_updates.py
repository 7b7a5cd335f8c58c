"""The method by which a plan replaces the containers of a service."""

from dataclasses import replace

import pytest

from tests.unit.deployer.memory_hosts import service
from weave.deployer.compose.history import Entry, Outcome
from weave.deployer.compose.planning.handovers import Handover
from weave.deployer.compose.planning.plan import Intent, make_plan
from weave.deployer.compose.planning.steps import Remove, Start
from weave.deployer.compose.planning.updates import Method, Update, add_start_intervals
from weave.deployer.compose.release import Release, parse_release
from weave.deployer.compose.state import Container, HostState, Image, Record

SITE = {"labels": {"weave.site": "shop.example.com 80"}, "networks": {"default": None}}
START_FIRST = {"deploy": {"update_config": {"order": "start-first"}}}
REPORT = {"Router": {"Name": "a", "Peers": []}, "IPAM": None, "IPAM6": None, "DNS": {}, "Replacements": []}
OLD = Container("old", "web", name="shop-web-1", image_id="app", config_hash="old", uptime_s=60, release=1)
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
        (service(deploy={"update_config": {"order": "stop-first"}}), "its update_config asks for that"),
    ],
)
def test_the_plan_says_why_a_service_stops_first(definition: dict, reason: str) -> None:
    release = build_release(web=SITE | definition)
    assert [update.describe("web") for update in plan_updates(release)] == [f"replace web stop-first, because {reason}"]


def test_replicas_that_stop_first_are_drained() -> None:
    updates = plan_updates(build_release(web=service("rows:/data", **SITE)), hosts="ab")
    assert [update.method for update in updates] == [Method.DRAIN_FIRST] * 2


@pytest.mark.parametrize("status", ["created", "running", "exited"])
def test_the_remains_of_an_interrupted_update_are_removed(status: str) -> None:
    (update,) = plan_updates(build_release(web=service(**SITE)), replace(NEW, status=status), OLD)
    assert (update.outdated, update.surplus) == (("old",), ("new",))


WEB = service(networks={"default": None})


def plan_move(arrivals: dict[str, int], definition: dict = WEB, *, is_removed: bool = False) -> list:
    """Return the steps that take `web` from host a to host b, on which `nginx` starts."""
    states = {
        host: HostState(
            REPORT | {"PermanentIPs": {}},
            "/srv/shop",
            record=good_record(host, 1, arrivals={"web": arrivals[host]} if has_web else {}),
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
HANDOVER = [replace(DRAIN, must_continue=True), Handover("b", "web", origin="a")]


def test_a_moved_service_gets_its_ips_before_its_dependants_start() -> None:
    assert plan_move({"a": 1}) == ["start web", *HANDOVER, "start nginx"]


def test_the_ips_of_the_older_replica_survive() -> None:
    assert plan_move({"a": 1, "b": 2}) == [*HANDOVER, "start nginx"]
    assert plan_move({"a": 2, "b": 1}) == plan_move({"a": 1, "b": 1}) == ["start nginx", DRAIN]


def test_a_repetition_hands_over_the_ips_of_a_removed_container() -> None:
    assert plan_move({"a": 1}, is_removed=True) == ["start web", HANDOVER[1], "start nginx"]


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


CHECK = {"test": ["CMD", "true"], "interval": "1m0s"}
EARLY_CHECK = CHECK | {"start_period": "1m0s", "start_interval": "500ms"}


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
    releases = {} if current is None else {1: build_release(web=service(**SITE, **current))}
    state = HostState(
        REPORT, "/srv/shop", record=Record(current=1), releases=releases, containers=[OLD], docker_api=api
    )
    release = add_start_intervals(build_release(web=service(**SITE, healthcheck=CHECK)), state)
    assert release.services["web"]["healthcheck"] == expected
