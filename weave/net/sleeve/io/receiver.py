"""Receive datagrams from one UDP socket and write their frames to the bridge. Hot path.

The fragments of a frame batch usually arrive in order, so the batch is decrypted in place. Only the first and the last
fragment header are checked, because a wrong fragment between them makes authentication fail. Out-of-order fragments,
fragments with an ECN mark, and batches that fail authentication go through `BatchReassembler` one fragment at a time.
"""

import os
from collections import Counter
from collections.abc import Sequence

from cryptography.exceptions import InvalidTag

from weave.net.sleeve import limits
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.effects import SendDatagram
from weave.net.sleeve.io.merging import coalesced_frames
from weave.net.sleeve.io.pktinfo import decode_local_ip
from weave.net.sleeve.io.receive_buffers import ReceiveBuffers
from weave.net.sleeve.io.relay_forwarder import RelayForwarder
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import SessionReceiveState
from weave.net.sleeve.protocol.ecn import apply_mark
from weave.net.sleeve.protocol.session import DATA, NONCE, batch_header
from weave.net.sleeve.protocol.wire import (
    HEADER,
    HEADER_BYTES,
    RECORD_HEAD,
    RECORD_LENGTH,
    RELAY_BYTES,
    TAG_BYTES,
    Address,
    DatagramType,
    SleeveError,
    frames_of,
)

Buffer = bytes | memoryview
NOT_ECT_DROPPED = "frames dropped: CE mark on a frame without ECN"
_FRAGMENT = int(DatagramType.DATA)
_RELAYED = int(DatagramType.RELAYED)
_record_length = RECORD_LENGTH.unpack_from
_nonce = NONCE.pack


class Receiver:
    """Receive the datagrams of one socket."""

    def __init__(
        self, core: SleeveCore, sockets: UdpSockets, descriptor: int, tap: int, size: int, *, supports_udp_gso: bool
    ) -> None:
        self.counters: Counter[str] = Counter()
        self.partial_batch_deadline = FAR
        """When to stop waiting for the rest of an incomplete frame batch."""
        self.last_relayed_fragment_at = 0.0
        """When `split_gro_batch` last accepted a relayed fragment of a frame batch."""
        self._core = core
        self._receive_states = core.receive_states
        self._sockets = sockets
        self._udp_socket_fd = descriptor
        self._tap_fd = tap
        self._tap_supports_udp_gso = supports_udp_gso
        self._buffers = ReceiveBuffers(size, sockets.sockaddr_length(descriptor))
        self._relay_forwarder = RelayForwarder(
            core, sockets, self._buffers, self.counters, self._decrypt_and_deliver, self._handle_fragment
        )
        self._buffered_fragment_count = 0
        """The number of fragments of an incomplete frame batch that occupy the first buffer slots."""
        self._buffered_fragment_source = b""
        """The raw sockaddr of their sender."""
        self._plaintext = memoryview(bytearray(limits.MAX_BATCH))
        self._uses_gro = False
        """Whether the kernel currently coalesces datagrams (UDP GRO)."""
        self._single_datagram_read_streak = 0
        self._unexpected_size_count = self._last_unexpected_datagram_size = 0

    def receive_datagrams(self, now: float) -> None:
        """Receive queued datagrams, up to the burst limit."""
        if self._unexpected_size_count >= limits.LAYOUT_MISSES and not self._buffered_fragment_count:
            self._buffers.set_datagram_size(self._last_unexpected_datagram_size)
            self._unexpected_size_count = 0
        for _ in range(limits.BURST):
            if not (self._receive_gro(now) if self._uses_gro else self._receive_mmsg(now)):
                return

    def flush_partial_batches(self, now: float) -> None:
        """Move the fragments of incomplete frame batches to the reassembly buffer, which requests retransmissions."""
        self._relay_forwarder.flush_partial_batches(now)
        buffers = self._buffers
        held = self._buffered_fragment_count
        self._buffered_fragment_count = 0
        self.partial_batch_deadline = FAR
        if not held:
            return
        _, total, _, receiver, counter = buffers.unpack_header(0)
        if receiver not in self._receive_states:
            return
        address = self._sockets.decode_address(self._buffered_fragment_source)
        for index in range(held):  # retransmitted fragments may complete their batch
            header = HEADER.pack(_FRAGMENT, total, index, receiver, counter)
            self._handle_fragment(
                header + buffers.payload[index * buffers.room : (index + 1) * buffers.room], address, now
            )

    # -- common case --------------------------------------------------------------------------------------------

    def _receive_mmsg(self, now: float) -> bool:
        """Receive separate datagrams with `recvmmsg`; return whether more may be queued."""
        buffers = self._buffers
        slot = self._buffered_fragment_count
        room = buffers.room
        size = buffers.size
        came = buffers.receive_mmsg(self._udp_socket_fd, slot)
        end = slot + came
        has_room = came < buffers.max_datagrams_per_read and end < buffers.max_datagram_count
        if came and buffers.has_ecn_mark(slot, end):
            self.flush_partial_batches(now)
            for marked_slot in range(slot, end):
                self._process_buffered_datagram(marked_slot, end, now)
            return not has_room
        if slot and came:
            slot = self._process_buffered_fragments(0, end, now)
        while slot < end:
            length = buffers.datagram_length(slot)
            kind, total, index, receiver, counter = buffers.unpack_header(slot)
            if kind != _FRAGMENT or index or not HEADER_BYTES < length <= size:
                run = self._relay_forwarder.relayed_burst_length(slot, end) if kind == _RELAYED else 0
                if not run or not self._handle_relayed_burst(
                    slot, run, buffers.datagram_length(slot + run - 1), slot, now
                ):
                    self._process_buffered_datagram(slot, end, now)
                    run = 1
                slot += run
            elif total == 1:
                offset = slot * room
                ciphertext = buffers.payload[offset : offset + length - HEADER_BYTES]
                header = buffers.headers[slot * HEADER_BYTES : (slot + 1) * HEADER_BYTES]
                receive_state = self._receive_states.get(receiver)
                if not self._decrypt_and_deliver(
                    receive_state,
                    counter,
                    ciphertext,
                    header,
                    self._sockets.decode_address(buffers.source_sockaddr(slot)),
                    now,
                ):
                    if buffers.gro_segment_size(slot) < length:
                        # The kernel joined several small units of one size. This is too rare for an earlier check.
                        self._process_buffered_datagram(slot, end, now)
                    else:
                        self._record_auth_failure(receive_state, counter, now)
                slot += 1
            else:
                slot = self._process_buffered_fragments(slot, end, now)
        return not has_room

    def _process_buffered_fragments(self, start: int, end: int, now: float) -> int:
        """Reassemble the frame batch whose fragments begin at buffer slot `start`; return the next slot index."""
        buffers = self._buffers
        held = self._buffered_fragment_count
        received_count = min(buffers.unpack_header(start)[1], end - start)
        last = start + received_count - 1
        if (
            received_count > 0
            and buffers.are_datagrams_full_size(max(start, held), last)
            and self._decrypt_buffered_batch(start, received_count, buffers.datagram_length(last), last, now)
        ):
            return start + received_count
        if held and not start:
            self.flush_partial_batches(now)
            return held
        self._process_buffered_datagram(start, end, now)
        return start + 1

    def _receive_gro(self, now: float) -> bool:
        """Receive datagrams that GRO may have coalesced; return whether any were received."""
        buffers = self._buffers
        held = self._buffered_fragment_count
        length, size = buffers.receive_gro(self._udp_socket_fd, held)
        if length < 0:
            return False
        if length <= HEADER_BYTES or size <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return True
        count = -(-length // size)
        self._single_datagram_read_streak = 0 if count > 1 else self._single_datagram_read_streak + 1
        if self._single_datagram_read_streak >= limits.SINGLES:
            self._uses_gro = False
            self._single_datagram_read_streak = 0
        ecn_mark = buffers.gro_ecn_mark()
        fits = not ecn_mark and (size == buffers.size or (count == 1 and length < buffers.size))
        last = length - (count - 1) * size
        if fits and (
            self._decrypt_buffered_batch(0, held + count, last, 0, now)
            or self._handle_relayed_burst(held, count, last, 0, now)
        ):
            return True
        arrived = buffers.contiguous_gro_data(held, length)
        sender = buffers.source_sockaddr(0)
        self.flush_partial_batches(now)
        self.split_gro_batch(arrived, size, sender, buffers.control_messages(0), now, ecn_mark)
        return True

    def _handle_relayed_burst(self, first: int, count: int, last_bytes: int, sender_index: int, now: float) -> bool:
        """Forward or decrypt consecutive relayed datagrams together; return False if they must be processed singly."""
        relay_forwarder = self._relay_forwarder
        if not relay_forwarder.forward_or_decrypt_burst(first, count, last_bytes, sender_index, now):
            return False
        if count > 1:
            self._unexpected_size_count = 0
        self.partial_batch_deadline = (
            min(self.partial_batch_deadline, relay_forwarder.partial_batch_deadline)
            if self._buffered_fragment_count
            else relay_forwarder.partial_batch_deadline
        )
        return True

    def _decrypt_buffered_batch(
        self, start: int, received_count: int, last_bytes: int, sender_index: int, now: float
    ) -> bool:
        """Decrypt consecutive buffered fragments as one frame batch, or hold them until the rest of the batch arrives.

        Return False if the fragments must be processed singly. `sender_index` is the index of the buffer slot that
        contains the source address.
        """
        buffers = self._buffers
        kind, total, index, receiver, counter = buffers.unpack_header(start)
        if (
            kind != _FRAGMENT
            or index
            or received_count > total
            or (received_count < total and last_bytes != buffers.size)
        ):
            return False
        if received_count > 1 and buffers.unpack_header(start + received_count - 1) != (
            kind,
            total,
            received_count - 1,
            receiver,
            counter,
        ):
            return False
        if received_count < total:
            buffers.move_datagrams_to_front(start, received_count)
            self._buffered_fragment_count = received_count
            self._buffered_fragment_source = buffers.source_sockaddr(sender_index)
            self.partial_batch_deadline = min(now + limits.NACK_TAIL_S, self._relay_forwarder.partial_batch_deadline)
            return True
        offset = start * buffers.room
        ciphertext = buffers.payload[offset : offset + (received_count - 1) * buffers.room + last_bytes - HEADER_BYTES]
        header = buffers.headers[start * HEADER_BYTES : (start + 1) * HEADER_BYTES]
        address = self._sockets.decode_address(buffers.source_sockaddr(sender_index))
        if not self._decrypt_and_deliver(self._receive_states.get(receiver), counter, ciphertext, header, address, now):
            return False
        self._buffered_fragment_count = 0
        self._unexpected_size_count = 0
        self.partial_batch_deadline = self._relay_forwarder.partial_batch_deadline
        return True

    def _decrypt_and_deliver(
        self,
        receive_state: SessionReceiveState | None,
        counter: int,
        ciphertext: Buffer,
        header: Buffer,
        address: Address,
        now: float,
        ecn_mark: int = 0,
    ) -> bool:
        """Decrypt and deliver a frame batch. Return False only if authentication fails."""
        if receive_state is None:
            self.counters["units of no session"] += 1
            return True
        session = receive_state.session
        seen = session.replay_window
        before = seen.highest_counter
        if counter <= before and not seen.is_new(counter):
            self.counters["units that came twice"] += 1
            return True
        length = len(ciphertext) - TAG_BYTES
        if not 0 < length <= limits.MAX_BATCH:
            self.counters["units of a wrong length"] += 1
            return True
        plain = self._plaintext[:length]
        try:
            session.decryptor.decrypt_into(_nonce(DATA, counter), ciphertext, header, plain)
        except InvalidTag:
            return False
        seen.mark_seen(counter)
        receive_state.peer.received_bytes += length
        self._core.on_batch_authenticated(receive_state, counter, before, address, now)
        if ecn_mark:
            plain = self.apply_ecn_mark(plain, ecn_mark)
        if receive_state.recovery.gaps or receive_state.reorder_buffer.waiting_batches:
            receive_state.reorder_buffer.add(counter, bytes(plain), now, receive_state.peer.probe_stats.rtt_s or 0.0)
            self.deliver_in_order_batches(receive_state, now)
        else:
            self.deliver_batch(plain)
        return True

    def decrypt_batch(
        self,
        receive_state: SessionReceiveState,
        header: bytes,
        ciphertext: bytes,
        sender: bytes,
        now: float,
        ecn_mark: int,
    ) -> bool:
        """Decrypt and deliver a complete frame batch. Return False only if authentication fails."""
        return self._decrypt_and_deliver(
            receive_state,
            HEADER.unpack(header)[4],
            ciphertext,
            header,
            self._sockets.decode_address(sender),
            now,
            ecn_mark,
        )

    def apply_ecn_mark(self, plaintext: memoryview, ecn_mark: int) -> memoryview:
        """Return a frame batch with the outer header's ECN mark applied; count the frames that this drops."""
        marked, dropped = apply_mark(plaintext, ecn_mark)
        if dropped:
            self.counters[NOT_ECT_DROPPED] += dropped
        return memoryview(marked)

    def deliver_in_order_batches(self, receive_state: SessionReceiveState, now: float) -> None:
        """Deliver the frame batches that are now in order from the reorder buffer."""
        for batch in receive_state.reorder_buffer.pop_deliverable_batches(
            receive_state.recovery.first_missing_counter_after(receive_state.reorder_buffer.gaps_skipped_up_to_counter),
            now,
        ):
            self.deliver_batch(memoryview(batch))

    def deliver_batch(self, plaintext: memoryview) -> None:
        """Write the frames of a frame batch to the bridge."""
        length = len(plaintext)
        if length < RECORD_HEAD or _record_length(plaintext)[0] != length - RECORD_HEAD:
            self._deliver_frames(plaintext)
            return
        try:
            os.write(self._tap_fd, plaintext[RECORD_HEAD:])
        except OSError as exc:
            self.count_undelivered_frames(exc.errno)

    def _deliver_frames(self, batch: memoryview) -> None:
        frames = coalesced_frames(batch) if self._tap_supports_udp_gso else ((frame,) for frame in frames_of(batch))
        try:
            for parts in frames:
                self._write_to_tap(parts)
        except SleeveError as exc:
            self.counters[str(exc)] += 1

    def _write_to_tap(self, parts: Sequence[Buffer]) -> None:
        try:
            os.writev(self._tap_fd, parts)
        except OSError as exc:
            self.count_undelivered_frames(exc.errno)

    def count_undelivered_frames(self, error: int | None, count: int = 1) -> None:
        """Count frames that could not be written to the TAP device."""
        self.counters[f"frames not delivered: {os.strerror(error or 0)}"] += count

    # -- general case -------------------------------------------------------------------------------------------

    def _process_buffered_datagram(self, slot: int, end: int, now: float) -> None:
        """Check the length of one buffered datagram, and dispatch it. `end` is the number of filled slots."""
        buffers = self._buffers
        length = buffers.datagram_length(slot)
        size = buffers.gro_segment_size(slot)
        if length <= HEADER_BYTES or size <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return
        if length > buffers.size:
            buffers.max_datagrams_per_read = limits.SPILLS
            if not buffers.is_oversized_datagram_intact(slot, end):
                self.counters["datagrams in each other's way"] += 1
                return
            self._uses_gro = size == buffers.size
        self.split_gro_batch(
            buffers.datagram(slot),
            size,
            buffers.source_sockaddr(slot),
            buffers.control_messages(slot),
            now,
            buffers.ecn_mark(slot),
        )

    def split_gro_batch(
        self, gro_batch: bytes, size: int, sender: bytes, control: bytes, now: float, ecn_mark: int
    ) -> None:
        """Split a GRO batch and dispatch each datagram. `sender` and `control` are the raw sockaddr and cmsgs."""
        address = self._sockets.decode_address(sender)
        for slot in range(0, max(1, len(gro_batch)), size):
            datagram = gro_batch[slot : slot + size]
            if len(datagram) <= HEADER_BYTES:
                self.counters["datagrams too short"] += 1
                continue
            kind, total, index = datagram[:3]
            if kind == _RELAYED and len(datagram) > RELAY_BYTES + HEADER_BYTES:
                kind, total, index = datagram[RELAY_BYTES : RELAY_BYTES + 3]
            if kind == _FRAGMENT and index + 1 < total and len(datagram) != self._buffers.size:
                self._unexpected_size_count = self._unexpected_size_count + 1
                self._last_unexpected_datagram_size = len(datagram)
            is_authentic_control = self._dispatch_datagram(datagram, address, now, ecn_mark)
            if is_authentic_control and (local_ip := decode_local_ip(control)) is not None:
                self._sockets.set_source(address, local_ip, now)

    def _dispatch_datagram(self, datagram: bytes, address: Address, now: float, ecn_mark: int = 0) -> bool:
        """Process one datagram; return whether it is an authentic handshake or control datagram from `address`."""
        if datagram[0] == _FRAGMENT:
            self._handle_fragment(datagram, address, now, ecn_mark)
        elif datagram[0] == _RELAYED:
            self._handle_relayed(datagram, address, now)
        else:
            return self._core.handle_datagram(datagram, address, now)
        return False

    def _handle_relayed(self, datagram: bytes, address: Address, now: float) -> None:
        taken = self._core.relay_router.unwrap_or_forward_datagram(datagram, address)
        if taken is not None and datagram[RELAY_BYTES] == _FRAGMENT:
            self.last_relayed_fragment_at = now
        if isinstance(taken, SendDatagram):
            self._sockets.send(taken.datagram, taken.address)
        elif taken is not None:
            self._dispatch_datagram(*taken, now)

    def _handle_fragment(self, datagram: bytes, address: Address, now: float, ecn_mark: int = 0) -> None:
        if len(datagram) <= HEADER_BYTES:
            self.counters["datagrams too short"] += 1
            return
        _, total, index, receiver, counter = HEADER.unpack_from(datagram)
        receive_state = self._core.receive_states.get(receiver)
        if receive_state is None:
            self.counters["units of no session"] += 1
            return
        ciphertext: bytes | None = datagram[HEADER_BYTES:]
        if total != 1 or index:
            self._core.sessions_with_missing_data[receiver] = receive_state
            reassembly = receive_state.reassembly
            ecn_mark |= reassembly.ecn_mark_of(counter)
            dropped_before = reassembly.dropped_fragments_and_batches
            ciphertext = reassembly.add(counter, total, index, datagram[HEADER_BYTES:], now, ecn_mark)
            if dropped := reassembly.dropped_fragments_and_batches - dropped_before:
                self.counters["fragments and batches dropped in reassembly"] += dropped
        if ciphertext is not None and not self._decrypt_and_deliver(
            receive_state, counter, ciphertext, batch_header(receiver, counter, total), address, now, ecn_mark
        ):
            self._record_auth_failure(receive_state, counter, now)

    def _record_auth_failure(self, receive_state: SessionReceiveState | None, counter: int, now: float) -> None:
        assert receive_state is not None, "only a unit with a session can fail authentication"
        self.counters["units that do not authenticate"] += 1
        receive_state.recovery.record_auth_failure(counter, now)
