"""The sleeve's state for one peer: sessions, address and timers. No I/O.

    none --initiate--> waiting --response--> current                (local initiator)
    none --initiation--> pending --first datagram--> current        (remote initiator)
    current --rekey--> previous, receive-only until it expires
    current --no frames--> previous, and no current session         (on-demand links; see `idle`)

Datagrams are encrypted with `current` and decrypted with the current, previous or a pending session, so rekeying loses
no packets. Several sessions can be pending if the RTT is longer than the handshake retry interval; the first datagram
shows which session the peer uses. A peer's address is the source of its newest authenticated datagram. If the peer
stops answering, all its known addresses are tried.
"""

from collections.abc import Iterable

from weave.net.sleeve import limits
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.path_quality import FAR, NEVER, DirectOrRelaySelector, PathKind
from weave.net.sleeve.probe_stats import PathMtuSearch, ProbeStats
from weave.net.sleeve.protocol.handshake import PendingInitiation
from weave.net.sleeve.protocol.reassembly import BatchReassembler
from weave.net.sleeve.protocol.recovery import LossRecovery
from weave.net.sleeve.protocol.reorder_buffer import ReorderBuffer
from weave.net.sleeve.protocol.repair_limiter import RepairLimiter
from weave.net.sleeve.protocol.session import SleeveSession
from weave.net.sleeve.protocol.wire import RELAY_BYTES, Address, relay_id_of, relay_name_of


class SessionReceiveState:
    """The receive state of one session."""

    __slots__ = ("last_source", "peer", "reassembly", "recovery", "reorder_buffer", "session")

    def __init__(self, peer: Peer, session: SleeveSession) -> None:
        self.peer = peer
        self.session = session
        self.last_source: Address | None = None
        """The source address of the session's newest datagram."""
        self.reassembly = BatchReassembler(session.replay_window)
        self.recovery = LossRecovery(session.replay_window, self.reassembly, peer.repair_limiter)
        self.reorder_buffer = ReorderBuffer()


class Peer:
    """One peer and the path to it."""

    __slots__ = (
        "_max_udp_payload_bytes",
        "address",
        "address_hints",
        "address_requested_at",
        "config",
        "cookie",
        "cookie_expires_at",
        "current_session",
        "handshake_attempts",
        "idle_rendezvous_relay",
        "is_waking_from_idle",
        "last_frame_at",
        "last_probe_at",
        "last_probe_sequence",
        "last_received_at",
        "mtu_search",
        "next_handshake_at",
        "next_quality_probe_at",
        "observed_local_address",
        "padded_probe_sequence",
        "path_selector",
        "pending_initiations",
        "pending_sessions",
        "previous_session",
        "probe_stats",
        "received_bytes",
        "relay_id",
        "repair_limiter",
        "sent_bytes",
        "timer_fires_at",
        "unanswered_since",
    )

    def __init__(self, config: PeerConfig, max_payload: int) -> None:
        self.config = config
        self.relay_id = relay_id_of(config.key)
        """The peer's id in the header of relayed datagrams."""
        self.address: Address | None = None
        """The source of the newest authenticated datagram; None before the first."""
        self.address_hints: tuple[Address, ...] = ()
        self.current_session: SessionReceiveState | None = None
        self.previous_session: SessionReceiveState | None = None
        self.pending_sessions: list[SessionReceiveState] = []
        """Sessions that the peer initiated and has not yet confirmed by sending a datagram."""
        self.pending_initiations: dict[int, PendingInitiation] = {}
        self.handshake_attempts = 0
        self.next_handshake_at = NEVER
        self.address_requested_at = NEVER
        self.cookie: bytes | None = None
        self.cookie_expires_at = NEVER
        self.last_received_at = NEVER
        self.last_frame_at = NEVER
        """When frames were last sent or received."""
        self.unanswered_since: float | None = None
        """The send time of the first frame since the last datagram from the peer."""
        self.last_probe_at = NEVER
        """When the last liveness probe or NAT keepalive was sent."""
        self.last_probe_sequence = 0
        self.padded_probe_sequence = 0
        """The sequence number of the last liveness probe that had full size."""
        self.observed_local_address: Address | None = None
        """This host's address as the peer last saw it."""
        self.timer_fires_at = FAR
        """When the core handles this peer's timers next."""
        self.probe_stats = ProbeStats()
        self.repair_limiter = RepairLimiter()
        self._max_udp_payload_bytes = max_payload
        self.mtu_search = PathMtuSearch(max_payload)
        self.path_selector = DirectOrRelaySelector()
        self.next_quality_probe_at = FAR
        """When to compare the direct and the relayed path next."""
        self.idle_rendezvous_relay = ""
        """The rendezvous relay through which the link became idle; empty unless the link is idle."""
        self.is_waking_from_idle = False
        """Whether the link was idle, and has had no session since."""
        self.sent_bytes = 0
        self.received_bytes = 0

    @property
    def is_established(self) -> bool:
        """Return whether the peer has a session for encrypting frames."""
        return self.current_session is not None and self.address is not None

    @property
    def is_idle(self) -> bool:
        """Return whether the link needs no session and no probes until the next frame."""
        return bool(self.idle_rendezvous_relay)

    @property
    def needs_nat_keepalives(self) -> bool:
        """Return whether the link is idle, and keeps the NAT mappings of its direct path."""
        return self.is_idle and not self.config.other_cluster and self.relay_name is None

    @property
    def is_queueing_until_handshake(self) -> bool:
        """Return whether frames wait for a handshake, because the link is waking and has not failed yet."""
        return self.is_waking_from_idle and self.handshake_attempts <= limits.WAKE_ATTEMPTS

    @property
    def is_directly_reachable(self) -> bool:
        """Return whether the peer has a session and answers probes on the direct path, without a relay."""
        return (
            self.is_established and self.relay_name is None and self.probe_stats.consecutive_losses < limits.PROBES_LOST
        )

    @property
    def relay_name(self) -> str | None:
        """Return this peer's relay; None if this peer is directly reachable or unreachable."""
        return None if self.address is None else relay_name_of(self.address)

    def receive_states(self) -> list[SessionReceiveState]:
        """Return the receive state of the current, previous and pending sessions."""
        return [
            receive_state
            for receive_state in (self.current_session, self.previous_session, *self.pending_sessions)
            if receive_state is not None
        ]

    def candidate_addresses(self) -> tuple[Address, ...]:
        """Return the addresses at which to try to reach the peer.

        The current address comes first, then the addresses for NAT hole punching, then the configured addresses.
        """
        known: Iterable[Address | None] = (self.address, *self.address_hints, *self.config.addresses)
        return tuple(dict.fromkeys(location for location in known if location is not None))[: limits.MAX_CANDIDATES]

    def needs_handshake(self, now: float) -> bool:
        """Return whether a new session is needed."""
        current = self.current_session
        if current is None:
            return not self.is_idle
        return self.probe_stats.consecutive_losses >= limits.PROBES_LOST or current.session.needs_rekey(now)

    def schedule_handshake_retry(self, now: float, jitter: float) -> None:
        """Count a handshake attempt and schedule the retry."""
        least = limits.HANDSHAKE_ROUND_TRIPS * self.probe_stats.latest_rtt_s
        wait = min(
            max(limits.HANDSHAKE_RETRY_S * 2 ** min(self.handshake_attempts, 10), least), limits.HANDSHAKE_RETRY_MAX_S
        )
        self.handshake_attempts += 1
        self.next_handshake_at = now + wait * (1.0 + limits.HANDSHAKE_JITTER * jitter)

    def add_initiation(self, initiation: PendingInitiation) -> list[int]:
        """Store a pending handshake initiation; return the indexes of evicted initiations."""
        dropped = list(self.pending_initiations)[: max(0, len(self.pending_initiations) + 1 - limits.MAX_INITIATIONS)]
        for number in dropped:
            del self.pending_initiations[number]
        self.pending_initiations[initiation.local_index] = initiation
        return dropped

    def add_pending_session(self, receive_state: SessionReceiveState) -> SessionReceiveState | None:
        """Store a pending session that the peer initiated; return the evicted session, if any."""
        self.pending_sessions.append(receive_state)
        return self.pending_sessions.pop(0) if len(self.pending_sessions) > limits.MAX_INITIATIONS else None

    def confirm_pending_session(self, receive_state: SessionReceiveState) -> list[SessionReceiveState]:
        """Record that the peer has used a pending session; remove and return the older pending sessions.

        Newer pending sessions are kept, because the peer may have initiated them while its datagram for this session
        was in transit.
        """
        at = self.pending_sessions.index(receive_state)
        dropped = self.pending_sessions[:at]
        del self.pending_sessions[: at + 1]
        return dropped

    def set_current_session(self, receive_state: SessionReceiveState) -> SessionReceiveState | None:
        """Encrypt with this session from now on; the replaced session becomes receive-only.

        Only one receive-only session is kept. Return the evicted one, if any.
        """
        dropped = (
            None if self.is_idle or self.is_waking_from_idle else self.make_session_receive_only(self.current_session)
        )
        self.current_session = receive_state
        self.idle_rendezvous_relay = ""
        self.is_waking_from_idle = False
        self.handshake_attempts = 0
        self.unanswered_since = None
        self.probe_stats.reset_after_outage()
        self.probe_stats.pending_probe_sent_at.clear()
        return dropped

    def make_session_receive_only(self, receive_state: SessionReceiveState | None) -> SessionReceiveState | None:
        """Make a session receive-only; return the previous receive-only session, which the caller must close."""
        dropped = self.previous_session
        self.previous_session = receive_state
        return dropped

    def record_datagram_received(self, address: Address, now: float, *, is_newest: bool) -> bool:
        """Record an authenticated datagram; return whether the peer's address changed."""
        self.last_received_at = now
        self.unanswered_since = None
        if not is_newest or address == self.address:
            return False
        before = self.relay_name
        self.address = address
        self.repair_limiter.reset_path()
        if before != self.relay_name:
            # the relay header takes some room in each datagram
            self.mtu_search = PathMtuSearch(
                self._max_udp_payload_bytes, RELAY_BYTES if self.relay_name is not None else 0
            )
            self.path_selector.set_relay(self.relay_name, now)
            self.next_quality_probe_at = now
        return True

    def record_frames_sent(self, now: float) -> bool:
        """Record that frames were sent to the peer; return whether the peer's timer must be rescheduled."""
        self.last_frame_at = now
        if self.unanswered_since is not None:
            return False
        self.unanswered_since = now
        return now + limits.UNANSWERED_AFTER_S < self.timer_fires_at

    def has_recent_traffic(self, now: float) -> bool:
        """Return whether frames were exchanged recently."""
        return now - self.last_frame_at < limits.BUSY_FOR_S

    def next_probe_at(self, now: float) -> float:
        """Return the time to send the next probe or NAT keepalive."""
        if self.needs_nat_keepalives:
            return self.last_probe_at + limits.PROBE_IDLE_S
        if not self.is_established:
            return FAR
        suspect_at = FAR if self.unanswered_since is None else self.unanswered_since + limits.UNANSWERED_AFTER_S
        if self.probe_stats.consecutive_losses or self.mtu_search.is_size_suspect or suspect_at <= now:
            return self.last_probe_at + limits.PROBE_UNANSWERED_S
        is_watched = self.has_recent_traffic(now) or self.probe_stats.loss_ratio > limits.LOSS_WATCHED
        regular = self.last_probe_at + (limits.PROBE_BUSY_S if is_watched else limits.PROBE_IDLE_S)
        return min(regular, suspect_at)

    def next_timer_at(self, now: float) -> float:
        """Return the time at which this peer's next timer is due."""
        if self.is_idle:
            return min([self.next_probe_at(now), *(state.session.expires_at for state in self.receive_states())])
        due = min(self.next_probe_at(now), self.mtu_search.next_probe_at() if self.is_established else FAR)
        if self.is_established:
            due = min(due, self.next_quality_probe_at)
        if self.needs_handshake(now):
            return min(due, self.next_handshake_at)
        assert self.current_session is not None, "a peer without a session needs a handshake"
        return min(due, self.current_session.session.rekey_at)

    def status(self) -> PeerStatus:
        """Return the state of the path to this peer, for the sleeve's status report to the router."""
        is_idle = self.is_idle or self.is_queueing_until_handshake
        is_up = is_idle or (self.is_established and self.probe_stats.consecutive_losses < limits.PROBES_LOST)
        direct, through = (
            self.path_selector.quality_of(path) if self.relay_name is not None else None for path in PathKind
        )
        return PeerStatus(
            self.config.name,
            is_up,
            None if self.relay_name is not None else self.address,
            self.probe_stats.rtt_s,
            self.probe_stats.loss_ratio,
            self.mtu_search.datagram_size,
            self.sent_bytes,
            self.received_bytes,
            self.relay_name or "",
            direct,
            through,
            is_idle,
        )
