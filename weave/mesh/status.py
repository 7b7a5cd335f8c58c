"""The read-only methods of the mesh state machine, for status reports: snapshots, counters and warnings."""

from collections import Counter

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.mesh import limits
from weave.mesh.connections import Connections
from weave.mesh.dialing.attempts import DialTargetView
from weave.mesh.dialing.dial_address import host_of
from weave.mesh.dialing.planner import DialPlanner
from weave.mesh.gossip.channel import live_keys
from weave.mesh.gossip.entries import INCARNATION_SHIFT, ChannelChange
from weave.mesh.gossip.replication import Gossip
from weave.mesh.gossip.sender import GossipSender
from weave.mesh.keys.clones import CloneTracker
from weave.mesh.peers import LocalPeer
from weave.mesh.routing.network import MeshTopologyView
from weave.mesh.views import BroadcastRoute, ChannelView, ConnectionView, PeerView, UnicastRoute
from weave.model.names import PeerName, disambiguate_nicknames


class MeshStatus:
    """The base class of `MeshCore`: holds the mesh's state, and provides read-only access to that state."""

    def __init__(
        self,
        local_peer: LocalPeer,
        gossip: Gossip,
        network: MeshTopologyView,
        connections: Connections,
        sender: GossipSender,
        planner: DialPlanner,
    ) -> None:
        self._local_peer = local_peer
        self._gossip = gossip
        self._topology_view = network
        self._connections = connections
        self._sender = sender
        self._dial_planner = planner
        self._clone_tracker = CloneTracker()
        self._last_event_at = 0.0
        """The time of the last event."""

    @property
    def message_rejection_counts(self) -> Counter[str]:
        """Return how many messages and gossip entries were rejected or dropped, by reason."""
        return self._gossip.rejection_counts

    def reachable_peers(self) -> frozenset[PeerName]:
        """Return the reachable peers, including this one."""
        return self._topology_view.reachable_peers

    def is_reachable(self, peer: PeerName) -> bool:
        """Return whether there is a path to a peer."""
        return peer in self._topology_view.reachable_peers

    def identity_of(self, peer: PeerName) -> bytes | None:
        """Return the encoded public identity that is pinned to a peer name, or None."""
        return self._gossip.pinned_keys.identity_of(peer)

    def gossip_entries(self, channel: str) -> list[ChannelChange]:
        """Return a gossip channel's entries, without tombstones; raise `LocalError` if the channel does not exist."""
        return list(self._gossip.channel(channel).live_entries_as_changes())

    def gossip_entries_of(self, channel: str, owner: PeerName) -> list[ChannelChange]:
        """Return one peer's entries in a gossip channel, without tombstones, sorted by key."""
        held = self._gossip.channel(channel).entries_of(owner)
        return (
            []
            if held is None
            else [ChannelChange(owner, key, held.entries[key].value) for key in sorted(live_keys(held))]
        )

    def check_publishable(self, channel: str, key: bytes, value: bytes | None) -> None:
        """Raise `LocalError` if this gossip entry cannot be published now, for example because it is too large."""
        self._gossip.check_publishable(channel, key, value)

    def peers(self) -> list[PeerView]:
        """Return all known peers, reachable or not, sorted by name."""
        return self._topology_view.peers()

    def has_entries_before(self, owner: PeerName, incarnation: int) -> bool:
        """Return whether a channel that is not persisted has an entry that a peer wrote before an incarnation."""
        replicas = (channel.entries_of(owner) for _, channel in self._gossip.channels() if not channel.is_durable)
        return any(
            replica.entries[key].version >> INCARNATION_SHIFT < incarnation
            for replica in replicas
            if replica is not None
            for key in live_keys(replica)
        )

    def underlay_addresses(self) -> tuple[str, ...]:
        """Return the underlay addresses that this peer publishes."""
        return self._local_peer.addresses

    def nicknames(self) -> dict[PeerName, str]:
        """Return the nicknames of all known peers."""
        return self._topology_view.nicknames()

    def unique_nicknames(self) -> dict[PeerName, str]:
        """Return the names that identify all known peers in reports and findings."""
        return disambiguate_nicknames(self.nicknames(), self._topology_view.reachable_peers)

    def connections(self) -> list[ConnectionView]:
        """Return the connections of this peer, the oldest first."""
        return self._connections.connection_snapshots()

    def dial_targets(self) -> list[DialTargetView]:
        """Return the dial state of the configured peer addresses, and of discovered peers that are not connected."""
        return self._dial_planner.target_views()

    def has_stored_peers(self) -> bool:
        """Return whether the state file lists discovered peers, which this peer dials after a restart."""
        return bool(self._dial_planner.peers_to_store())

    def is_anti_entropy_pending(self) -> bool:
        """Return whether this peer waits for an anti-entropy exchange in any gossip channel."""
        return any(anti_entropy.is_exchanging for anti_entropy in self._gossip.anti_entropy.values())

    def unicast_routes(self) -> list[UnicastRoute]:
        """Return the next hop to every reachable peer."""
        return self._topology_view.unicast_routes()

    def broadcast_routes(self) -> list[BroadcastRoute]:
        """Return, for every reachable peer, the neighbours to which its gossip is forwarded."""
        return self._topology_view.broadcast_routes()

    def channel_counters(self) -> list[ChannelView]:
        """Return the counters of all gossip channels."""
        return self._gossip.channel_counters(self._sender.sent_bytes)

    def is_local_peer_cloned(self) -> bool:
        """Return whether a clone of this peer was detected recently."""
        return self._clone_tracker.was_local_peer_clone_seen(self._last_event_at)

    def warnings(self) -> list[Finding]:
        """Return the warnings about cloned peers and an outdated state file."""
        warnings = [
            codes.PEER_CLONED.finding(
                name=name,
                nickname=self._topology_view.nickname(name),
                address=host_of(rejected),
                other_address=host_of(connected),
            )
            for name, (rejected, connected) in self._clone_tracker.cloned_peers()
        ]
        if self._clone_tracker.is_local_peer_clone_alive(self._last_event_at):
            warnings.append(self._local_clone_warning())
        elif (
            not self.is_local_peer_cloned()
            and self._last_event_at - self._gossip.own_versions.unknown_own_version_seen_at < limits.CLONE_WARNING_S
        ):
            warnings.append(codes.STATE_OUTDATED.finding())
        return warnings

    def _local_clone_warning(self) -> Finding:
        """Identify both machines by their addresses, because a copy has the same nickname."""
        local = self._local_peer
        remote = [ip for ip in map(host_of, self._clone_tracker.local_clone_addresses) if ip not in local.addresses]
        return codes.HOST_CLONED.finding(
            name=local.name,
            nickname=local.nickname or local.name,
            address=", ".join(local.addresses) or "its local address",
            other_address=", ".join(remote) or "an unknown address",
        )
