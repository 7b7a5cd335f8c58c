"""Track the MACs and addresses in use on other hosts, so that this host does not assign them again.

The allocator skips every address that a peer announces, even an unreachable peer (`GossipedAddressTracker`). A request
for a specific address or MAC is refused only if a reachable peer announces it (`RemoteConflictChecker`): a container of
an unreachable peer may have moved, even to this host.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from weave.api.errors import Conflict
from weave.api.text.ids import short_id
from weave.controllers.containers.gossip.endpoints import decode_endpoint
from weave.errors import RemoteError
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Endpoint

Announced = list[tuple[IPAddress, frozenset[PeerName]]]
"""Addresses, each with the peers that announce an endpoint with it; the set is empty after the last withdrawal."""
PSEUDO_PEER = PeerName("services")
"""The peer name under which service IPs are reported as in use, so that the allocator skips them."""


class ServiceIps(NamedTuple):
    """The IPs of a service, or of a service that is imported from another cluster."""

    owner_id: str
    addresses: frozenset[IPAddress]
    is_defined_locally: bool = False
    """This peer has written a gossip entry for the service."""


class RemoteConflictChecker:
    """Checks a requested IP or MAC for conflicts with the endpoints of other hosts."""

    def __init__(
        self, endpoints: Callable[[], Iterable[Endpoint]], nicknames: Callable[[], Mapping[PeerName, str]] = dict
    ) -> None:
        """The callback `endpoints` returns the endpoints of live hosts, whose MACs and IPs count as in use."""
        self._list_remote_endpoints = endpoints
        self._nicknames = nicknames

    def check_address_unused(self, container: str, address: IPAddress) -> None:
        """Raise `Conflict` if another container on another host has the address."""
        for endpoint in self._list_remote_endpoints():
            if endpoint.container != container and any(address == held.ip for held in endpoint.addresses):
                raise Conflict(f"{address} is in use by {self._describe_endpoint(endpoint)}; choose another address")

    def describe_user_of(self, address: IPAddress) -> str:
        """Name the container or the bridge of another host that has the address; empty if there is none."""
        for endpoint in self._list_remote_endpoints():
            if any(address == held.ip for held in endpoint.addresses):
                return self._describe_endpoint(endpoint)
        return ""

    def check_mac_unused(self, mac: str) -> None:
        """Raise `Conflict` if an interface on another host has the MAC."""
        for endpoint in self._list_remote_endpoints():
            if endpoint.mac == mac:
                raise Conflict(
                    f"{mac} is the MAC of {endpoint.interface or 'the bridge'} of "
                    f"{self._describe_endpoint(endpoint)}; choose another with --mac"
                )

    def _describe_endpoint(self, endpoint: Endpoint) -> str:
        host = None if endpoint.peer is None else self._nicknames().get(endpoint.peer)
        return f"{short_id(endpoint.container)} on {host or endpoint.peer}"


class GossipedAddressTracker:
    """Tracks the IPs of remote endpoints and of all services, and notifies the allocator of changes."""

    def __init__(self, notify: Callable[[Announced], None]) -> None:
        self._on_addresses_changed = notify
        self._addresses_by_entry: dict[tuple[PeerName, bytes], frozenset[IPAddress]] = {}
        self._entries_by_address: dict[IPAddress, set[tuple[PeerName, bytes]]] = {}
        self._ips_by_service: dict[str, frozenset[IPAddress]] = {}
        self.services_by_ip: dict[IPAddress, dict[str, ServiceIps]] = {}
        """The services that have each IP, by their IPAM owner id."""

    def set_service_ips(self, services: Iterable[ServiceIps]) -> None:
        """Replace the IPs of these services. A removed service has none."""
        touched: set[IPAddress] = set()
        for service in services:
            before = self._ips_by_service.pop(service.owner_id, frozenset())
            if service.addresses:
                self._ips_by_service[service.owner_id] = service.addresses
            for address in before - service.addresses:
                del self.services_by_ip[address][service.owner_id]
            for address in service.addresses:
                self.services_by_ip.setdefault(address, {})[service.owner_id] = service
            touched |= before ^ service.addresses
        self._notify_allocator(sorted(touched, key=lambda address: (address.version, address.packed)))

    def find_other_service(self, owner_id: str, address: IPAddress) -> str | None:
        """Return the owner id of a service that has this IP, other than `owner_id`."""
        return min(self.services_by_ip.get(address, {}).keys() - {owner_id}, default=None)

    def apply_endpoint_gossip(self, changes: Sequence[ChannelChange]) -> None:
        """Process changes of the channel `endpoints`. The cost depends only on the number of changes."""
        touched: dict[IPAddress, None] = {}
        for change in changes:
            entry = (change.owner, change.key)
            before = self._addresses_by_entry.pop(entry, frozenset())
            now = _decode_addresses(change)
            if now:
                self._addresses_by_entry[entry] = now
            for address in before - now:
                self._entries_by_address[address].remove(entry)
            for address in now - before:
                self._entries_by_address.setdefault(address, set()).add(entry)
            touched |= dict.fromkeys(before ^ now)
        self._notify_allocator(touched)

    def _notify_allocator(self, touched: Iterable[IPAddress]) -> None:
        changed: Announced = []
        for address in touched:
            peers = {peer for peer, _ in self._entries_by_address.get(address, ())}
            if not peers:
                self._entries_by_address.pop(address, None)
            if self.services_by_ip.get(address):
                peers.add(PSEUDO_PEER)
            else:
                self.services_by_ip.pop(address, None)
            changed.append((address, frozenset(peers)))
        if changed:
            self._on_addresses_changed(changed)


def announced_addresses(changes: Iterable[ChannelChange]) -> list[IPAddress]:
    """Return all IP addresses in these gossiped endpoint announcements."""
    return sorted({address for change in changes for address in _decode_addresses(change)}, key=int)


def _decode_addresses(change: ChannelChange) -> frozenset[IPAddress]:
    """Return the IPs in an endpoint announcement; empty if the announcement is withdrawn or invalid."""
    if change.value is None:
        return frozenset()
    try:
        return frozenset(
            interface.ip for interface in decode_endpoint(change.owner, change.key, change.value).addresses
        )
    except RemoteError:
        return frozenset()  # the link manager counts and logs it
