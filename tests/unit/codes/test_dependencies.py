"""The check follows a failing container to its servers. The backend c2 uses a server on h1 (see `simulated_hosts`)."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.simulated_hosts import H1, H2, Change, c1, c2, everywhere, h1, h2, listener, npc, run_check
from tests.unit.codes.test_ingress import PAGE, TO_LOGIN, proxy
from weave.api import codes
from weave.api.check import CheckReport
from weave.api.findings import ContainerRef, Finding, Qualifier, Severity
from weave.api.report import Report
from weave.api.severity import BROKEN, WARNING
from weave.api.text.check import render_check
from weave.controllers.component import CheckInputs, Component
from weave.diagnosis.findings.packets import REFUSED
from weave.diagnosis.findings.site_responses import HttpResponse
from weave.diagnosis.findings.traffic import WaitingConnection
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.model.addresses import ip_address
from weave.model.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.model.runtime_containers import ContainerNetworking, RuntimeContainer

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
    finding = codes.CONTAINER_NOT_RUNNING.finding("h2", container="blog-web-1", status="Restarting (1)")
    container = ContainerRef("c2", "blog-web-1", "blog/web")
    return replace(finding, container=container, qualifiers=frozenset({Qualifier.UNCONFIRMED, *qualifiers}))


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
    assert "read the log of that container" not in render_check(report)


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
    assert (first["Code"], first["State"], first.get("Starting")) == ("container-not-running", WARNING, True)


@pytest.mark.parametrize(("crashes", "verdict"), [([], WARNING), ([crash(Qualifier.UNUSED)], BROKEN)])
def test_a_site_without_a_container_is_broken_unless_it_was_stopped(crashes: list[Finding], verdict: Severity) -> None:
    outage = codes.SITE_DOWN.finding(name="a.example.com", states="blog-web-1 is stopped").qualified(Qualifier.STOPPED)
    findings = [replace(outage, container=ContainerRef("c2", "blog-web-1")), *crashes]
    assert build_report(NetworkObservations(findings, ["h1"]))["Verdict"]["State"] == verdict
