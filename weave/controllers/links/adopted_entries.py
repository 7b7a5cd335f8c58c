"""Keep the forwarding entries of the previous router process until gossip replaces them. No I/O.

After a restart, the kernel and the sleeve process still have forwarding entries for remote containers, and traffic
still uses them. An inherited entry is kept until the remote host has had time to announce its endpoints, or until any
peer announces the same MAC or IP. If the remote router stays down, the entry expires after the same timeout as an
unreachable peer.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from types import MappingProxyType

from weave.controllers.links.underlay import LinkDecision
from weave.mesh.limits import FORGET_AFTER_S
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName
from weave.net.model import Endpoint, Remote

ANNOUNCE_S = 5.0
"""How long a newly connected peer has to announce its endpoints. It takes a few round trips."""
Destination = IPAddress | PeerName
"""The destination of an entry: an underlay address for VXLAN, a peer name for the sleeve."""
EXPIRY_S = FORGET_AFTER_S
"""How long entries of an unknown peer are kept: as long as the mesh remembers an unreachable peer."""


class AdoptedFdbEntries:
    """Stores the forwarding entries inherited from the previous router process, until they expire."""

    def __init__(
        self,
        by_vtep: Mapping[IPAddress, Sequence[Endpoint]],
        now: float,
        sleeve: Mapping[PeerName, Sequence[Endpoint]] = MappingProxyType({}),
        vxlan_sources: Iterable[IPAddress] = (),
    ) -> None:
        self._entries: dict[Destination, tuple[Endpoint, ...]] = {
            **{vtep: tuple(endpoints) for vtep, endpoints in by_vtep.items()},
            **{peer: tuple(endpoints) for peer, endpoints in sleeve.items()},
        }
        self._hosts_with_containers = {destination for destination, endpoints in self._entries.items() if endpoints}
        self._expires_at = dict.fromkeys(self._entries, now + EXPIRY_S)
        self._destinations_with_link: set[Destination] = set()
        self._alternate_sources = frozenset(vxlan_sources).difference(by_vtep)

    def __bool__(self) -> bool:
        """Return whether any forwarding entries of the previous router process remain."""
        return bool(self._entries)

    def has_other_hosts(self, links: Iterable[LinkDecision]) -> bool:
        """Return whether the previous router process forwarded to containers behind none of these links."""
        return not self._hosts_with_containers <= _list_destinations(links)

    def expire_entries(self, links: Iterable[LinkDecision], now: float) -> None:
        """Drop the expired FDB entries of the previous router process."""
        for link in links:
            for destination in (link.underlay_address, link.vtep, link.peer):
                if (
                    destination is not None
                    and destination in self._entries
                    and destination not in self._destinations_with_link
                ):
                    self._destinations_with_link.add(destination)
                    self._expires_at[destination] = min(self._expires_at[destination], now + ANNOUNCE_S)
        for destination in [destination for destination in self._entries if self._expires_at[destination] <= now]:
            del self._entries[destination]

    def drop_entries_to(self, destinations: Iterable[Destination | None]) -> None:
        """Drop the previous router process's forwarding entries for these destinations."""
        for destination in destinations:
            if destination is not None:
                self._entries.pop(destination, None)

    def drop_entries_without_link(self, links: Iterable[LinkDecision]) -> None:
        """Drop the previous router process's forwarding entries, except those that point to one of `links`.

        An entry may point to a link's peer, underlay address or VTEP.
        """
        self.drop_entries_to(self._entries.keys() - _list_destinations(links))

    def drop_entries_outside_ranges(self, ranges: Sequence[IPNetwork]) -> None:
        """Drop the entries of each host that has no IP in these ranges.

        That includes a host without endpoints: leaving a cluster removes its endpoints before the links to its hosts.
        """
        for destination, endpoints in list(self._entries.items()):
            addresses = [address.ip for endpoint in endpoints for address in endpoint.addresses]
            if not any(address in range_ for address in addresses for range_ in ranges):
                del self._entries[destination]

    def next_expiry_time(self) -> float:
        """Return the time at which the next forwarding entries of the previous router process expire."""
        return min((self._expires_at[destination] for destination in self._entries), default=float("inf"))

    def merge_with_announced_hosts(self, announced: Iterable[Remote]) -> list[Remote]:
        """Return the hosts in `announced`, plus those to which the previous router process's FDB entries point."""
        result = list(announced)
        known_vteps = {remote.vtep for remote in result}
        peers = {remote.peer for remote in result}
        return (
            result
            + [Remote(_placeholder_peer_name(vtep), vtep) for vtep in self.vteps() if vtep not in known_vteps]
            + [Remote(peer, None) for peer in self.sleeve_peers() if peer not in peers]
        )

    def prune_and_list_endpoints(
        self, announced: Iterable[Remote], is_announced: Callable[[Endpoint], bool]
    ) -> list[Endpoint]:
        """Return the previous router process's FDB entries as endpoints; drop those whose MAC or IP a peer announces.

        An entry is attributed to the peer in `announced` that has the entry's VTEP, or else to a placeholder peer.
        """
        owners = {remote.vtep: remote.peer for remote in announced if remote.vtep is not None}
        destinations: list[tuple[Destination, PeerName]] = [
            (vtep, owners.get(vtep, _placeholder_peer_name(vtep))) for vtep in self.vteps()
        ]
        destinations += [(peer, peer) for peer in self.sleeve_peers()]
        for destination, owner in destinations:
            self._entries[destination] = tuple(
                endpoint if endpoint.peer == owner else replace(endpoint, peer=owner)
                for endpoint in self._entries[destination]
                if not is_announced(endpoint)
            )
        return [endpoint for destination, _ in destinations for endpoint in self._entries[destination]]

    def vteps(self) -> list[IPAddress]:
        """Return the VTEP addresses in the previous router process's FDB entries, sorted numerically, IPv4 first."""
        return sorted(
            (destination for destination in self._entries if not isinstance(destination, str)),
            key=lambda vtep: (vtep.version, int(vtep)),
        )

    def alternate_vxlan_sources(self) -> set[IPAddress]:
        """Return the IPs other than VTEPs from which the previous router process accepted VXLAN.

        The kernel does not record the peer of such an IP, so the IP expires with the last VTEP of its family.
        """
        families = {vtep.version for vtep in self.vteps()}
        return {source for source in self._alternate_sources if source.version in families}

    def sleeve_peers(self) -> list[PeerName]:
        """Return the peers that the previous router process's sleeve forwarding entries point to, sorted."""
        return sorted(destination for destination in self._entries if isinstance(destination, str))


def _list_destinations(links: Iterable[LinkDecision]) -> set[Destination | None]:
    return {destination for link in links for destination in (link.underlay_address, link.vtep, link.peer)}


def _placeholder_peer_name(vtep: IPAddress) -> PeerName:
    """Return a placeholder peer name for a VTEP whose peer is unknown. It sorts after every real peer name."""
    return PeerName(f"unknown at {vtep}")
