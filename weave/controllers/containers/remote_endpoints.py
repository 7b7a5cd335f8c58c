"""Track the MACs and addresses in use on other hosts, so that this host does not assign them again.

The allocator skips every address that a peer announces, even an unreachable peer (`GossipedAddressTracker`). A request
for a specific address or MAC is refused only if a reachable peer announces it (`RemoteConflictChecker`): a container of
an unreachable peer may have moved, even to this host.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence

from weave.addresses import IPAddress
from weave.api.errors import Conflict
from weave.api.text.ids import short_id
from weave.controllers.containers.endpoints import decode_endpoint
from weave.errors import RemoteError
from weave.mesh.gossip.entries import ChannelChange
from weave.names import PeerName
from weave.net import Endpoint

Announced = list[tuple[IPAddress, frozenset[PeerName]]]
"""Addresses, each with the peers that announce an endpoint with it; the set is empty after the last withdrawal."""


class RemoteConflictChecker:
    """Checks a requested IP or MAC for conflicts with the endpoints of other hosts."""

    def __init__(
        self, endpoints: Callable[[], Iterable[Endpoint]], nicknames: Callable[[], Mapping[PeerName, str]] = dict
    ) -> None:
        """The callback `endpoints` returns the reachable peers' endpoints, whose MACs and IPs count as in use."""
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
    """Tracks which peers announce which addresses, and notifies the allocator of changes."""

    def __init__(self, notify: Callable[[Announced], None]) -> None:
        self._on_addresses_changed = notify
        self._addresses_by_entry: dict[tuple[PeerName, bytes], frozenset[IPAddress]] = {}
        self._entries_by_address: dict[IPAddress, set[tuple[PeerName, bytes]]] = {}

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
        changed = [(address, frozenset(peer for peer, _ in self._entries_by_address[address])) for address in touched]
        for address, peers in changed:
            if not peers:
                del self._entries_by_address[address]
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
