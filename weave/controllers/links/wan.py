"""Find the links that cross a WAN, where idle traffic may be metered. No I/O.

A control connection crosses a WAN if its source IP is translated, or is a public IP outside the subnets of the host
that accepted the connection. The result depends only on the topology, so all hosts select the same rendezvous relays.
While two hosts disagree, the sleeve link between them stays active (`weave.net.sleeve.idle`).
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import lru_cache

from weave.mesh.dialing.dial_address import host_of
from weave.mesh.views import PeerView
from weave.model.addresses import IPNetwork, ip_address, ip_network
from weave.model.names import PeerName

RENDEZVOUS_RELAYS = 2
"""The number of rendezvous relays, so that one may fail."""
_LAN_PREFIX_LENGTHS = {4: 24, 6: 64}
"""Peers publish no prefix lengths, so the usual ones are assumed."""
_CACHED_ADDRESSES = 2048


@dataclass(frozen=True, slots=True)
class WanLinks:
    """The WAN links of this host."""

    neighbours: frozenset[PeerName] = frozenset()
    """The peers whose control connection to this host crosses a WAN."""
    rendezvous_relays: frozenset[PeerName] = frozenset()
    """The hosts of this cluster through which idle sleeve links are woken."""
    on_demand_peers: frozenset[PeerName] = frozenset()
    """The hosts of this cluster to which the sleeve link may become idle."""


def select_rendezvous_relays(acceptors: Iterable[PeerName]) -> frozenset[PeerName]:
    """Return the hosts that have accepted the most connections. `acceptors` has one entry for each connection."""
    accepted = Counter(acceptors)
    return frozenset(sorted(accepted, key=lambda name: (-accepted[name], name))[:RENDEZVOUS_RELAYS])


def find_wan_links(
    peers: Sequence[PeerView], inter_cluster_peers: Sequence[PeerView], inter_cluster_relays: frozenset[PeerName]
) -> WanLinks:
    """Return the WAN links, given the topology of this cluster's mesh and that of the inter-cluster mesh."""
    local = next((peer for peer in peers if peer.is_self), None)
    connections = _wan_connections(peers)
    both_meshes = connections + _wan_connections(inter_cluster_peers)
    if local is None or not both_meshes:
        return WanLinks()
    neighbours = frozenset(name for pair in both_meshes if local.name in pair for name in pair) - {local.name}
    relays = select_rendezvous_relays(acceptor for _, acceptor in connections)
    if not relays or local.name in relays | inter_cluster_relays:
        return WanLinks(neighbours, relays)
    # Two hosts behind NAT have no control connection, so a peer is remote unless it is connected over a LAN.
    wan_hosts = {name for pair in connections for name in pair}
    candidates = {peer.name for peer in peers if peer.reachable} if local.name in wan_hosts else wan_hosts
    on_lan = {link.peer for link in local.links if link.established} - neighbours
    return WanLinks(neighbours, relays, frozenset(candidates - on_lan - relays - inter_cluster_relays - {local.name}))


def _wan_connections(peers: Sequence[PeerView]) -> list[tuple[PeerName, PeerName]]:
    """Return the dialling and the accepting host of each control connection that crosses a WAN."""
    reachable = {peer.name: peer for peer in peers if peer.reachable}
    return [
        (link.peer, acceptor.name)
        for acceptor in reachable.values()
        for link in acceptor.links
        if link.established and not link.outbound and link.peer in reachable
        if _crosses_wan(host_of(link.address), reachable[link.peer], acceptor)
    ]


def _crosses_wan(source_ip: str, dialler: PeerView, acceptor: PeerView) -> bool:
    if not source_ip or not dialler.addresses:
        return False
    if source_ip not in dialler.addresses:
        return True
    subnet = _public_subnet(source_ip)
    return subnet is not None and subnet not in map(_public_subnet, acceptor.addresses)


@lru_cache(maxsize=_CACHED_ADDRESSES)
def _public_subnet(text: str) -> IPNetwork | None:
    """Return the subnet of a public IP; None for a private or invalid IP."""
    try:
        address = ip_address(text)
        return ip_network(f"{text}/{_LAN_PREFIX_LENGTHS[address.version]}", strict=False) if address.is_global else None
    except ValueError:
        return None
