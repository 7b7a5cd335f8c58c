"""The sleeve's state machine: handshakes, liveness, roaming, path MTU, retransmission. No I/O.

The I/O layer passes in the time, the control and handshake datagrams, and a notice of each authenticated frame batch.
The state machine appends its actions to `effects`. For speed, the I/O layer encrypts and decrypts frame batches itself,
using the sessions that this module creates.

Invariants: a session is looked up only by an unpredictable, locally chosen index. A peer can have a session only if the
router has configured its static key. A datagram that fails authentication only increments a counter.
"""

from collections import Counter
from collections.abc import Callable, Sequence
from heapq import heappop, heappush
from typing import assert_never

from weave.errors import RemoteError
from weave.net.sleeve import limits
from weave.net.sleeve.effects import Effect, ReportPathChange, RetransmitBatches, SendDatagram, SendQueuedBatches
from weave.net.sleeve.idle import IdleLinkManager
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import Peer, SessionReceiveState
from weave.net.sleeve.protocol import handshake
from weave.net.sleeve.protocol.handshake import PendingInitiation
from weave.net.sleeve.protocol.handshake_limiter import HandshakeLimiter, HandshakeVerdict, decrypt_cookie
from weave.net.sleeve.protocol.keys import derive_auth_tag_key, find_auth_tag_key_index
from weave.net.sleeve.protocol.repair_limiter import DELAY_PROBE
from weave.net.sleeve.protocol.session import SleeveSession
from weave.net.sleeve.protocol.wire import (
    COOKIE_HEAD,
    HEADER,
    HEADER_BYTES,
    TAG_BYTES,
    Address,
    Control,
    DatagramType,
    DropReason,
    Key,
    Nack,
    PeerAddressHint,
    PeerAddressRequest,
    Probe,
    ProbeReply,
    SleeveError,
    decode_control,
    encode_control,
    relay_name_of,
)
from weave.net.sleeve.relaying import SleeveRelayRouter
from weave.net.sleeve.trials import PathQualityProber
from weave.noise.keys import KeyPair


class SleeveCore:
    """The sleeve's protocol state for all peers and their sessions."""

    def __init__(
        self, static: KeyPair, psks: Sequence[bytes], random_bytes: Callable[[int], bytes], max_payload: int
    ) -> None:
        self.pending_effects: list[Effect] = []
        self.drop_counts: Counter[str] = Counter()
        self.receive_states: dict[int, SessionReceiveState] = {}
        """The receive state of each session, by local session index."""
        self.sessions_with_missing_data: dict[int, SessionReceiveState] = {}
        """The sessions that wait for fragments or for a missing frame batch. `Receiver` also adds sessions."""
        self.peers: dict[str, Peer] = {}
        self.relay_router = SleeveRelayRouter(Key(static.public), self.peers, self.drop_counts)
        """The relaying state, both for local traffic and for traffic forwarded for other peers."""
        self.idle_links = IdleLinkManager(
            Key(static.public), self.peers, self.relay_router, self.drop_counts, self.send, self.schedule_timer
        )
        self._peer_timer_heap: list[tuple[float, str]] = []
        self._peers_by_key: dict[Key, Peer] = {}
        self._peers_by_initiation_index: dict[int, Peer] = {}
        self._static_key_pair = static
        self._path_quality_prober = PathQualityProber(Key(static.public), self.relay_router, self.send)
        self._random_bytes = random_bytes
        self._max_udp_payload_bytes = max_payload
        self._handshake_limiter = HandshakeLimiter(random_bytes)
        self._psks: tuple[bytes, ...] = ()
        self._handshake_auth_keys: tuple[bytes, ...] = ()
        self.set_psks(psks)

    # -- configuration --------------------------------------------------------------------------------------------

    def set_psks(self, psks: Sequence[bytes]) -> None:
        """Set the pre-shared keys; new handshakes try the first key first. Existing sessions last until rekeying."""
        self._psks = tuple(psks)
        self._handshake_auth_keys = tuple(derive_auth_tag_key(psk, Key(self._static_key_pair.public)) for psk in psks)

    def set_peers(self, configs: Sequence[PeerConfig], now: float) -> None:
        """Replace the list of peers. An existing peer keeps its sessions unless its key changed."""
        desired = {config.name: config for config in configs[: limits.MAX_PEERS]}
        for name in sorted(self.peers.keys() - desired.keys()):
            self._remove_peer(name)
        for name, config in sorted(desired.items()):
            peer = self.peers.get(name)
            if peer is not None and peer.config.key != config.key:
                self._remove_peer(name)
                peer = None
            if peer is None:
                peer = self.peers[name] = self._peers_by_key[config.key] = Peer(config, self._max_udp_payload_bytes)
                self.relay_router.add(peer)
                peer.next_handshake_at = now
            elif peer.config != config:
                peer.config = config
                self.idle_links.wake(peer, now)
                if peer.needs_handshake(now):
                    peer.handshake_attempts = 0
                    peer.next_handshake_at = now
            self.schedule_timer(peer, now)
        self.idle_links.wake_links_with_lost_relay(now)

    def peer_statuses(self) -> list[PeerStatus]:
        """Return the state of every path, sorted by peer."""
        return [self.peers[name].status() for name in sorted(self.peers)]

    # -- received datagrams -------------------------------------------------------------------------------------

    def handle_datagram(self, data: bytes, address: Address, now: float) -> bool:
        """Dispatch a control, handshake or cookie datagram; count invalid datagrams.

        Return whether the datagram is authentic and is not a replay.
        """
        try:
            match data[0] if data else 0:
                case DatagramType.CONTROL:
                    self._handle_control_datagram(data, address, now)
                case DatagramType.INITIATION:
                    self._handle_initiation(data, address, now)
                case DatagramType.RESPONSE:
                    self._handle_response(data, address, now)
                case DatagramType.COOKIE:
                    self._handle_cookie(data, now)
                    return False  # a cookie reply can be replayed
                case DatagramType.NAT_KEEPALIVE:
                    return False
                case _:
                    self.drop_counts["unknown kind of datagram"] += 1
                    return False
        except RemoteError as exc:
            self.drop_counts[str(exc)] += 1  # safe as a metric label: a remote host cannot vary these texts
            return False
        return True

    def on_batch_authenticated(
        self, receive_state: SessionReceiveState, counter: int, previous_highest: int, address: Address, now: float
    ) -> None:
        """Record the arrival of an authenticated frame batch with the sequence number `counter`.

        `previous_highest` is the highest sequence number that the session had received until then.
        """
        peer = receive_state.peer
        peer.last_frame_at = now
        if (
            counter == previous_highest + 1
            and receive_state is peer.current_session
            and address == peer.address
            and not receive_state.recovery.gaps
        ):
            # the common case: the next unit, from the known address, with nothing missing
            peer.last_received_at = now
            peer.unanswered_since = None
            return
        self.idle_links.wake(peer, now)
        receive_state.recovery.record_arrival(counter, previous_highest, now)
        if counter > previous_highest + 1:
            self.sessions_with_missing_data[receive_state.session.local_index] = receive_state
        self._on_authenticated_datagram(receive_state, address, now, is_newest=counter > previous_highest)

    # -- time ---------------------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Run the timers that are due."""
        while self._peer_timer_heap and self._peer_timer_heap[0][0] <= now:
            due, name = heappop(self._peer_timer_heap)
            peer = self.peers.get(name)
            if peer is None or due != peer.timer_fires_at:
                continue
            peer.timer_fires_at = FAR
            self._run_peer_timers(peer, now)
            self.schedule_timer(peer, now)
        self.send_nacks(now)

    def _run_peer_timers(self, peer: Peer, now: float) -> None:
        self._expire_sessions(peer, now)
        if peer.is_idle:
            self.idle_links.send_nat_keepalive_if_due(peer, now)
            return
        if peer.needs_handshake(now) and peer.next_handshake_at <= now:
            if peer.is_waking_from_idle and not peer.handshake_attempts:
                self._request_peer_address(peer, now)  # the peer's NAT mapping may have changed
            self._initiate_handshake(peer, now, self.relay_router.handshake_addresses(peer))
        elif addresses := self._path_quality_prober.probe_and_select_path(peer, now):
            self._initiate_handshake(peer, now, addresses)
        if peer.relay_name in self.peers and now - peer.address_requested_at >= limits.RELOCATE_INTERVAL_S:
            peer.address_requested_at = now
            self._send_control(self.peers[peer.relay_name], PeerAddressRequest(peer.config.key))
        if peer.next_probe_at(now) <= now:
            self._send_probe(peer, now)
            self.idle_links.send_idle_request_if_unused(peer, now)
        if peer.is_established:
            self._probe_path_mtu(peer, now)
        elif not peer.is_queueing_until_handshake:
            self.idle_links.drop_queue(peer)
        if peer.config.rendezvous and not peer.is_directly_reachable:
            self.idle_links.wake_links_with_lost_relay(now)
        if peer.probe_stats.consecutive_losses >= limits.PROBES_LOST:
            self._fail_paths_through(peer, now)

    def _fail_paths_through(self, relay: Peer, now: float) -> None:
        """Count the paths through a lost relay as broken. Unused paths would otherwise notice at their next frame."""
        for peer in self.relay_router.peers_relayed_by(relay):
            if peer.probe_stats.consecutive_losses < limits.PROBES_LOST:
                peer.probe_stats.consecutive_losses = limits.PROBES_LOST
                peer.next_handshake_at = now
                self.schedule_timer(peer, now)

    def schedule_timer(self, peer: Peer, now: float) -> None:
        """Schedule a peer's next timer. Call this after any change that may bring the peer's deadline forward."""
        due = peer.next_timer_at(now)
        if due < peer.timer_fires_at:
            peer.timer_fires_at = due
            heappush(self._peer_timer_heap, (due, peer.config.name))

    def send_nacks(self, now: float) -> None:
        """Send the retransmission requests that are due. This is cheap enough to run after every burst."""
        for number, receive_state in list(self.sessions_with_missing_data.items()):
            if (
                receive_state.recovery.has_no_missing_batches and not receive_state.reorder_buffer.waiting_batches
            ) or number not in self.receive_states:
                del self.sessions_with_missing_data[number]
                continue
            peer = receive_state.peer
            peer.repair_limiter.refill(peer.received_bytes, now)
            batches = receive_state.recovery.due_nacks(now, peer.probe_stats.rtt_s or 0.0)
            # The delay probe goes first, so that its echo does not queue behind the retransmissions.
            if (sequence := peer.repair_limiter.congestion.take_probe(now)) is not None:
                self._send_control(peer, Probe(0, sequence, 0), receive_state)
            if batches:
                self._send_control(peer, Nack(tuple(batches)), receive_state)

    def next_tick_at(self) -> float:
        """Return the time at which `tick` must run next."""
        due = self._peer_timer_heap[0][0] if self._peer_timer_heap else FAR
        if not self.sessions_with_missing_data:
            return due
        return min(
            due,
            *(
                min(receive_state.recovery.next_nack_due_at(), receive_state.reorder_buffer.next_release_at)
                for receive_state in self.sessions_with_missing_data.values()
            ),
        )

    # -- handshakes ---------------------------------------------------------------------------------------------

    def _initiate_handshake(self, peer: Peer, now: float, addresses: Sequence[Address]) -> None:
        # A peer that has not switched to the primary password cannot initiate if this host is behind NAT.
        psk = self._psks[peer.handshake_attempts // limits.ATTEMPTS_PER_KEY % len(self._psks)]
        peer.schedule_handshake_retry(now, self._random_bytes(1)[0] / 255)
        cookie = peer.cookie if now < peer.cookie_expires_at else None
        try:
            initiation = handshake.initiate_handshake(
                self._static_key_pair,
                peer.config.key,
                psk,
                local_index=self._new_session_index(),
                ephemeral=self._random_bytes(32),
                cookie=cookie,
                now=now,
            )
        except RemoteError as exc:
            # An invalid key. The mesh admits no such peer, but one peer must never stop the others.
            self.drop_counts[str(exc)] += 1
            return
        for number in peer.add_initiation(initiation):
            del self._peers_by_initiation_index[number]
        self._peers_by_initiation_index[initiation.local_index] = peer
        for address in addresses:
            self.send(peer, initiation.datagram, address)
        if peer.handshake_attempts > 2 and now - peer.address_requested_at >= limits.LOCATE_INTERVAL_S:
            self._request_peer_address(peer, now)

    def _handle_initiation(self, data: bytes, address: Address, now: float) -> None:
        sender, signed, first, second = handshake.split_initiation(data)
        number = find_auth_tag_key_index(self._handshake_auth_keys, signed, first)
        if number is None:
            raise SleeveError(DropReason.INITIATION_MAC)
        match self._handshake_limiter.evaluate_initiation(signed + first, first, second, address, now):
            case HandshakeVerdict.REFUSE:
                raise SleeveError(DropReason.INITIATION_REPLAYED_OR_RATE_LIMITED)
            case HandshakeVerdict.COOKIE:
                if relay_name_of(address) is None:
                    reply = self._handshake_limiter.cookie_reply(
                        self._handshake_auth_keys[number], first, sender, address, now
                    )
                    self.pending_effects.append(SendDatagram(reply, address))
            case HandshakeVerdict.SERVE:
                self._accept_initiation(data, self._psks[number], address, now)
            case other:
                assert_never(other)

    def _accept_initiation(self, data: bytes, psk: bytes, address: Address, now: float) -> None:
        opened = handshake.read_initiation(self._static_key_pair, psk, data, self._random_bytes(32))
        peer = self._peers_by_key.get(opened.initiator_public_key)
        if peer is None:
            raise SleeveError(DropReason.INITIATION_FROM_UNKNOWN_PEER)
        response, session = handshake.respond_to_initiation(opened, psk, local_index=self._new_session_index(), now=now)
        self._drop_session(peer.add_pending_session(self._add_session(peer, session)))
        self.send(peer, response, address)
        if not peer.is_established and address not in peer.address_hints and relay_name_of(address) is None:
            peer.address_hints = (address, *peer.address_hints)[: limits.MAX_HINTS]
        self.schedule_timer(peer, now)

    def _handle_response(self, data: bytes, address: Address, now: float) -> None:
        local = handshake.response_session_index(data)
        peer = self._peers_by_initiation_index.get(local)
        if peer is None:
            raise SleeveError(DropReason.RESPONSE_UNSOLICITED)
        if find_auth_tag_key_index(self._handshake_auth_keys, data[:-TAG_BYTES], data[-TAG_BYTES:]) is None:
            raise SleeveError(DropReason.RESPONSE_MAC)
        initiation = peer.pending_initiations[local]
        self._forget_initiations(peer)
        session = handshake.complete_handshake(initiation, data, now)
        peer.probe_stats.latest_rtt_s = now - initiation.started_at
        self._establish_session(peer, self._add_session(peer, session), address, now)
        self._send_probe(peer, now)

    def _handle_cookie(self, data: bytes, now: float) -> None:
        if len(data) != COOKIE_HEAD.size:
            raise SleeveError(DropReason.COOKIE_LENGTH)
        local = COOKIE_HEAD.unpack(data)[1]
        peer = self._peers_by_initiation_index.get(local)
        if peer is None:
            raise SleeveError(DropReason.COOKIE_UNSOLICITED)
        initiation: PendingInitiation = peer.pending_initiations[local]
        cookie = decrypt_cookie(data, initiation.auth_tag_key, initiation.auth_tag)
        if cookie is None:
            raise SleeveError(DropReason.COOKIE_MAC)
        peer.cookie = cookie
        peer.cookie_expires_at = now + limits.COOKIE_LIFE_S
        peer.next_handshake_at = min(peer.next_handshake_at, now + limits.HANDSHAKE_RETRY_S)
        self.schedule_timer(peer, now)

    def _establish_session(self, peer: Peer, receive_state: SessionReceiveState, address: Address, now: float) -> None:
        is_new = not (peer.is_established or peer.is_idle or peer.is_queueing_until_handshake)
        yields = self._current_session_wins_tiebreak(receive_state, peer.current_session)
        self._drop_session(
            peer.make_session_receive_only(receive_state) if yields else peer.set_current_session(receive_state)
        )
        receive_state.last_source = address
        has_moved = peer.record_datagram_received(address, now, is_newest=not yields)
        self.relay_router.record_peer_address(address, peer)
        if is_new or has_moved:
            self.pending_effects.append(
                ReportPathChange(peer.config.name, "established" if is_new else "moved", address)
            )
        if batches := self.idle_links.dequeue(peer):
            self.pending_effects.append(SendQueuedBatches(peer, batches))
        self.schedule_timer(peer, now)

    def _current_session_wins_tiebreak(self, new: SessionReceiveState, current: SessionReceiveState | None) -> bool:
        """Break the tie between simultaneous handshakes; return True if the current session stays in use.

        Two handshakes are simultaneous if the new handshake began before the current session was created. If they are
        not simultaneous, the new session wins, because the peer may have restarted and lost the current session.
        """
        if current is None or new.session.is_initiator == current.session.is_initiator:
            return False
        has_lower_key = self._static_key_pair.public < new.peer.config.key
        return current.session.created_at >= new.session.initiated_at and current.session.is_initiator == has_lower_key

    def _expire_sessions(self, peer: Peer, now: float) -> None:
        for receive_state in peer.receive_states():
            if receive_state.session.is_usable(now):
                continue
            self._drop_session(receive_state)
            if peer.current_session is receive_state:
                peer.current_session = None
                self.pending_effects.append(ReportPathChange(peer.config.name, "expired", peer.address))
            elif peer.previous_session is receive_state:
                peer.previous_session = None
            else:
                peer.pending_sessions.remove(receive_state)

    # -- control messages ---------------------------------------------------------------------------------------

    def _handle_control_datagram(self, data: bytes, address: Address, now: float) -> None:
        if len(data) < HEADER_BYTES + TAG_BYTES:
            raise SleeveError(DropReason.CONTROL_LENGTH)
        receive_state = self.receive_states.get(HEADER.unpack_from(data)[3])
        if receive_state is None:
            raise SleeveError(DropReason.UNKNOWN_SESSION)
        body, is_newest = receive_state.session.decrypt_control(data)
        message = decode_control(body)
        if isinstance(message, Probe | ProbeReply) and message.is_quality_probe:
            self._handle_quality_probe(receive_state, message, len(data), address, now)
            return
        self._on_authenticated_datagram(receive_state, address, now, is_newest=is_newest)
        if message is not None:
            self._handle_control_message(receive_state, message, len(data), address, now)
        self.schedule_timer(receive_state.peer, now)

    def _handle_quality_probe(
        self, receive_state: SessionReceiveState, message: Probe | ProbeReply, size: int, address: Address, now: float
    ) -> None:
        """Answer a path-quality probe or an idle request, or record its reply. The active path does not change."""
        peer = receive_state.peer
        is_idle = message.has_idle_flag and self.idle_links.handle_idle_request(receive_state, address, now)
        if is_idle and peer.current_session is not None:
            self._drop_session(
                peer.make_session_receive_only(peer.current_session)
            )  # frames in flight are still accepted
            peer.current_session = None
            self._forget_initiations(peer)
            self._path_quality_prober.stop_fast_probes(peer)
        if isinstance(message, ProbeReply):
            self._path_quality_prober.record_reply(peer, message, now)
        elif receive_state not in peer.pending_sessions:
            echo = ProbeReply(size, message.sequence, None, is_quality_probe=True, has_idle_flag=is_idle)
            self.send(peer, receive_state.session.encrypt_control(encode_control(echo)), address)

    def _handle_control_message(
        self, receive_state: SessionReceiveState, message: Control, size: int, address: Address, now: float
    ) -> None:
        peer = receive_state.peer
        match message:
            case Probe():
                receive_state.reassembly.peer_reported_batch_count = max(
                    receive_state.reassembly.peer_reported_batch_count, message.batches_sent
                )
                seen_at = None if relay_name_of(address) is not None else address
                self._send_control(peer, ProbeReply(size, message.sequence, seen_at), receive_state)
            case ProbeReply():
                self._handle_probe_reply(peer, message, now)
            case Nack(batches):
                self.pending_effects.append(
                    RetransmitBatches(peer, receive_state.session.remote_index, batches, address)
                )
            case PeerAddressRequest(key):
                self._start_hole_punching(peer, key, receive_state)
            case PeerAddressHint(key, location):
                self._handle_address_hint(key, location, now)
            case other:
                assert_never(other)

    def _handle_probe_reply(self, peer: Peer, echo: ProbeReply, now: float) -> None:
        if echo.sequence & DELAY_PROBE:
            peer.repair_limiter.congestion.record_reply(echo.sequence, now)
        elif (rtt_s := peer.probe_stats.record_reply(echo.sequence, now)) is not None:
            peer.repair_limiter.congestion.record_rtt(rtt_s, now)
        peer.mtu_search.record_success(echo.probe_size)
        if echo.observed_address is not None:
            self.idle_links.record_observed_address(peer, echo.observed_address, now)

    def _start_hole_punching(self, requester: Peer, key: Key, receive_state: SessionReceiveState) -> None:
        """Start NAT hole punching between two peers: send each peer the other peer's address."""
        target = self._peers_by_key.get(key)
        if (
            target is None
            or target is requester
            or not target.is_directly_reachable
            or not requester.is_directly_reachable
        ):
            return
        assert target.address is not None, "an established peer has an address"
        assert requester.address is not None, "an established peer has an address"
        self._send_control(requester, PeerAddressHint(key, target.address), receive_state)
        self._send_control(target, PeerAddressHint(requester.config.key, requester.address))

    def _handle_address_hint(self, key: Key, location: Address, now: float) -> None:
        peer = self._peers_by_key.get(key)
        if peer is None or not (peer.is_idle or peer.relay_name is not None or peer.needs_handshake(now)):
            return
        if location not in peer.address_hints:
            peer.address_hints = (location, *peer.address_hints)[: limits.MAX_HINTS]
            peer.handshake_attempts = 0
            peer.next_handshake_at = now
            self.schedule_timer(peer, now)

    def _request_peer_address(self, peer: Peer, now: float) -> None:
        peer.address_requested_at = now
        for relay in self.relay_router.peers_to_ask_for_address(peer):
            self._send_control(relay, PeerAddressRequest(peer.config.key))

    # -- probes -------------------------------------------------------------------------------------------------

    def _send_probe(self, peer: Peer, now: float) -> None:
        """Send a liveness probe (echo request).

        While the link sends large datagrams, every second probe is padded, to detect a path that drops them.
        """
        assert peer.current_session is not None, "only established peers are probed"
        pending = peer.probe_stats.pending_probe_sent_at
        may_pad = peer.padded_probe_sequence != peer.last_probe_sequence
        was_pending = peer.padded_probe_sequence in pending
        peer.last_probe_sequence = (peer.last_probe_sequence + 1) % DELAY_PROBE
        peer.last_probe_at = now
        peer.probe_stats.record_sent(peer.last_probe_sequence, now)
        if was_pending and peer.padded_probe_sequence not in pending:
            peer.mtu_search.record_loss(now)
        peer.mtu_search.record_traffic(peer.sent_bytes, now)
        size = 0
        if may_pad and peer.padded_probe_sequence not in pending and peer.mtu_search.take_padded_probe(now):
            peer.padded_probe_sequence = peer.last_probe_sequence
            size = peer.mtu_search.datagram_size
        self._send_control(
            peer, Probe(size, peer.last_probe_sequence, peer.current_session.session.batches_sent), size=size
        )

    def _probe_path_mtu(self, peer: Peer, now: float) -> None:
        for size in peer.mtu_search.sizes_to_probe(now):
            self._send_control(peer, Probe(size, 0, 0), size=size)

    # -- relaying ----------------------------------------------------------------------------------------------

    def send(self, peer: Peer, datagram: bytes, address: Address) -> None:
        """Send a datagram to a peer, directly or through a relay."""
        sending = self.relay_router.build_send_effect(peer, datagram, address)
        if sending is not None:
            self.pending_effects.append(sending)

    # -- helpers -------------------------------------------------------------------------------------------------

    def _on_authenticated_datagram(
        self, receive_state: SessionReceiveState, address: Address, now: float, *, is_newest: bool
    ) -> None:
        peer = receive_state.peer
        if receive_state in peer.pending_sessions:
            for forgotten in peer.confirm_pending_session(receive_state):
                self._drop_session(forgotten)
            self._establish_session(peer, receive_state, address, now)
            self._send_probe(peer, now)
            return
        # Only the current session may change the path: delayed datagrams of an older one must not switch it back.
        # The exception is a direct peer that moves before it has switched to the current session.
        may_roam = receive_state is peer.current_session or (
            peer.relay_name is None and relay_name_of(address) is None and address != receive_state.last_source
        )
        if is_newest:
            receive_state.last_source = address
        if peer.record_datagram_received(address, now, is_newest=is_newest and may_roam):
            self.relay_router.record_peer_address(address, peer)
            self.pending_effects.append(ReportPathChange(peer.config.name, "moved", address))

    def _send_control(
        self, peer: Peer, message: Control, receive_state: SessionReceiveState | None = None, *, size: int = 0
    ) -> None:
        through = receive_state or peer.current_session
        if through is None or peer.address is None:
            return
        self.send(peer, through.session.encrypt_control(encode_control(message), size), peer.address)

    def _new_session_index(self) -> int:
        """Return an unpredictable session index that is not in use."""
        while True:
            number = int.from_bytes(self._random_bytes(4), "little")
            if number and number not in self.receive_states and number not in self._peers_by_initiation_index:
                return number

    def _add_session(self, peer: Peer, session: SleeveSession) -> SessionReceiveState:
        receive_state = self.receive_states[session.local_index] = SessionReceiveState(peer, session)
        return receive_state

    def _drop_session(self, receive_state: SessionReceiveState | None) -> None:
        if receive_state is not None:
            self.receive_states.pop(receive_state.session.local_index, None)

    def _forget_initiations(self, peer: Peer) -> None:
        for number in peer.pending_initiations:
            del self._peers_by_initiation_index[number]
        peer.pending_initiations.clear()

    def _remove_peer(self, name: str) -> None:
        peer = self.peers.pop(name)
        if self._peers_by_key.get(peer.config.key) is peer:
            del self._peers_by_key[peer.config.key]
            self.relay_router.remove(peer)
        self._forget_initiations(peer)
        self._path_quality_prober.stop_fast_probes(peer)
        self.idle_links.drop_queue(peer)
        for receive_state in peer.receive_states():
            self._drop_session(receive_state)
