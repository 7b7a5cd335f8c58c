"""Track which hosts advertise each service IP and VIP, in the gossip channel `bgp`.

key    the address, 4 or 16 bytes
value  an empty map

A router that restarts keeps all its routes. A router that stops withdraws a route if another host advertises it too,
so that a shutdown black-holes no client.

When a host adds or withdraws a route, ECMP may move any connection to any host with that route. So these hosts
exchange their conntrack entries before and after the change.
"""

from collections.abc import AsyncIterator, Collection, Set
from contextlib import asynccontextmanager
from typing import Protocol

import trio

from weave.controllers.lww import ChannelCodec, PerPeerMap
from weave.controllers.presence.controller import PresenceController
from weave.controllers.replicated import GossipTable
from weave.mesh import channels
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, ip_address
from weave.model.names import PeerName
from weave.wire import WireError, pack

CONVERGENCE_S = 0.5
"""The time that a neighbour needs to apply a route change to its forwarding table."""


class ConntrackExchange(Protocol):
    """Copies conntrack entries between hosts."""

    async def __call__(
        self, vips: Collection[IPAddress], senders: Set[PeerName], receivers: Set[PeerName], *, is_first: bool
    ) -> None:
        """Copy the senders' entries for these addresses to all receivers; unless `is_first`, only the new entries."""


def _decode_address(packed: bytes) -> IPAddress:
    try:
        return ip_address(packed)
    except ValueError as exc:
        raise WireError("invalid advertised address: expected 4 or 16 bytes") from exc


ADVERTISED: ChannelCodec[IPAddress, bool] = ChannelCodec(
    channels.BGP,
    lambda address: address.packed,
    _decode_address,
    lambda _value: pack({}),
    lambda _address, _value: True,
)


class AnycastAddressTracker:
    """Publishes the anycast addresses that this host advertises, and receives those of the other hosts."""

    def __init__(self, mesh: MeshService, presence: PresenceController, exchange: ConntrackExchange) -> None:
        self._presence = presence
        self._local_peer = me = presence.current.local_peer
        self._exchange_conntrack = exchange
        self._advertisers_by_address = PerPeerMap[IPAddress, bool]()
        self._published_addresses: frozenset[IPAddress] = frozenset()
        self.gossip_table = GossipTable(mesh, me, ADVERTISED, self._advertisers_by_address, lambda _addresses: None)

    def publish(self, addresses: Set[IPAddress]) -> None:
        """Gossip the service IPs and VIPs that this host now advertises in an established BGP session."""
        for address in sorted(self._published_addresses ^ addresses, key=lambda address: address.packed):
            self.gossip_table.publish(address, address in addresses or None)
        self._published_addresses = frozenset(addresses)

    @asynccontextmanager
    async def hand_over_connections(self, added: Set[IPAddress], withdrawn: Set[IPAddress]) -> AsyncIterator[None]:
        """Hand over the connections to these addresses, while the `with` block changes this host's routes."""
        addresses = (added | withdrawn) & self.addresses_advertised_by_peers()
        if not addresses:
            yield
            return
        others = {peer for address in addresses for peer in self._advertisers_by_address.entries_by_peer(address)} - {
            self._local_peer
        }
        senders = others if addresses.isdisjoint(withdrawn) else others | {self._local_peer}
        receivers = others if addresses.isdisjoint(added) else others | {self._local_peer}
        await self._exchange_conntrack(addresses, senders, receivers, is_first=True)
        yield
        await trio.sleep(CONVERGENCE_S)
        await self._exchange_conntrack(addresses, senders, receivers, is_first=False)

    def addresses_advertised_by_peers(self) -> frozenset[IPAddress]:
        """Return the service IPs and VIPs that another reachable host advertises by BGP."""
        return frozenset(filter(self.other_advertisers, self._advertisers_by_address.all_keys()))

    def other_advertisers(self, address: IPAddress) -> frozenset[PeerName]:
        """Return the other hosts that advertise an address, and whose routers can accept its connections."""
        return self._presence.current.connected.intersection(self._advertisers_by_address.entries_by_peer(address)) - {
            self._local_peer
        }
