"""Track which hosts advertise each service IP and VIP, in the gossip channel `bgp`.

key    the address, 4 or 16 bytes
value  an empty map

A stopping router cannot know whether it will restart. It withdraws a route if another host advertises it too, so
that a shutdown black-holes no client. It keeps all other routes, so that a restart interrupts nothing.
"""

from collections.abc import Set

from weave.addresses import IPAddress, ip_address
from weave.controllers.lww import Codec, PeerTable
from weave.controllers.replicated import GossipTable
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.wire import WireError, pack


def _decode_address(packed: bytes) -> IPAddress:
    try:
        return ip_address(packed)
    except ValueError as exc:
        raise WireError("invalid advertised address: expected 4 or 16 bytes") from exc


ADVERTISED: Codec[IPAddress, bool] = Codec(
    "bgp", lambda address: address.packed, _decode_address, lambda _value: pack({}), lambda _address, _value: True
)


class Anycast:
    """Publishes the anycast addresses that this host advertises, and receives those of the other hosts."""

    def __init__(self, mesh: MeshService, me: PeerName) -> None:
        self._mesh, self._me = mesh, me
        self._table = PeerTable[IPAddress, bool]()
        self._published: frozenset[IPAddress] = frozenset()
        self.replica = GossipTable(mesh, me, ADVERTISED, self._table, lambda _addresses: None)

    def publish(self, addresses: Set[IPAddress]) -> None:
        """Gossip the service IPs and VIPs that this host now advertises in an established BGP session."""
        for address in sorted(self._published ^ addresses, key=lambda item: item.packed):
            self.replica.publish(address, address in addresses or None)
        self._published = frozenset(addresses)

    def advertised_elsewhere(self) -> frozenset[IPAddress]:
        """Return the service IPs and VIPs that another reachable host advertises by BGP."""
        others = {*self._mesh.core.reachable()} - {self._me}
        return frozenset(
            address for address in self._table.all_keys() if not others.isdisjoint(self._table.entries(address))
        )
