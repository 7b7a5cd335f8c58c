"""What a check shows first, what it omits, and how it names hosts (see `simulated_hosts`)."""

from collections.abc import Callable

import pytest

from tests.unit.codes.simulated_hosts import Change, c1, everywhere, h1, h2, run_check
from tests.unit.diagnosis import test_mesh
from tests.unit.diagnosis.hosts import HOST1, HOST2, host_of
from weave.api import codes
from weave.api.diagnosis.check import finding_to_json
from weave.api.diagnosis.findings import Finding, FindingType, Qualifier
from weave.api.diagnosis.severity import WARNING, severity_of
from weave.api.text.check import render_check
from weave.diagnosis.findings.hosts.mesh import mesh_findings
from weave.diagnosis.findings.paths.traffic import WaitingConnection
from weave.diagnosis.judge.verdict import build_report
from weave.diagnosis.observations import NetworkObservations
from weave.diagnosis.status import parse_status
from weave.model.addresses import ip_address

TIMEOUTS = [
    codes.ADDRESS_TIMED_OUT.finding(host_of(host), target=target, deadline_s=16, sender="lan", address=target)
    for host, target in (("h1", "10.0.0.50"), ("h1", "10.0.0.51"), ("h2", "10.0.0.52"))
]


def print_lines(*findings: Finding) -> list[str]:
    return render_check(build_report(NetworkObservations(findings, [HOST1, HOST2], summary="2 hosts"))).splitlines()


def test_the_first_line_is_a_risk_and_not_a_count_or_a_skipped_test() -> None:
    first, _, last = print_lines(TIMEOUTS[0], codes.HOST_DRAINED.finding(HOST2))
    assert first.startswith("? ")
    assert "on h2: the host is drained" in first
    assert (last, print_lines()) == ("summary: 2 hosts", ["ok: 2 hosts"])


def test_the_timeouts_of_slow_hosts_make_one_line() -> None:
    line, _ = print_lines(*TIMEOUTS, codes.NPC_TIMED_OUT.finding(HOST2))
    assert "(3 more tests timed out on h1, h2)" in line


@pytest.mark.parametrize(("places", "name"), [(h1, "this host"), (h2, "h2"), (everywhere, "each of h1, h2")])
def test_only_the_checking_host_is_called_this_host(places: Callable[..., Change], name: str) -> None:
    [finding] = run_check("", places(edit_report=test_mesh.upstream))["Findings"]
    assert finding["Cause"].startswith(f"{name} has no upstream DNS server")


@pytest.mark.parametrize("qualifier", [Qualifier.STARTING, Qualifier.STOPPED])
def test_what_is_starting_or_stopped_is_a_warning_whatever_it_explains(qualifier: Qualifier) -> None:
    failure = codes.CAUSE_UNKNOWN.finding().qualified(Qualifier.EXPLAINS_FAILURE)
    assert severity_of(failure.qualified(qualifier)) == WARNING


def test_a_failed_connection_shows_only_the_router_warnings_about_its_path() -> None:
    kinds = (codes.SERVICE_LABEL_INVALID, codes.EGRESS_FAULT, codes.SLEEVE_FAILED)
    rows = [finding_to_json(kind.finding(message=kind.code)) for kind in kinds]
    warnings = h1(edit_report=lambda report: report["Router"].update(Findings=rows))
    report = run_check("c1 c2 80", warnings, everywhere(probe_outcomes={"tcp": ""}))
    assert [row["Code"] for row in report["Findings"] if row["Subject"] == "router"] == ["sleeve-failed"]


@pytest.mark.parametrize(("port", "expected"), [(80, ["connects-to-unassigned-ip"]), (5432, [])])
def test_a_connection_check_omits_the_other_connections_of_the_client(port: int, expected: list[str]) -> None:
    waiting = WaitingConnection(1, ip_address("10.47.0.8"), port, is_established=False, retransmissions=2)
    report = run_check("c1 c2 80", c1(read_waiting_connections=[waiting]))
    assert [row["Code"] for row in report["Findings"]] == expected


def test_each_line_ends_with_its_code() -> None:
    assert print_lines(codes.HOST_DRAINED.finding(HOST2))[0].endswith(" [host-drained]")


@pytest.mark.parametrize("loss", [codes.PEER_UNREACHABLE, codes.MESH_ISOLATED])
def test_a_lost_host_is_not_also_called_connected(loss: FindingType) -> None:
    findings = [kind.finding(HOST1, other_host=HOST2, peer="h2", port=6783) for kind in (loss, codes.PEER_TUNNEL_ONLY)]
    lines = print_lines(*findings, codes.ROUTER_UNRESPONSIVE.finding(HOST2, other_host=HOST1, host="h2"))
    assert [line.split()[-1] for line in lines] == [f"[{loss.code}]"]


@pytest.mark.parametrize("state", ["up", "unreachable"])
def test_a_host_that_loses_all_peers_during_a_check_calls_none_of_them_connected(state: str) -> None:
    report = test_mesh.healthy()
    test_mesh.unreachable(report)
    for peer in report["Router"]["Peers"]:
        if peer["NickName"] != "h1":
            peer.update(Reachable=False, State=state)
    status = parse_status(report)
    silent = map(status.find_host, ("h2", "h3"))
    unanswered = [codes.ROUTER_UNRESPONSIVE.finding(host, other_host=status.host, host=host) for host in silent]
    text = "\n".join(print_lines(*mesh_findings(status), *unanswered))
    assert "cannot reach any peer (h2, h3)" in text
    assert "[router-unresponsive]" not in text
    assert "[peer-tunnel-only]" not in text
