"""The endpoints (container interfaces) that other hosts announce, indexed so that an update needs no full scan.

Several peers may announce the same MAC or address. Reachable peers take precedence, then the peer with the lowest name.
If a reachable and an unreachable peer announce the same IP, the unreachable peer's announcement is ignored, because
IPAM may have reassigned that IP. No I/O.
"""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Endpoint


class EndpointTable:
    """Stores the endpoints that other peers announce. If several peers announce one MAC, one endpoint wins."""

    def __init__(self) -> None:
        self.mac_conflict_count = 0
        """How often a peer announced a MAC that another peer also announced."""
        self._reachable_peers: frozenset[PeerName] = frozenset()
        self._announced_endpoints_by_mac: dict[str, tuple[Endpoint, ...]] = {}
        """The announced endpoints by MAC, at most one from each peer."""
        self._macs_by_address: dict[bytes, tuple[str, ...]] = {}
        """The MACs that are announced with an address, by the packed address."""
        self._macs_by_peer: dict[PeerName, set[str]] = {}
        self._winning_announcement_by_mac: dict[str, Endpoint] = {}
        """The selected endpoint of each MAC."""
        self._effective_endpoint_by_mac: dict[str, Endpoint] = {}
        """The same endpoints, without addresses that a reachable peer has."""
        self._sorted_endpoints: Sequence[Endpoint] | None = None

    def put(self, peer: PeerName, mac: str, endpoint: Endpoint | None) -> None:
        """Set the endpoint that a peer announces for a MAC; None withdraws the endpoint."""
        previous = next((claim for claim in self._announced_endpoints_by_mac.get(mac, ()) if claim.peer == peer), None)
        if previous == endpoint:
            return
        claims = tuple(claim for claim in self._announced_endpoints_by_mac.get(mac, ()) if claim is not previous)
        if previous is None and claims:
            self.mac_conflict_count += 1
        touched = self._announced_ips([mac])
        self._update_indexes(peer, mac, previous, endpoint)
        if endpoint is not None:
            claims += (endpoint,)
        if claims:
            self._announced_endpoints_by_mac[mac] = claims
        else:
            del self._announced_endpoints_by_mac[mac]
        self._resolve_mac_and_ip_conflicts([mac], touched)

    def set_reachable_peers(self, peers: frozenset[PeerName]) -> None:
        """Set the reachable peers."""
        changed = self._reachable_peers ^ peers
        self._reachable_peers = peers
        macs = [mac for peer in changed for mac in self._macs_by_peer.get(peer, ())]
        if macs:
            self._resolve_mac_and_ip_conflicts(macs, self._announced_ips(macs))

    def endpoints(self) -> Sequence[Endpoint]:
        """Return the remote endpoints, one per MAC, sorted by MAC. The result is cached until the table changes."""
        if self._sorted_endpoints is None:
            self._sorted_endpoints = tuple(
                self._effective_endpoint_by_mac[mac] for mac in sorted(self._effective_endpoint_by_mac)
            )
        return self._sorted_endpoints

    def find_by_address(self, address: IPAddress) -> list[Endpoint]:
        """Return the remote endpoints that have this IP address, at most one for each MAC."""
        packed = address.packed
        candidates = (self._effective_endpoint_by_mac[mac] for mac in self._macs_by_address.get(packed, ()))
        return [
            endpoint
            for endpoint in candidates
            if any(packed == interface_address.packed for interface_address in endpoint.addresses)
        ]

    def has_mac_or_ip_conflict(self, endpoint: Endpoint) -> bool:
        """Return whether a remote endpoint in the table has the same MAC as `endpoint`, or one of its IPs."""
        return endpoint.mac in self._effective_endpoint_by_mac or any(
            self.find_by_address(address.ip) for address in endpoint.addresses
        )

    def _update_indexes(self, peer: PeerName, mac: str, previous: Endpoint | None, endpoint: Endpoint | None) -> None:
        macs = self._macs_by_peer.setdefault(peer, set())
        if endpoint is not None:
            macs.add(mac)
        else:
            macs.discard(mac)
            if not macs:
                del self._macs_by_peer[peer]
        held = {
            interface_address.packed
            for claim in self._announced_endpoints_by_mac.get(mac, ())
            if claim is not previous
            for interface_address in claim.addresses
        }
        before = set() if previous is None else {interface_address.packed for interface_address in previous.addresses}
        after = set() if endpoint is None else {interface_address.packed for interface_address in endpoint.addresses}
        for address in before - after - held:
            left = tuple(owner for owner in self._macs_by_address[address] if owner != mac)
            if left:
                self._macs_by_address[address] = left
            else:
                del self._macs_by_address[address]
        for address in after - before - held:
            self._macs_by_address[address] = (*self._macs_by_address.get(address, ()), mac)

    def _announced_ips(self, macs: Iterable[str]) -> set[bytes]:
        return {
            interface_address.packed
            for mac in macs
            for claim in self._announced_endpoints_by_mac.get(mac, ())
            for interface_address in claim.addresses
        }

    def _resolve_mac_and_ip_conflicts(self, macs: Collection[str], touched: set[bytes]) -> None:
        """Choose again which peer's announcement to use for each of these MACs.

        Also resolve the IP conflicts of every MAC that shares an IP with these MACs, or that has an IP in `touched`.
        """
        for mac in macs:
            claims = self._announced_endpoints_by_mac.get(mac)
            if claims is None:
                self._winning_announcement_by_mac.pop(mac, None)
            else:
                self._winning_announcement_by_mac[mac] = min(claims, key=self._mac_conflict_sort_key)
        sharing = {
            owner for address in touched | self._announced_ips(macs) for owner in self._macs_by_address.get(address, ())
        }
        for mac in sharing.union(macs):
            best = self._winning_announcement_by_mac.get(mac)
            if best is None:
                self._effective_endpoint_by_mac.pop(mac, None)
            else:
                self._effective_endpoint_by_mac[mac] = self._omit_reassigned_addresses(best)
        self._sorted_endpoints = None

    def _mac_conflict_sort_key(self, endpoint: Endpoint) -> tuple[bool, str]:
        return endpoint.peer not in self._reachable_peers, str(endpoint.peer)

    def _omit_reassigned_addresses(self, endpoint: Endpoint) -> Endpoint:
        """Return the endpoint; if its host is unreachable, omit IPs that a reachable host announces for another MAC."""
        if endpoint.peer in self._reachable_peers:
            return endpoint
        left = tuple(
            interface_address
            for interface_address in endpoint.addresses
            if not self._is_ip_used_on_reachable_peer(interface_address.packed, endpoint.mac)
        )
        return endpoint if left == endpoint.addresses else replace(endpoint, addresses=left)

    def _is_ip_used_on_reachable_peer(self, address: bytes, except_mac: str) -> bool:
        competitors = (
            self._winning_announcement_by_mac[mac]
            for mac in self._macs_by_address.get(address, ())
            if mac != except_mac
        )
        return any(
            competitor.peer in self._reachable_peers
            and any(address == interface_address.packed for interface_address in competitor.addresses)
            for competitor in competitors
        )
