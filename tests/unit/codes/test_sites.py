"""The sites in plain `weave check`. The proxy is c1, and the backend is c2 (see `simulated_hosts`)."""

from collections.abc import Sequence

import pytest

from tests.unit.codes.assertions import assert_checked, case
from tests.unit.codes.simulated_hosts import (
    H1,
    H2,
    NO_FINDINGS,
    Change,
    c2,
    everywhere,
    h1,
    h2,
    listener,
    npc,
    run_check,
)
from tests.unit.diagnosis.hosts import HOST1
from weave.api import codes
from weave.api.diagnosis.check import CheckReport, finding_to_json
from weave.api.diagnosis.findings import Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.report import Report
from weave.controllers.component import CheckInputs, Component
from weave.diagnosis.checks import site_probes
from weave.diagnosis.findings.paths.packets import REFUSED
from weave.diagnosis.judge.verdict import judge
from weave.diagnosis.observations import NetworkObservations, SiteObservations

NAME = "a.example.com"
WRONG_PORT = (c2(read_listeners=(listener(8080),)), everywhere(probe_outcomes={"tcp": REFUSED}))
DENIED = (
    npc(kernel={"ingress": {"allowed": False, "refused_by": ["default/db"]}})._replace(places=["h2"]),
    everywhere(probe_outcomes={"tcp": ""}),
)


def site(*states: str, proxies: Sequence[str] = (H1.container_ip,)) -> Change:
    row = {"Container": "c2", "NickName": "h2", "Address": H2.container_ip, "Port": "tcp/80", "ProxyAddresses": proxies}
    return h1(
        report_rows={
            "Sites": [{"Name": NAME, "Backends": [{**row, "ContainerID": "c2", "State": state} for state in states]}]
        }
    )


def check(*changes: Change) -> CheckReport:
    return run_check("", *changes, h2(rpc_responses={"host": NO_FINDINGS}))


@pytest.mark.parametrize(
    ("code", "verdict", "changes"),
    [
        case("site-probe-failed", BROKEN, site("up"), *WRONG_PORT),
        case("site-probe-failed", BROKEN, site("up"), *DENIED),
        case("site-down", BROKEN, site("isolated")),
        case("site-probe-failed", WARNING, site("up"), *WRONG_PORT, h2(attached_at_by_mac={H2.container_mac: 0.0})),
        case("site-down", WARNING, site("draining")),
        case("site-down", WARNING, site("starting")),
        case("site-backend-down", WARNING, site("up", "unhealthy")),
        case("site-without-proxy", BROKEN, site("up", proxies=())),
        case("address-not-tested", WARNING, site("up", proxies=("10.32.0.99",))),
    ],
)
def test_a_failing_site_is_broken_unless_it_is_starting_or_drained(
    code: str, verdict: Severity, changes: Sequence[Change]
) -> None:
    assert_checked(code, verdict, check(*changes))


@pytest.mark.parametrize(
    ("changes", "affected"),
    [([site("rejected")], ["c2"]), ([site("up"), *DENIED], ["c2"]), ([site("up", proxies=())], None)],
    ids=["rejected", "denied", "no proxy"],
)
def test_a_fault_of_a_site_affects_its_backends_unless_the_proxy_is_missing(
    changes: Sequence[Change], affected: list[str] | None
) -> None:
    assert [row.get("Affected") for row in check(*changes)["Findings"] if row["State"] == BROKEN] == [affected]


def test_a_site_with_a_starting_and_a_drained_replica_causes_no_finding() -> None:
    assert check(site("up", "starting", "draining"))["Findings"] == []


def test_a_site_beyond_the_time_limit_gets_a_warning(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(site_probes, "LAST_START_S", 0)
    assert_checked("site-not-probed", WARNING, check(site("up")))


def test_a_missing_proxy_is_reported_once_for_all_sites() -> None:
    sites = [SiteObservations(NAME, [codes.SITE_WITHOUT_PROXY.finding(name=NAME)])]
    missing = codes.SITE_PROXY_MISSING.finding(HOST1, workload="edge/traefik")
    [finding] = judge(NetworkObservations([missing], [HOST1], sites=sites)).findings
    assert (finding.text, finding.sites) == (missing.text, {NAME})


def test_a_missing_proxy_names_no_host() -> None:
    def add_warning(report: Report) -> None:
        report["Router"]["Findings"] = [finding_to_json(codes.SITE_PROXY_MISSING.finding(workload="edge/traefik"))]

    [row] = check(everywhere(edit_report=add_warning))["Findings"]
    assert (row["Code"], row["Host"]) == ("site-proxy-missing", "")


@pytest.mark.parametrize(("readings", "verdict"), [(1, OK), (2, WARNING)], ids=["stopping", "isolated"])
def test_a_container_without_a_network_may_only_be_stopping(readings: int, verdict: Severity) -> None:
    results = iter([[codes.SITE_NO_SHARED_NETWORK.finding(HOST1, container="c1")]] * readings)
    sites = Component(name="sites", check=CheckInputs(findings=lambda: next(results, [])))
    assert check(h1(component=sites))["Verdict"]["State"] == verdict
