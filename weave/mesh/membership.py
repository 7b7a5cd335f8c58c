"""Tracks which peers are in the mesh and how they are connected.

`MeshMembership` publishes this peer's description and links, and applies those of other peers. It recomputes the
graph when links change, forgets peers that have been unreachable for a long time, and garbage-collects departed peers.
Each step is debounced: its `*_due` attribute is the time at which it runs, or infinity if it is not scheduled.
"""

from collections.abc import Collection, Iterable, Sequence
from math import inf

from weave.mesh import limits
from weave.mesh.connections import Connections
from weave.mesh.effects import ChannelChanged, CommitToStore, Effect, PeersChanged, PolicyStatusChanged
from weave.mesh.gossip.departed import DepartedPeerTracker
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.gossip.replication import EntryRemovalResult, Gossip
from weave.mesh.peers import LocalPeer, MeshConfig
from weave.mesh.routing import topology
from weave.mesh.routing.network import Addresses, MeshTopologyView, TopologyChange
from weave.mesh.routing.relays import GossipRelaySelector
from weave.model.names import PeerName


class MeshMembership:
    """Keep track of the peers of the mesh."""

    def __init__(
        self,
        network: MeshTopologyView,
        connections: Connections,
        gossip: Gossip,
        relays: GossipRelaySelector,
        effects: list[Effect],
        *,
        local_peer: PeerName,
        config: MeshConfig,
        now: float,
    ) -> None:
        self.next_graph_refresh_at = self.next_links_publish_at = self.next_discovery_refresh_at = (
            self.next_departed_peer_gc_at
        ) = inf
        self.next_peer_expiry_check_at = now + limits.FORGET_CHECK_S
        self.reachability_changed_at = -inf
        """When a peer last became reachable or unreachable."""
        self._topology_view = network
        self._connections = connections
        self._gossip = gossip
        self._relay_selector = relays
        self._effects = effects
        self._local_peer = local_peer
        self._is_discovery_enabled = config.discovery
        self._departed_peers = DepartedPeerTracker(
            [channel for _, channel in gossip.channels() if channel.is_durable], config.retention_by_channel
        )
        self._anti_entropy_exclusions: frozenset[PeerName] = frozenset()
        """The departed peers whose entries are neither hashed nor offered."""
        self._unreachable_peers = UnreachablePeerTracker()
        self.unreachable_since: dict[PeerName, float] = {}
        """When each unreachable peer was lost, oldest first. An entry outlasts the peer's gossip entries."""
        self._peers_exempt_from_expiry: frozenset[PeerName] = frozenset()
        self._graph_refreshed_at = self._links_published_at = self._discovery_refreshed_at = -inf

    def deadline(self) -> float:
        """Return the next timer deadline: graph refresh, link publication, peer discovery or peer expiry."""
        return min(
            self.next_graph_refresh_at,
            self.next_links_publish_at,
            self.next_discovery_refresh_at,
            self.next_peer_expiry_check_at,
            self.next_departed_peer_gc_at,
        )

    # --- this peer -------------------------------------------------------------------------------------------

    def publish_peer_record(self, local_peer: LocalPeer, now: float) -> None:
        """Publish this peer's description (nickname, addresses, capabilities) in the topology channel."""
        value = topology.encode_peer(local_peer)
        self._gossip.publish(topology.CHANNEL, topology.PEER_KEY, value, self._relay_selector.next_hops, now)
        self._topology_view.apply_topology_changes([ChannelChange(local_peer.name, topology.PEER_KEY, value)])
        self._on_topology_changed(now)

    def on_local_links_changed(self, now: float) -> None:
        """Update this peer's links in the topology graph immediately, and schedule gossiping them to other peers."""
        self._topology_view.set_own_links(self._connections.topology_link_records())
        if self.next_links_publish_at == inf:
            self.next_links_publish_at = max(
                now + limits.LINKS_DELAY_S, self._links_published_at + self._scale_to_mesh(limits.LINKS_INTERVAL_S)
            )
        self._on_topology_changed(now)

    def publish_local_links(self, now: float) -> None:
        """Gossip the list of this peer's control connections in the topology channel."""
        self.next_links_publish_at = inf
        self._links_published_at = now
        links = self._connections.topology_link_records()
        if len(links) > limits.MAX_LINKS:
            self._gossip.rejection_counts["more connections than we can tell others of"] += 1
        value = topology.encode_links(links)
        self._gossip.publish(topology.CHANNEL, topology.LINKS_KEY, value, self._relay_selector.next_hops, now)

    # --- the others ------------------------------------------------------------------------------------------

    def on_entries_changed(self, channel: str, changes: Sequence[ChannelChange], now: float) -> None:
        """Notify a gossip channel's listeners of changes; apply topology changes to the graph."""
        if channel != topology.CHANNEL:
            self._effects.append(ChannelChanged(channel, tuple(changes)))
            return
        self._gossip.rejection_counts.update(self._topology_view.apply_topology_changes(changes))
        self._on_topology_changed(now)

    def refresh_graph(self, now: float) -> TopologyChange:
        """Recompute the graph; return which peers became reachable or unreachable."""
        self.next_graph_refresh_at = inf
        self._graph_refreshed_at = now
        reach = self._topology_view.recompute_graph()
        self._relay_selector.on_graph_changed(reach, now)
        if reach.now_reachable or reach.now_unreachable:
            self.reachability_changed_at = now
            self._exclude_from_anti_entropy(self._anti_entropy_exclusions - self._topology_view.reachable_peers)
            self._unreachable_peers.remove(reach.now_reachable)
            self._unreachable_peers.add(reach.now_unreachable, now)
            self._record_unreachable_since(reach.now_unreachable, now)
            self._schedule_discovery(now)
        if reach.now_reachable or reach.now_unreachable or reach.has_new_peer_records:
            self._schedule_departed_peer_gc(now)
            self._effects.append(PeersChanged(reach.now_reachable, reach.now_unreachable))
        if reach.has_new_policy_status:
            self._effects.append(PolicyStatusChanged())
        return reach

    def dialable_addresses(self, now: float) -> Addresses:
        """Return the addresses at which the reachable peers may be dialled."""
        self.next_discovery_refresh_at = inf
        self._discovery_refreshed_at = now
        return self._topology_view.dialable_addresses(self._gossip.root_hash_of(topology.CHANNEL))

    def set_peers_exempt_from_expiry(self, names: frozenset[PeerName]) -> None:
        """Set the peers that are not forgotten although they are unreachable."""
        self._peers_exempt_from_expiry = names

    def forget_unreachable(self, now: float) -> None:
        """Remove the peers that have been unreachable for `FORGET_AFTER_S`, and those that ran `weave reset`."""
        self.next_peer_expiry_check_at = now + limits.FORGET_CHECK_S
        self._unreachable_peers.add(
            self._gossip.peers_with_expirable_state() - self._topology_view.reachable_peers, now
        )
        self._unreachable_peers.remove(self._peers_exempt_from_expiry)
        self.purge_departed_peers(now)
        self.forget_peers(self._unreachable_peers.pop_expired(now, self._gossip.peers_with_withdrawn_record()), now)

    def on_entries_merged(self, channel: str, owners: Iterable[PeerName], now: float) -> None:
        """Record that a channel has new entries of `owners`, which may change which peers have departed."""
        replica = self._gossip.channel(channel)
        if replica.is_durable and not self._topology_view.reachable_peers.issuperset(replica.entries_by_owner):
            self._departed_peers.unmark_departed(owners)
            self._schedule_departed_peer_gc(now)

    def purge_departed_peers(self, now: float) -> None:
        """Exclude departed peers from anti-entropy, and delete their durable entries when these are due."""
        self.next_departed_peer_gc_at = inf
        present = self._topology_view.reachable_peers.union(connection.peer for connection in self._connections)
        departed = self._departed_peers
        departed.update(present, self._gossip.peers_with_withdrawn_record(), now)
        for name in departed.pop_peers_to_purge(now):
            self._emit_entry_removals(self._gossip.purge_departed_peer(name), now)
        self._exclude_from_anti_entropy(departed.departed_peers())

    def _exclude_from_anti_entropy(self, departed: frozenset[PeerName]) -> None:
        self._anti_entropy_exclusions = departed
        self._gossip.set_replicated_owners(self._topology_view.reachable_peers, departed)

    def _schedule_departed_peer_gc(self, now: float) -> None:
        self.next_departed_peer_gc_at = min(self.next_departed_peer_gc_at, now + limits.DEPARTURE_REVIEW_DELAY_S)

    def _emit_entry_removals(self, removed: EntryRemovalResult, now: float) -> None:
        for channel, changes in removed.changes_by_channel.items():
            self.on_entries_changed(channel, changes, now)
        if removed.store_changes:
            self._effects.append(CommitToStore(tuple(removed.store_changes)))

    def forget_peers(self, names: Sequence[PeerName], now: float) -> None:
        """Remove the gossip entries of these peers from all channels that are not persisted."""
        for name in names:
            self._emit_entry_removals(self._gossip.remove_ephemeral_entries(name), now)
        if names:
            self._effects.append(PeersChanged(forgotten=tuple(names)))

    def _on_topology_changed(self, now: float) -> None:
        if self.next_graph_refresh_at == inf and self._topology_view.is_stale:
            interval_s = self._scale_to_mesh(limits.GRAPH_INTERVAL_S)
            self.next_graph_refresh_at = max(now, self._graph_refreshed_at + interval_s)
        self._schedule_discovery(now)

    def _scale_to_mesh(self, interval_s: float) -> float:
        """Shorten a rate limit for topology changes in a small mesh."""
        peer_count = max(self._topology_view.known_peer_count, len(self._connections))
        return interval_s * min(1.0, peer_count / limits.FULL_INTERVAL_PEERS)

    def _record_unreachable_since(self, lost: Iterable[PeerName], now: float) -> None:
        earlier = [
            entry for entry in self.unreachable_since.items() if entry[0] not in self._topology_view.reachable_peers
        ]
        self.unreachable_since = dict([*earlier, *((name, now) for name in sorted(lost))][-limits.MAX_OWNERS :])

    def _schedule_discovery(self, now: float) -> None:
        if self.next_discovery_refresh_at == inf and self._is_discovery_enabled:
            self.next_discovery_refresh_at = max(now, self._discovery_refreshed_at + limits.DISCOVERY_INTERVAL_S)


class UnreachablePeerTracker:
    """The unreachable peers, each with the time at which it became unreachable."""

    def __init__(self) -> None:
        self._unreachable_since: dict[PeerName, float] = {}

    def add(self, names: Iterable[PeerName], now: float) -> None:
        """Mark peers as unreachable; peers that are already marked keep their timestamp."""
        for name in names:
            self._unreachable_since.setdefault(name, now)

    def remove(self, names: Iterable[PeerName]) -> None:
        """Stop marking these peers as unreachable."""
        for name in names:
            self._unreachable_since.pop(name, None)

    def pop_expired(self, now: float, retired: Collection[PeerName] = ()) -> list[PeerName]:
        """Remove and return, sorted, the peers that were unreachable for too long; `retired` peers expire sooner."""
        expired = sorted(
            name
            for name, since in self._unreachable_since.items()
            if now - since >= (limits.FORGET_RETIRED_AFTER_S if name in retired else limits.FORGET_AFTER_S)
        )
        self.remove(expired)
        return expired
