"""Runs the mesh state machine (`weave.mesh.core`) on trio, with sockets and a clock. This is the router's mesh API.

Connections pass messages to the core, and a timer calls the core at its deadline. The effects that the core returns are
executed immediately and in order. Anything that must be awaited, such as a dial or a handshake, runs as a task in the
service's nursery.
"""

import logging
import secrets
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from math import floor

import trio

from store.changes import Change
from weave.clock import DeadlineTimer, total_suspend_time_s
from weave.errors import EnvironmentFailure, RemoteError
from weave.hooks import AsyncHook, Hook, QueryHook
from weave.logs import RateLimit, fields
from weave.mesh import limits
from weave.mesh.core import MeshCore
from weave.mesh.dialing.dial_address import host_of
from weave.mesh.effects import (
    ChannelChanged,
    CloneStateChanged,
    CloseConnection,
    CommitToStore,
    DeliverUnicast,
    Dial,
    Effect,
    IncarnationBumped,
    LocalEvent,
    NetworkJoined,
    PeersChanged,
    PolicyStatusChanged,
    ResumedFromSuspend,
    SendOnConnection,
    UnknownSelfOriginatedEntries,
)
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.handshake.exchange import Handshake, HandshakeRefused, HandshakeResult, Hello
from weave.mesh.handshake.preamble import PROTOCOL_MAX, PROTOCOL_MIN
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.mesh.keys.gate import AdmissionPolicy
from weave.mesh.keys.identity import Identity
from weave.mesh.keys.invitations import InvitationStore
from weave.mesh.messages import Message
from weave.mesh.peers import RemotePeer
from weave.mesh.transport.link import HANDSHAKE_DEADLINE_S, ConnectionClosed, ConnectionTransport, run_handshake
from weave.mesh.transport.sockets import connect, open_listeners, remote_address, remote_host
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.connection_failures import ConnectionFailure, FailureCode
from weave.model.names import PeerName
from weave.wire import Plain

log = logging.getLogger("weave.mesh")

MAX_HALF_OPEN = 64
"""The maximum number of concurrent inbound handshakes. If 1,000 peers start together, rejected peers retry soon."""
MAX_INBOUND_REFUSALS = 32
"""How many refused inbound connections `weave status connections` shows."""
WITHDRAWAL_S = 0.3
"""How long `withdraw_gossip_entries` waits until the withdrawals are sent.

Gossip leaves after 0.05 s unless the link is slow.
"""
HOST_CHECK_INTERVAL_S = 0.25
"""The minimum interval between two checks for dead hosts."""
ACCEPT_RETRY_S = 0.1
"""The retry delay after `accept` failed, for example because no file descriptor is free."""
TRUSTS_LOCAL = "trusts_us"
"""A feature of a connected peer: its --trusted-subnets contain this host's source address."""
OBSERVED_ADDRESS = "sees"
"""A feature of a connected peer: this host's source address as the peer sees it. A non-local address means NAT."""
INTER_CLUSTER = "inter_cluster"
"""The key in an initiator's hello that assigns the connection to the inter-cluster mesh."""
_NO_FAULT = (RefusalReason.JOIN_CANCELLED, RefusalReason.ADDRESS_REUSED)
"""Refusals of inbound connections that need no action on this host."""
_NOT_OWN_MESH = (RefusalReason.CLUSTER_CONFLICT, RefusalReason.CLUSTER_LEFT, RefusalReason.SELF_CONNECTION)
"""Refusals of inter-cluster connections. They are logged and counted, but are no fault of the cluster's own mesh."""


@dataclass(frozen=True, slots=True)
class MeshServiceConfig:
    """The settings of the mesh's I/O layer. The settings of the mesh state machine are in `MeshConfig`."""

    listen: IPAddress | None
    port: int
    psks: tuple[bytes, ...]
    nickname: str
    uid: int
    trusted_subnets: tuple[IPNetwork, ...]


@dataclass(frozen=True, slots=True)
class InboundRefusal:
    """An inbound connection that the local or the remote peer refused."""

    address: str
    failure: ConnectionFailure
    refused_at: float


@dataclass(frozen=True, slots=True)
class AuthenticatedPeer:
    """The remote peer of a handshake, before it is admitted."""

    hello: Hello
    psk: bytes = field(repr=False)
    """The pre-shared key that the peer has proved."""
    is_inter_cluster_dial: bool
    """Whether the inter-cluster mesh has dialled the peer."""


def _remote_peer(hello: Hello) -> RemotePeer:
    return RemotePeer(
        identity=hello.identity.encode(),
        name=hello.identity.name,
        nickname=hello.nickname,
        uid=hello.uid,
        control_port=hello.control_port,
        features={**hello.features, TRUSTS_LOCAL: hello.trusts_remote},
    )


class MeshService:
    """Owns the control connections of this peer, and runs the mesh state machine."""

    def __init__(
        self,
        identity: Identity,
        core: MeshCore,
        config: MeshServiceConfig,
        gate: AdmissionPolicy | None = None,
        refusal_reason: Callable[[AuthenticatedPeer], RefusalReason | Refusal | None] = lambda _peer: None,
    ) -> None:
        """Without a `gate`, the mesh uses the pre-shared keys of `config` for as long as it runs.

        `refusal_reason` returns the reason to refuse a peer of this mesh or of the inter-cluster mesh, or None.
        """
        self.core = core
        self.admission_policy = gate or AdmissionPolicy(config.psks)
        self.handshake_failure_counts: Counter[str] = Counter()
        self.closed_connection_count = 0
        self.on_channel_changed = Hook[[str, Sequence[ChannelChange]]]()
        self.on_unicast = Hook[[str, PeerName, bytes]]()
        self.on_peers_changed = Hook[[]]()
        self.on_policy_status_changed = Hook[[]]()
        self.on_commit_to_store = Hook[[Sequence[Change]]]()
        self.invitations = InvitationStore()
        self.join_settings_hook = QueryHook[[], bytes]()
        """Returns the encoded `JoinSettings` for a host that presents an invitation token."""
        self.on_local_event = Hook[[LocalEvent]]()
        self.on_entry_published = Hook[[str]]()
        self.on_connections_changed = Hook[[]]()
        self.on_invitation_redeemed = AsyncHook[[Hello]]()
        """Awaited after a token is redeemed and before the join settings are sent; may raise `ConnectionClosed`."""
        self.hello_features_hook = QueryHook[[], Mapping[str, Plain]]()
        """Returns additional fields for the hello message of each handshake."""
        self.inter_cluster_mesh: MeshService | None = None
        """The mesh that spans the joined clusters (`weave.mesh.inter_cluster`); None without `--cluster-name`."""
        self.inbound_refusals: deque[InboundRefusal] = deque(maxlen=MAX_INBOUND_REFUSALS)
        self._identity = identity
        self._config = config
        self._refusal_reason = refusal_reason
        self._transports_by_connection_id: dict[int, ConnectionTransport] = {}
        self._wan_neighbours: frozenset[PeerName] = frozenset()
        self._next_connection_id = 1
        self._pending_handshake_count = 0
        self._timer = DeadlineTimer(self.core.deadline)
        self._total_suspend_time_s = total_suspend_time_s()
        """The machine's total suspended time at the last check."""
        self._log_rate_limit = RateLimit()
        self._logged_rejection_counts: Counter[str] = Counter()
        """The refused entries that were logged already."""
        self._nursery: trio.Nursery | None = None
        self._dials_queued_before_run: list[Dial] = []
        """The dials of stored peers that an entry published before `run` has triggered."""

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the mesh until cancelled; call `task_status.started` once other peers can connect."""
        async with AsyncExitStack() as stack, trio.open_nursery() as nursery:
            listeners = [await stack.enter_async_context(listener) for listener in self._open_listeners()]
            self._nursery = nursery
            for listener in listeners:
                nursery.start_soon(self._accept, listener)
            nursery.start_soon(self._run_timers)
            nursery.start_soon(self._close_dead_connections)
            self._apply_effects([*self.core.start(trio.current_time()), *self._dials_queued_before_run])
            task_status.started()

    def _open_listeners(self) -> Sequence[trio.SocketListener]:
        return open_listeners(self._config.listen, self._config.port)

    def check_publishable(self, channel: str, key: bytes, value: bytes | None) -> None:
        """Raise `LocalError` if this gossip entry cannot be published now, for example because it is too large."""
        self.core.check_publishable(channel, key, value)

    def publish(self, channel: str, key: bytes, value: bytes | None) -> None:
        """Set an entry of this peer, or withdraw it with None; gossip propagates the change."""
        self._apply_effects(self.core.publish(channel, key, value, trio.current_time()))
        self.on_entry_published(channel)

    def schedule_stale_entry_sweep(self, due: float) -> None:
        """Set the time at which the entries of previous router processes are removed, unless that has happened."""
        self.core.schedule_stale_entry_sweep(due)
        self._timer.reschedule()

    def send(self, destination: PeerName, kind: str, payload: bytes) -> None:
        """Send a best-effort unicast message, relayed by other peers if necessary."""
        self._apply_effects(self.core.send(destination, kind, payload, trio.current_time()))

    def connect(self, addresses: Sequence[str], *, replace: bool = False) -> None:
        """Add peer addresses to dial, with retries; with `replace`, remove all other dial targets."""
        self._apply_effects(self.core.add_dial_targets(addresses, trio.current_time(), replace=replace))

    def remove_dial_targets(self, addresses: Sequence[str]) -> None:
        """Remove dial targets; existing connections stay up."""
        self._apply_effects(self.core.remove_dial_targets(addresses, trio.current_time()))

    def disconnect(self, peer: PeerName, reason: str) -> None:
        """Close the control connections to a peer."""
        for view in self.core.connections():
            if view.peer == peer and view.connection_id in self._transports_by_connection_id:
                self._transports_by_connection_id[view.connection_id].close(reason)

    def advertise_underlay_addresses(self, addresses: Sequence[str]) -> None:
        """Publish the underlay addresses of this peer."""
        self._apply_effects(self.core.advertise_underlay_addresses(tuple(addresses), trio.current_time()))

    def set_wan_neighbours(self, peers: frozenset[PeerName]) -> None:
        """Set the neighbours whose connections cross a WAN: they get fewer heartbeats, and one-sided keep-alive."""
        self._wan_neighbours = peers
        self.core.set_wan_neighbours(peers)
        self._use_one_sided_keepalive_on_wan()

    def _use_one_sided_keepalive_on_wan(self) -> None:
        for view in self.core.connections() if self._wan_neighbours else ():
            link = self._transports_by_connection_id.get(view.connection_id)
            if link is not None and not view.outbound and view.peer in self._wan_neighbours:
                link.rely_on_remote_keepalive()

    def set_feature(self, name: str, value: Plain) -> None:
        """Set one of the capabilities that this peer advertises, and gossip the change."""
        self._apply_effects(self.core.set_feature(name, value, trio.current_time()))

    async def withdraw_gossip_entries(self) -> None:
        """Withdraw this peer's gossip entries when it leaves permanently; return once the withdrawals are sent."""
        self._apply_effects(self.core.withdraw_gossip_entries(trio.current_time()))
        if self.inter_cluster_mesh is not None:
            self.inter_cluster_mesh._apply_effects(
                self.inter_cluster_mesh.core.withdraw_gossip_entries(trio.current_time())
            )
        await trio.sleep(WITHDRAWAL_S)

    def evict_non_members(self, remains_member: Callable[[PeerName, bytes], bool], reason: str) -> None:
        """Disconnect and forget every peer for which `is_kept(name, encoded_identity)` returns False."""
        self._apply_effects(self.core.evict_non_members(remains_member, reason, trio.current_time()))

    def remove_peer(self, peer: PeerName) -> None:
        """Make all hosts, also those of joined clusters, forget an unreachable peer that owns no address space."""
        self._apply_effects(self.core.remove_peer(peer, trio.current_time()))
        if self.inter_cluster_mesh is not None:
            self.inter_cluster_mesh.remove_peer(peer)

    def connection_transport(self, connection_id: int) -> ConnectionTransport | None:
        """Return the transport of a control connection, so that the caller can read the traffic counters."""
        return self._transports_by_connection_id.get(connection_id)

    # -- effects ------------------------------------------------------------------------------------------------

    def _apply_effects(self, effects: Sequence[Effect]) -> None:
        for effect in effects:
            self._perform_effect(effect)
        self._timer.reschedule()

    def _start_dial(self, dial: Dial) -> None:
        if self._nursery is None:
            self._dials_queued_before_run.append(dial)
        else:
            self._nursery.start_soon(self._dial, dial.target)

    def _perform_effect(self, effect: Effect) -> None:
        match effect:
            case SendOnConnection(connection_id, message):
                link = self._transports_by_connection_id.get(connection_id)
                if link is not None:
                    link.send(message)
            case CloseConnection(connection_id, reason):
                link = self._transports_by_connection_id.get(connection_id)
                if link is not None:
                    link.close(reason)
            case Dial():
                self._start_dial(effect)
            case ChannelChanged(channel, changes):
                self.on_channel_changed(channel, changes)
            case DeliverUnicast(source, kind, payload):
                self.on_unicast(kind, source, payload)
            case PeersChanged(now_unreachable=vanished):
                nicknames = self.core.nicknames() if vanished else {}
                for peer in vanished:
                    log.info("peer unreachable", extra=fields(peer=peer, nickname=nicknames.get(peer, "unknown")))
                self.on_peers_changed()
            case PolicyStatusChanged():
                self.on_policy_status_changed()
            case CommitToStore(changes):
                self.on_commit_to_store(changes)
            case (
                UnknownSelfOriginatedEntries()
                | IncarnationBumped()
                | CloneStateChanged()
                | ResumedFromSuspend()
                | NetworkJoined()
            ):
                self.on_local_event(effect)

    async def _run_timers(self) -> None:
        """Run the timers of the mesh state machine when they expire."""
        while True:
            await self._timer.wait()
            self.detect_resume_from_suspend()
            self._apply_effects(self.core.tick(trio.current_time()))

    def detect_resume_from_suspend(self) -> None:
        """Notify the mesh state machine if this host or process has been suspended and has now resumed.

        Call this before acting on gossiped state, which may be stale after a suspension.
        """
        now = trio.current_time()
        slept_s = total_suspend_time_s()
        if slept_s - self._total_suspend_time_s > limits.SUSPENDED_S:
            self._apply_effects(self.core.on_resume_from_suspend(now))
        elif now - self.core.deadline() > limits.SUSPENDED_S:
            self._apply_effects(self.core.tick(now))
        self._total_suspend_time_s = slept_s

    async def _close_dead_connections(self) -> None:
        """Close connections to hosts whose kernel no longer responds.

        TCP keep-alive detects a dead host only on an idle connection, not on a connection with unacknowledged data.
        """
        while True:
            longest_s = 0.0
            for link in self._transports_by_connection_id.values():
                silence_s = link.seconds_since_received()
                if silence_s >= limits.HOST_DEAD_AFTER_S:
                    link.fail(
                        ConnectionFailure(
                            f"the host has not answered for {limits.HOST_DEAD_AFTER_S:g} s", FailureCode.DEAD
                        )
                    )
                else:
                    longest_s = max(longest_s, silence_s)
            now = trio.current_time()
            wait_s = min(limits.HOST_DEAD_AFTER_S - longest_s, self._dead_host_check_interval_s())
            due = floor(now + wait_s)  # aligned to a full second: see weave.clock
            await trio.sleep_until(max(due, now + HOST_CHECK_INTERVAL_S))

    def _dead_host_check_interval_s(self) -> float:
        """Return the maximum interval between two checks for dead hosts."""
        needs_polling = any(link.relies_on_remote_keepalive for link in self._transports_by_connection_id.values())
        return limits.ONE_SIDED_POLL_S if needs_polling else limits.HOST_DEAD_AFTER_S

    def _configure_keepalive(self, link: ConnectionTransport, *, outbound: bool) -> None:
        """Set the keep-alive options of a new connection. By default, both ends send probes."""

    # -- connections --------------------------------------------------------------------------------------------

    async def _accept(self, listener: trio.SocketListener) -> None:
        assert self._nursery is not None
        while True:
            try:
                stream = await listener.accept()
            except OSError as exc:
                log.warning("cannot accept connections", extra=fields(reason=exc.strerror))
                await trio.sleep(ACCEPT_RETRY_S)
                continue
            if self._pending_handshake_count >= MAX_HALF_OPEN:
                self.handshake_failure_counts["too many at once"] += 1
                stream.socket.close()
                continue
            self._nursery.start_soon(self._serve_inbound, stream)

    async def _serve_inbound(self, stream: trio.SocketStream) -> None:
        """Serve an inbound connection."""
        address = remote_address(stream)
        self.core.on_inbound_connection(host_of(address), trio.current_time())
        self._pending_handshake_count += 1
        try:
            async with stream:
                try:
                    tokens = self.invitations.valid_psks(trio.current_time())
                    established = await run_handshake(
                        stream, self._new_handshake(stream, initiator=False, tokens=tokens)
                    )
                finally:
                    self._pending_handshake_count -= 1
                if established.psk in tokens:
                    await self._redeem_invitation(stream, established, established.psk, address)
                    return
                mesh = (INTER_CLUSTER in established.hello.features and self.inter_cluster_mesh) or self
                await mesh._run_connection(stream, established, address=address, target=None)
        except (HandshakeRefused, ConnectionClosed) as exc:
            self._log_rejection(exc, address)
            if (
                isinstance(exc, HandshakeRefused)
                and exc.reason is RefusalReason.WRONG_PASSWORD
                and self.invitations.record_failed_attempt(trio.current_time())
            ):
                log.warning("too many wrong tokens or passwords; all invitations are revoked")
            harmless = (*_NO_FAULT, *(() if self.inter_cluster_mesh is None else _NOT_OWN_MESH))
            if not (isinstance(exc, HandshakeRefused) and exc.reason in harmless):
                self.inbound_refusals.append(InboundRefusal(address, exc.failure, trio.current_time()))

    async def _redeem_invitation(
        self, stream: trio.SocketStream, established: HandshakeResult, token: bytes, address: str
    ) -> None:
        """Redeem an invitation token, and send the join settings to the invited host."""
        if not self.invitations.redeem(token, trio.current_time()):
            return
        log.info("invitation used", extra=fields(nickname=established.hello.nickname, address=address))
        # Before any await, so that the settings are those of the token's lifetime.
        settings = self.join_settings_hook.first_result() or b""
        with trio.move_on_after(HANDSHAKE_DEADLINE_S):
            await self.on_invitation_redeemed(established.hello)
            try:
                await stream.send_all(established.session.encrypt(settings))
            except trio.BrokenResourceError as exc:
                raise ConnectionClosed(
                    "the new host closed the connection before it received the join settings"
                ) from exc

    async def _dial(self, target: str) -> None:
        """Open and serve an outbound connection; report any failure to the mesh state machine."""
        try:
            await self._dial_with_each_psk(target)
        except (HandshakeRefused, ConnectionClosed, EnvironmentFailure) as exc:
            self._log_rejection(exc, target)
            retry = not isinstance(exc, HandshakeRefused) or exc.reason.is_retryable
            failure = ConnectionFailure(str(exc)) if isinstance(exc, EnvironmentFailure) else exc.failure
            self._apply_effects(self.core.on_dial_failure(target, failure, retry, trio.current_time()))

    async def _dial_with_each_psk(self, target: str) -> None:
        """Dial with the primary password, and then with each previous password until the peer accepts a password.

        A peer that has not switched passwords yet cannot dial this host if this host is behind NAT.
        """
        psks = (None, *self._previous_psks())
        for attempt, previous_psk in enumerate(psks, 1):
            try:
                async with await connect(target) as stream:
                    established = await run_handshake(
                        stream, self._new_outbound_handshake(stream, target, previous_psk)
                    )
                    await self._run_connection(stream, established, address=remote_address(stream), target=target)
            except HandshakeRefused as exc:
                if exc.reason is not RefusalReason.WRONG_PASSWORD or attempt == len(psks):
                    raise
            else:
                return

    async def _run_connection(
        self, stream: trio.SocketStream, established: HandshakeResult, *, address: str, target: str | None
    ) -> None:
        hello = established.hello
        connection_id = self._next_connection_id
        self._next_connection_id = self._next_connection_id + 1
        link = ConnectionTransport(
            connection_id, stream, established.session, self._on_congested, self._on_bytes_received, self._on_malformed
        )
        self._configure_keepalive(link, outbound=target is not None)
        self.admission_policy.register_connection(link, established)
        self._transports_by_connection_id[connection_id] = link
        remote = _remote_peer(hello)
        log.info(
            "connection up",
            extra=fields(peer=remote.name, nickname=hello.nickname, address=address, outbound=target is not None),
        )
        for refusal in [refusal for refusal in self.inbound_refusals if host_of(refusal.address) == host_of(address)]:
            self.inbound_refusals.remove(refusal)  # it must not be taken for the cause of a later outage
        reason = ConnectionFailure("shutting down")
        try:
            self._apply_effects(
                self.core.on_connection_up(
                    connection_id,
                    remote,
                    address=address,
                    outbound=target is not None,
                    target=target,
                    now=trio.current_time(),
                )
            )
            self._use_one_sided_keepalive_on_wan()
            self.on_connections_changed()
            reason = await link.run(established.unread_bytes, self._on_message)
        finally:
            del self._transports_by_connection_id[connection_id]
            self.admission_policy.unregister_connection(link)
            self.closed_connection_count += 1
            log.info(
                "connection down",
                extra=fields(peer=remote.name, nickname=hello.nickname, address=address, reason=str(reason)),
            )
            self._apply_effects(self.core.on_connection_down(connection_id, reason, trio.current_time()))
            self.on_connections_changed()

    def _on_message(self, connection_id: int, message: Message) -> None:
        if not self.admission_policy.accepts_message(self._transports_by_connection_id[connection_id], message):
            return
        self._apply_effects(self.core.handle_message(connection_id, message, trio.current_time()))
        if self.core.message_rejection_counts.total() != self._logged_rejection_counts.total():
            self._log_rejected_entries(connection_id)

    def _on_bytes_received(self, connection_id: int) -> None:
        self.core.on_bytes_received(connection_id, trio.current_time())

    def _on_malformed(self, connection_id: int, exc: RemoteError) -> None:
        """Count and log a message that cannot be decoded; the connection stays up."""
        self.core.count_rejection("malformed message")
        held_back = self._log_rate_limit.admit_log_event(f"malformed {connection_id}", trio.current_time())
        if held_back is not None:
            log.warning("message refused", extra=fields(conn=connection_id, reason=exc, held_back=held_back))

    def _on_congested(self, connection_id: int, congested: bool) -> None:
        self._apply_effects(self.core.set_congested(connection_id, congested, trio.current_time()))

    # -- handshake ----------------------------------------------------------------------------------------------

    def _previous_psks(self) -> tuple[bytes, ...]:
        return self.admission_policy.previous_psks()

    def _new_outbound_handshake(
        self, stream: trio.SocketStream, target: str, previous_psk: bytes | None, /
    ) -> Handshake:
        return self._new_handshake(stream, initiator=True, target=target, previous_psk=previous_psk)

    def _select_psk(self, previous_psk: bytes | None, responder: Hello) -> bytes:
        """Return the key of an outbound handshake. `previous_psk` may have been revoked since the dial began."""
        if previous_psk is not None and previous_psk in self._previous_psks():
            return previous_psk
        return self.admission_policy.select_psk(responder)

    def _new_handshake(
        self,
        stream: trio.SocketStream,
        *,
        initiator: bool,
        target: str | None = None,
        tokens: Sequence[bytes] = (),
        dials_inter_cluster: bool = False,
        previous_psk: bytes | None = None,
    ) -> Handshake:
        """Create a connection's handshake state machine. `target` is the address that this mesh has dialled."""
        remote = remote_host(stream)
        hello = Hello(
            identity=self._identity.public,
            nickname=self._config.nickname,
            uid=self._config.uid,
            protocol_min=PROTOCOL_MIN,
            protocol_max=PROTOCOL_MAX,
            control_port=self._config.port,
            trusts_remote=self.is_trusted_address(remote),
            features={
                OBSERVED_ADDRESS: remote.packed,
                **{
                    name: value
                    for features in self.hello_features_hook.all_results()
                    for name, value in features.items()
                },
                **self.admission_policy.hello_features(),
                **self.core.hello_features(target),
                **({INTER_CLUSTER: True} if dials_inter_cluster else {}),
            },
        )
        return Handshake(
            identity=self._identity,
            hello=hello,
            psks=(*self.admission_policy.psks(), *tokens),
            select_psk=lambda responder: self._select_psk(previous_psk, responder),
            initiator=initiator,
            ephemeral=secrets.token_bytes(32),
            authorize=lambda hello, psk: self._authorize(
                AuthenticatedPeer(hello, psk, dials_inter_cluster), target, is_join_request=psk in tokens
            ),
        )

    def is_trusted_address(self, address: IPAddress) -> bool:
        """Return whether container traffic may travel unencrypted to this underlay address."""
        return any(address in subnet for subnet in self._config.trusted_subnets)

    def _authorize(
        self, peer: AuthenticatedPeer, target: str | None, *, is_join_request: bool
    ) -> RefusalReason | Refusal | None:
        """Return the reason to refuse an authenticated peer, or None to admit the peer.

        A join request comes from the command line, so its hello names no channels and no network.
        """
        if (reason := self._refusal_reason(peer)) is not None:
            return reason
        identity = peer.hello.identity
        if self.core.identity_of(identity.name) not in (None, identity.encode()):
            return RefusalReason.DUPLICATE_NAME
        if INTER_CLUSTER in peer.hello.features:
            return None if self.inter_cluster_mesh is not None else (RefusalReason.NO_CLUSTER, "")
        if is_join_request or peer.is_inter_cluster_dial:
            return None
        return self.core.refusal_reason(_remote_peer(peer.hello), target)

    def _log_rejected_entries(self, connection_id: int) -> None:
        """Log the gossip entries that were rejected since the last call. Rejected entries do not close a connection."""
        fresh = self.core.message_rejection_counts - self._logged_rejection_counts
        self._logged_rejection_counts = self.core.message_rejection_counts.copy()
        remote = next((view for view in self.core.connections() if view.connection_id == connection_id), None)
        peer = "unknown" if remote is None else remote.peer
        held_back = self._log_rate_limit.admit_log_event(f"records {peer}", trio.current_time())
        if held_back is not None:
            reasons = ", ".join(f"{reason} ({count})" for reason, count in sorted(fresh.items()))
            log.warning("gossip entries refused", extra=fields(peer=peer, reason=reasons, held_back=held_back))

    def _log_rejection(self, exc: RemoteError | EnvironmentFailure, address: str) -> None:
        kind = exc.reason.name.lower() if isinstance(exc, HandshakeRefused) else "connection"
        self.handshake_failure_counts[kind] += 1
        if isinstance(exc, HandshakeRefused) and exc.reason is RefusalReason.CLONED_IDENTITY:
            self._apply_effects(self.core.on_clone_detected(address, trio.current_time()))
        host = address.rpartition(":")[0] or address  # without the port, which differs for each inbound connection
        held_back = self._log_rate_limit.admit_log_event(f"{kind} {host}", trio.current_time())
        if held_back is not None:
            log.warning("connection refused", extra=fields(address=address, reason=str(exc), held_back=held_back))
