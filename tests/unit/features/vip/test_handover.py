"""The handover of conntrack entries between routers, with an in-memory mesh and conntrack tables."""

from collections.abc import Callable, Collection
from types import SimpleNamespace
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from tests.unit.features.vip.test_nat_entries import HOST, TCP, VIP
from weave.addresses import IPAddress
from weave.errors import EnvironmentFailure
from weave.features.vip import conntrack
from weave.features.vip.handover import CONNTRACK, ENTRIES_PER_REQUEST, ROUND_TIMEOUT_S, ConnectionHandover
from weave.names import PeerName
from weave.netlink.conntrack import NatEntry

H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))


def connection(port: int) -> NatEntry:
    return TCP._replace(client_port=port, snat_port=port, is_assured=True, packed_identity_attributes=port.to_bytes(2))


class Host:
    """A router, and its conntrack table by client port."""

    def __init__(self, name: PeerName, hosts: dict[PeerName, "Host"]) -> None:
        self.name = name
        self.entries: dict[int, NatEntry] = {}
        self.imported = 0
        self.incoming: list[IPAddress] = []
        self.features = {CONNTRACK: True}
        self.is_responsive = True
        self.is_full = False
        self._hosts = hosts
        mesh: Any = SimpleNamespace(send=self._send, core=SimpleNamespace(peers=self._peers, nicknames=dict))
        self.handover = ConnectionHandover(mesh, name, (), run_in_thread=self._run)
        self.handover.on_inbound_handover.subscribe(self.incoming.extend)

    def open(self, *ports: int) -> None:
        self.entries |= {port: connection(port) for port in ports}

    def _peers(self) -> list[SimpleNamespace]:
        return [
            SimpleNamespace(name=name, reachable=True, features=host.features) for name, host in self._hosts.items()
        ]

    def _send(self, peer: PeerName, kind: str, payload: bytes) -> None:
        if self._hosts[peer].is_responsive:
            self._hosts[peer].handover.component.message_handlers[kind](self.name, payload)

    async def _run(self, function: Callable[..., Any], argument: Collection[Any], *rest: Any) -> Any:
        await trio.lowlevel.checkpoint()
        if function is conntrack.export_entries:
            return [entry for entry in self.entries.values() if entry.original_destination in argument]
        if function is conntrack.select_snat_to_local_ip:
            return [entry for entry in argument if entry.snat_address == HOST]
        if function is conntrack.refresh_established_timeouts:
            return [entry.client_port in self.entries for entry in argument]
        if function is conntrack.delete_closed_entries:
            self.entries = {port: entry for port, entry in self.entries.items() if entry.original_tuple in rest[1]}
            return None
        if self.is_full:
            raise EnvironmentFailure("the conntrack table is full")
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
    await owner.handover.send_conntrack_entries({VIP: {H2}})
    assert (successor.entries.keys(), successor.incoming) == (owner.entries.keys(), [VIP])
    owner.open(50000)
    await owner.handover.send_new_conntrack_entries({VIP: {H2}})
    assert (successor.imported, successor.incoming, other.entries) == (len(owner.entries), [VIP], {})


async def test_an_older_router_gets_no_entries_and_causes_no_delay(
    hosts: list[Host], autojump_clock: MockClock
) -> None:
    owner, successor, _ = hosts
    owner.open(1)
    successor.features = {}
    start = trio.current_time()
    await owner.handover.send_conntrack_entries({VIP: {H2}})
    assert (trio.current_time(), successor.entries) == (start, {})


@pytest.mark.parametrize(("is_full", "delay_s"), [(False, ROUND_TIMEOUT_S), (True, 0)])
async def test_a_failed_handover_is_logged_and_ends_in_time(
    hosts: list[Host], autojump_clock: MockClock, is_full: bool, delay_s: float, caplog: pytest.LogCaptureFixture
) -> None:
    owner, successor, _ = hosts
    owner.open(1)
    successor.is_full = successor.is_responsive = is_full
    start = trio.current_time()
    await owner.handover.send_conntrack_entries({VIP: {H2}})
    assert trio.current_time() - start == pytest.approx(delay_s)
    assert "incomplete handover" in caplog.text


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
    await owner.handover.send_conntrack_entries({VIP: {H2}})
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
        await first.handover.send_conntrack_entries({VIP: {H2}})
    first.handover.owner_changed(VIP, H2)
    interim.entries = {1: first.entries[1]}
    await interim.handover.send_conntrack_entries({VIP: {H1}})
    assert sorted(first.entries) == remaining
