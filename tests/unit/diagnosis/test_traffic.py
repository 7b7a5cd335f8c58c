"""The passive checks report failing real traffic, but not the router's probes or healthy connections."""

import socket
import sys
from collections import Counter

import pytest

from tests.unit.diagnosis.hosts import HOST1
from weave.api import codes
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.findings.names import host_resolver_findings
from weave.diagnosis.findings.paths.quality import dead_flow_findings
from weave.diagnosis.findings.paths.traffic import (
    CONTAINER_DROP_COUNTERS,
    CounterHistory,
    CounterSample,
    WaitingConnection,
    drop_counter_findings,
    parse_waiting_connections,
    stalled_connection_findings,
    unanswered_connection_findings,
    unassigned_destination_findings,
)
from weave.diagnosis.gather import traffic
from weave.model.addresses import ip_address
from weave.system.linux.proc_net import parse_counters

SERVER = ip_address("10.32.0.9")


def row(state: str, timeouts: int = 0, inode: int = 7, address: str = str(SERVER), port: int = 80) -> str:
    packed = ip_address(address).packed
    words = "".join(f"{int.from_bytes(packed[at : at + 4], sys.byteorder):08X}" for at in range(0, len(packed), 4))
    return f"0: 00000000:9C40 {words}:{port:04X} {state} 00000001:00000000 01:00000014 {timeouts:08X} 0 0 {inode} 2"


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [
        (row("02"), True),
        (row("02", address=f"::ffff:{SERVER}"), True),
        (row("02", address="10.32.0.2"), False),
        (row("01", 4), False),
        (row("04", 4, inode=0), False),
    ],
)
def test_only_a_new_connection_to_an_unassigned_ip_is_reported(line: str, is_reported: bool) -> None:
    findings = unassigned_destination_findings("web", parse_waiting_connections([line]), lambda ip: ip == SERVER)
    assert [finding.code for finding in findings] == ["connects-to-unassigned-ip"] * is_reported


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [
        (row("01", 3), True),
        (row("02", 3), True),
        (row("01", 1), False),
        (row("01", 12), False),
        (row("01", 3, port=81), False),
        (row("01", 3, inode=0), False),
    ],
)
def test_a_connection_is_stalled_after_several_recent_timeouts(line: str, is_reported: bool) -> None:
    findings = stalled_connection_findings("web", parse_waiting_connections([line]), SERVER, 80)
    assert [finding.code for finding in findings] == ["connections-stalled"] * is_reported


def test_the_sockets_of_the_router_are_skipped(monkeypatch: pytest.MonkeyPatch) -> None:
    before = traffic._own_socket_inodes()
    with socket.socket():
        [inode] = traffic._own_socket_inodes() - before
        probe, foreign = (WaitingConnection(number, SERVER, 80, False, 0) for number in (inode, 1))
        monkeypatch.setattr(traffic, "_read_tcp_tables", lambda: [probe, foreign])
        assert traffic.read_waiting_connections() == [foreign]


def test_a_host_gets_its_own_fix_for_a_name_that_it_cannot_resolve() -> None:
    failure = codes.DNS_NO_NAMESERVER.finding(container="h1")
    [finding] = host_resolver_findings(HOST1, "db.weave.local", SERVER, [failure], is_resolved=False)
    assert (finding.code, severity_of(finding)) == ("dns-host-resolver", "doubt")
    assert host_resolver_findings(HOST1, "db.weave.local", SERVER, [], is_resolved=True) == []


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [(row("02", 1), True), (row("02"), False), (row("01", 4), False), (row("02", 1, address="10.32.0.2"), False)],
)
def test_a_retransmitted_syn_to_an_assigned_ip_is_reported(line: str, is_reported: bool) -> None:
    findings = unanswered_connection_findings("web", parse_waiting_connections([line]), lambda ip: ip != SERVER)
    assert [finding.code for finding in findings] == ["connections-unanswered"] * is_reported


def test_both_formats_of_counters_are_parsed() -> None:
    assert parse_counters("Ip: A B\nIp: 1 2\nTcp: MaxConn\nTcp: -1") == {"IpA": 1, "IpB": 2, "TcpMaxConn": -1}
    assert (parse_counters("Udp6InErrors \t3"), parse_counters("")) == ({"Udp6InErrors": 3}, {})


@pytest.mark.parametrize(
    ("counts", "expected"),
    [
        ({"TcpExtListenOverflows": 263, "TcpPassiveOpens": 900}, ["accept-queue-overflow"]),
        ({"TcpExtListenOverflows": 263, "TcpPassiveOpens": 900_000}, []),
        ({"TcpExtListenOverflows": 8}, []),
        ({"Udp6RcvbufErrors": 810, "Udp6InDatagrams": 190}, ["udp-buffer-overflow"]),
        ({"TcpInCsumErrors": 60, "IpReasmFails": 60}, ["checksum-errors", "reassembly-failures"]),
    ],
)
def test_drops_are_reported_if_they_are_a_notable_share(counts: dict[str, int], expected: list[str]) -> None:
    findings = drop_counter_findings("db", CONTAINER_DROP_COUNTERS, CounterSample.of(Counter(counts), 0), None)
    assert [finding.code for finding in findings] == expected


def test_drops_are_reported_until_the_counter_has_stood_still() -> None:
    history, reported = CounterHistory(), []
    for now, drops in ((0, 100), (2, 100), (12, 100), (14, 200), (30, 200), (45, 200)):
        sample = CounterSample.of(Counter(UdpRcvbufErrors=drops), now)
        history = history.with_sample(sample)
        reported.append(bool(drop_counter_findings("db", CONTAINER_DROP_COUNTERS, sample, history.baseline)))
    assert reported == [True, True, False, True, True, False]


@pytest.mark.parametrize(
    ("replies", "is_reported"), [([3, 0, 3], True), ([3, 3, 3], False), ([0, 0, 0], False), ([3, 0, 1], False)]
)
def test_only_loss_that_depends_on_the_flow_is_a_dead_path(replies: list[int], is_reported: bool) -> None:
    assert bool(dead_flow_findings(replies, 3, "web and db")) == is_reported
