"""The handover of conntrack entries between routers, with an in-memory mesh and conntrack tables."""

from collections.abc import Callable, Collection, Iterator
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.traffic.vip.connections.test_nat_entries import HOST, TCP, VIP
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.model.protocols import IPPROTO_UDP
from weave.netlink.netfilter.conntrack import NatEntry
from weave.traffic.vip.connections import affinity, conntrack
from weave.traffic.vip.connections.handover import (
    ENTRIES_PER_REQUEST,
    ROUND_TIMEOUT_S,
    ConnectionHandover,
    IncompleteHandover,
)
from weave.traffic.vip.connections.nat_entries import EntryClass

H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))


def connection(port: int) -> NatEntry:
    return TCP._replace(client_port=port, snat_port=port, is_assured=True, packed_identity_attributes=port.to_bytes(2))


class Host:
    """A router, and its conntrack table by client port."""

    def __init__(self, name: PeerName, hosts: dict[PeerName, Host]) -> None:
        self.name = name
        self.entries: dict[int, NatEntry] = {}
        self.imported = 0
        self.incoming: list[IPAddress] = []
        self.is_reachable = True
        self.affinity: list[affinity.AffinityEntry] = []
        self.incomplete: list[IncompleteHandover] = []
        self.import_s = 0.0
        self.is_responsive = True
        self.is_full = False
        self._hosts = hosts
        mesh: Any = SimpleNamespace(
            send=self._send, core=SimpleNamespace(reachable_peers=self._reachable_peers, nicknames=dict)
        )
        self.handover = ConnectionHandover(mesh, name, (), run_in_thread=self._run)
        self.handover.shorten_rounds()
        self.handover.on_inbound_handover.subscribe(self.incoming.extend)
        self.handover.on_incomplete.subscribe(self.incomplete.append)

    def open(self, *ports: int) -> None:
        self.entries |= {port: connection(port) for port in ports}

    def _reachable_peers(self) -> frozenset[PeerName]:
        return frozenset(name for name, host in self._hosts.items() if host.is_reachable)

    def _send(self, peer: PeerName, kind: str, payload: bytes) -> None:
        if self._hosts[peer].is_responsive:
            self._hosts[peer].handover.component.message_handlers[kind](self.name, payload)

    def _export(self, vips: Collection[IPAddress], classes: list[EntryClass], size: int) -> Iterator[list[NatEntry]]:
        entries = [
            entry
            for entry_class in classes
            for entry in self.entries.values()
            if entry.original_destination in vips
            and entry.protocol == entry_class.protocol
            and entry_class.includes(entry.is_assured, entry.tcp_state)
        ]
        return (entries[start : start + size] for start in range(0, len(entries), size))

    async def _run(self, function: Callable[..., Any], argument: Collection[Any], *rest: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if function is conntrack.export_entries:
            return self._export(argument, *rest[1:])
        if function is conntrack.next_batch:
            return function(argument)
        if function is affinity.export_affinity:
            return {affinity.TABLES[0]: self.affinity}
        if function is affinity.import_affinity:
            return self.affinity.extend(*rest)
        if function is conntrack.select_snat_to_local_ip:
            return [entry for entry in argument if entry.snat_address == HOST]
        if function is conntrack.refresh_established_timeouts:
            return [entry.client_port in self.entries for entry in argument]
        if function is conntrack.delete_closed_entries:
            self.entries = {port: entry for port, entry in self.entries.items() if entry.original_tuple in rest[1]}
            return None
        if self.is_full:
            raise EnvironmentFailure("the conntrack table is full")
        await trio.sleep(self.import_s)
        self.imported += len(argument)
        self.entries = {entry.client_port: entry for entry in argument} | self.entries
        return None


@pytest.fixture
async def hosts(nursery: trio.Nursery) -> list[Host]:
    by_name: dict[PeerName, Host] = {}
    for name in (H1, H2, H3):
        by_name[name] = Host(name, by_name)
        for task in by_name[name].handover.component.tasks:
            await nursery.start(task)
    return [*by_name.values()]


async def test_the_second_round_sends_only_the_new_connections(hosts: list[Host], autojump_clock: MockClock) -> None:
    owner, successor, other = hosts
    owner.open(*range(1, 2 * ENTRIES_PER_REQUEST))
    await owner.handover.send_connections({VIP: {H2}})
    assert (successor.entries.keys(), successor.incoming) == (owner.entries.keys(), [VIP])
    owner.open(50000)
    await owner.handover.send_remaining_connections({VIP: {H2}})
    assert (successor.imported, successor.incoming, other.entries) == (len(owner.entries), [VIP], {})


async def test_an_unreachable_router_gets_no_entries_and_causes_no_delay(
    hosts: list[Host], autojump_clock: MockClock
) -> None:
    owner, successor, _ = hosts
    owner.open(1)
    successor.is_reachable = False
    start = trio.current_time()
    await owner.handover.send_connections({VIP: {H2}})
    assert (trio.current_time(), successor.entries) == (start, {})


async def hand_over(owner: Host) -> None:
    await owner.handover.send_connections({VIP: {H2}})
    await owner.handover.send_remaining_connections({VIP: {H2}})


@pytest.mark.parametrize(
    "fault",
    [{"is_full": True}, {"is_responsive": False}, {"is_reachable": False}],
    ids=["full", "unresponsive", "unreachable"],
)
async def test_a_failed_handover_is_reported_with_its_count(
    hosts: list[Host], autojump_clock: MockClock, fault: dict[str, object], caplog: pytest.LogCaptureFixture
) -> None:
    owner, successor, _ = hosts
    owner.open(*range(1, 702))
    vars(successor).update(fault)
    with trio.fail_after(3 * ROUND_TIMEOUT_S):
        await hand_over(owner)
    assert [(report.missed_count, report.is_count_exact) for report in owner.incomplete] == [(701, True)]
    assert "incomplete handover: 701 connections" in caplog.text


@pytest.mark.parametrize(("are_streams", "missed_counts"), [(False, []), (True, [6 * ENTRIES_PER_REQUEST])])
async def test_tcp_comes_before_udp_and_finished_queries_are_not_missed(
    hosts: list[Host], autojump_clock: MockClock, are_streams: bool, missed_counts: list[int]
) -> None:
    owner, successor, _ = hosts
    for port in range(1, 8 * ENTRIES_PER_REQUEST + 1):
        owner.entries[port] = connection(port)._replace(protocol=IPPROTO_UDP, tcp_state=0, is_assured=are_streams)
    owner.open(50000)
    successor.import_s = 0.6 * ROUND_TIMEOUT_S  # the first round has time for one request, the last for two
    await hand_over(owner)
    assert (50000 in successor.entries, successor.incoming) == (True, [VIP])
    assert [report.missed_count for report in owner.incomplete] == missed_counts


async def test_the_affinity_table_is_sent_once(hosts: list[Host], autojump_clock: MockClock) -> None:
    owner, successor, _ = hosts
    owner.affinity = [affinity.AffinityEntry(number.to_bytes(4), b"back", 1000) for number in range(2500)]
    await hand_over(owner)
    assert (successor.affinity, owner.incomplete) == (owner.affinity, [])


async def test_before_an_ecmp_change_every_remaining_host_gets_all_connections(
    hosts: list[Host], autojump_clock: MockClock
) -> None:
    for port, host in enumerate(hosts, 1):
        host.open(port)
    await hosts[0].handover.exchange_conntrack_entries([VIP], {H1, H2, H3}, {H2, H3}, is_first=True)
    assert [sorted(host.entries) for host in hosts] == [[1], [1, 2, 3], [1, 2, 3]]


async def test_a_masqueraded_connection_depends_on_the_old_host_until_the_new_host_sees_its_end(
    hosts: list[Host], autojump_clock: MockClock
) -> None:
    owner, successor, _ = hosts
    owner.open(1)
    owner.entries[2] = connection(2)._replace(snat_address=HOST)
    await owner.handover.send_connections({VIP: {H2}})
    assert await owner.handover.count_transit_connections() == {VIP: 1}
    del successor.entries[2]
    assert await owner.handover.count_transit_connections() == {}


@pytest.mark.parametrize(("is_planned", "remaining"), [(True, [1]), (False, [1, 2])])
async def test_a_vip_that_returns_ends_the_connections_that_its_owner_lacks_unless_it_failed_over(
    hosts: list[Host], autojump_clock: MockClock, is_planned: bool, remaining: list[int]
) -> None:
    first, interim, _ = hosts
    first.entries = {port: connection(port)._replace(snat_address=HOST) for port in (1, 2)}
    if is_planned:
        await first.handover.send_connections({VIP: {H2}})
    first.handover.owner_changed(VIP, H2)
    interim.entries = {1: first.entries[1]}
    await interim.handover.send_connections({VIP: {H1}})
    assert sorted(first.entries) == remaining
