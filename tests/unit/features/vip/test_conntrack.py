"""Connections continue after a VIP has moved away and back."""

from collections.abc import Collection, Sequence
from ipaddress import ip_address
from socket import IPPROTO_TCP

import pytest

from weave.addresses import IPAddress
from weave.features.vip import conntrack
from weave.features.vip.conntrack import Owners, StaleConnections
from weave.names import PeerName
from weave.netlink.conntrack import NatEntry

ME, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
MOVING, STAYING = ip_address("192.0.2.1"), ip_address("192.0.2.2")
CLIENT, SERVER = ip_address("192.0.2.100"), ip_address("10.32.0.1")


def connection(address: IPAddress, port: int) -> NatEntry:
    return NatEntry(IPPROTO_TCP, CLIENT, port, address, 80, SERVER, 8080, CLIENT, port, has_seen_reply=True)


class Kernel:
    """Knows connections, and which of them were to be forgotten."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.known = {address: [connection(address, 40000)] for address in (MOVING, STAYING)}
        self.forgotten: list[NatEntry] = []
        monkeypatch.setattr(conntrack, "_connections_to", self.connections_to)
        monkeypatch.setattr(conntrack, "_delete_entries", self.forgotten.extend)

    def connections_to(self, addresses: Collection[IPAddress]) -> dict[IPAddress, Sequence[NatEntry]]:
        return {address: list(self.known[address]) for address in addresses}


@pytest.mark.parametrize("last", [ME, H3])
@pytest.mark.parametrize("first", [ME, None])  # None: the router of this host has just started
async def test_entries_of_connections_that_continued_elsewhere_are_deleted_at_the_next_failover(
    monkeypatch: pytest.MonkeyPatch, first: PeerName | None, last: PeerName
) -> None:
    kernel, connections = Kernel(monkeypatch), StaleConnections(ME)
    for owner in (first, H2, None):  # replies still pass this host while the clients switch to the new owner
        await connections.update({MOVING: owner, STAYING: H2})
        assert kernel.forgotten == []
    kernel.known[MOVING].append(connection(MOVING, 50000))  # opened after the VIP came back
    now: Owners = {MOVING: last, STAYING: H2}
    assert not connections.is_current(now)
    await connections.update(now)
    assert kernel.forgotten == [connection(MOVING, 40000)]
    assert connections.is_current(now)
