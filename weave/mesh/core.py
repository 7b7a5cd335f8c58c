"""The deterministic state machine of the mesh: connections, gossip, anti-entropy, routing and dialing.

Its methods take events: a connection, a message, a request of an application, or the time. They return effects, which
the I/O layer (`service`) or the simulator executes. `deadline` returns when to call `tick` next. The components make
most decisions; the core calls them in the right order. Invalid input from other peers is counted and never
raises.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from math import inf
from typing import TYPE_CHECKING

from store.changes import Change
from weave.mesh import limits
from weave.mesh.connections import Connections, MeshConnection
from weave.mesh.dialing import stored_peers
from weave.mesh.dialing.dial_address import host_of, normalize_gossiped_address
from weave.mesh.dialing.planner import DialPlanner, PlannerConfig
from weave.mesh.effects import (
    ChannelChanged,
    CloneStateChanged,
    CloseConnection,
    CommitToStore,
    Dial,
    Effect,
    IncarnationBumped,
    NetworkJoined,
    PeersChanged,
    ResumedFromSuspend,
    UnknownSelfOriginatedEntries,
)
from weave.mesh.gossip import rows
from weave.mesh.gossip.entries import ChannelChange, SignatureVerifier, Signer
from weave.mesh.gossip.replication import Gossip, GossipReceiveResult
from weave.mesh.gossip.sender import GossipSender
from weave.mesh.handshake.reasons import RefusalReason
from weave.mesh.heartbeats import HeartbeatScheduler
from weave.mesh.members import removal
from weave.mesh.members.admission import NetworkAdmission
from weave.mesh.members.network_identity import AddressSpace, Verdict
from weave.mesh.membership import MeshMembership
from weave.mesh.messages import (
    Digest,
    Disconnect,
    EntryRequest,
    GossipDelta,
    Heartbeat,
    Message,
    OwnerSummaryList,
    Unicast,
    UnknownMessage,
)
from weave.mesh.peers import LocalPeer, MeshConfig, RemotePeer
from weave.mesh.routing import topology
from weave.mesh.routing.network import MeshTopologyView, RouteCache
from weave.mesh.routing.relays import GossipRelaySelector
from weave.mesh.routing.unicast import UnicastRouter
from weave.mesh.status import MeshStatus
from weave.model.addresses import join_host_port
from weave.model.connection_failures import ConnectionFailure
from weave.model.names import PeerName
from weave.wire import Plain

if TYPE_CHECKING:
    from random import Random

TABLES = rows.TABLES
DUPLICATE_CONNECTION = "duplicate of another connection to the same peer"
RESTARTED = "the other end started anew"  # peers compare this text and the next: never change them
CLONED = "the same key runs on two machines"
CLONE_KIND = "clone"
"""The kind of the unicast message that reports the address of a clone to the cloned peer."""
PREVIOUS_KIND = "earlier"
"""The kind of the unicast message that reports the address of a peer's previous process, which may be a clone."""
TOO_MANY = "too many connections to one peer"
SURPLUS = "no longer needed"
SILENT = f"no message received for {limits.DEAD_AFTER_S:g} s"

_REFUSALS = {Verdict.DROP_ADDRESS: RefusalReason.ADDRESS_REUSED, Verdict.REFUSE: RefusalReason.OTHER_NETWORK}


class MeshCore(MeshStatus):
    """The state machine of one mesh peer. It performs no I/O."""

    def __init__(
        self,
        *,
        local_peer: LocalPeer,
        signer: Signer,
        verifier: SignatureVerifier,
        config: MeshConfig,
        rng: Random,
        now: float,
        route_cache: RouteCache | None = None,
        restored: rows.Tables | None = None,
        address_space: AddressSpace | None = None,
    ) -> None:
        """`address_space` identifies the network of a mesh that has IPAM."""
        self._address_owners = frozenset[PeerName] if address_space is None else address_space.owners
        self._removal_list = removal.RemovalList((restored or {}).get(removal.TABLE, {}))
        self._removed_peers: frozenset[PeerName] = frozenset()
        local_peer = replace(local_peer, features={**local_peer.features, **self._removal_list.features()})
        effects: list[Effect] = []
        gossip = Gossip(local_peer, signer, verifier, config, restored or {})
        network = MeshTopologyView(local_peer.name, route_cache or RouteCache())
        connections = Connections(local_peer.name)
        sender = GossipSender(gossip, effects)
        chosen = PlannerConfig(
            discovery=config.discovery,
            conn_limit=config.conn_limit,
            default_port=config.default_port,
            max_full_mesh_peers=config.max_full_mesh_peers,
        )
        super().__init__(
            local_peer,
            gossip,
            network,
            connections,
            sender,
            DialPlanner(local_peer=local_peer.name, rng=rng, config=chosen, address_owners=self._address_owners),
        )
        self._admission = NetworkAdmission(local_peer.name, address_space, gossip, self._dial_planner)
        self._last_event_at = now
        self._effects = effects
        self._pending_store_changes: list[Change] = []
        self._relays = GossipRelaySelector(local_peer.name, network, connections, sender, rng)
        self._unicast = UnicastRouter(local_peer.name, network, connections, sender, effects, gossip.rejection_counts)
        self._membership = MeshMembership(
            network, connections, gossip, self._relays, effects, local_peer=local_peer.name, config=config, now=now
        )
        self._stored_peers = stored_peers.StoredPeers((restored or {}).get(stored_peers.TABLE, {}))
        self._dial_planner.restore_stored_peers(self._stored_peers.addresses_by_peer, now)
        self._heartbeats = HeartbeatScheduler(connections, gossip, sender, rng, now)
        self._is_dial_plan_due = True
        self._is_clone_reported_alive = False
        self._next_timeout_at = inf
        """When the next connection may time out."""
        self._stale_entry_sweep_at = now + limits.FLOOR_DELAY_S if local_peer.incarnation > 1 else inf
        """When to remove the entries of previous router processes."""

    # --- start and time --------------------------------------------------------------------------------------

    def start(self, now: float) -> list[Effect]:
        """Announce this peer to the mesh, and pass the stored gossip entries to listeners. Call once, at start-up."""
        self._last_event_at = now
        self._membership.publish_peer_record(self._local_peer, now)
        self._membership.purge_departed_peers(now)
        restored = (
            (name, tuple(channel.live_entries_as_changes()))
            for name, channel in self._gossip.channels()
            if channel.is_durable
        )
        self._effects += [ChannelChanged(name, changes) for name, changes in restored if changes]
        return self._collect_effects()

    def add_features(self, features: Mapping[str, Plain]) -> None:
        """Add capabilities for this peer to advertise. Call this before `start`, which gossips them."""
        self._local_peer = replace(self._local_peer, features={**self._local_peer.features, **features})

    def advertise_underlay_addresses(self, addresses: tuple[str, ...], now: float) -> list[Effect]:
        """Publish the underlay addresses of this peer."""
        self._last_event_at = now
        return self._republish_peer_record(replace(self._local_peer, addresses=addresses))

    def set_feature(self, name: str, value: Plain, now: float) -> list[Effect]:
        """Set one of the capabilities that this peer advertises, and gossip the change. Call this after `start`."""
        self._last_event_at = now
        return self._republish_peer_record(
            replace(self._local_peer, features={**self._local_peer.features, name: value})
        )

    def _republish_peer_record(self, local_peer: LocalPeer) -> list[Effect]:
        """Replace this peer's description; raise `LocalError` and change nothing if other peers would reject it."""
        self._membership.publish_peer_record(local_peer, self._last_event_at)
        self._local_peer = local_peer
        return self._collect_effects()

    def deadline(self) -> float:
        """Return the time to call `tick` next."""
        return min(
            self._next_timeout_at,
            self._stale_entry_sweep_at,
            self._membership.deadline(),
            self._heartbeats.next_round_at,
            self._sender.next_flush_at,
            self._dial_planner.next_plan_at(),
            self._clone_tracker.deadline(self._last_event_at),
            self._gossip.own_versions.next_incarnation_bump_at,
        )

    def schedule_stale_entry_sweep(self, due: float) -> None:
        """Set the time at which the entries of previous router processes are removed, unless that has happened."""
        if self._stale_entry_sweep_at < inf:
            self._stale_entry_sweep_at = due

    def tick(self, now: float) -> list[Effect]:
        """Run the expired timers and return their effects."""
        self._last_event_at = now
        late_s = now - self.deadline()
        if late_s > limits.STALL_GRACE_S:
            self._connections.extend_timeouts_after_resume(now)
        if late_s > limits.SUSPENDED_S:
            self._effects.append(ResumedFromSuspend())  # first, so that no component acts on stale state
        if now >= self._next_timeout_at:
            self._close_timed_out_connections()
        if now >= self._membership.next_graph_refresh_at:
            self._refresh_topology_graph()
        if now >= self._membership.next_links_publish_at:
            self._membership.publish_local_links(now)
        if now >= self._heartbeats.next_round_at:
            self._heartbeats.send_round(now)
        if now >= self._stale_entry_sweep_at:
            self._stale_entry_sweep_at = inf
            self._gossip.delete_stale_entries(self._relays.next_hops, now)
        if now >= self._gossip.own_versions.next_incarnation_bump_at and self._gossip.bump_incarnation(
            self._relays.next_hops, now
        ):
            self._effects.append(IncarnationBumped(self._gossip.own_versions.incarnation))
        if now >= self._membership.next_peer_expiry_check_at:
            self._clone_tracker.expire_cloned_peers(now)
            self._membership.forget_unreachable(now)
        if now >= self._membership.next_departed_peer_gc_at:
            self._membership.purge_departed_peers(now)
            self._review_removed_peers()
        if now >= self._membership.next_discovery_refresh_at:
            self._dial_planner.set_known_peers(self._membership.dialable_addresses(now), now)
            self._is_dial_plan_due = True
        if now >= self._sender.next_flush_at:
            self._sender.flush_all(now)
        self._is_dial_plan_due |= now >= self._dial_planner.next_plan_at()
        self._effects += map(Dial, self._clone_tracker.clone_addresses_to_dial(now))
        return self._collect_effects()

    def on_resume_from_suspend(self, now: float) -> list[Effect]:
        """Record that the host resumed from a system suspend, which stops the monotonic clock."""
        self._last_event_at = now
        self._effects.append(ResumedFromSuspend())
        return self._collect_effects()

    def on_clone_detected(self, address: str, now: float) -> list[Effect]:
        """Record that a clone of this peer exists, because a remote router presented the local key in a handshake."""
        self._last_event_at = now
        self._clone_tracker.record_local_peer_clone(now, handshake_address=address)
        return self._collect_effects()

    # --- connections -----------------------------------------------------------------------------------------

    def set_wan_neighbours(self, peers: frozenset[PeerName]) -> None:
        """Set the neighbours whose connections cross a WAN; they get fewer heartbeats."""
        self._heartbeats.set_wan_neighbours(peers)

    def on_inbound_connection(self, host: str, now: float) -> None:
        """Record that a host has opened a connection to this peer."""
        self._dial_planner.on_inbound_dial(host, now)

    def hello_features(self, target: str | None) -> dict[str, Plain]:
        """Return the hello fields that name this peer's channels and network; `target` is the dialled address."""
        return {
            **dict.fromkeys(sorted(self._gossip.negotiated_channels), True),
            **self._admission.hello_features(target),
        }

    def refusal_reason(self, remote: RemotePeer, target: str | None) -> RefusalReason | None:
        """Return why `on_connection_up` would refuse a peer, so that the handshake can report it to both ends."""
        return _REFUSALS.get(self._admission.verdict(remote, target))

    def on_connection_up(
        self, connection_id: int, remote: RemotePeer, *, address: str, outbound: bool, target: str | None, now: float
    ) -> list[Effect]:
        """Admit or refuse a connection; `address` is the remote address, `target` the dialled address."""
        self._last_event_at = now
        connection = MeshConnection(connection_id, remote, address, outbound, opened_at=now, last_received_at=now)
        verdict = self._admission.verdict(remote, target)
        if (reason := _REFUSALS.get(verdict)) is not None:
            self._refuse(connection, target, reason)
            return self._collect_effects()
        if rings := self._admission.admit(remote, verdict):
            self._effects.append(NetworkJoined(rings))
        self._add_connection(connection, target)
        return self._collect_effects()

    def _refuse(self, connection: MeshConnection, target: str | None, reason: RefusalReason) -> None:
        """Close a connection that was not admitted."""
        failure = reason.to_failure()
        self._sender.send(connection, Disconnect(str(failure)[: limits.MAX_REASON_CHARS]))
        self._effects.append(CloseConnection(connection.connection_id, str(failure)))
        if target is not None:
            self._dial_planner.on_dial_failure(target, failure, reason.is_retryable, self._last_event_at)
            self._is_dial_plan_due = True

    def _add_connection(self, connection: MeshConnection, target: str | None) -> None:
        now = self._last_event_at
        self._dial_planner.on_connect(
            connection.connection_id, connection.peer, connection.address, connection.outbound, target, now
        )
        self._connections.add(connection)
        rejection = self._rejection_reason(connection)
        if rejection:
            self.count_rejection(rejection)
            self._close(connection, rejection)
            return
        for stale in self._connections.pre_restart_connections(connection):
            self._connections.mark_remote_restarted(stale)
            if host_of(stale.address) != host_of(connection.address):
                self._sender.send(connection, self._build_clone_report(PREVIOUS_KIND, stale))
            self._close(stale, RESTARTED)
        self._heartbeats.send(connection, now)
        duplicates = self._connections.record_duplicate_connections(connection, now)
        for duplicate in duplicates:
            self._heartbeats.send(duplicate, now)
        timeout_s = limits.ABANDONED_AFTER_S if duplicates else limits.DEAD_AFTER_S
        self._next_timeout_at = min(self._next_timeout_at, now + timeout_s)
        self._on_links_changed()

    def on_connection_down(self, connection_id: int, reason: ConnectionFailure, now: float) -> list[Effect]:
        """Remove a closed connection; do nothing if this peer initiated the close."""
        connection = self._connections.get(connection_id)
        if connection is None:
            return []
        self._last_event_at = now
        self._remove_connection(connection, reason)
        return self._collect_effects()

    def on_dial_failure(self, target: str, reason: ConnectionFailure, retry: bool, now: float) -> list[Effect]:
        """Record a failed connection attempt; `retry` is False if the attempt can never succeed."""
        self._last_event_at = now
        self._dial_planner.on_dial_failure(target, reason, retry, now)
        self._is_dial_plan_due = True
        return self._collect_effects()

    def on_bytes_received(self, connection_id: int, now: float) -> None:
        """Record that bytes arrived on a connection, even if no message is complete yet."""
        connection = self._connections.get(connection_id)
        if connection is not None:
            connection.last_received_at = now

    def set_congested(self, connection_id: int, is_congested: bool, now: float) -> list[Effect]:
        """Pause gossip while the send buffer of a connection is full, and resume it afterwards."""
        connection = self._connections.get(connection_id)
        if connection is None:
            return []
        self._last_event_at = now
        connection.is_congested = is_congested
        if not is_congested:
            self._sender.send_queued_unicasts(connection)
            self._sender.flush_now(connection, now)
        return self._collect_effects()

    def add_dial_targets(self, addresses: Sequence[str], now: float, *, replace: bool = False) -> list[Effect]:
        """Add addresses that the user configured as persistent targets; raise `LocalError` for an invalid address."""
        self._last_event_at = now
        self._dial_planner.add_targets(addresses, now, replace)
        self._is_dial_plan_due = True
        return self._collect_effects()

    def remove_dial_targets(self, addresses: Sequence[str], now: float) -> list[Effect]:
        """Stop trying to connect to these addresses."""
        self._last_event_at = now
        self._dial_planner.forget_addresses(addresses, now)
        self._is_dial_plan_due = True
        return self._collect_effects()

    def unreachable_since(self) -> Mapping[PeerName, float]:
        """Return when each unreachable peer was last reachable, for the peers that were lost since the start."""
        return self._membership.unreachable_since

    def set_peers_exempt_from_expiry(self, peers: frozenset[PeerName]) -> None:
        """Set the unreachable peers that are known to be alive, so that their gossip entries do not expire."""
        self._membership.set_peers_exempt_from_expiry(peers)

    def evict_non_members(
        self, remains_member: Callable[[PeerName, bytes], bool], reason: str, now: float
    ) -> list[Effect]:
        """Disconnect and forget every peer for which `is_kept(name, encoded_identity)` returns False."""
        self._last_event_at = now
        identities = self._gossip.pinned_keys
        known = identities.pinned_peers().union(self._stored_peers.addresses_by_peer) - {self._local_peer.name}
        evicted = {name for name in known if not remains_member(name, identities.identity_of(name) or b"")}
        for view in self._connections.connection_snapshots():
            connection = self._connections.get(view.connection_id)
            if connection is not None and view.peer in evicted:
                self._close(connection, reason)
        self._membership.forget_peers(sorted(evicted), now)
        self._stop_dialling(evicted)
        self._refresh_topology_graph()
        return self._collect_effects()

    def remove_peer(self, peer: PeerName, now: float) -> list[Effect]:
        """Make all hosts forget an unreachable peer, once it owns no address space."""
        self._last_event_at = now
        self._publish_removal_list(self._removal_list.add(peer))
        self._review_removed_peers()
        return self._collect_effects()

    def removed_peers(self) -> frozenset[PeerName]:
        """Return the peers that have recently left the network by `weave rmpeer` or `weave reset`."""
        return self._removed_peers

    def _publish_removal_list(self, changes: Sequence[Change]) -> None:
        self._pending_store_changes += changes
        features = {name: value for name, value in self._local_peer.features.items() if name != removal.FEATURE}
        self._local_peer = replace(self._local_peer, features=features | self._removal_list.features())
        self._membership.publish_peer_record(self._local_peer, self._last_event_at)

    def _review_removed_peers(self) -> None:
        """Forget the peers that any host has removed, and cancel the removal of peers that have returned."""
        if returned := self._removal_list.discard(self.reachable_peers()):
            self._publish_removal_list(returned)
        listed = removal.listed_peers(self._topology_view.advertised_features())
        removed = frozenset(listed | self._gossip.peers_with_withdrawn_record()) - self.reachable_peers()
        if removed:
            removed = removed.difference(self._address_owners(), (connection.peer for connection in self._connections))
        # A peer that ran `weave reset` expires a little later, because its tombstones must spread.
        if stale := removed.intersection(listed, self._gossip.peers_with_expirable_state() if listed else ()):
            self._membership.forget_peers(sorted(stale), self._last_event_at)
        if removed != self._removed_peers:
            self._stop_dialling(removed)
            self._removed_peers = removed
            self._effects.append(PeersChanged())

    def _stop_dialling(self, peers: Collection[PeerName]) -> None:
        self._dial_planner.remove_peers(peers, self._last_event_at)
        self._is_dial_plan_due = True

    def _rejection_reason(self, connection: MeshConnection) -> str:
        """Return the reason to reject a new connection, or an empty string to accept it."""
        rejection = self._gossip.pinned_keys.pin(connection.peer, connection.remote.identity)
        if rejection:
            return rejection
        if self._connections.is_from_cloned_peer(connection):
            others = self._connections.connections_to(connection.peer)
            connected = next(other.address for other in others if other.remote.uid != connection.remote.uid)
            self._clone_tracker.record_cloned_peer(
                connection.peer, (connection.address, connected), self._last_event_at
            )
            self._unicast.route(self._build_clone_report(CLONE_KIND, connection))
            return CLONED
        return TOO_MANY if self._connections.exceeds_limit(connection) else ""

    def _build_clone_report(self, kind: str, connection: MeshConnection) -> Unicast:
        """Build the unicast that warns a peer: a second host with its identity key has opened this connection."""
        seen_at = join_host_port(host_of(connection.address), connection.remote.control_port)
        return Unicast(self._local_peer.name, connection.peer, 0, kind, seen_at.encode())

    def _close(self, connection: MeshConnection, reason: str, *, notify: bool = True) -> None:
        if notify:
            self._sender.send(connection, Disconnect(reason[: limits.MAX_REASON_CHARS]))
        self._effects.append(CloseConnection(connection.connection_id, reason))
        self._remove_connection(connection, ConnectionFailure(reason))

    def _remove_connection(self, connection: MeshConnection, reason: ConnectionFailure) -> None:
        self._connections.remove(connection)
        self._sender.forget_connection(connection)
        self._gossip.drop_connection(connection.connection_id)
        self._dial_planner.on_disconnect(connection.connection_id, reason, self._last_event_at)
        self._on_links_changed()

    def _close_timed_out_connections(self) -> None:
        for connection in self._connections.expired_connections(self._last_event_at):
            self._close(connection, SILENT, notify=False)
        self._next_timeout_at = self._connections.next_timeout_at()

    def _on_links_changed(self) -> None:
        self._membership.on_local_links_changed(self._last_event_at)
        self._is_dial_plan_due = True

    # --- applications ----------------------------------------------------------------------------------------

    def publish(self, channel: str, key: bytes, value: bytes | None, now: float) -> list[Effect]:
        """Set an entry of this peer in a channel, or withdraw it with None; raise `LocalError` if it is refused."""
        self._last_event_at = now
        self._pending_store_changes += self._gossip.publish(channel, key, value, self._relays.next_hops, now)
        self._membership.on_entries_merged(channel, (self._local_peer.name,), now)
        return self._collect_effects()

    def build_write_ahead_rows(self, channel: str, key: bytes, value: bytes | None) -> list[Change]:
        """Return the state file rows that persist a gossip entry. The caller stores them before it calls `publish`."""
        self._gossip.check_publishable(channel, key, value)
        entry = self._gossip.entry_writers[channel].sign_without_publishing(key, value)
        return [rows.identity_row(self._local_peer.name, self._local_peer.identity), rows.entry_row(channel, entry)]

    def send(self, destination: PeerName, kind: str, payload: bytes, now: float) -> list[Effect]:
        """Send a unicast message; it may be lost."""
        self._last_event_at = now
        self._unicast.route(Unicast(self._local_peer.name, destination, 0, kind, payload))
        return self._collect_effects()

    def withdraw_gossip_entries(self, now: float) -> list[Effect]:
        """Withdraw this peer's gossip entries before this peer leaves the mesh permanently.

        The peer keeps its entries in the gossip channels that are stored on disk, and its links, which routing needs.
        """
        self._last_event_at = now
        self._gossip.withdraw_ephemeral_entries(self._relays.next_hops, now)
        return self._collect_effects()

    def count_rejection(self, reason: str) -> None:
        """Count rejected input from a peer, by reason. `MeshService` also calls this method."""
        self._gossip.rejection_counts[reason] += 1

    # --- messages --------------------------------------------------------------------------------------------

    def handle_message(self, connection_id: int, message: Message, now: float) -> list[Effect]:
        """Process a message that arrived on a connection."""
        self._last_event_at = now
        self._receive(connection_id, message)
        return self._collect_effects()

    def _receive(self, connection_id: int, message: Message) -> None:
        connection = self._connections.get(connection_id)
        if connection is None:
            return
        connection.last_received_at = self._last_event_at
        if not connection.is_established:
            self._connections.mark_established(connection)
            self._on_links_changed()
        self._dispatch_message(connection, message)
        for surplus in self._connections.duplicates_to_close(connection.peer):
            self._close(surplus, DUPLICATE_CONNECTION)

    def _dispatch_message(self, connection: MeshConnection, message: Message) -> None:
        match message:
            case Heartbeat():
                self._on_heartbeat(connection, message)
            case GossipDelta():
                self._on_delta(connection, message)
            case Digest() | OwnerSummaryList() | EntryRequest():
                self._on_anti_entropy_message(connection, message)
            case Unicast() if message.destination == self._local_peer.name and message.kind in (
                CLONE_KIND,
                PREVIOUS_KIND,
            ):
                self._on_clone_report(message)
            case Unicast():
                self._unicast.receive(connection, message)
            case Disconnect():
                # another process with the local key has connected to that peer
                if message.reason in (RESTARTED, CLONED):
                    self._clone_tracker.record_local_peer_clone(self._last_event_at, has_witness=True)
                self._close(connection, message.reason, notify=False)
            case UnknownMessage():
                self.count_rejection("message of a later version")

    def _on_clone_report(self, message: Unicast) -> None:
        """Schedule a dial to the address at which another peer has seen a suspected clone of this peer."""
        seen_at = normalize_gossiped_address(message.payload.decode(errors="replace"))
        if seen_at is not None:
            self._clone_tracker.schedule_clone_dials((seen_at,), self._last_event_at)
        if message.kind == CLONE_KIND:
            self._clone_tracker.record_local_peer_clone(self._last_event_at, has_witness=True)

    def _on_heartbeat(self, connection: MeshConnection, message: Heartbeat) -> None:
        is_first = connection.remote_heartbeat_timestamp == 0
        self._heartbeats.on_heartbeat(connection, message, self._last_event_at)
        if connection.is_congested:
            return  # a peer that does not read fast enough gets no further messages
        if (
            not is_first or self._local_peer.name < connection.peer
        ):  # the peer with the lower name starts the first exchange
            is_quiet = self._last_event_at - self._membership.reachability_changed_at >= limits.QUIET_BEFORE_EXCHANGE_S
            self._sender.send_all(
                connection, self._gossip.compare_root_hashes(connection, is_first, is_quiet, self._last_event_at)
            )
        if not message.echoed_timestamp:
            self._heartbeats.send(
                connection, self._last_event_at
            )  # reply immediately, so that both ends measure the RTT

    def _on_delta(self, connection: MeshConnection, message: GossipDelta) -> None:
        received = self._gossip.receive(connection.connection_id, message, self._relays.next_hops, self._last_event_at)
        self._pending_store_changes += received.store_changes
        if received.channel_changes:
            self._membership.on_entries_changed(message.channel, received.channel_changes, self._last_event_at)
        if received.has_new_entries:
            self._membership.on_entries_merged(
                message.channel, (group.owner for group in message.batches), self._last_event_at
            )
        if message.channel == topology.CHANNEL and (retired := topology.withdrawn_peers(received.channel_changes)):
            self._stop_dialling(retired)
        if received.unknown_self_originated_entries:
            self._on_unknown_own_entries(message.channel, received)
        anti_entropy = self._gossip.anti_entropy.get(message.channel)
        if anti_entropy is not None:
            for other, reply in anti_entropy.on_delta_merged(connection, message.root_hash, self._last_event_at):
                self._sender.send(other, reply)

    def _on_unknown_own_entries(self, channel: str, received: GossipReceiveResult) -> None:
        """Handle gossip entries that have this peer's signature, but come from an earlier run or a cloned host."""
        self._effects.append(
            UnknownSelfOriginatedEntries(
                channel,
                tuple(
                    ChannelChange(each.owner, each.key, each.value) for each in received.unknown_self_originated_entries
                ),
            )
        )
        if received.is_from_clone:
            self._clone_tracker.record_local_peer_clone(self._last_event_at)
        for entry in received.unknown_self_originated_entries:
            if entry.key == topology.PEER_KEY:
                self._clone_tracker.schedule_clone_dials(
                    topology.cloned_peer_addresses(entry.value, self._local_peer), self._last_event_at
                )

    def _on_anti_entropy_message(
        self, connection: MeshConnection, message: Digest | OwnerSummaryList | EntryRequest
    ) -> None:
        anti_entropy = self._gossip.anti_entropy.get(message.channel)
        if anti_entropy is None or connection.is_congested:
            return
        self._sender.send_all(connection, anti_entropy.on_message(connection, message, self._last_event_at))
        self._sender.flush_now(connection, self._last_event_at)

    # --- the end of every event ------------------------------------------------------------------------------

    def _collect_effects(self) -> list[Effect]:
        """Update the topology graph and the dial plan if they are due; return and clear the pending I/O actions."""
        if self._membership.next_graph_refresh_at <= self._last_event_at:
            self._refresh_topology_graph()
        if self._is_dial_plan_due:
            self._is_dial_plan_due = False
            self._run_dial_plan()
        if self._clone_tracker.is_local_peer_clone_alive(self._last_event_at) != self._is_clone_reported_alive:
            self._is_clone_reported_alive = not self._is_clone_reported_alive
            self._effects.append(CloneStateChanged(self._is_clone_reported_alive))
        if self._pending_store_changes:
            self._effects.append(CommitToStore(tuple(self._pending_store_changes)))
            self._pending_store_changes.clear()
        effects = self._effects.copy()
        self._effects.clear()
        return effects

    def _refresh_topology_graph(self) -> None:
        reach = self._membership.refresh_graph(self._last_event_at)
        if reach.has_link_changes:
            self._heartbeats.schedule_round_within(limits.REWIRED_HEARTBEAT_DELAY_S, self._last_event_at)
        if reach.now_reachable or reach.now_unreachable:
            self._heartbeats.schedule_round_within(limits.REACH_HEARTBEAT_DELAY_S, self._last_event_at)
        if reach.now_reachable or reach.now_unreachable or reach.has_new_peer_records:
            self._review_removed_peers()

    def _run_dial_plan(self) -> None:
        step = self._dial_planner.plan(self._last_event_at)
        self._effects.extend(map(Dial, step.addresses_to_dial))
        self._pending_store_changes += self._stored_peers.update(self._dial_planner.peers_to_store())
        for connection_id in step.connections_to_close:
            connection = self._connections.get(connection_id)
            if connection is not None:
                self._close(connection, SURPLUS)
