"""Receive datagrams from one UDP socket and write their frames to the bridge. Hot path.

The fragments of a frame batch usually arrive in order, so the batch is decrypted in place. Only the first and the last
fragment header are checked, because a wrong fragment between them makes authentication fail. Out-of-order fragments,
and batches that fail authentication, go through `Reassembly` one fragment at a time.
"""

import os
from collections import Counter
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag

from weave.net.sleeve import limits
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.io.merging import merged
from weave.net.sleeve.io.receive_buffers import ReceiveBuffers
from weave.net.sleeve.io.relay_forwarder import RelayForwarder
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.model import SendDatagram
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import Inbox
from weave.net.sleeve.protocol.session import DATA, NONCE, unit_header
from weave.net.sleeve.protocol.wire import (
    HEADER,
    HEADER_BYTES,
    RECORD_HEAD,
    RECORD_LENGTH,
    RELAY_BYTES,
    TAG_BYTES,
    Address,
    Kind,
    SleeveError,
    records,
)

Buffer = bytes | memoryview
_FRAGMENT, _RELAYED = int(Kind.DATA), int(Kind.RELAYED)
_record_length = RECORD_LENGTH.unpack_from
_nonce = NONCE.pack


class Receiver:
    """Receive the datagrams of one socket."""

    def __init__(
        self, core: SleeveCore, sockets: UdpSockets, descriptor: int, tap: int, size: int, *, merges: bool
    ) -> None:
        self.counters: Counter[str] = Counter()
        self.held_until = FAR
        """When to stop waiting for the rest of an incomplete frame batch."""
        self.relayed_at = 0.0
        """When `split` last accepted a relayed fragment of a frame batch."""
        self._core = core
        self._inboxes = core.inboxes
        self._sockets = sockets
        self._descriptor = descriptor
        self._tap = tap
        self._merges = merges
        self._buffers = ReceiveBuffers(size, sockets.name_bytes(descriptor))
        self._relay_forwarder = RelayForwarder(core, sockets, self._buffers, self.counters, self._open, self._fragment)
        self._held = 0
        """The number of fragments of an incomplete frame batch that occupy the first buffer slots."""
        self._plain = memoryview(bytearray(limits.MAX_UNIT))
        self._is_joined = False
        """Whether the kernel currently coalesces datagrams (UDP GRO)."""
        self._singles = 0
        self._misses = self._missed = 0

    def pump(self, now: float) -> None:
        """Receive queued datagrams, up to the burst limit."""
        if self._misses >= limits.LAYOUT_MISSES and not self._held:
            self._buffers.lay_out(self._missed)
            self._misses = 0
        for _ in range(limits.BURST):
            if not (self._pump_joined(now) if self._is_joined else self._pump_many(now)):
                return

    def flush_partial(self, now: float) -> None:
        """Move the fragments of incomplete frame batches to the reassembly buffer, which requests retransmissions."""
        self._relay_forwarder.flush_partial(now)
        buffers, held = self._buffers, self._held
        self._held, self.held_until = 0, FAR
        if not held:
            return
        _, total, _, receiver, counter = buffers.header(0)
        inbox = self._inboxes.get(receiver)
        if inbox is None:
            return
        for index in range(held):
            piece = bytes(buffers.payload[index * buffers.room : (index + 1) * buffers.room])
            inbox.reassembly.add(counter, total, index, piece, now)
        self._core.incomplete[receiver] = inbox

    # -- common case --------------------------------------------------------------------------------------------

    def _pump_many(self, now: float) -> bool:
        """Receive separate datagrams with `recvmmsg`; return whether more may be queued."""
        buffers, at = self._buffers, self._held
        room, size = buffers.room, buffers.size
        came = buffers.receive_many(self._descriptor, at)
        end = at + came
        has_room = came < buffers.batch_size and end < buffers.most
        if at and came:
            at = self._receive_fragments(0, end, now)
        while at < end:
            length = buffers.length(at)
            kind, total, index, receiver, counter = buffers.header(at)
            if kind != _FRAGMENT or index or not HEADER_BYTES < length <= size:
                run = self._relay_forwarder.run(at, end) if kind == _RELAYED else 0
                if not run or not self._relayed_run(at, run, buffers.length(at + run - 1), at, now):
                    self._receive_single(at, end, now)
                    run = 1
                at += run
            elif total == 1:
                offset = at * room
                sealed = buffers.payload[offset : offset + length - HEADER_BYTES]
                header = buffers.headers[at * HEADER_BYTES : (at + 1) * HEADER_BYTES]
                inbox = self._inboxes.get(receiver)
                if not self._open(inbox, counter, sealed, header, self._sockets.address(buffers.sender(at)), now):
                    if buffers.joined_size(at) < length:
                        # The kernel joined several small units of one size. This is too rare for an earlier check.
                        self._receive_single(at, end, now)
                    else:
                        self._note_forged(inbox, counter, now)
                at += 1
            else:
                at = self._receive_fragments(at, end, now)
        return not has_room

    def _receive_fragments(self, start: int, end: int, now: float) -> int:
        """Reassemble the frame batch whose fragments begin at buffer slot `start`; return the next slot index."""
        buffers, held = self._buffers, self._held
        have = min(buffers.header(start)[1], end - start)
        last = start + have - 1
        if (
            have > 0
            and buffers.are_full(max(start, held), last)
            and self._unit(start, have, buffers.length(last), last, now)
        ):
            return start + have
        if held and not start:
            self.flush_partial(now)
            return held
        self._receive_single(start, end, now)
        return start + 1

    def _pump_joined(self, now: float) -> bool:
        """Receive datagrams that GRO may have coalesced; return whether any were received."""
        buffers, held = self._buffers, self._held
        length, size = buffers.receive_joined(self._descriptor, held)
        if length < 0:
            return False
        if length <= HEADER_BYTES or size <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return True
        count = -(-length // size)
        self._singles = 0 if count > 1 else self._singles + 1
        if self._singles >= limits.SINGLES:
            self._is_joined, self._singles = False, 0
        fits, last = size == buffers.size or (count == 1 and length < buffers.size), length - (count - 1) * size
        if fits and (self._unit(0, held + count, last, 0, now) or self._relayed_run(held, count, last, 0, now)):
            return True
        arrived, sender = buffers.linear(held, length), buffers.sender(0)
        self.flush_partial(now)
        self.split(arrived, size, sender, now)
        return True

    def _relayed_run(self, first: int, count: int, last: int, named: int, now: float) -> bool:
        """Forward or decrypt consecutive relayed datagrams together; return False if they must be processed singly."""
        relay_forwarder = self._relay_forwarder
        if not relay_forwarder.take(first, count, last, named, now):
            return False
        if count > 1:
            self._misses = 0
        self.held_until = min(self.held_until, relay_forwarder.until) if self._held else relay_forwarder.until
        return True

    def _unit(self, start: int, have: int, last: int, named: int, now: float) -> bool:
        """Decrypt consecutive buffered fragments as one frame batch, or hold them until the rest of the batch arrives.

        Return False if the fragments must be processed singly. `named` is the index of the buffer slot that contains
        the source address.
        """
        buffers = self._buffers
        kind, total, index, receiver, counter = buffers.header(start)
        if kind != _FRAGMENT or index or have > total or (have < total and last != buffers.size):
            return False
        if have > 1 and buffers.header(start + have - 1) != (kind, total, have - 1, receiver, counter):
            return False
        if have < total:
            buffers.move(start, have)
            self._held, self.held_until = have, min(now + limits.NACK_TAIL_S, self._relay_forwarder.until)
            return True
        offset = start * buffers.room
        sealed = buffers.payload[offset : offset + (have - 1) * buffers.room + last - HEADER_BYTES]
        header = buffers.headers[start * HEADER_BYTES : (start + 1) * HEADER_BYTES]
        address = self._sockets.address(buffers.sender(named))
        if not self._open(self._inboxes.get(receiver), counter, sealed, header, address, now):
            return False
        self._held, self._misses, self.held_until = 0, 0, self._relay_forwarder.until
        return True

    def _open(
        self, inbox: Inbox | None, counter: int, sealed: Buffer, header: Buffer, address: Address, now: float
    ) -> bool:
        """Decrypt and deliver a frame batch. Return False only if authentication fails."""
        if inbox is None:
            self.counters["units of no session"] += 1
            return True
        session = inbox.session
        seen = session.seen
        before = seen.highest
        if counter <= before and not seen.is_new(counter):
            self.counters["units that came twice"] += 1
            return True
        length = len(sealed) - TAG_BYTES
        if not 0 < length <= limits.MAX_UNIT:
            self.counters["units of a wrong length"] += 1
            return True
        plain = self._plain[:length]
        try:
            session.opener.decrypt_into(_nonce(DATA, counter), sealed, header, plain)
        except InvalidTag:
            return False
        seen.mark(counter)
        inbox.peer.received += length
        self._core.unit_authenticated(inbox, counter, before, address, now)
        if inbox.recovery.gaps or inbox.reorder_buffer.waiting:
            inbox.reorder_buffer.hold(counter, bytes(plain), now, inbox.peer.probes.rtt_s or 0.0)
            self.release(inbox, now)
        else:
            self.deliver(plain)
        return True

    def open_unit(self, inbox: Inbox, header: bytes, sealed: bytes, sender: bytes, now: float) -> bool:
        """Decrypt and deliver a complete frame batch. Return False only if authentication fails."""
        return self._open(inbox, HEADER.unpack(header)[4], sealed, header, self._sockets.address(sender), now)

    def release(self, inbox: Inbox, now: float) -> None:
        """Deliver the frame batches that are now in order from the reorder buffer."""
        for unit in inbox.reorder_buffer.release(inbox.recovery.oldest_above(inbox.reorder_buffer.passed), now):
            self.deliver(memoryview(unit))

    def deliver(self, plain: memoryview) -> None:
        """Write the frames of a frame batch to the bridge."""
        length = len(plain)
        if length < RECORD_HEAD or _record_length(plain)[0] != length - RECORD_HEAD:
            self._deliver_several(plain)
            return
        try:
            os.write(self._tap, plain[RECORD_HEAD:])
        except OSError as exc:
            self.note_undelivered(exc.errno)

    def _deliver_several(self, unit: memoryview) -> None:
        frames = merged(unit) if self._merges else ((frame,) for frame in records(unit))
        try:
            for parts in frames:
                self._write(parts)
        except SleeveError as exc:
            self.counters[str(exc)] += 1

    def _write(self, parts: Sequence[Buffer]) -> None:
        try:
            os.writev(self._tap, parts)
        except OSError as exc:
            self.note_undelivered(exc.errno)

    def note_undelivered(self, error: int | None, count: int = 1) -> None:
        """Count frames that could not be written to the TAP device."""
        self.counters[f"frames not delivered: {os.strerror(error or 0)}"] += count

    # -- general case -------------------------------------------------------------------------------------------

    def _receive_single(self, at: int, end: int, now: float) -> None:
        """Check the length of one buffered datagram, and dispatch it. `end` is the number of filled slots."""
        buffers = self._buffers
        length, size = buffers.length(at), buffers.joined_size(at)
        if length <= HEADER_BYTES or size <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return
        if length > buffers.size:
            buffers.batch_size = limits.SPILLS
            if not buffers.is_whole(at, end):
                self.counters["datagrams in each other's way"] += 1
                return
            self._is_joined = size == buffers.size
        self.split(buffers.datagram(at), size, buffers.sender(at), now)

    def split(self, arrived: bytes, size: int, sender: bytes, now: float) -> None:
        """Split a GRO batch and dispatch each datagram. `sender` is the raw source sockaddr."""
        address = self._sockets.address(sender)
        for at in range(0, max(1, len(arrived)), size):
            datagram = arrived[at : at + size]
            if len(datagram) <= HEADER_BYTES:
                self.counters["datagrams too short"] += 1
                continue
            kind, total, index = datagram[:3]
            if kind == _RELAYED and len(datagram) > RELAY_BYTES + HEADER_BYTES:
                kind, total, index = datagram[RELAY_BYTES : RELAY_BYTES + 3]
            if kind == _FRAGMENT and index + 1 < total and len(datagram) != self._buffers.size:
                self._misses, self._missed = self._misses + 1, len(datagram)
            self._dispatch(datagram, address, now)

    def _dispatch(self, datagram: bytes, address: Address, now: float) -> None:
        if datagram[0] == _FRAGMENT:
            self._fragment(datagram, address, now)
        elif datagram[0] != _RELAYED:
            self._core.datagram(datagram, address, now)
        else:
            self._relayed(datagram, address, now)

    def _relayed(self, datagram: bytes, address: Address, now: float) -> None:
        taken = self._core.relaying.take(datagram, address)
        if taken is not None and datagram[RELAY_BYTES] == _FRAGMENT:
            self.relayed_at = now
        if isinstance(taken, SendDatagram):
            self._sockets.send(taken.datagram, taken.address)
        elif taken is not None:
            self._dispatch(*taken, now)

    def _fragment(self, datagram: bytes, address: Address, now: float) -> None:
        if len(datagram) <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return
        _, total, index, receiver, counter = HEADER.unpack_from(datagram)
        inbox = self._core.inboxes.get(receiver)
        if inbox is None:
            self.counters["units of no session"] += 1
            return
        sealed = self._reassemble(inbox, counter, total, index, datagram[HEADER_BYTES:], now)
        if sealed is not None and not self._open(
            inbox, counter, sealed, unit_header(receiver, counter, total), address, now
        ):
            self._note_forged(inbox, counter, now)

    def _reassemble(self, inbox: Inbox, counter: int, total: int, index: int, piece: bytes, now: float) -> bytes | None:
        if total == 1 and index == 0:
            return piece
        self._core.incomplete[inbox.session.local] = inbox
        return inbox.reassembly.add(counter, total, index, piece, now)

    def _note_forged(self, inbox: Inbox | None, counter: int, now: float) -> None:
        assert inbox is not None, "only a unit with a session can fail authentication"
        self.counters["units that do not authenticate"] += 1
        inbox.recovery.note_forged(counter, now)
