"""The result of `weave check` on a terminal."""

from dataclasses import replace

from tests.unit.diagnosis.builders import check_report
from tests.unit.diagnosis.hosts import HOST1, HOST2
from tests.unit.diagnosis.probed_paths import DROP, OPEN, SHUT, path
from weave.api import codes
from weave.api.diagnosis.findings import Breakdown
from weave.cli.diagnosis.check_page import render_page
from weave.cli.tables import Terminal
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.results import check_result_to_json

SCREEN = Terminal(80, False)


def test_a_finding_has_a_verdict_with_its_code_and_shows_its_command_once() -> None:
    finding = codes.PROCESS_STOPPED.finding(HOST2, name="router", pid=7)
    assert render_page(check_report([finding], hosts=["h2"], unresponsive=(), summary=""), SCREEN).splitlines() == [
        "BROKEN[process-stopped] on h2: the router process 7 is stopped (state T), for example by SIGSTOP",
        "  fix:    the command below resumes it",
        "  on h2:  kill -CONT 7",
        "`weave help process-stopped` explains the code",
    ]


def test_the_evidence_of_a_broken_path_is_shown_once() -> None:
    page = render_page(
        check_result_to_json(build_check_result([path(SHUT, cause=replace(DROP, code="firewall-drops"))])), SCREEN
    )
    assert page.splitlines()[:2] == [
        "BROKEN[firewall-drops] c1 does not reach c3 (10.40.0.1): a rule drops tcp/5432",
        "  evidence:  tcp/5432: 0 answered",
    ]
    assert page.count("0 answered") == 1


def test_a_healthy_check_is_one_line_that_says_what_was_not_tested() -> None:
    notes = [
        codes.LINK_BEHIND_NAT.finding(HOST1, peer="h2"),
        codes.EXTERNAL_PATH_NOT_TESTED.finding(addresses="203.0.113.80"),
    ]
    assert render_page(check_report(notes, hosts=["h1"], summary="1 host"), SCREEN) == (
        "ok 1 host; the route from external clients to 203.0.113.80 was not tested\n"
    )
    healthy = check_result_to_json(build_check_result([path(OPEN)]))
    assert render_page(healthy, SCREEN) == "ok c1 reaches c3 (10.40.0.1)\n"
    assert "tcp/5432: 3 answered" in render_page(healthy, SCREEN, is_verbose=True)


def test_each_cause_is_a_block_with_its_symptoms_and_no_warning_is_hidden() -> None:
    symptom = replace(codes.PEER_UNREACHABLE.finding(HOST1, peer="h2"), explained_by="npc-stopped")
    timeout = codes.HOST_CHECK_TIMED_OUT.finding(HOST2, what="the firewall", error="no result")
    report = check_report([codes.NPC_STOPPED.finding(HOST1), *[symptom] * 5, timeout], hosts=["h1"])
    assert render_page(report, SCREEN).splitlines()[1:] == [
        *["  symptom:  on h1: the router of h2 cannot be reached"] * 3,
        "  symptom:  --verbose shows 2 more",
        "  fix:      start weave-npc",
        "",
        "?[host-check-timed-out] on h2: cannot check the firewall on this host in time: no result",
        "  fix:  reduce the CPU load of this host",
        "`weave help npc-stopped` explains the code",
    ]
    assert "caused by:  npc-stopped" in render_page(report, SCREEN, is_verbose=True)


def test_a_cause_that_differs_between_hosts_has_one_line_for_each_host() -> None:
    breakdown = Breakdown("no host can own the VIP", (("h1", "drained"), ("h2", "no carrier")))
    fault = replace(codes.VIP_FAULT.finding(HOST1, message="one long sentence"), breakdown=breakdown)
    assert render_page(check_report([fault], hosts=["h1"]), SCREEN).splitlines() == [
        "BROKEN[vip-fault] on h1: no host can own the VIP",
        "  h1:   drained",
        "  h2:   no carrier",
        "  fix:  resolve the reason on at least one host, or choose another address",
        "`weave help vip-fault` explains the code",
    ]
