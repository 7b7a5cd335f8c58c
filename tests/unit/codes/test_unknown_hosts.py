"""The plain and the targeted checks agree about hosts, runtimes and labels (see `simulated_hosts`)."""

from dataclasses import replace

import pytest

from tests.unit.codes.assertions import assert_checked
from tests.unit.codes.simulated_hosts import H2, c1, everywhere, h1, h2, listener, npc, run_check, service
from tests.unit.diagnosis import test_mesh
from tests.unit.diagnosis.hosts import host_of
from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, ContainerRef, Finding, Qualifier
from weave.api.diagnosis.ignored_labels import ignored_label_finding
from weave.api.diagnosis.severity import BROKEN, WARNING, severity_of
from weave.api.errors import NotFound
from weave.api.report import Report
from weave.controllers.component import CheckInputs, Component
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.diagnosis.judge.verdict import judge
from weave.diagnosis.observations import NetworkObservations, SiteObservations
from weave.model.connection_failures import ConnectionFailure, FailureCode

PROXY_MISSING = codes.SITE_PROXY_MISSING.finding(host_of("h1"), workload="shop/traefik")
VPS_UNREACHABLE = codes.RANGE_OWNER_UNREACHABLE.finding(host_of("h1"), other_host=host_of("vps"), peer="vps", ips=9)
DOCKER_STOPPED = codes.RUNTIME_UNRESPONSIVE.finding(host_of("vps"))


@pytest.mark.parametrize(
    ("missing", "severity"), [(PROXY_MISSING, BROKEN), (PROXY_MISSING.qualified(Qualifier.UNUSED), WARNING)]
)
@pytest.mark.parametrize("cause", [VPS_UNREACHABLE.qualified(Qualifier.UNUSED), DOCKER_STOPPED])
def test_an_unknown_host_comes_first_and_keeps_its_proxy(cause: Finding, missing: Finding, severity: str) -> None:
    first, second = judge(NetworkObservations([missing, cause], [host_of("h1")])).findings
    assert (first.code, severity_of(first)) == (cause.code, severity)
    assert second.remedy == "the containers of vps are unknown; restore vps first, and check again"
    assert second.explained_by == cause.code


def test_an_unknown_host_precedes_the_error_of_a_site() -> None:
    site = SiteObservations(
        "a.test", [codes.SITE_WITHOUT_PROXY.finding(name="a.test")], unknown_hosts=[VPS_UNREACHABLE]
    )
    findings = judge(site).findings
    assert [(row.code, severity_of(row)) for row in findings] == [
        (VPS_UNREACHABLE.code, BROKEN),
        ("site-without-proxy", BROKEN),
    ]
    assert judge(replace(site, findings=[])).findings == []


@pytest.mark.parametrize("command", ["", "c1 front"])
def test_no_advice_removes_a_service_while_a_host_is_unreachable(command: str) -> None:
    empty = service(Backends=[], SecondsDown=600), everywhere(probe_outcomes={"10.32.0.77": REFUSED})
    assert "weave service rm" in str(run_check(command, *empty)["Findings"])
    findings = run_check(command, *empty, h1(edit_report=test_mesh.unreachable))["Findings"]
    assert "h3" in findings[0]["Cause"]
    assert "weave service rm" not in str(findings)


def test_a_name_may_be_that_of_a_container_on_an_unreachable_host() -> None:
    with pytest.RaisesGroup(pytest.RaisesExc(NotFound, match="^the router of h3 cannot be reached")):
        run_check("c1 db", h1(edit_report=test_mesh.unreachable))


def test_an_unresolved_name_is_not_forgotten_while_a_host_is_unreachable() -> None:
    def cut_line(report: Report) -> None:
        test_mesh.unreachable(report)
        report["Router"]["Connections"].append(
            test_mesh.failure("vps.test:6783", ConnectionFailure("cannot resolve vps.test", FailureCode.UNRESOLVED))
        )

    [finding] = (
        row for row in run_check("", h1(edit_report=cut_line))["Findings"] if row["Code"] == "peer-name-unresolved"
    )
    assert "weave forget" not in finding["Text"]


@pytest.mark.parametrize(("container", "count"), [("c2", 1), ("c3", 0)])
def test_the_check_of_a_connection_shows_the_warnings_about_its_containers(container: str, count: int) -> None:
    typo = replace(
        ignored_label_finding(THIS_HOST, container, "weave.alow"), container=ContainerRef(container, container)
    )
    report = run_check("c1 c2 80", h2(component=Component(name="labels", check=CheckInputs(findings=lambda: [typo]))))
    assert [(row["Code"], row["Host"]) for row in report["Findings"]] == [("policy-label-misspelled", "h2")] * count


def label_c1(report: Report) -> None:
    next(row for row in report["Endpoints"] if row["ContainerID"] == "c1")["Labels"] = {"weave.allow": "web"}


def test_a_named_client_that_is_denied_at_every_port_is_a_warning() -> None:
    denial = {"client": H2.container_ip, "direction": "ingress", "policy": "shop/label:c1"}
    report = run_check("", npc(named={"denied": [denial]}), h1(edit_report=label_c1))
    assert_checked("policy-denies", WARNING, report)
    assert "from c2 to c1" in report["Verdict"]["Text"]


def test_a_server_with_named_clients_must_not_listen_only_on_loopback() -> None:
    loopback = c1(read_listeners=(listener(address="127.0.0.1"),))
    assert run_check("", npc(), loopback)["Findings"] == []
    assert_checked("listeners-on-other-addresses", WARNING, run_check("", npc(), loopback, h1(edit_report=label_c1)))
