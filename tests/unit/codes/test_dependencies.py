"""The check follows a failing container to its servers. The backend c2 uses a server on h1 (see `simulated_hosts`)."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    Change,
    c1,
    c2,
    everywhere,
    h1,
    h2,
    listener,
    npc,
    run_check,
    run_evaluation,
)
from tests.unit.codes.test_ingress import NAME, NOT_FOUND, PAGE, TO_LOGIN, proxy
from tests.unit.diagnosis.hosts import HOST1, HOST2
from weave.api import codes
from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.findings import ContainerRef, Finding, Qualifier, Severity, Subject
from weave.api.diagnosis.severity import BROKEN, WARNING
from weave.api.diagnosis.subjects import subject_of
from weave.api.report import Report
from weave.api.text.check import render_check
from weave.controllers.component import CheckInputs, Component
from weave.diagnosis.facts import DiskFacts
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.diagnosis.findings.paths.traffic import WaitingConnection
from weave.diagnosis.findings.site_responses import HttpResponse
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.diagnosis.paths import dependencies
from weave.model.addresses import ip_address
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.containers.runtime_containers import ContainerNetworking, RuntimeContainer, Unready

OLD_IP = "10.32.0.44"
WEB = {"Name": "web", "Address": H2.container_ip, "NickName": "h2", "ContainerID": "c2", "Workload": "blog/web"}
PREDECESSOR = {**WEB, "ContainerID": "c8"}
DB = {"Name": "db", "Address": H1.container_ip, "NickName": "h1", "ContainerID": "c1", "Workload": "blog/db"}
OLD_DB = {**DB, "Address": OLD_IP, "ContainerID": "c9"}
CACHE = {**OLD_DB, "Name": "cache", "Workload": "blog/cache"}
FAILING = proxy({80: HttpResponse(500)}, HttpResponse(500))
FAILING_BEHIND_LOGIN = proxy({80: TO_LOGIN}, HttpResponse(500))
DENIED = (npc(kernel={"ingress": {"allowed": False, "refused_by": ["label:db"]}}), h2(probe_outcomes={"tcp": ""}))
NOT_LISTENING = (c1(read_listeners=(listener(81),)), h2(probe_outcomes={H1.container_ip: REFUSED}))
DB_IS_NEW = h1(attached_at_by_mac={H1.container_mac: 0.0})
WEB_IS_NEW = h2(attached_at_by_mac={H2.container_mac: 0.0})
STOPPED_CACHE = RuntimeContainer(
    "c9",
    "blog-cache-1",
    {COMPOSE_PROJECT: "blog", COMPOSE_SERVICE: "cache"},
    ContainerNetworking(),
    False,
    "Exited (0)",
)
CACHE_IS_STOPPED = h2(runtime_containers=[STOPPED_CACHE])


def label_containers(report: Report) -> None:
    for endpoint in report["Endpoints"]:
        if service := {"c1": "db", "c2": "web"}.get(endpoint["ContainerID"]):
            endpoint["Labels"] = {COMPOSE_PROJECT: "blog", COMPOSE_SERVICE: service}


def flow(server: dict[str, str], client: dict[str, str] = WEB, **changes: object) -> dict[str, Any]:
    row = {"From": client, "To": server, "Protocol": "tcp", "Port": 80, "SecondsAgo": 20.0, "Host": "h1"}
    return {**row, "Verdict": "allowed", "Policy": "", **changes}


def denial(**changes: Any) -> dict[str, Any]:
    return flow(DB, **{"Verdict": "denied", "Policy": "label:db (ingress)", "SecondsAgo": 5.0, **changes})


def flows(*rows: dict[str, Any]) -> Change:
    return h1(flows=rows)


def crash(*qualifiers: Qualifier) -> Finding:
    finding = codes.CONTAINER_NOT_RUNNING.finding(HOST2, container="blog-web-1", status="Restarting (1)")
    container = ContainerRef("c2", "blog-web-1", "blog/web")
    return replace(finding, container=container, qualifiers=frozenset(qualifiers or {Qualifier.RESTARTING}))


def reported(finding: Finding) -> Change:
    return h2(component=Component(name="docker", check=CheckInputs(findings=lambda: [finding])))


def waiting_for(address: str) -> Change:
    return c2(read_waiting_connections=[WaitingConnection(1, ip_address(address), 80, False, retransmissions=2)])


def check(*changes: Change) -> CheckReport:
    return run_check("", *changes, everywhere(edit_report=label_containers))


@pytest.mark.parametrize(
    ("code", "verdict", "changes"),
    [
        case("container-not-running", BROKEN, FAILING, flows(flow(DB), flow(CACHE)), CACHE_IS_STOPPED),
        case("container-not-running", BROKEN, FAILING_BEHIND_LOGIN, flows(flow(CACHE, PREDECESSOR)), CACHE_IS_STOPPED),
        case("container-not-running", WARNING, FAILING, flows(flow(CACHE)), CACHE_IS_STOPPED, WEB_IS_NEW),
        case("server-gone", BROKEN, FAILING_BEHIND_LOGIN, flows(flow(CACHE))),
        case("server-gone", BROKEN, reported(crash()), flows(flow(CACHE, PREDECESSOR))),
        case("server-gone", WARNING, reported(crash(Qualifier.UNUSED)), flows(flow(CACHE))),
        case("container-not-running", WARNING, waiting_for(OLD_IP), flows(flow(CACHE)), CACHE_IS_STOPPED),
        case("server-moved", BROKEN, FAILING, flows(flow(OLD_DB))),
        case("server-moved", WARNING, FAILING_BEHIND_LOGIN, flows(flow(OLD_DB))),
        case("server-moved", BROKEN, FAILING_BEHIND_LOGIN, flows(flow(OLD_DB)), waiting_for(OLD_IP)),
        case("policy-denies", BROKEN, FAILING, flows(denial()), *DENIED),
        case("policy-denies", BROKEN, reported(crash()), flows(flow(DB), denial())),
        case("server-unready", BROKEN, FAILING, flows(flow(DB)), h1(unready_containers={"c1": Unready.UNHEALTHY})),
        case(
            "server-unready",
            BROKEN,
            FAILING,
            flows(flow(DB)),
            *NOT_LISTENING,
            h1(unready_containers={"c1": Unready.PAUSED}),
        ),
        case("listener-missing", BROKEN, FAILING, flows(flow(DB)), *NOT_LISTENING),
        case("listener-missing", WARNING, FAILING, flows(flow(DB)), *NOT_LISTENING, DB_IS_NEW),
    ],
)
def test_a_failed_connection_is_the_only_root_cause(code: str, verdict: Severity, changes: Sequence[Change]) -> None:
    report = check(*changes)
    assert_checked(code, verdict, report)
    [root] = (row for row in report["Findings"] if row["State"] in (BROKEN, WARNING) and not row["ExplainedBy"])
    assert (root, root["Code"]) == (report["Findings"][0], code)
    assert root["Cause"].startswith("blog/web on h2 does not reach blog/")
    assert not any(row["Remedy"] for row in report["Findings"] if row["ExplainedBy"])


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([flow(DB)], id="working server"),
        pytest.param([flow(DB), flow(OLD_DB)], id="followed move"),
        pytest.param([flow(DB), flow(CACHE, PREDECESSOR)], id="server of a former configuration"),
        pytest.param([denial()], id="ended denial"),
        pytest.param([flow(CACHE, {**PREDECESSOR, "Workload": "wiki/web"})], id="same alias in another project"),
        pytest.param([flow({"Name": "9.9.9.9", "Address": "9.9.9.9", "NickName": "", "ContainerID": ""})], id="public"),
    ],
)
def test_a_500_behind_a_login_stays_a_warning_without_a_cause(rows: Sequence[dict[str, Any]]) -> None:
    report = check(FAILING_BEHIND_LOGIN, flows(*rows))
    problems = [(row["Code"], row["State"]) for row in report["Findings"] if row["State"] in (BROKEN, WARNING)]
    assert problems == [("site-application-error", WARNING)]


def test_a_failing_application_whose_servers_work_gets_no_guess() -> None:
    [finding] = check(FAILING, flows(flow(DB)))["Findings"]
    assert (finding["Code"], finding["Remedy"], finding["Container"]["ID"]) == ("site-application-error", "", "c2")


def many_clients(count: int) -> list[Change]:
    """Return clients of the cache that are in a restart loop."""
    clients = [{**WEB, "ContainerID": f"w{number}", "Workload": f"app{number}/web"} for number in range(count)]
    crashes = [
        replace(crash(), cause=row["Workload"], container=ContainerRef(row["ContainerID"], "web", row["Workload"]))
        for row in clients
    ]
    component = Component(name="docker", check=CheckInputs(findings=lambda: crashes))
    return [h1(component=component), flows(*(flow(CACHE, client) for client in clients)), CACHE_IS_STOPPED]


def test_a_stopped_server_with_twelve_clients_is_one_cause() -> None:
    root, *symptoms = check(*many_clients(12))["Findings"]
    assert (root["Code"], root["Container"]["ID"], root["ExplainedBy"]) == ("container-not-running", "c9", "")
    assert [(row["ExplainedBy"], row["Fault"]) for row in symptoms] == [(root["Code"], root["Fault"])] * 12


def test_the_walk_names_the_clients_that_it_has_not_followed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MAX_CLIENTS", 2)
    [untested] = (row for row in check(*many_clients(3))["Findings"] if row["State"] == WARNING)
    assert untested["Cause"].startswith("the path to some servers of app2/web on h1 was not tested")


def test_a_client_that_has_sent_no_probes_is_not_tested(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dependencies, "MAX_CLIENTS_PER_SERVER", 0)
    _, untested = check(FAILING, flows(flow(DB)))["Findings"]
    assert untested["Cause"].startswith("the connection from 1 more client to blog/db was not tested")


@pytest.mark.parametrize(("client", "first"), [(WEB, "server-gone"), (PREDECESSOR, "container-not-running")])
def test_a_removed_server_explains_a_single_crash_only_of_its_own_client(client: dict[str, str], first: str) -> None:
    single_crash = replace(crash(), qualifiers=frozenset())
    assert check(reported(single_crash), flows(flow(CACHE, client)))["Findings"][0]["Code"] == first


def test_a_denied_client_that_does_not_fail_keeps_the_verdict_ok() -> None:
    report = check(waiting_for(H1.container_ip), flows(denial()))
    assert report["Verdict"]["State"] == "ok"
    assert (report["Findings"][0]["Code"], report["Findings"][0]["State"]) == ("policy-denies", "note")


def test_the_servers_of_a_working_site_are_not_checked() -> None:
    assert check(proxy({80: PAGE}), flows(flow(CACHE)))["Findings"] == []


@pytest.mark.parametrize(
    "rows",
    [
        pytest.param([denial(), flow(DB, SecondsAgo=1.0)], id="later connection"),
        pytest.param([denial(Policy="weave:invalid-packet"), flow(DB)], id="late RST"),
    ],
)
def test_a_denial_does_not_explain_a_restart_if_connections_work(rows: Sequence[dict[str, Any]]) -> None:
    first, *_ = check(reported(crash()), flows(*rows))["Findings"]
    assert (first["Code"], first["State"], first.get("Starting")) == ("container-not-running", BROKEN, True)


@pytest.mark.parametrize(
    ("crashes", "first"), [([], "site-down"), ([crash(Qualifier.UNUSED)], "container-not-running")]
)
def test_a_site_whose_container_is_stopped_is_broken(crashes: list[Finding], first: str) -> None:
    outage = codes.SITE_DOWN.finding(name="a.example.com", states="blog-web-1 is stopped").qualified(Qualifier.STOPPED)
    findings = [replace(outage, container=ContainerRef("c2", "blog-web-1")), *crashes]
    row, *_ = build_report(NetworkObservations(findings, [HOST1]))["Findings"]
    assert (row["Code"], row["State"]) == (first, BROKEN)


@pytest.mark.parametrize("site", [FAILING, FAILING_BEHIND_LOGIN])
def test_a_stopped_third_tier_is_the_first_finding(site: Change) -> None:
    first, *others = check(site, flows(flow(DB), flow(CACHE, DB)), CACHE_IS_STOPPED)["Findings"]
    assert (first["State"], first["Cause"].partition(":")[0]) == (
        BROKEN,
        "blog/db on h1 does not reach blog/cache on h1",
    )
    assert all(row["ExplainedBy"] for row in others)


def test_a_server_that_waits_for_its_own_server_is_no_root_cause() -> None:
    rows = check(FAILING, flows(flow(DB), flow(CACHE, DB)), CACHE_IS_STOPPED, *NOT_LISTENING)["Findings"]
    assert [(row["Code"], row["ExplainedBy"]) for row in rows[:2]] == [
        ("container-not-running", ""),
        ("listener-missing", "container-not-running"),
    ]


def test_a_cycle_of_flows_keeps_a_root_cause() -> None:
    first, *_ = check(FAILING, flows(flow(DB), flow(WEB, DB)), *NOT_LISTENING)["Findings"]
    assert (first["Code"], first["ExplainedBy"]) == ("listener-missing", "")


def test_a_stopped_server_of_the_proxy_explains_a_failure_in_the_proxy() -> None:
    backend = {"Container": "c2", "ContainerID": "c2", "NickName": "h2", "State": "up", "Address": H2.container_ip}
    site = {
        "Name": NAME,
        "Project": "blog",
        "Backends": [{**backend, "Port": "tcp/80", "ProxyAddresses": [H1.container_ip]}],
    }
    changes = proxy({80: HttpResponse(500)}), everywhere(report_rows={"Sites": [site]}), CACHE_IS_STOPPED
    rows = check(*changes, flows(flow(WEB, DB), flow(CACHE, DB)))["Findings"]
    assert [(row["Code"], row["State"], bool(row["ExplainedBy"])) for row in rows[:2]] == [
        ("container-not-running", BROKEN, False),
        ("site-gateway-error", BROKEN, True),
    ]


def test_a_dead_resolver_explains_the_failure_of_its_client() -> None:
    fields = {"container": "web", "name": "external names", "upstream": "192.168.1.20", "failure": "timed out"}
    dead = codes.DNS_DOCKER_UPSTREAM_FAILED.finding(HOST2, **fields).qualified(Qualifier.UNCONFIRMED)
    first, second = check(FAILING, reported(dead.affecting("c2")))["Findings"]
    assert (first["Code"], first["State"], second["ExplainedBy"]) == (dead.code, BROKEN, dead.code)
    assert check(FAILING, reported(dead.affecting("c7")))["Findings"][0]["Code"] == "site-application-error"


def full_disk(*, is_read_only: bool = False) -> Change:
    [c1_with_ports] = FAILING.readings["runtime_containers"]
    networking = replace(c1_with_ports.networking, uses_weave_driver=True)
    paths = {source: Path(source) for source in ("/srv/db", "/srv/logs")}
    container = RuntimeContainer("c1", "blog-db-1", {}, networking, data_paths=paths)

    def read_disk(path: Path) -> DiskFacts:
        return DiskFacts(str(path), 4096 if path.name == "db" else 1 << 30, is_read_only and path.name == "db")

    return h1(runtime_containers=[container], read_disk_facts=read_disk)


@pytest.mark.parametrize("server", [(), NOT_LISTENING], ids=["accepts", "refuses"])
def test_a_full_disk_of_a_server_explains_the_failure_of_its_client(server: Sequence[Change]) -> None:
    first, *others = check(FAILING, flows(flow(DB)), full_disk(), *server)["Findings"]
    assert (first["State"], first["Host"]) == (BROKEN, "h1")
    assert first["Cause"] == "the disk of /srv/db is full, so blog-db-1 cannot write"
    assert others
    assert all(row["ExplainedBy"] for row in others)


def test_a_full_disk_without_a_failure_is_a_warning() -> None:
    assert [(row["Code"], row["State"]) for row in check(full_disk())["Findings"]] == [("disk-full", WARNING)]
    assert check(full_disk(is_read_only=True))["Findings"] == []


@pytest.mark.parametrize(("own_service", "first"), [("c1", "dns-other-project"), ("db", "site-application-error")])
def test_a_name_that_another_project_shadows_explains_a_failure(own_service: str, first: str) -> None:
    def add_projects(report: Report) -> None:
        label_containers(report)
        other = next(row for row in report["Endpoints"] if row["ContainerID"] == "c1")
        own = {"ContainerID": "c7", "MAC": "02:00:00:00:00:07", "Addresses": ["10.32.0.77/12"]}
        report["Endpoints"].append({**other, **own, "Labels": {COMPOSE_PROJECT: "blog", COMPOSE_SERVICE: own_service}})
        other["Labels"] = {COMPOSE_PROJECT: "wiki", COMPOSE_SERVICE: "c1"}

    report = run_check("", FAILING, flows(flow({**DB, "Workload": "wiki/c1"})), everywhere(edit_report=add_projects))
    assert (report["Findings"][0]["Code"], report["Findings"][0]["State"]) == (first, BROKEN)
    assert "does not reach" not in render_check(report)


@pytest.mark.parametrize(
    ("rows", "is_server"),
    [
        pytest.param([flow(CACHE)], True, id="running client"),
        pytest.param([flow(CACHE, PREDECESSOR)], True, id="recreated client"),
        pytest.param([flow(CACHE, {**PREDECESSOR, "Workload": "blog/gone"})], False, id="client has ended"),
        pytest.param([flow(DB, CACHE)], False, id="job"),
    ],
)
def test_a_container_that_has_ended_is_broken_only_if_a_client_runs(rows: list, is_server: bool) -> None:
    ended = replace(crash(Qualifier.UNUSED), container=ContainerRef("c9", "blog-cache-1", "blog/cache"))
    changes = proxy({80: PAGE}), h1(runtime_failures=[ended]), flows(*rows)
    findings = [(row["Code"], row["State"]) for row in check(*changes)["Findings"]]
    assert findings == [("container-not-running", BROKEN)] * is_server


def test_a_missing_middleware_explains_only_the_site_of_its_container() -> None:
    missing = codes.SITE_REFERENCE_MISSING.finding(HOST2, name="router", container="web", reference="middleware sso")
    for container_id, expected in (("c2", missing.code), ("c7", "site-not-routed")):
        first, *_ = check(proxy({80: NOT_FOUND}), reported(missing.affecting(container_id)))["Findings"]
        assert (first["Code"], first["State"]) == (expected, BROKEN)


def test_a_round_of_notifications_visits_the_sites_and_names_the_stopped_server() -> None:
    changes = FAILING, flows(flow(CACHE)), CACHE_IS_STOPPED, everywhere(edit_report=label_containers)
    assert [(subject_of(error), error.code, error.explained_by) for error in run_evaluation(*changes).errors] == [
        (Subject.of_workload(H2.peer, "blog/cache"), "container-not-running", ""),
        (Subject.of_workload(H2.peer, "blog/web"), "site-application-error", "container-not-running"),
    ]
