"""Which host yields when a peer answers ARP or NDP for an owned VIP."""

from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

from weave.addresses import IPAddress
from weave.features.vip.conflicts import MAX_CONFLICTS, AddressConflictResolver
from weave.names import PeerName

H1, H2 = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
VIP = ip_address("192.0.2.1")


def conflicts_until_release(me: PeerName, peer: PeerName, *, is_reachable: bool) -> int:
    """Return the number of conflicts after which `me` releases the VIP; 0 if it keeps the VIP."""
    fake: Any = SimpleNamespace(announce=lambda _vip: None, peer_with_mac=lambda _mac: peer)
    resolver = AddressConflictResolver(me, fake, fake, fake)
    released: list[IPAddress] = []
    for count in range(1, 100):
        resolver.resolve(VIP, "02:00:00:00:01:01", frozenset({me, peer} if is_reachable else {me}), released.append)
        if released:
            return count
    return 0


def test_one_partitioned_owner_yields_at_once_and_the_other_if_the_conflict_lasts() -> None:
    counts = {conflicts_until_release(*pair, is_reachable=False) for pair in ((H1, H2), (H2, H1))}
    assert counts == {1, MAX_CONFLICTS + 1}


def test_the_election_decides_between_reachable_peers() -> None:
    assert not any(conflicts_until_release(*pair, is_reachable=True) for pair in ((H1, H2), (H2, H1)))
