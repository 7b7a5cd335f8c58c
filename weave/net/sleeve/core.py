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
from weave.net.sleeve.idle import IdleLinks
from weave.net.sleeve.model import Effect, Notice, PeerConfig, PeerStatus, Resend, SendDatagram, SendQueued
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import Inbox, Peer
from weave.net.sleeve.protocol import handshake
from weave.net.sleeve.protocol.handshake import Initiation
from weave.net.sleeve.protocol.handshake_limiter import HandshakeLimiter, Verdict, open_cookie
from weave.net.sleeve.protocol.keys import tag_key, which_key
from weave.net.sleeve.protocol.session import SleeveSession
from weave.net.sleeve.protocol.wire import (
    COOKIE_HEAD,
    HEADER,
    HEADER_BYTES,
    TAG_BYTES,
    Address,
    Control,
    DropReason,
    Echo,
    Hint,
    Key,
    Kind,
    LocateRequest,
    Nack,
    Probe,
    SleeveError,
    decode_control,
    encode_control,
    relay_of,
)
from weave.net.sleeve.relaying import Relaying
from weave.net.sleeve.trials import Trials, direct_addresses
from weave.noise.keys import KeyPair

_LARGEST_NUMBER = 0xFFFF_FFFF


class SleeveCore:
    """The sleeve's protocol state for all peers and their sessions."""

    def __init__(self, static: KeyPair, psks: Sequence[bytes], random: Callable[[int], bytes], most: int) -> None:
        self.effects: list[Effect] = []
        self.refused: Counter[str] = Counter()
        self.inboxes: dict[int, Inbox] = {}
        """The receive state of each session, by local session index."""
        self.incomplete: dict[int, Inbox] = {}
        """The sessions that wait for fragments or for a missing frame batch. `Receiver` also adds sessions."""
        self.peers: dict[str, Peer] = {}
        self.relaying = Relaying(Key(static.public), self.peers, self.refused)
        """The relaying state, both for local traffic and for traffic forwarded for other peers."""
        self.idle = IdleLinks(Key(static.public), self.peers, self.relaying, self.refused, self.send, self.schedule)
        self._timers: list[tuple[float, str]] = []
        self._by_key: dict[Key, Peer] = {}
        self._initiations: dict[int, Peer] = {}
        self._static = static
        self._trials = Trials(Key(static.public), self.relaying, self.send)
        self._random = random
        self._most = most
        self._limiter = HandshakeLimiter(random)
        self._psks: tuple[bytes, ...] = ()
        self._tag_keys: tuple[bytes, ...] = ()
        self.set_psks(psks)

    # -- configuration --------------------------------------------------------------------------------------------

    def set_psks(self, psks: Sequence[bytes]) -> None:
        """Set the pre-shared keys; new handshakes use the first key. Existing sessions last until rekeying."""
        self._psks = tuple(psks)
        self._tag_keys = tuple(tag_key(psk, Key(self._static.public)) for psk in psks)

    def set_peers(self, configs: Sequence[PeerConfig], now: float) -> None:
        """Replace the list of peers. An existing peer keeps its sessions unless its key changed."""
        desired = {config.name: config for config in configs[: limits.MAX_PEERS]}
        for name in sorted(self.peers.keys() - desired.keys()):
            self._remove(name)
        for name, config in sorted(desired.items()):
            peer = self.peers.get(name)
            if peer is not None and peer.config.key != config.key:
                self._remove(name)
                peer = None
            if peer is None:
                peer = self.peers[name] = self._by_key[config.key] = Peer(config, self._most)
                self.relaying.add(peer)
                peer.handshake_at = now
            elif peer.config != config:
                peer.config = config
                self.idle.wake(peer, now)
                if peer.needs_handshake(now):
                    peer.attempts, peer.handshake_at = 0, now
            self.schedule(peer, now)
        self.idle.check_relays(now)

    def statuses(self) -> list[PeerStatus]:
        """Return the state of every path, sorted by peer."""
        return [self.peers[name].status() for name in sorted(self.peers)]

    # -- received datagrams -------------------------------------------------------------------------------------

    def datagram(self, data: bytes, address: Address, now: float) -> None:
        """Dispatch a control, handshake or cookie datagram; count invalid datagrams."""
        try:
            match data[0] if data else 0:
                case Kind.CONTROL:
                    self._control(data, address, now)
                case Kind.INITIATION:
                    self._initiation(data, address, now)
                case Kind.RESPONSE:
                    self._response(data, address, now)
                case Kind.COOKIE:
                    self._cookie(data, now)
                case _:
                    self.refused["unknown kind of datagram"] += 1
        except RemoteError as exc:
            self.refused[str(exc)] += 1  # safe as a metric label: a remote host cannot vary these texts

    def unit_authenticated(self, inbox: Inbox, counter: int, before: int, address: Address, now: float) -> None:
        """Record the arrival of an authenticated frame batch with the sequence number `counter`.

        `before` is the highest sequence number that the session had received until then.
        """
        peer = inbox.peer
        peer.frames_at = now
        if counter == before + 1 and inbox is peer.current and address == peer.address and not inbox.recovery.gaps:
            # the common case: the next unit, from the known address, with nothing missing
            peer.received_at, peer.unanswered_since = now, None
            return
        self.idle.wake(peer, now)
        inbox.recovery.arrived(counter, before, now)
        if counter > before + 1:
            self.incomplete[inbox.session.local] = inbox
        self._note_authenticated(inbox, address, now, is_newest=counter > before)

    # -- time ---------------------------------------------------------------------------------------------------

    def tick(self, now: float) -> None:
        """Run the timers that are due."""
        while self._timers and self._timers[0][0] <= now:
            due, name = heappop(self._timers)
            peer = self.peers.get(name)
            if peer is None or due != peer.scheduled_at:
                continue
            peer.scheduled_at = FAR
            self._maintain(peer, now)
            self.schedule(peer, now)
        self.recover(now)

    def _maintain(self, peer: Peer, now: float) -> None:
        self._expire(peer, now)
        if peer.is_idle:
            return
        if peer.needs_handshake(now) and peer.handshake_at <= now:
            if peer.is_waking and not peer.attempts:
                self._locate(peer, now)  # the peer's NAT mapping may have changed
            self._initiate(peer, now, self.relaying.handshake_addresses(peer))
        elif addresses := self._trials.maintain(peer, now):
            self._initiate(peer, now, addresses)
        elif peer.relay is not None and not peer.supports_trials and peer.direct_at <= now:
            peer.direct_at = now + limits.DIRECT_RETRY_S
            self._initiate(peer, now, direct_addresses(peer))
        if peer.relay in self.peers and now - peer.located_at >= limits.RELOCATE_INTERVAL_S:
            peer.located_at = now
            self._send_control(self.peers[peer.relay], LocateRequest(peer.config.key))
        if peer.probe_due(now) <= now:
            self._probe(peer, now)
            self.idle.request(peer, now)
        if peer.is_established:
            self._try_sizes(peer, now)
        elif not peer.is_queueing:
            self.idle.drop_queue(peer)
        if peer.config.rendezvous and not peer.is_direct:
            self.idle.check_relays(now)

    def schedule(self, peer: Peer, now: float) -> None:
        """Schedule a peer's next timer. Call this after any change that may bring the peer's deadline forward."""
        due = peer.due(now)
        if due < peer.scheduled_at:
            peer.scheduled_at = due
            heappush(self._timers, (due, peer.config.name))

    def recover(self, now: float) -> None:
        """Send the retransmission requests that are due. This is cheap enough to run after every burst."""
        for number, inbox in list(self.incomplete.items()):
            if (inbox.recovery.is_idle and not inbox.reorder_buffer.waiting) or number not in self.inboxes:
                del self.incomplete[number]
                continue
            units = inbox.recovery.due(now, inbox.peer.probes.rtt_s or 0.0)
            if units:
                self._send_control(inbox.peer, Nack(tuple(units)), inbox)

    def deadline(self) -> float:
        """Return the time at which `tick` must run next."""
        due = self._timers[0][0] if self._timers else FAR
        if not self.incomplete:
            return due
        return min(
            due, *(min(inbox.recovery.deadline(), inbox.reorder_buffer.until) for inbox in self.incomplete.values())
        )

    # -- handshakes ---------------------------------------------------------------------------------------------

    def _initiate(self, peer: Peer, now: float, addresses: Sequence[Address]) -> None:
        peer.next_attempt(now, self._random(1)[0] / 255)
        cookie = peer.cookie if now < peer.cookie_until else None
        try:
            initiation = handshake.initiate(
                self._static,
                peer.config.key,
                self._psks[0],
                local=self._number(),
                ephemeral=self._random(32),
                cookie=cookie,
                now=now,
            )
        except RemoteError as exc:
            # An invalid key. The mesh admits no such peer, but one peer must never stop the others.
            self.refused[str(exc)] += 1
            return
        for number in peer.keep(initiation):
            del self._initiations[number]
        self._initiations[initiation.local] = peer
        for address in addresses:
            self.send(peer, initiation.datagram, address)
        if peer.attempts > 2 and now - peer.located_at >= limits.LOCATE_INTERVAL_S:
            self._locate(peer, now)

    def _initiation(self, data: bytes, address: Address, now: float) -> None:
        sender, signed, first, second = handshake.initiation_parts(data)
        number = which_key(self._tag_keys, signed, first)
        if number is None:
            raise SleeveError(DropReason.INITIATION_MAC)
        match self._limiter.decide(signed + first, first, second, address, now):
            case Verdict.REFUSE:
                raise SleeveError(DropReason.INITIATION_REPLAYED_OR_RATE_LIMITED)
            case Verdict.COOKIE:
                if relay_of(address) is None:
                    reply = self._limiter.cookie_for(self._tag_keys[number], first, sender, address, now)
                    self.effects.append(SendDatagram(reply, address))
            case Verdict.SERVE:
                self._serve(data, self._psks[number], address, now)
            case other:
                assert_never(other)

    def _serve(self, data: bytes, psk: bytes, address: Address, now: float) -> None:
        opened = handshake.read_initiation(self._static, psk, data, self._random(32))
        peer = self._by_key.get(opened.initiator)
        if peer is None:
            raise SleeveError(DropReason.INITIATION_FROM_UNKNOWN_PEER)
        response, session = handshake.respond(opened, psk, local=self._number(), now=now)
        self._drop(peer.offer(self._add(peer, session)))
        self.send(peer, response, address)
        if not peer.is_established and address not in peer.hints and relay_of(address) is None:
            peer.hints = (address, *peer.hints)[: limits.MAX_HINTS]
        self.schedule(peer, now)

    def _response(self, data: bytes, address: Address, now: float) -> None:
        local = handshake.response_receiver(data)
        peer = self._initiations.get(local)
        if peer is None:
            raise SleeveError(DropReason.RESPONSE_UNSOLICITED)
        if which_key(self._tag_keys, data[:-TAG_BYTES], data[-TAG_BYTES:]) is None:
            raise SleeveError(DropReason.RESPONSE_MAC)
        initiation = peer.initiations[local]
        self._forget_initiations(peer)
        session = handshake.complete(initiation, data, now)
        peer.probes.latest_s = now - initiation.started_at
        self._establish(peer, self._add(peer, session), address, now)
        self._probe(peer, now)

    def _cookie(self, data: bytes, now: float) -> None:
        if len(data) != COOKIE_HEAD.size:
            raise SleeveError(DropReason.COOKIE_LENGTH)
        local = COOKIE_HEAD.unpack(data)[1]
        peer = self._initiations.get(local)
        if peer is None:
            raise SleeveError(DropReason.COOKIE_UNSOLICITED)
        initiation: Initiation = peer.initiations[local]
        cookie = open_cookie(data, initiation.tag_key, initiation.first_tag)
        if cookie is None:
            raise SleeveError(DropReason.COOKIE_MAC)
        peer.cookie, peer.cookie_until = cookie, now + limits.COOKIE_LIFE_S
        peer.handshake_at = min(peer.handshake_at, now + limits.HANDSHAKE_RETRY_S)
        self.schedule(peer, now)

    def _establish(self, peer: Peer, inbox: Inbox, address: Address, now: float) -> None:
        is_new = not (peer.is_established or peer.is_idle or peer.is_queueing)
        yields = self._current_wins(inbox, peer.current)
        self._drop(peer.demote(inbox) if yields else peer.promote(inbox))
        has_moved = peer.note_received(address, now, is_newest=not yields)
        self.relaying.note_address(address, peer)
        peer.direct_at = now + limits.DIRECT_RETRY_S
        if is_new or has_moved:
            self.effects.append(Notice(peer.config.name, "established" if is_new else "moved", address))
        if batches := self.idle.dequeue(peer):
            self.effects.append(SendQueued(peer, batches))
        self.schedule(peer, now)

    def _current_wins(self, new: Inbox, current: Inbox | None) -> bool:
        """Break the tie between simultaneous handshakes; return True if the current session stays in use.

        Two handshakes are simultaneous if the new handshake began before the current session was created. If they are
        not simultaneous, the new session wins, because the peer may have restarted and lost the current session.
        """
        if current is None or new.session.is_initiator == current.session.is_initiator:
            return False
        has_lower_key = self._static.public < new.peer.config.key
        return current.session.created_at >= new.session.initiated_at and current.session.is_initiator == has_lower_key

    def _expire(self, peer: Peer, now: float) -> None:
        for inbox in peer.inboxes():
            if inbox.session.is_usable(now):
                continue
            self._drop(inbox)
            if peer.current is inbox:
                peer.current = None
                self.effects.append(Notice(peer.config.name, "expired", peer.address))
            elif peer.previous is inbox:
                peer.previous = None
            else:
                peer.pending.remove(inbox)

    # -- control messages ---------------------------------------------------------------------------------------

    def _control(self, data: bytes, address: Address, now: float) -> None:
        if len(data) < HEADER_BYTES + TAG_BYTES:
            raise SleeveError(DropReason.CONTROL_LENGTH)
        inbox = self.inboxes.get(HEADER.unpack_from(data)[3])
        if inbox is None:
            raise SleeveError(DropReason.UNKNOWN_SESSION)
        body, is_newest = inbox.session.open_control(data)
        message = decode_control(body)
        if isinstance(message, Probe | Echo) and message.is_trial:
            self._handle_trial(inbox, message, len(data), address, now)
            return
        self._note_authenticated(inbox, address, now, is_newest=is_newest)
        if message is not None:
            self._handle_message(inbox, message, len(data), address, now)
        self.schedule(inbox.peer, now)

    def _handle_trial(self, inbox: Inbox, message: Probe | Echo, size: int, address: Address, now: float) -> None:
        """Answer a path-quality probe or an idle request, or record its reply. The active path does not change."""
        peer, is_idle = inbox.peer, message.is_idle and self.idle.accept(inbox, address, now)
        if is_idle and peer.current is not None:
            self._drop(peer.demote(peer.current))  # frames in flight are still accepted
            peer.current = None
            self._forget_initiations(peer)
            self._trials.forget(peer)
        if isinstance(message, Echo):
            self._trials.answered(peer, message, now)
        elif inbox not in peer.pending:
            echo = Echo(size, message.number, None, is_trial=True, is_idle=is_idle)
            self.send(peer, inbox.session.seal_control(encode_control(echo)), address)

    def _handle_message(self, inbox: Inbox, message: Control, size: int, address: Address, now: float) -> None:
        peer = inbox.peer
        match message:
            case Probe():
                peer.supports_trials = message.supports_trials
                inbox.reassembly.reach = max(inbox.reassembly.reach, message.sent)
                seen_at = None if relay_of(address) is not None else address
                self._send_control(peer, Echo(size, message.number, seen_at), inbox)
            case Echo():
                self._echoed(peer, message, now)
            case Nack(units):
                self.effects.append(Resend(peer, inbox.session.remote, units, address))
            case LocateRequest(key):
                self._exchange_hints(peer, key, inbox)
            case Hint(key, location):
                self._hinted(key, location, now)
            case other:
                assert_never(other)

    def _echoed(self, peer: Peer, echo: Echo, now: float) -> None:
        peer.supports_trials = echo.supports_trials
        peer.probes.echoed(echo.number, now)
        peer.sizes.passed(echo.size)

    def _exchange_hints(self, requester: Peer, key: Key, inbox: Inbox) -> None:
        """Start NAT hole punching between two peers: send each peer the other peer's address."""
        target = self._by_key.get(key)
        if target is None or target is requester or not target.is_direct or not requester.is_direct:
            return
        assert target.address is not None, "an established peer has an address"
        assert requester.address is not None, "an established peer has an address"
        self._send_control(requester, Hint(key, target.address), inbox)
        self._send_control(target, Hint(requester.config.key, requester.address))

    def _hinted(self, key: Key, location: Address, now: float) -> None:
        peer = self._by_key.get(key)
        if peer is None or not (peer.is_idle or peer.relay is not None or peer.needs_handshake(now)):
            return
        if location not in peer.hints:
            peer.hints = (location, *peer.hints)[: limits.MAX_HINTS]
            peer.attempts, peer.handshake_at = 0, now
            self.schedule(peer, now)

    def _locate(self, peer: Peer, now: float) -> None:
        peer.located_at = now
        for relay in self.relaying.locators(peer):
            self._send_control(relay, LocateRequest(peer.config.key))

    # -- probes -------------------------------------------------------------------------------------------------

    def _probe(self, peer: Peer, now: float) -> None:
        """Send a liveness probe (echo request).

        Every second probe is padded to the full datagram size, to detect a path that drops large datagrams.
        """
        assert peer.current is not None, "only established peers are probed"
        peer.probe_number = peer.probe_number + 1 & _LARGEST_NUMBER
        size = peer.sizes.size if peer.probe_number % 2 == 0 else 0
        was_lost = peer.probes.lost_in_row
        peer.probes.sent(peer.probe_number, now)
        peer.probe_at = now
        if peer.probes.lost_in_row > was_lost and peer.probe_number % 2 == 1:
            # the lost probe is the previous one, which had full size
            peer.sizes.vanished(now)
        self._send_control(peer, Probe(size, peer.probe_number, peer.current.session.sent), size=size)

    def _try_sizes(self, peer: Peer, now: float) -> None:
        for size in peer.sizes.candidates(now):
            self._send_control(peer, Probe(size, 0, 0), size=size)

    # -- relaying ----------------------------------------------------------------------------------------------

    def send(self, peer: Peer, datagram: bytes, address: Address) -> None:
        """Send a datagram to a peer, directly or through a relay."""
        sending = self.relaying.sending(peer, datagram, address)
        if sending is not None:
            self.effects.append(sending)

    # -- helpers -------------------------------------------------------------------------------------------------

    def _note_authenticated(self, inbox: Inbox, address: Address, now: float, *, is_newest: bool) -> None:
        peer = inbox.peer
        if inbox in peer.pending:
            for forgotten in peer.confirmed(inbox):
                self._drop(forgotten)
            self._establish(peer, inbox, address, now)
            self._probe(peer, now)
            return
        # Only the current session may change the path: delayed datagrams of an older one must not switch it back.
        may_roam = inbox is peer.current or (peer.relay is None and relay_of(address) is None)
        if peer.note_received(address, now, is_newest=is_newest and may_roam):
            self.relaying.note_address(address, peer)
            self.effects.append(Notice(peer.config.name, "moved", address))

    def _send_control(self, peer: Peer, message: Control, inbox: Inbox | None = None, *, size: int = 0) -> None:
        through = inbox or peer.current
        if through is None or peer.address is None:
            return
        self.send(peer, through.session.seal_control(encode_control(message), size), peer.address)

    def _number(self) -> int:
        """Return an unpredictable session index that is not in use."""
        while True:
            number = int.from_bytes(self._random(4), "little")
            if number and number not in self.inboxes and number not in self._initiations:
                return number

    def _add(self, peer: Peer, session: SleeveSession) -> Inbox:
        inbox = self.inboxes[session.local] = Inbox(peer, session)
        return inbox

    def _drop(self, inbox: Inbox | None) -> None:
        if inbox is not None:
            self.inboxes.pop(inbox.session.local, None)

    def _forget_initiations(self, peer: Peer) -> None:
        for number in peer.initiations:
            del self._initiations[number]
        peer.initiations.clear()

    def _remove(self, name: str) -> None:
        peer = self.peers.pop(name)
        if self._by_key.get(peer.config.key) is peer:
            del self._by_key[peer.config.key]
            self.relaying.remove(peer)
        self._forget_initiations(peer)
        self._trials.forget(peer)
        self.idle.drop_queue(peer)
        for inbox in peer.inboxes():
            self._drop(inbox)
