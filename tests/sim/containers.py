"""Containers on simulated hosts: their addresses, and the endpoints that other hosts receive.

A container lives on while no router runs on its host, as in reality. The ledger raises `InvariantBroken` as soon as a
living container is promised an address that another living one has.
"""

from ipaddress import ip_address, ip_interface
from typing import TYPE_CHECKING

from tests.sim.allocator import CHANNEL as ALLOCATION
from tests.sim.allocator import Allocator, Ledger
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.gossip.endpoints import encode_endpoint
from weave.controllers.containers.gossip.remote_endpoints import (
    Announced,
    GossipedAddressTracker,
    ServiceIps,
    announced_addresses,
)
from weave.controllers.containers.ips.address_conflicts import find_address_conflicts
from weave.defaults import SERVICE_OWNER_PREFIX
from weave.errors import LocalError
from weave.net.model import Endpoint

if TYPE_CHECKING:
    from tests.sim.node import Node
    from weave.ipam.effects import Effect, Outcome
    from weave.mesh.effects import LocalEvent, PeersChanged
    from weave.mesh.gossip.entries import ChannelChange
    from weave.model.names import PeerName

SERVICES = "service_ips"
"""In the simulator, the key of an entry is the owner id of a service, and the value its IP."""


class HostAllocator(Allocator):
    """An allocator that announces who has its addresses, and finds its containers again after a restart."""

    def __init__(self, node: Node, ledger: Ledger) -> None:
        super().__init__(node, ledger)
        self._announced = GossipedAddressTracker(self._others_use)
        self._claims: dict[int, tuple[int, str]] = {}

    def start(self) -> None:
        """Announce the containers that live, claim the addresses of those without a record, release those of others."""
        living = self.ledger.held_by(self.node.ip)
        for address in sorted(living):
            self._announce(address, living[address])
        super().start()
        for ident, addresses in self.core.owned().items():
            if any(living.get(int(each.ip)) != ident for each in addresses):
                self._feed(self.core.release(self._new_request(""), ident, None, self.node.world.now))
        for address, ident in sorted(living.items()):
            if address not in self.core.space.addresses_of(ident):
                self._claim(address, ident)

    def received(self, changes: tuple[ChannelChange, ...]) -> None:
        """Process announcements of other hosts."""
        self._announced.apply_endpoint_gossip([change for change in changes if change.owner != self.node.name])

    def services_changed(self, changes: tuple[ChannelChange, ...]) -> None:
        """Process the definitions of services, including those of an earlier life of this host."""
        self._announced.set_service_ips(
            ServiceIps(change.key.decode(), frozenset({ip_address(change.value)}), change.owner == self.node.name)
            for change in changes
            if change.value is not None
        )

    def release(self, address: int, ident: str) -> None:
        """Release a container of this host, and withdraw its endpoint."""
        self._announce(address, None)
        super().release(address, ident)

    def attach_with_address(self, ident: str, address: int) -> None:
        """Start a container with a static IP; it fails if the IP is in use."""
        interface = ip_interface((address, self.ledger.range.prefixlen))
        self._feed(self.core.claim(self._new_request(ident), ident, interface, self.node.world.now))

    def _feed(self, effects: list[Effect]) -> None:
        """Also take away an IP that has another user, as the router does."""
        super()._feed(effects)
        for conflict in find_address_conflicts(self.core, self._announced, lambda _address: ""):
            if conflict.must_release:
                self.release(int(conflict.address.ip), conflict.owner_id)

    def _in_use(self, channel: str, changes: tuple[ChannelChange, ...]) -> list[int]:
        return list(map(int, announced_addresses(changes))) if channel == ENDPOINTS else []

    def _others_use(self, announced: Announced) -> None:
        self._feed(
            self.core.record_remotely_used_ips(
                [(int(address), peers) for address, peers in announced], self.node.world.now
            )
        )

    def _claim(self, address: int, ident: str) -> None:
        request = self._new_request("")
        self._claims[request] = address, ident
        interface = ip_interface((address, self.ledger.range.prefixlen))
        self._feed(self.core.claim(request, ident, interface, self.node.world.now))

    def _answered(self, request: int, outcome: Outcome) -> None:
        claim = self._claims.pop(request, None)
        super()._answered(request, outcome)
        if claim is not None and isinstance(outcome, LocalError):  # the router takes the address from the container
            self._announce(claim[0], None)
            self.ledger.allocations.pop(claim[0], None)

    def _granted(self, ident: str, address: int) -> None:
        if ident.startswith(SERVICE_OWNER_PREFIX):
            self.node.publish(SERVICES, ident.encode(), ip_address(address).packed)
            return
        super()._granted(ident, address)
        self._announce(address, ident)

    def _announce(self, address: int, ident: str | None) -> None:
        endpoint = Endpoint(
            mac=f"02:00:{address.to_bytes(4).hex(':')}",
            container=ident or "",
            interface="ethwe",
            addresses=(ip_interface((ip_address(address), self.ledger.range.prefixlen)),),
            peer=None,
        )
        key, value = encode_endpoint(endpoint)
        self.node.publish(ENDPOINTS, key, None if ident is None else value)


class ContainerHost:
    """The application of a node that runs containers."""

    def __init__(self, node: Node, ledger: Ledger) -> None:
        self.allocator = HostAllocator(node, ledger)

    def start(self) -> None:
        self.allocator.start()

    def changed(self, channel: str, changes: tuple[ChannelChange, ...]) -> None:
        if channel == ALLOCATION:
            self.allocator.changed(channel, changes)
        elif channel == ENDPOINTS:
            self.allocator.received(changes)
        elif channel == SERVICES:
            self.allocator.services_changed(changes)

    def delivered(self, source: PeerName, kind: str, payload: bytes) -> None:
        self.allocator.delivered(source, kind, payload)

    def peers_changed(self, effect: PeersChanged) -> None:
        self.allocator.peers_changed(effect)

    def on_local_event(self, event: LocalEvent) -> None:
        self.allocator.on_local_event(event)
