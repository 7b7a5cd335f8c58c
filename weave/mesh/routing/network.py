"""This peer's view of the mesh graph: which peers are reachable, and through which next hop.

The view comes from the records in the channel `topology` and from the current local links.
`recompute_graph` recomputes the view, in milliseconds for a thousand peers. The results depend only on the records, so
simulated peers share one result cache (`RouteCache`).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace

from weave.errors import RemoteError
from weave.mesh import limits
from weave.mesh.dialing.dial_address import host_of
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.routing import topology
from weave.mesh.routing.routes import EMPTY, Graph, LruCache
from weave.mesh.routing.topology import NO_LINKS, LinkRecord, PeerLinksRecord, PeerRecord, Topology
from weave.mesh.views import BroadcastRoute, LinkView, PeerView, UnicastRoute
from weave.model.addresses import join_host_port
from weave.model.names import PeerName

BAD_PEER_RECORD = "malformed peer record"
BAD_LINKS_RECORD = "malformed links record"
DISCOVERED_ADDRESSES = 8
"""The maximum number of addresses per peer that the planner gets."""

Addresses = dict[PeerName, tuple[str, ...]]


@dataclass(slots=True)
class RouteCache:
    """Caches route computations. In the simulator, all peers of one process share the cache."""

    graphs: LruCache[int, Graph] = field(default_factory=lambda: LruCache(2))
    link_records: LruCache[tuple[PeerName, bytes], PeerLinksRecord] = field(default_factory=lambda: LruCache(0))
    peer_records: LruCache[bytes, PeerRecord] = field(default_factory=lambda: LruCache(0))
    dialable_addresses: LruCache[tuple[int, frozenset[PeerName]], Addresses] = field(
        default_factory=lambda: LruCache(1)
    )


@dataclass(frozen=True, slots=True)
class TopologyChange:
    """The topology changes that `recompute_graph` detected, such as peers that became reachable or unreachable."""

    now_reachable: tuple[PeerName, ...]
    now_unreachable: tuple[PeerName, ...]
    has_new_peer_records: bool
    """Whether any peer published a new record of itself, with more than a new policy status."""
    has_new_policy_status: bool
    """Whether any peer published a record in which only the policy status is new."""
    has_link_changes: bool
    """Whether any link was added or removed."""
    is_large_topology_change: bool
    """Whether the links of so many peers changed that broadcast trees are not useful."""


class MeshTopologyView:
    """This peer's view of the mesh graph."""

    def __init__(self, local_peer: PeerName, route_cache: RouteCache) -> None:
        self._local_peer = local_peer
        self._route_cache = route_cache
        self._topology = Topology()
        self._graph_links_hash = -1
        self.graph = EMPTY
        self._peers_with_link_changes: set[PeerName] = set()
        """The peers whose links changed since the last refresh."""
        self.reachable_peers: frozenset[PeerName] = frozenset((local_peer,))
        self._has_new_peer_records = False
        """Whether any peer published a new record of itself since the last refresh."""
        self._has_new_policy_status = False
        self._record_rejection_reasons: list[str] = []
        self._peer_views: dict[PeerName, PeerView] = {}
        """The views that `peers` has built and that are still valid. A change of one peer rebuilds only its view."""
        self._sorted_views: list[PeerView] | None = None
        """The cached result of `peers`; None after a change."""
        self._peers_with_new_nickname: set[PeerName] = set()
        """The peers whose nickname is outdated in the links of `_peer_views`."""

    @property
    def is_stale(self) -> bool:
        """Return whether a peer's description or the established links have changed since `recompute_graph`."""
        is_rewired = self._graph_links_hash != self._topology.established_links_hash
        return self._has_new_peer_records or self._has_new_policy_status or is_rewired

    @property
    def known_peer_count(self) -> int:
        """Return the number of peers, reachable or not, whose description is known."""
        return len(self._topology.peers)

    def apply_topology_changes(self, changes: Iterable[ChannelChange]) -> list[str]:
        """Apply gossiped topology changes. Treat invalid records as absent, and return the rejection reasons."""
        for change in changes:
            self._invalidate_peer_view(change.owner)
            if change.key == topology.PEER_KEY:
                self._set_peer(change.owner, self._decode_peer_record(change.value))
            elif change.key == topology.LINKS_KEY and change.owner != self._local_peer:
                self._set_links(change.owner, self._decode_links_record(change.owner, change.value))
        refused = self._record_rejection_reasons
        self._record_rejection_reasons = []
        return refused

    def set_own_links(self, links: tuple[LinkRecord, ...]) -> None:
        """Replace this peer's own links in the topology."""
        self._invalidate_peer_view(self._local_peer)
        self._set_links(self._local_peer, topology.build_links_record(self._local_peer, links))

    def recompute_graph(self) -> TopologyChange:
        """Recompute the graph; return which peers became reachable or unreachable."""
        is_rewired = self._graph_links_hash != self._topology.established_links_hash
        is_large_topology_change = is_rewired and len(self._peers_with_link_changes) > limits.MASS_CHANGE_PEERS
        if is_rewired:
            self._graph_links_hash = self._topology.established_links_hash
            self.graph = self._route_cache.graphs.get(self._graph_links_hash, self._build_graph)
            self._peers_with_link_changes.clear()
        change = TopologyChange(
            now_reachable=(),
            now_unreachable=(),
            has_new_peer_records=self._has_new_peer_records,
            has_new_policy_status=self._has_new_policy_status,
            has_link_changes=is_rewired,
            is_large_topology_change=is_large_topology_change,
        )
        self._has_new_peer_records = self._has_new_policy_status = False
        before = self.reachable_peers
        self.reachable_peers = self.graph.connected_component(self._local_peer)
        if before is self.reachable_peers or before == self.reachable_peers:
            return change
        appeared = sorted(self.reachable_peers - before)
        vanished = sorted(before - self.reachable_peers)
        for name in (*appeared, *vanished):
            self._invalidate_peer_view(name)
        return replace(change, now_reachable=tuple(appeared), now_unreachable=tuple(vanished))

    def downstream_neighbours(self, owner: PeerName, neighbours: Iterable[PeerName]) -> list[PeerName]:
        """Return the neighbours to which this peer forwards the gossip that `owner` wrote.

        They are this peer's children in `owner`'s broadcast tree, and neighbours whose link is not yet in the graph.
        """
        local = self.graph.neighbours.get(self._local_peer, ())
        children = self.graph.broadcast_children(owner, self._local_peer)
        return [name for name in neighbours if name in children or name not in local]

    def neighbours_without_link_to(self, owner: PeerName, neighbours: Iterable[PeerName]) -> list[PeerName]:
        """Return this peer's neighbours that have no link to `owner`, and so need `owner`'s gossip relayed to them."""
        beside = self.graph.neighbours.get(owner, ())
        return [name for name in neighbours if name not in beside]

    def peer_record(self, name: PeerName) -> PeerRecord | None:
        """Return the description that a peer has published of itself (nickname, addresses, capabilities), or None."""
        return self._topology.peers.get(name)

    def advertised_features(self) -> list[Mapping[str, object]]:
        """Return the capabilities in each known peer record."""
        return [record.features for record in self._topology.peers.values() if record.features]

    def dialable_addresses(self, root: int) -> Addresses:
        """Return the addresses at which the reachable peers may be dialled, cached by `root`, the topology's hash."""
        return self._route_cache.dialable_addresses.get((root, self.reachable_peers), self._collect_peer_addresses)

    def peers(self) -> list[PeerView]:
        """Return all known peers, reachable or not, sorted by name."""
        if self._sorted_views is None:
            valid = self._peer_views
            renamed = self._peers_with_new_nickname
            self._peers_with_new_nickname = set()
            if renamed:
                valid = {
                    name: view for name, view in valid.items() if renamed.isdisjoint([link.peer for link in view.links])
                }
            self._peer_views = {
                name: valid.get(name) or self._peer_view(name)
                for name in sorted(self._topology.peers.keys() | self.reachable_peers)
            }
            self._sorted_views = list(self._peer_views.values())
        return self._sorted_views.copy()

    def nicknames(self) -> dict[PeerName, str]:
        """Return the nicknames of all known peers; some may be empty."""
        return {name: self.nickname(name) for name in self._topology.peers.keys() | self.reachable_peers}

    def nickname(self, name: PeerName) -> str:
        """Return the nickname of a peer, or an empty string."""
        record = self._topology.peers.get(name)
        return record.nickname if record else ""

    def unicast_routes(self) -> list[UnicastRoute]:
        """Return the next hop to every reachable peer, sorted by name."""
        hops = ((name, self.graph.next_hop(self._local_peer, name)) for name in sorted(self.reachable_peers))
        return [UnicastRoute(name, hop if hop is not None else name) for name, hop in hops]

    def broadcast_routes(self) -> list[BroadcastRoute]:
        """Return, for each reachable peer, the neighbours to which this peer forwards that peer's gossip.

        Peers and neighbours are sorted by name.
        """
        children = (
            (name, self.graph.broadcast_children(name, self._local_peer)) for name in sorted(self.reachable_peers)
        )
        return [BroadcastRoute(name, tuple(sorted(below))) for name, below in children]

    def _build_graph(self) -> Graph:
        claims = {name: record.established_peers for name, record in self._topology.links_by_peer.items()}
        return self.graph.with_updated_links(claims, self._peers_with_link_changes)

    def _invalidate_peer_view(self, name: PeerName) -> None:
        self._peer_views.pop(name, None)
        self._sorted_views = None

    def _set_peer(self, owner: PeerName, record: PeerRecord | None) -> None:
        before = self.nickname(owner)
        previous = self.peer_record(owner)
        if not self._topology.set_peer(owner, record):
            return
        if topology.without_policy_status(previous) == topology.without_policy_status(record):
            self._has_new_policy_status = True
        else:
            self._has_new_peer_records = True
        if self._peer_views and self.nickname(owner) != before:
            self._peers_with_new_nickname.add(owner)

    def _set_links(self, owner: PeerName, record: PeerLinksRecord) -> None:
        if self._topology.set_links(owner, record):
            self._peers_with_link_changes.add(owner)

    def _decode_peer_record(self, value: bytes | None) -> PeerRecord | None:
        if value is None:
            return None
        try:
            return self._route_cache.peer_records.get(value, lambda: topology.decode_peer(value))
        except RemoteError:
            self._record_rejection_reasons.append(BAD_PEER_RECORD)
            return None

    def _decode_links_record(self, owner: PeerName, value: bytes | None) -> PeerLinksRecord:
        if value is None:
            return NO_LINKS
        try:
            return self._route_cache.link_records.get((owner, value), lambda: topology.decode_links(owner, value))
        except RemoteError:
            self._record_rejection_reasons.append(BAD_LINKS_RECORD)
            return NO_LINKS

    def _collect_peer_addresses(self) -> Addresses:
        """Return each peer's published addresses, and the addresses at which other peers have reached it.

        If a peer publishes no addresses, use the source IPs of its connections to other peers, combined with its
        control port.
        """
        by_peer: dict[PeerName, dict[str, None]] = {}
        ports = {}
        for name in sorted(self.reachable_peers):
            record = self._topology.peers.get(name)
            if record is not None and record.control_port:
                by_peer[name] = {join_host_port(address, record.control_port): None for address in record.addresses}
                if not record.addresses:
                    ports[name] = record.control_port
        for name in sorted(self.reachable_peers):
            for link in self._topology.links_by_peer.get(name, NO_LINKS).links:
                if not link.address:
                    continue
                if link.outbound and link.peer in by_peer:
                    by_peer[link.peer][link.address] = None
                elif link.peer in ports:
                    by_peer[link.peer][join_host_port(host_of(link.address), ports[link.peer])] = None
        return {name: tuple(addresses)[:DISCOVERED_ADDRESSES] for name, addresses in by_peer.items()}

    def _peer_view(self, name: PeerName) -> PeerView:
        record = self._topology.peers.get(name)
        links = tuple(
            LinkView(link.peer, self.nickname(link.peer), link.address, link.outbound, link.established)
            for link in self._topology.links_by_peer.get(name, NO_LINKS).links
        )
        return PeerView(
            name=name,
            nickname=record.nickname if record else "",
            uid=record.uid if record else 0,
            version=record.version if record else "",
            is_self=name == self._local_peer,
            reachable=name in self.reachable_peers,
            control_port=record.control_port if record else 0,
            protocol_min=record.protocol_min if record else 0,
            protocol_max=record.protocol_max if record else 0,
            addresses=record.addresses if record else (),
            trusted_subnets=record.trusted_subnets if record else (),
            features=(record.features if record else None) or topology.NO_FEATURES,
            links=links,
        )
