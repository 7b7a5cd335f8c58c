"""One verdict from everything that was found between two ends.

c1 on h1 -> c3 on h2, which serves tcp/5432
"""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.diagnosis.builders import step
from tests.unit.diagnosis.hosts import HOST1, HOST2
from tests.unit.diagnosis.probed_paths import (
    C3,
    DENIAL,
    DROP,
    EXTERNAL,
    OPEN,
    SHUT,
    codes_of,
    failed,
    path,
    sent,
    shown_probes,
    verdict_of,
)
from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.facts import GatewayArpReplies
from weave.diagnosis.findings.hosts.underlay import add_gateway_fault
from weave.diagnosis.findings.paths.packets import SIZE, explain_partial_external_failure
from weave.diagnosis.judge.addresses import first_unintended_path_fault
from weave.diagnosis.judge.check_result import build_check_result, combine_ip_versions, report_first_attempt
from weave.diagnosis.judge.external_clients import unevaluated_policy_warnings
from weave.diagnosis.judge.path_findings import partly_tested_warnings, untested_request_warnings
from weave.diagnosis.judge.reassessment import (
    add_bgp_outage,
    has_unexplained_loss,
    reassess_check_without_port,
    reassess_ping_findings,
    reassess_sctp_probes,
)
from weave.diagnosis.results import HTTP_PROXY_PORT, HopPacketCounts, PathCheckResult, ProbeResult
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.model.addresses import ip_address


def outcome(checked: PathCheckResult) -> tuple[str, str, list[Any]]:
    result = build_check_result([checked])
    return *verdict_of(result), [
        (severity_of(finding), finding.category, finding.evidence) for finding in result.findings
    ]


BOTH = ("tcp/5432", "tcp/9090")


def test_one_failing_port_fails_the_check() -> None:
    assert outcome(path(OPEN, sent("tcp/9090", 0), sent("icmp", 3), services=BOTH)) == (
        "broken",
        "c1 does not reach c3 (10.40.0.1) on tcp/9090",
        [("broken", "packets", "")],
    )


def test_a_port_without_a_result_does_not_pass() -> None:
    assert outcome(path(OPEN, services=BOTH))[0] == "broken"


def test_ping_does_not_count_if_the_ports_work() -> None:
    assert outcome(path(OPEN, sent("icmp", 0))) == ("ok", "c1 reaches c3 (10.40.0.1)", [])


def test_without_open_ports_a_failed_probe_is_a_warning() -> None:
    assert outcome(path(sent("tcp/80", 0), sent("icmp", 3), services=()))[0] == "doubt"


def test_only_denials_by_policy_can_be_tolerated() -> None:
    states = [
        verdict_of(
            reassess_check_without_port(
                build_check_result([path(OPEN, sent("tcp/9090", 0), services=BOTH, cause=cause)])
            )
        )
        for cause in (DENIAL, DROP)
    ]
    assert [state for state, _ in states] == ["doubt", "broken"]
    assert "does not reach c3 (10.40.0.1) on tcp/9090" in states[0][1]


def test_an_answered_probe_is_not_ok_for_an_external_client_whose_policy_was_not_evaluated() -> None:
    def state(cause: Finding | None) -> str:
        warnings = unevaluated_policy_warnings(path(cause=cause).trace, "tcp/5432", "203.0.113.7")
        return outcome(path(OPEN, names=tuple(warnings)))[0]

    unresponsive = (step("router", "doubt", "no response"), step("policy", "broken", "weave-npc is not running"))
    assert [state(cause) for cause in (*unresponsive, None, DENIAL)] == ["doubt", "doubt", "ok", "ok"]


def test_silent_datagrams_do_not_refute_a_firewall_rule() -> None:
    unresponsive: ProbeResult = replace(sent("udp/53", 3), answered_count=0)
    assert outcome(path(unresponsive, services=("udp/53",)))[0] == "ok"
    assert outcome(path(unresponsive, services=("udp/53",), cause=DROP))[0] == "broken"
    down = step("router", "doubt", "h2 is down", code="trace-host-unreachable")
    assert outcome(path(unresponsive, services=("udp/53",), cause=down))[2] == [("broken", "router", "")]


def test_a_dead_service_ip_fails_although_its_backend_works() -> None:
    front = path(SHUT, destination=TraceEndpoint("shop", ip_address("10.32.0.77"), None))
    assert verdict_of(build_check_result([front, path(OPEN)])) == ("broken", "c1 does not reach shop (10.32.0.77)")
    assert [item.category for item in build_check_result([front, path(SHUT, cause=DROP)]).findings] == ["firewall"]


def test_a_partly_answered_probe_does_not_refute_a_firewall_rule() -> None:
    partial: ProbeResult = replace(OPEN, answered_count=2, verdict=step("packets", "doubt", "1 of 3 got no reply"))
    assert outcome(path(partial, cause=DROP))[0] == "broken"


def test_a_loss_behind_an_egress_ip_names_that_address() -> None:
    found = path(SHUT, at_source=step("forward", "ok", "SNATed to the egress IP 192.0.2.60 on h2"))
    assert outcome(found)[2] == [("broken", "packets", "SNATed to the egress IP 192.0.2.60 on h2")]


def test_the_probe_of_a_vip_reports_faults_but_no_denials() -> None:
    unresponsive = path(SHUT, cause=step("router", "doubt", "the router of h2 does not respond"))
    assert [
        [severity_of(item) for item in first_unintended_path_fault(build_check_result(paths), "the VIP")]
        for paths in ([path(SHUT, cause=DENIAL)], [path(SHUT, cause=DENIAL), path(SHUT, cause=DROP)], [unresponsive])
    ] == [[], ["broken"], ["doubt"]]


def test_a_slow_router_does_not_break_a_path_whose_ports_work() -> None:
    slow = step("router", "broken", "no probe was sent: the router of h1 does not respond")
    assert [outcome(path(*packets, names=(slow,)))[0] for packets in ([OPEN], [])] == ["doubt", "broken"]


def test_a_repair_is_no_finding() -> None:
    assert outcome(path(OPEN, cause=step("repaired", "ok", "firewall: until 9 s ago, a rule dropped")))[2] == []


def test_probe_counters_are_the_evidence_of_the_cause() -> None:
    assert outcome(path(SHUT, sent("icmp", 0), cause=DROP)) == (
        "broken",
        "c1 does not reach c3 (10.40.0.1)",
        [("broken", "firewall", "tcp/5432: 0 answered")],
    )


def test_a_rule_that_drops_no_probe_is_only_a_warning() -> None:
    assert outcome(path(OPEN, sent("icmp", 3), cause=DROP)) == (
        "doubt",
        "c1 reaches c3 (10.40.0.1)",
        [("doubt", "firewall", "")],
    )


def test_a_qdisc_is_reported_only_if_the_path_is_slow_or_lossy() -> None:
    queue = step("queue", "doubt", "ethwe may limit what it sends", "remove it", "tc qdisc del dev ethwe root")
    slow = step("quality", "doubt", "it carries only 1 Mbit/s", "look for a limit", seen="22 packets came one by one")
    assert outcome(path(OPEN, cause=queue))[2] == []
    assert outcome(path(OPEN, cause=queue, names=(slow,)))[2] == [("doubt", "queue", "22 packets came one by one")]
    assert outcome(path(SHUT, cause=queue))[2] == [("broken", "queue", "tcp/5432: 0 answered")]


def test_dns_failures_are_omitted_if_the_container_is_broken() -> None:
    wrong = step("container", "broken", "ethwe of c1 has another MAC", "", "ip link set ethwe address ...")
    names = step("names", "broken", "c1 asks 10.32.0.1 for names, and gets no answer", "look at the firewall")
    found = path(SHUT, names=(names,), at_source=wrong)
    assert [category for _, category, _ in outcome(found)[2]] == ["container"]


def test_without_any_packet_nothing_is_ok() -> None:
    state, text, found = outcome(path())
    assert (state, text, len(found)) == ("broken", "c1 does not reach c3 (10.40.0.1)", 1)


def test_quality_is_the_evidence_where_its_cause_is_known() -> None:
    lossy = step("quality", "broken", "large packets are lost", "look for a small MTU", seen="0 of 29 came back")
    small = step("container", "broken", "its port has MTU 1300", "", "ip link set x mtu 1450")
    assert outcome(path(OPEN, cause=small, names=(lossy,)))[2] == [("broken", "container", "0 of 29 came back")]
    assert outcome(path(OPEN, names=(lossy,)))[1:] == (
        "c1 may not reach c3 (10.40.0.1)",
        [("broken", "quality", "0 of 29 came back")],
    )


LOST_PINGS = step("quality", "broken", "90% of the packets are lost", "check the NICs", seen="6 of 60")
LARGE_PASS, LARGE_LOST = (step(SIZE, "ok", "segments pass"), step(SIZE, "broken", "lost", "check the MTU", seen="1398"))


@pytest.mark.parametrize(
    ("found", "expected"),
    [
        (path(OPEN, sent("icmp", 3), names=(LARGE_PASS, LOST_PINGS)), [("doubt", "quality", "6 of 60")]),
        (path(OPEN, sent("icmp", 3), names=(LARGE_LOST, LOST_PINGS)), [("broken", "quality", "1398")]),
        (path(sent("icmp", 3), names=(LOST_PINGS,), services=("icmp",)), [("broken", "quality", "6 of 60")]),
        (path(OPEN, sent("icmp", 0), names=(LARGE_PASS,)), []),
        (path(OPEN, sent("icmp", 0), names=(LARGE_LOST,)), [("broken", "quality", "1398")]),
        (path(sent("udp/53", 3), sent("icmp", 0), services=("udp/53",)), [("doubt", "probe", "")]),
    ],
    ids=["ICMP is limited", "TCP confirms", "ICMP was asked about", "no ping", "no ping, black hole", "untested"],
)
def test_the_requested_protocol_outweighs_ping(found: PathCheckResult, expected: list[Any]) -> None:
    assert outcome(replace(found, dns_and_quality_findings=reassess_ping_findings(found)))[2] == expected


def test_probes_that_reach_only_the_http_proxy_prove_nothing() -> None:
    proxied: ProbeResult = replace(
        OPEN, hops=[HopPacketCounts("h1", HTTP_PROXY_PORT, 3, 3)], verdict=step("packets", "doubt", "only the proxy")
    )
    for services in (("tcp/5432",), ()):
        assert outcome(path(proxied, sent("icmp", 0), services=services))[:2] == (
            "doubt",
            "c1 may reach c3 (10.40.0.1)",
        )
    assert outcome(path(proxied, cause=DROP))[0] == "broken"


def test_a_trace_does_not_repeat_or_contradict_the_dns_queries() -> None:
    assert outcome(path(OPEN, cause=step("names", "doubt", "network policy blocks DNS queries")))[2] == []


def test_a_blocked_ping_is_not_shown_as_a_loss() -> None:
    assert shown_probes(path(OPEN, sent("icmp", 0)))[2:] == [
        "  icmp: no reply; network policy or a firewall may block ping"
    ]


def test_a_link_that_carries_nothing_is_one_finding_for_both_directions() -> None:
    dead = step("link", "broken", "nothing comes back by UDP 6783", "let it in", seen="loss 100%")
    found = path(SHUT, cause=dead, at_source=dead)
    assert [category for _, category, _ in outcome(found)[2]] == ["link"]


def test_packets_that_were_lost_at_the_same_place_are_shown_once() -> None:
    lines = shown_probes(path(SHUT, sent("icmp", 0)))
    assert [line for line in lines if "SEEN AT" in line] == ["    SEEN AT       PROBES  REPLIES"]
    assert lines[-1] == "  icmp: lost at the same place"


LARGE_PINGS = codes.LARGE_PINGS_LOST.finding(pair="c1 and c3", answered="60 of 60", large=101, category="quality")

CLAMPED = codes.SEGMENTS_CLAMPED.finding(flow="tcp/5432", size=1300)


@pytest.mark.parametrize(
    ("peer", "sizes", "expected"),
    [
        ("", (LARGE_PASS,), [("mtu-black-hole", "broken")]),
        ("", (), [("mtu-black-hole", "broken")]),
        ("", (CLAMPED,), []),
        ("h2", (LARGE_PASS,), [("large-replies-not-tested", "doubt")]),
        ("h2", (), [("large-pings-lost", "broken")]),
    ],
    ids=["external", "large packets never arrive", "MSS clamping", "ICMP filter in the container", "no TCP"],
)
def test_lost_large_pings_are_a_fault_unless_tcp_refutes_them(
    peer: str, sizes: tuple[Finding, ...], expected: list[Any]
) -> None:
    checked = path(
        OPEN,
        sent("icmp", 3),
        names=(*sizes, LARGE_PINGS),
        destination=C3 if peer else replace(C3, overlay_endpoint=None),
    )
    report = build_check_result([replace(checked, dns_and_quality_findings=reassess_ping_findings(checked))])
    assert [(finding.code, severity_of(finding)) for finding in report.findings] == expected


@pytest.mark.parametrize(("size", "expected"), [(LARGE_PASS, ["large-replies-fragmented"]), (CLAMPED, [])])
def test_fragmented_replies_are_a_warning_unless_the_mss_is_clamped(size: Finding, expected: list[str]) -> None:
    fragmented = codes.LARGE_REPLIES_FRAGMENTED.finding(target="api.example.org", mtu=1450)
    checked = path(OPEN, sent("icmp", 3), names=(size, fragmented), destination=EXTERNAL)
    report = build_check_result([replace(checked, dns_and_quality_findings=reassess_ping_findings(checked))])
    assert [finding.code for finding in report.findings] == expected


def test_a_stuck_accept_queue_is_the_cause_of_unanswered_probes() -> None:
    stuck = codes.SERVER_NOT_ACCEPTING.finding(port=5432, container="c3", waiting=6).qualified(Qualifier.DEGRADED)
    unanswered = replace(SHUT, verdict=replace(SHUT.verdict, code=codes.PROBES_UNANSWERED.code))
    findings = build_check_result([path(unanswered, cause=stuck)]).findings
    assert [(finding.code, severity_of(finding)) for finding in findings] == [("server-not-accepting", "broken")]
    assert build_check_result([path(SHUT, cause=stuck)]).errors[0].category == "packets"


def test_a_missing_udp_listener_is_not_called_silent() -> None:
    missing = step("service", "broken", "nothing listens on udp/53", "start the server", code="listener-missing")
    silent = codes.UDP_REPLIES_NOT_TESTED.finding(flow="udp/53")
    checked = path(sent("udp/53", 0), cause=missing, names=(silent,), services=("udp/53",))
    assert [finding.code for finding in build_check_result([checked]).findings] == ["listener-missing"]


def test_a_tripped_connection_limit_is_no_fault_and_hides_none() -> None:
    limited = path(SHUT, cause=codes.CONNECTION_LIMIT.finding(cause="a rule"))
    assert outcome(limited)[:2] == ("doubt", "c1 may reach c3 (10.40.0.1)")
    assert [finding.code for finding in first_unintended_path_fault(build_check_result([limited]), "the VIP")] == [
        "probes-not-allowed"
    ]
    assert build_check_result([limited, path(SHUT, cause=DROP)]).errors


NO_LISTENER = codes.LISTENER_MISSING.finding(flow="tcp/5432", container="c3", open_ports="")


@pytest.mark.parametrize("category", ["container", "host", "admission", "sleeve", "router", "service"])
def test_no_inferred_step_overrules_answered_probes(category: str) -> None:
    assert outcome(path(OPEN, cause=step(category, "broken", "a setting")))[2] == [("doubt", category, "")]


def test_a_port_that_answers_needs_no_listener_unless_a_proxy_or_another_backend_answered() -> None:
    proxied = replace(OPEN, hops=[HopPacketCounts("h1", HTTP_PROXY_PORT, 3, 3)])
    assert codes_of(path(OPEN, cause=NO_LISTENER)) == []
    assert codes_of(path(proxied, cause=NO_LISTENER)) == [("listener-missing", "broken")]
    assert codes_of(path(OPEN, cause=NO_LISTENER, destination=replace(C3, overlay_endpoint=None))) == [
        ("listener-missing", "doubt")
    ]


def test_replies_do_not_refute_what_the_probes_did_not_test() -> None:
    stuck, mtu = (step("service", "broken", "", code=code) for code in ("server-not-accepting", "veth-mtu-too-small"))
    assert codes_of(path(OPEN, cause=stuck)) == [("server-not-accepting", "broken")]
    assert codes_of(path(OPEN, cause=mtu)) == [("veth-mtu-too-small", "broken")]
    assert codes_of(path(OPEN, cause=mtu, names=(LARGE_PASS,))) == [("veth-mtu-too-small", "doubt")]


def test_a_ping_size_filter_of_an_external_server_is_a_warning_unless_the_mss_is_clamped() -> None:
    filtered, server = (
        codes.LARGE_REPLIES_NOT_TESTED.finding(target="c3", evidence=""),
        replace(C3, overlay_endpoint=None),
    )
    assert codes_of(path(OPEN, names=(LARGE_PASS, filtered), destination=server)) == [(filtered.code, "doubt")]
    assert codes_of(path(OPEN, names=(CLAMPED, filtered), destination=server)) == []


def test_only_the_loss_of_all_large_pings_confirms_a_small_tbf_burst() -> None:
    tbf = codes.TBF_BURST_TOO_SMALL.finding(device="ethwe", burst=1000)
    other = codes.QDISC.finding(device="ethwe", kind="htb")
    assert codes_of(path(OPEN, cause=tbf, names=(LARGE_PASS, LARGE_PINGS))) == [(tbf.code, "broken")]
    assert codes_of(path(OPEN, cause=tbf, names=(LARGE_PASS, LOST_PINGS))) == [(tbf.code, "doubt")]
    assert codes_of(path(OPEN, cause=other, names=(LARGE_PASS, LARGE_PINGS))) == [(other.code, "doubt")]


@pytest.mark.parametrize(
    ("address", "prefix"), [("10.40.0.2", "to 10.40.0.2: "), ("fd00::2", "over IPv6 to fd00::2: ")]
)
def test_a_fault_names_the_address_if_another_address_of_the_name_works(address: str, prefix: str) -> None:
    failing = path(SHUT, cause=DROP, destination=replace(C3, address=ip_address(address)))
    assert build_check_result([path(OPEN), failing]).findings[0].cause == prefix + DROP.cause


def test_a_destination_that_does_not_reply_is_reported_on_its_own_host() -> None:
    silent = replace(SHUT, verdict=codes.PROBES_UNANSWERED.finding(flow="tcp/5432", destination="c3", sent=3))
    assert [build_check_result([path(probes)]).findings[0].host for probes in (silent, SHUT)] == [HOST2, HOST1]


def test_a_silent_udp_server_and_a_port_with_http_rules_need_a_real_request() -> None:
    silent = replace(sent("udp/53", 0), verdict=codes.UDP_ARRIVED.finding(flow="udp/53", sent=3, hop="c3"))
    proxied = replace(sent("tcp/80", 3), hops=[HopPacketCounts("h2", HTTP_PROXY_PORT, 3, 3)])
    warnings = untested_request_warnings(path(silent, proxied, sent("tcp/22", 3)))
    assert [warning.code for warning in warnings] == ["udp-replies-not-tested", "http-requests-not-tested"]


def test_a_transparent_proxy_is_named_although_the_direct_path_is_closed() -> None:
    redirected = replace(OPEN, verdict=step("packets", "doubt", "redirected", code="redirected-by-host"))
    result = build_check_result([path(redirected, at_source=DROP)])
    assert verdict_of(result)[0] == "doubt"
    assert any(finding.has_code(codes.REDIRECTED_BY_HOST) for finding in result.findings)


@pytest.mark.parametrize(("services", "state"), [((), "doubt"), (("tcp/5432",), "broken")])
def test_a_silent_external_server_is_broken_only_at_a_known_port(services: tuple[str, ...], state: str) -> None:
    lost = replace(SHUT, verdict=step("packets", "broken", "no reply", code="probes-lost-outside"))
    result = build_check_result([path(lost, services=services, destination=EXTERNAL)])
    assert verdict_of(reassess_check_without_port(result))[0] == state


def test_a_router_that_sends_no_probes_leaves_the_path_untested() -> None:
    unsent = (codes.PROBE_ROUTER_UNRESPONSIVE.finding(host="h1"),)
    assert outcome(path(names=unsent))[:2] == ("doubt", "c1 may reach c3 (10.40.0.1)")
    assert outcome(path(names=unsent, cause=DROP))[0] == outcome(path(SHUT, names=unsent))[0] == "broken"


def test_a_firewall_may_close_one_port_of_a_container_on_purpose() -> None:
    rule = codes.FIREWALL_DROPS.finding(cause="a rule drops tcp/9090", command="nft ...")
    result = build_check_result([path(OPEN, sent("tcp/9090", 0), services=BOTH, cause=rule)])
    assert verdict_of(reassess_check_without_port(result))[0] == "doubt"


def test_an_external_server_that_accepts_some_probes_may_limit_connections() -> None:
    verdict = explain_partial_external_failure(SHUT.verdict, [40000], [2000, 1500])
    assert outcome(path(replace(OPEN, answered_count=1, verdict=verdict)))[2] == [
        ("doubt", "packets", "after SNAT, the source ports 40000 passed, and 1500, 2000 failed")
    ]


@pytest.mark.parametrize(("arrived", "severity"), [(0, "doubt"), (3, "broken")])
def test_probes_that_never_arrive_at_the_owner_prove_nothing_about_a_vip(arrived: int, severity: str) -> None:
    lost = replace(
        sent("tcp/5432", 0, arrived=arrived), verdict=step("packets", "broken", "", code="probes-lost-on-lan")
    )
    assert [severity_of(fault) for fault in first_unintended_path_fault(build_check_result([path(lost)]), "")] == [
        severity
    ]


def test_a_vip_that_loses_one_probe_is_not_ok() -> None:
    lossy = replace(OPEN, answered_count=2, verdict=step("packets", "doubt", "", code="probes-partly-lost"))
    assert [severity_of(fault) for fault in first_unintended_path_fault(build_check_result([path(lossy)]), "")] == [
        "doubt"
    ]


def test_a_destination_above_a_limit_is_only_partly_tested() -> None:
    assert [len(partly_tested_warnings("c3", "TCP ports", count, 4)) for count in (4, 5)] == [0, 1]


def test_a_rule_for_some_clients_explains_lost_probes_but_no_other_fault() -> None:
    rule = codes.FIREWALL_MATCHES_CLIENT.finding(place="h2", flow="tcp/5432", rule="a reverse path filter")
    may_drop = codes.FIREWALL_MAY_DROP.finding(cause="a rule drops tcp/5432", command="nft ...")
    states = [outcome(path(SHUT, at_source=rule, cause=cause))[0] for cause in (None, may_drop, DROP, DENIAL)]
    assert states == ["doubt", "doubt", "broken", "broken"]


def state_of(*paths: PathCheckResult) -> str:
    return verdict_of(build_check_result(paths))[0]


SECOND = replace(C3, address=ip_address("10.40.0.2"))


def test_a_tcp_client_falls_back_to_the_next_address_of_a_name() -> None:
    result = build_check_result([path(SHUT, cause=DROP), path(OPEN, destination=SECOND)])
    assert verdict_of(result) == ("doubt", "c1 may reach c3 (10.40.0.2)")
    assert result.findings[-1].has_code(codes.ADDRESS_NEEDS_FALLBACK)
    assert state_of(path(OPEN), path(sent("tcp/80", 0), services=(), destination=SECOND)) == "doubt"


def test_no_fallback_excuses_udp_another_port_a_service_ip_or_a_failed_lookup() -> None:
    udp, service = ("udp/53",), replace(SECOND, virtual_server=VirtualServer("c3", SECOND.address))
    lookup = step("names", "broken", "c1 cannot resolve c3")
    assert {
        state_of(path(sent("udp/53", 0), services=udp), path(sent("udp/53", 3), services=udp, destination=SECOND)),
        state_of(path(SHUT), path(sent("tcp/22", 3), services=("tcp/22",), destination=SECOND)),
        state_of(path(SHUT, destination=service), path(OPEN)),
        state_of(path(SHUT, names=(lookup,)), path(OPEN, destination=SECOND)),
    } == {"broken"}


@pytest.mark.parametrize(
    ("checked", "state"),
    [
        (path(SHUT, cause=DENIAL), "broken"),
        (path(failed("tcp/5432", "probes-unanswered")), "broken"),
        (path(OPEN, failed("tcp/9090", "probes-unanswered"), services=BOTH), "doubt"),
        (path(sent("tcp/80", 0), at_source=DENIAL, services=(), destination=EXTERNAL), "doubt"),
        (path(sent("tcp/80", 0), at_source=step("route", "broken", ""), services=(), destination=EXTERNAL), "broken"),
    ],
    ids=["all denied", "no rule", "one port works", "guessed port", "no route"],
)
def test_without_a_port_the_client_may_use_another_port(checked: PathCheckResult, state: str) -> None:
    assert verdict_of(reassess_check_without_port(build_check_result([checked])))[0] == state


def test_probes_that_could_not_be_sent_prove_nothing() -> None:
    assert state_of(path(names=(codes.PROBES_FAILED.finding(flow="tcp/5432", container="c1", error=""),))) == "doubt"


def test_a_qdisc_may_only_delay_the_probes() -> None:
    assert has_unexplained_loss(build_check_result([path(SHUT, cause=codes.QDISC.finding(device="", kind="netem"))]))


@pytest.mark.parametrize(
    ("flow", "cause", "state"),
    [("sctp/3868", None, "doubt"), ("sctp/3868", DENIAL, "broken"), ("udp/53", None, "broken")],
)
def test_lost_pings_in_place_of_sctp_prove_nothing(flow: str, cause: Finding | None, state: str) -> None:
    assert state_of(path(reassess_sctp_probes(sent(flow, 0)), cause=cause, services=(flow,))) == state


SILENT = replace(sent("udp/514", 0), verdict=codes.UDP_ARRIVED.finding(flow="udp/514", sent=3, hop="c3"))


def test_a_rate_limit_on_ping_breaks_no_other_flow() -> None:
    loss = codes.PACKET_LOSS.finding(category="quality", percent=90, pair="", answered="")
    unconfirmed = replace(SILENT, verdict=step("packets", "doubt", "", code="udp-unconfirmed"))
    for probes in (SILENT, unconfirmed):
        checked = path(probes, sent("icmp", 3), names=(loss,), services=(probes.flow_name,), destination=EXTERNAL)
        assert {severity for _, severity in codes_of(checked)} == {"doubt"}


def test_a_filter_for_padded_syns_leaves_large_packets_untested() -> None:
    filtered = codes.PADDED_SYNS_DROPPED.finding(flow="tcp/5432", destination="c3", size=256)
    assert codes_of(path(OPEN, names=(filtered, LARGE_PINGS), destination=EXTERNAL)) == [(filtered.code, "doubt")]


def test_connections_that_need_the_long_timeout_are_not_ok() -> None:
    assert [state_of(path(replace(OPEN, rtt_ms=rtt_ms))) for rtt_ms in (600.0, 3000.0)] == ["ok", "doubt"]


@pytest.mark.parametrize(("services", "severity"), [((), "doubt"), (("tcp/80",), "broken")])
def test_a_guessed_port_that_is_closed_does_not_confirm_lost_pings(services: tuple[str, ...], severity: str) -> None:
    checked = path(sent("tcp/80", 0), sent("icmp", 3), names=(LARGE_PINGS,), services=services, destination=EXTERNAL)
    assert [severity_of(finding) for finding in reassess_ping_findings(checked)] == [severity]


@pytest.mark.parametrize(("has_link_changed", "state"), [(True, "ok"), (False, "doubt")])
def test_a_check_that_passes_only_on_retry_is_ok_only_after_a_link_change(has_link_changed: bool, state: str) -> None:
    passed, failed = build_check_result([path(OPEN)]), build_check_result([path(SHUT)])
    retried = report_first_attempt(passed, failed, has_link_changed=has_link_changed)
    assert (verdict_of(retried)[0], [note.code for note in retried.findings]) == (state, ["passed-on-retry"])
    for result in (passed, failed):
        assert report_first_attempt(result, result, has_link_changed=has_link_changed) == result


@pytest.mark.parametrize("flow", ["tcp/443", "udp/443"])
@pytest.mark.parametrize(
    ("ipv4", "ipv6", "state"),
    [
        ("", "", "ok"),
        ("", "probes-no-route", "ok"),
        ("", "probes-lost-outside", "doubt"),
        ("probes-lost-outside", "probes-lost-outside", "broken"),
    ],
)
def test_an_external_name_is_checked_in_each_routed_family(flow: str, ipv4: str, ipv6: str, state: str) -> None:
    results = [
        build_check_result([path(failed(flow, code) if code else sent(flow, 3), services=(flow,), destination=server)])
        for code, server in ((ipv4, EXTERNAL), (ipv6, replace(EXTERNAL, address=ip_address("2001:db8::91"))))
    ]
    assert verdict_of(combine_ip_versions(*results))[0] == state


@pytest.mark.parametrize(
    ("mac_count", "is_unresolved", "is_named"),
    [(2, False, True), (0, True, True), (1, False, False), (0, False, False)],
)
def test_a_faulty_gateway_is_named(mac_count: int, is_unresolved: bool, is_named: bool) -> None:
    loss = failed("tcp/80", "probes-lost-outside").verdict
    macs = ("02:00:00:00:00:01", "02:00:00:00:00:02")[:mac_count]
    finding = add_gateway_fault(loss, GatewayArpReplies(ip_address("192.0.2.254"), macs, is_unresolved))
    assert (finding.code, severity_of(finding), "192.0.2.254" in finding.cause) == (
        loss.code,
        severity_of(loss),
        is_named,
    )


def test_a_bgp_outage_is_reported_if_the_lan_was_not_tested() -> None:
    outage = step("router", "broken", "no BGP session", code="bgp-session-down")
    untested = codes.LAN_NOT_TESTED.finding(address=C3.address, host="h1")
    result = add_bgp_outage(build_check_result([path(OPEN, names=(untested,))]), [outage], HOST1)
    assert (result.findings[0].code, result.errors) == (outage.code, [])
    assert not add_bgp_outage(build_check_result([path(OPEN)]), [outage], HOST1).findings
