"""Where packets were lost, from how many were counted at each point."""

import errno
import struct
from ipaddress import ip_address
from typing import Any
from unittest.mock import patch

import pytest

from tests.unit.diagnosis.builders import step
from weave.api import codes
from weave.api.diagnosis.check import HopKind
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer, vip_without_backends_warnings
from weave.diagnosis.findings.paths.packets import (
    HAIRPIN_REMEDY,
    egress_ip_findings,
    explain_lan_probe_loss,
    explain_loss_by_snat,
    verdict_from_probe_outcomes,
)
from weave.diagnosis.gather.frames import ProbeCaptureFilter, ProbePacketCounter, parse_source_port_or_echo_id
from weave.diagnosis.gather.probes import SegmentTest, build_echo_request, probe_large_segments
from weave.diagnosis.paths.path_check import recently_used_flows, unprobed_server_flows
from weave.diagnosis.results import HTTP_PROXY_PORT, CapturePoint, HopPacketCounts, ProbeResult
from weave.diagnosis.trace.endpoints import TraceEndpoint, is_group_address
from weave.diagnosis.trace.path import parse_flow

ENDS = ("web", "db")
TUNNEL = CapturePoint(HopKind.TUNNEL, "vxlan-6784")
PLACES = [
    ("h1", CapturePoint(HopKind.VETH, "web")),
    ("h1", TUNNEL),
    ("h2", TUNNEL),
    ("h2", CapturePoint(HopKind.VETH, "db")),
]


def hops(there: int, back: int) -> list[HopPacketCounts]:
    """Return the counters if probes pass the first `there` interfaces and replies pass the last `back`."""
    return [
        HopPacketCounts(host, place, 3 if number < there else 0, 3 if number >= len(PLACES) - back else 0)
        for number, (host, place) in enumerate(PLACES)
    ]


LOST = [
    (0, 0, "the packets were lost inside web, before the veth of web on h1"),
    (1, 0, "the packets were lost on h1, between the veth of web and tunnel vxlan-6784"),
    (2, 0, "the packets were lost between the hosts h1 and h2"),
    (3, 0, "the packets were lost on h2, between tunnel vxlan-6784 and the veth of db"),
    (4, 0, "db received the packets but sent no reply"),
    (4, 1, "the replies were lost on h2, between the veth of db and tunnel vxlan-6784"),
    (4, 2, "the replies were lost between the hosts h2 and h1"),
    (4, 3, "the replies were lost on h1, between tunnel vxlan-6784 and the veth of web"),
    (4, 4, "the replies reached web, which dropped them"),
]


@pytest.mark.parametrize(("there", "back", "error"), LOST, ids=[error for *_, error in LOST])
def test_a_loss_is_located_whatever_its_cause(there: int, back: int, error: str) -> None:
    verdict = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, ["", "", ""], None, hops(there, back), "h2")
    assert severity_of(verdict) == "broken"
    assert f"tcp/80: {error} (3 probes, no reply)" in verdict.text


@pytest.mark.parametrize(
    ("seen", "remote_host", "state"),
    [
        (hops(4, 0), "h2", "ok"),
        (hops(3, 0), "h2", "broken"),
        (hops(2, 0)[:2], "h2", "doubt"),
        (hops(1, 0)[:1], "", "doubt"),
    ],
)
def test_a_silent_udp_port_passes_only_if_the_datagrams_arrived(
    seen: list[HopPacketCounts], remote_host: str, state: str
) -> None:
    assert (
        severity_of(verdict_from_probe_outcomes(parse_flow("udp/53"), ENDS, ["", "", ""], None, seen, remote_host))
        == state
    )


def test_a_udp_port_fails_if_its_replies_are_lost() -> None:
    verdict = verdict_from_probe_outcomes(parse_flow("udp/53"), ENDS, ["", "", ""], None, hops(4, 2), "h2")
    assert (severity_of(verdict), verdict.cause) == (
        "broken",
        "udp/53: the replies were lost between the hosts h2 and h1 (3 probes, no reply)",
    )


def test_a_service_of_which_some_connections_fail_is_broken() -> None:
    assert (
        severity_of(
            verdict_from_probe_outcomes(
                parse_flow("tcp/80"), ENDS, ["answered", ""] * 4, 0.25, [], "", expects_server=True
            )
        )
        == "broken"
    )


@pytest.mark.parametrize(
    ("outcome", "seen", "owner", "text"),
    [
        ("", hops(0, 0)[1:3], "h2", "h1 gets no ARP or NDP reply for 192.0.2.50 from its owner h2"),
        ("answered", hops(2, 0)[1:3], "h2", "were answered, but not through its owner h2"),
        ("answered", hops(4, 4)[1:3], "h2", ""),
        ("", hops(2, 0)[1:2], "", "192.0.2.50 is not an external IP"),
    ],
)
def test_probes_from_the_lan_must_pass_the_owner(
    outcome: str, seen: list[HopPacketCounts], owner: str, text: str
) -> None:
    verdict = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, [outcome], 1, seen, owner)
    packets = ProbeResult("tcp/80", 1, len(outcome[:1]), None, seen, verdict)
    found = explain_lan_probe_loss(packets, ip_address("192.0.2.50"), owner, is_overlay=not owner)
    assert (text in found.text and text) if found else not text


def test_lan_probes_that_are_rejected_upstream_do_not_blame_the_firewall_of_their_sender() -> None:
    seen = [HopPacketCounts("h3", CapturePoint(HopKind.LAN), 3, 0)]
    verdict = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, ["no route"], None, seen, "")
    packets = ProbeResult("tcp/80", 1, 0, None, seen, verdict)
    fault = explain_lan_probe_loss(packets, ip_address("203.0.113.80"), "", is_overlay=False)
    assert fault is not None
    assert fault.has_code(codes.REJECTED_UPSTREAM)


@pytest.mark.parametrize(
    ("there", "back", "error"),
    [
        (0, 0, "the packets were lost between the veth of web on h1 and the egress IP 192.0.2.60 on h2"),
        (3, 0, "the packets left web via the egress IP 192.0.2.60 on h2, and were not answered"),
        (3, 3, "the replies were lost between the egress IP 192.0.2.60 on h2 and the veth of web on h1"),
    ],
)
def test_a_loss_is_located_before_or_after_the_egress_ip(there: int, back: int, error: str) -> None:
    seen: list[HopPacketCounts] = [
        hops(1, 0)[0],
        HopPacketCounts("h2", CapturePoint(HopKind.EGRESS_IP, "192.0.2.60"), there, back),
    ]
    assert (
        error
        in verdict_from_probe_outcomes(parse_flow("tcp/443"), ("web", "203.0.113.9"), ["", "", ""], None, seen, "").text
    )


def proxy(host: str) -> HopPacketCounts:
    return HopPacketCounts(host, HTTP_PROXY_PORT, 3, 3)


@pytest.mark.parametrize(
    ("seen", "remote_host", "state", "text"),
    [
        ([hops(4, 4)[0], proxy("h1")], "", "doubt", "the probes reached only the HTTP proxy on h1"),
        ([hops(4, 4)[0], proxy("h1"), *hops(0, 0)[1:]], "h2", "doubt", "the probes reached only the HTTP proxy on h1"),
        ([*hops(4, 4)[:3], proxy("h2"), hops(4, 0)[3]], "h2", "broken", "db received the packets but sent no reply"),
        ([*hops(4, 4)[:3], proxy("h2"), hops(4, 4)[3]], "h2", "ok", "reached db (HTTP rules filter the requests)"),
    ],
)
def test_a_reply_from_the_http_proxy_is_no_reply_from_the_server(
    seen: list[HopPacketCounts], remote_host: str, state: str, text: str
) -> None:
    verdict = verdict_from_probe_outcomes(
        parse_flow("tcp/80"), ENDS, ["answered"] * 3, 0.25, seen, remote_host, expects_server=True
    )
    assert severity_of(verdict) == state
    assert text in verdict.text


def test_missing_remote_counters_are_reported() -> None:
    text = verdict_from_probe_outcomes(parse_flow("icmp"), ENDS, ["", ""], None, hops(2, 0)[:2], "h2").text
    assert "the packets left h1, and h2 did not report whether they arrived" in text


@pytest.mark.parametrize(
    ("outcomes", "state", "error"),
    [
        (["answered", "answered"], "ok", "2 packets reached db; RTT 0.25 ms"),
        (["refused", "refused"], "ok", "2 packets reached db, which refused the connections"),
        (["answered", ""], "doubt", "1 of 2 probes from web to db got no reply"),
        (["No route to host", ""], "broken", "the packets are rejected after the veth of db on h2 (No route to host)"),
    ],
)
def test_answers_and_errors_count(outcomes: list[str], state: str, error: str) -> None:
    verdict = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, outcomes, 0.25, hops(4, 4), "h2")
    assert severity_of(verdict) == state
    assert error in verdict.text


def test_a_packet_that_was_never_captured_was_rejected_by_the_sender() -> None:
    text = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, ["No route to host"], None, hops(0, 0), "h2").text
    assert "the kernel refuses to send the packets from web (No route to host)" in text


@pytest.mark.parametrize(("there", "name"), [(0, "route"), (2, "packets")])
def test_a_sender_without_a_route_is_distinguished_from_a_router_without_one(there: int, name: str) -> None:
    assert (
        verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, ["no route"], None, hops(there, 0), "h2").category
        == name
    )


def test_a_refused_connection_proves_reachability_but_fails_a_served_port() -> None:
    refused = ["refused"] * 3
    assert severity_of(verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, refused, 0.25, hops(4, 4), "h2")) == "ok"
    listening_flows = verdict_from_probe_outcomes(
        parse_flow("tcp/80"), ENDS, refused, 0.25, hops(4, 4), "h2", expects_server=True
    )
    assert (severity_of(listening_flows), listening_flows.cause) == ("broken", "tcp/80: db refuses the connections")
    at_home = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, refused, 0.25, hops(0, 0), "h2")
    assert "the packets are rejected before they leave web" in at_home.text


def test_a_recently_used_port_that_refuses_connections_is_broken() -> None:
    rows: list[Any] = [
        {"Protocol": protocol, "Port": port, "Verdict": verdict}
        for protocol, port, verdict in (
            ("tcp", 5432, "allowed"),
            ("tcp", 5432, "allowed"),
            ("tcp", 22, "denied"),
            ("udp", 53, "allowed"),
        )
    ]
    [flow] = recently_used_flows(rows)
    verdict = verdict_from_probe_outcomes(
        flow, ENDS, ["refused"] * 3, 0.25, hops(4, 4), "h2", expects_server=flow.is_explicit_port
    )
    assert (severity_of(verdict), verdict.cause) == ("broken", "tcp/5432: db refuses the connections")


A, B = ip_address("10.32.0.1"), ip_address("10.40.0.1")
SYN, RST, ACK = 0x02, 0x04, 0x10


def frame(source: str, destination: str, body: bytes, protocol: int = 6) -> bytes:
    header = bytes([0x45, 0, 0, 0, 0, 0, 0, 0, 64, protocol, 0, 0])
    return bytes(14) + header + ip_address(source).packed + ip_address(destination).packed + body


def test_a_frame_is_known_by_its_mark() -> None:
    probe = ProbeCaptureFilter("tcp", A, B, (4000,))
    port, service = (4000).to_bytes(2), (80).to_bytes(2)
    assert parse_source_port_or_echo_id(frame("10.32.0.1", "10.40.0.1", port + service + bytes(16)), probe) == (
        4000,
        False,
    )
    assert parse_source_port_or_echo_id(frame("10.40.0.1", "10.32.0.1", service + port + bytes(16)), probe) == (
        4000,
        True,
    )
    assert parse_source_port_or_echo_id(frame("10.32.0.1", "10.40.0.1", service + service + bytes(16)), probe) is None
    assert parse_source_port_or_echo_id(frame("10.32.0.1", "10.40.0.7", port + service + bytes(16)), probe) == (
        4000,
        False,
    ), "DNAT"
    assert parse_source_port_or_echo_id(frame("10.32.0.7", "10.40.0.7", port + service + bytes(16)), probe) is None
    assert parse_source_port_or_echo_id(b"short", probe) is None


def capture(*received: bytes | OSError, point: CapturePoint = TUNNEL) -> ProbePacketCounter:
    """Return a counter of the TCP source ports 4000 to 4002 whose packet socket receives these frames and errors."""
    with patch("socket.socket") as opened:
        opened.return_value.recv.side_effect = received
        return ProbePacketCounter(ProbeCaptureFilter("tcp", A, B, (4000, 4001, 4002)), {point: "lo"})


def segment(source_port: int, destination_port: int, flags: int) -> bytes:
    return frame("10.32.0.1", "10.40.0.1", struct.pack("!HH9xB6x", source_port, destination_port, flags))


def test_an_interface_that_is_down_keeps_the_counts_of_earlier_frames() -> None:
    counter = capture(segment(4000, 80, SYN), OSError(errno.ENETDOWN, "Network is down"))
    assert counter.counts_per_hop("h1") == [HopPacketCounts("h1", TUNNEL, 1, 0)]


def test_the_lan_counts_only_replies_from_the_probed_address() -> None:
    lan = CapturePoint(HopKind.LAN)
    from_vip = frame(str(B), str(A), struct.pack("!HH16x", 80, 4000))
    from_local_backend = frame("10.32.0.9", str(A), struct.pack("!HH16x", 8080, 4001))
    assert capture(from_vip, from_local_backend, BlockingIOError(), point=lan).counts_per_hop("h1") == [
        HopPacketCounts("h1", lan, 0, 1)
    ]


def test_a_captured_reset_is_a_refusal_unless_it_follows_the_handshake() -> None:
    counter = capture(
        segment(80, 4000, SYN | ACK),
        segment(80, 4000, RST),
        segment(80, 4001, RST | ACK),
        segment(4002, 80, SYN),
        BlockingIOError(),
    )
    counter.counts_per_hop("h1")
    assert counter.probe_outcomes == {4000: "answered", 4001: "refused"}


def test_an_echo_carries_its_mark_and_a_right_checksum() -> None:
    request = build_echo_request(7, 56, is_v4=True)
    total = sum(int.from_bytes(request[at : at + 2]) for at in range(0, len(request), 2))
    assert (total & 0xFFFF) + (total >> 16) == 0xFFFF
    assert parse_source_port_or_echo_id(
        frame("10.32.0.1", "10.40.0.1", request, 1), ProbeCaptureFilter("icmp", A, B, (7,))
    ) == (7, False)


@pytest.mark.parametrize(("stalled", "severity"), [(3, "broken"), (2, "broken"), (1, "doubt")])
def test_a_syn_ack_alone_is_no_working_connection(stalled: int, severity: str) -> None:
    outcomes = ["stalled"] * stalled + ["answered"] * (3 - stalled)
    verdict = verdict_from_probe_outcomes(parse_flow("tcp/80"), ENDS, outcomes, None, hops(4, 4), "h2")
    assert (verdict.code, severity_of(verdict)) == ("handshake-incomplete", severity)


@pytest.mark.parametrize(
    ("seen", "snat", "expected"),
    [
        (3, None, []),
        (0, "192.0.2.60", []),
        (0, None, ["egress-ip-not-seen"]),
        (0, "10.32.0.9", ["egress-ip-not-seen"]),
        (0, "192.0.2.1", ["egress-ip-bypassed"]),
    ],
)
def test_a_reply_does_not_prove_that_the_egress_ip_is_used(seen: int, snat: str | None, expected: list[str]) -> None:
    owner = HopPacketCounts("h2", CapturePoint(HopKind.EGRESS_IP, "192.0.2.60"), seen, seen)
    probes = ProbeResult("tcp/80", 3, 3, 1.0, [owner], step("packets", "ok", "answered"))
    source = TraceEndpoint("web", ip_address("10.32.0.9"), None)
    findings = egress_ip_findings(probes, source, ip_address("192.0.2.60"), "h2", ip_address(snat) if snat else None)
    assert [finding.code for finding in findings] == expected


def test_policy_is_evaluated_for_server_ports_that_are_not_probed() -> None:
    ports = [*(("tcp", port) for port in range(80, 85)), ("udp", 5000), ("udp", 40000)]
    assert [flow.display_name for flow in unprobed_server_flows(ports)] == ["tcp/84", "udp/5000"]


def test_a_vip_whose_backends_listen_only_in_the_other_family_is_a_warning() -> None:
    ipv4 = VirtualServer("shop", ip_address("192.0.2.50"), backends=(ip_address("10.32.0.9"),), is_external_ip=True)
    ipv6 = VirtualServer("shop", ip_address("2001:db8::50"), is_external_ip=True)
    assert [warning.code for warning in vip_without_backends_warnings([ipv4, ipv6])] == ["vip-without-backends"]
    assert not vip_without_backends_warnings([ipv6])
    assert not vip_without_backends_warnings([ipv4, VirtualServer("shop", ip_address("fd00::50"))])


@pytest.mark.parametrize(
    ("snat", "is_host_address", "code"),
    [
        ("10.32.0.9", False, "probes-lost-outside"),
        ("192.0.2.1", True, "probes-lost-outside"),
        ("192.0.2.77", False, "snat-to-foreign-address"),
    ],
)
def test_a_loss_outside_shows_the_source_after_snat(snat: str, is_host_address: bool, code: str) -> None:
    probes = ProbeResult("tcp/80", 3, 0, None, [], step("packets", "broken", "lost", code="probes-lost-outside"))
    source = TraceEndpoint("web", ip_address("10.32.0.9"), None)
    verdict = explain_loss_by_snat(probes, source, ip_address(snat), is_host_address=is_host_address)
    assert (verdict.code, snat in verdict.cause + verdict.evidence) == (code, True)
    assert ("weave expose" in verdict.remedy) == (snat == str(source.address))


def test_a_stalled_handshake_from_the_lan_is_not_blamed_on_a_missing_route() -> None:
    lan = HopPacketCounts("h2", CapturePoint(HopKind.LAN), 3, 3)
    probes = ProbeResult("tcp/80", 3, 0, None, [lan], step("packets", "broken", "stalled", code="handshake-incomplete"))
    assert explain_lan_probe_loss(probes, ip_address("10.32.0.9"), "", is_overlay=True) is None


def test_an_egress_ip_does_not_pass_if_the_capture_on_its_owner_timed_out() -> None:
    probes = ProbeResult("tcp/80", 3, 3, 1.0, hops(4, 4)[:1], step("packets", "ok", "answered"))
    source = TraceEndpoint("web", ip_address("10.32.0.9"), None)
    [warning] = egress_ip_findings(probes, source, ip_address("192.0.2.60"), "h2", None)
    assert warning.has_code(codes.ADDRESS_NOT_TESTED)


@pytest.mark.parametrize(
    ("limit", "expected"),
    [
        (0, SegmentTest.UNANSWERED),
        (40, SegmentTest.PADDING_FILTERED),
        (1000, SegmentTest.LOST),
        (1400, SegmentTest.PASSED),
    ],
)
def test_large_segments_are_lost_only_if_the_control_probes_pass(limit: int, expected: SegmentTest) -> None:
    with patch("weave.diagnosis.gather.probes.is_syn_answered", lambda *args: args[-1] <= limit):
        assert probe_large_segments(None, ip_address("192.0.2.1"), 80, 1300) is expected


def test_multicast_and_broadcast_addresses_are_groups() -> None:
    sender = TraceEndpoint("web", ip_address("10.32.0.1"), None)
    addresses = ("239.1.1.1", "ff02::fb", "255.255.255.255", "10.32.0.255")
    assert [is_group_address(ip_address(address), sender) for address in addresses] == [True, True, True, False]


def test_the_unanswered_probes_of_a_hairpin_client_prove_no_arrival_and_blame_no_backend() -> None:
    def verdict(flow: str):
        return verdict_from_probe_outcomes(parse_flow(flow), ENDS, [""], None, hops(1, 0)[:1], "h1", is_hairpin=True)

    assert verdict("udp/53").code == "udp-unconfirmed"
    assert (verdict("tcp/80").code, verdict("tcp/80").remedy) == ("probes-lost-before-backend", HAIRPIN_REMEDY)
