"""Processes relayed datagrams in bursts: forwards transit traffic, and decrypts traffic for this host. Hot path.

    headers  [ a ][ a ]...              a: the first 16 bytes of each relay header
    payload  [ b h0 c0 ][ b h1 c1 ]...  b: the relay header's last 4 bytes; h, c: a fragment's header and ciphertext

Datagrams from one sender with the same relay header are checked, forwarded and reassembled together. All other
datagrams are left untouched for the caller, which handles them one by one.
"""

import errno
import os
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass

from weave.net.sleeve import limits
from weave.net.sleeve.core import SleeveCore
from weave.net.sleeve.io.receive_buffers import ReceiveBuffers
from weave.net.sleeve.io.udp import UdpSockets
from weave.net.sleeve.path_quality import FAR
from weave.net.sleeve.peer import SessionReceiveState
from weave.net.sleeve.protocol.session import batch_header
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, RELAY_BYTES, Address, DatagramType, relay_name_of

_FRAGMENT = int(DatagramType.DATA)
_RELAYED = int(DatagramType.RELAYED)
_BOTH_BYTES = RELAY_BYTES + HEADER_BYTES
_REST = RELAY_BYTES - HEADER_BYTES
"""The part of the relay header that is stored before the fragment in the payload."""
_HOPS = 1
_ZEROS = slice(2, 4)
_header = HEADER.unpack_from
Open = Callable[[SessionReceiveState | None, int, bytes, bytes, Address, float], bool]
"""Decrypts a frame batch (session, counter, ciphertext, header, source, time); returns True if authentic."""


@dataclass(frozen=True, slots=True)
class _PartialRelayedBatch:
    """The fragments received so far of an incomplete frame batch."""

    session_index: int
    batch_counter: int
    fragment_count: int
    received_count: int
    fragment_size: int
    """The size of a fragment without its header."""
    source_address: Address
    ciphertext: bytes


class RelayForwarder:
    """Forwards or decrypts the relayed datagrams that one socket receives."""

    def __init__(
        self,
        core: SleeveCore,
        sockets: UdpSockets,
        buffers: ReceiveBuffers,
        counters: Counter[str],
        decrypt_batch: Open,
        fragment: Callable[[bytes, Address, float], None],
    ) -> None:
        self.partial_batch_deadline = FAR
        """When to stop waiting for the rest of an incomplete frame batch."""
        self._core = core
        self._sockets = sockets
        self._buffers = buffers
        self._counters = counters
        self._decrypt_batch = decrypt_batch
        self._handle_fragment = fragment
        self._partial_batch: _PartialRelayedBatch | None = None
        self._payload_view_stride_bytes = 0
        self._payload_views: list[memoryview] = []
        """The payload of a full fragment in each buffer slot, for the prepared datagram size."""

    def relayed_burst_length(self, slot: int, end: int) -> int:
        """Return how many relayed datagrams, from buffer slot `slot` on, can be forwarded or decrypted together.

        The result is 0 if the caller must handle the datagram in slot `slot` itself.
        """
        buffers = self._buffers
        size = self._buffers.size
        length = buffers.datagram_length(slot)
        if length > size or buffers.gro_segment_size(slot) != length:
            return 0
        kind, total, index, _, _ = self._unpack_inner_header(slot) if length > _BOTH_BYTES else (_RELAYED, 0, 0, 0, 0)
        if kind != _FRAGMENT or index + 1 >= total:
            return 1
        if length < size:
            return 0  # a full datagram of another size than prepared
        count = min(total - index, end - slot)
        return count if buffers.are_consecutive_fragments(slot, count) else 1

    def forward_or_decrypt_burst(self, first: int, count: int, last_bytes: int, sender_index: int, now: float) -> bool:
        """Forward or decrypt consecutive relayed datagrams together; return False if they must be processed singly.

        `sender_index` is the index of the buffer slot that contains the datagrams' source address.
        """
        buffers = self._buffers
        if last_bytes <= RELAY_BYTES or buffers.headers[first * HEADER_BYTES] != _RELAYED:
            return False
        relay_header = self._common_relay_header(first, count)
        if relay_header is None:
            return False
        where = self._core.relay_router.next_hop(
            relay_header, self._sockets.decode_address(buffers.source_sockaddr(sender_index)), count
        )
        if where is None:
            return True
        if relay_name_of(where) is None:
            return self._forward(first, count, last_bytes, relay_header[_HOPS], where)
        return self._reassemble(first, count, last_bytes, where, now)

    def flush_partial_batches(self, now: float) -> None:
        """Move the fragments of an incomplete frame batch to the reassembly buffer, which requests retransmissions."""
        partial = self._partial_batch
        self._partial_batch = None
        self.partial_batch_deadline = FAR
        if partial is None:
            return
        for index in range(partial.received_count):
            header = HEADER.pack(_FRAGMENT, partial.fragment_count, index, partial.session_index, partial.batch_counter)
            self._handle_fragment(
                header + partial.ciphertext[index * partial.fragment_size : (index + 1) * partial.fragment_size],
                partial.source_address,
                now,
            )

    def _common_relay_header(self, first: int, count: int) -> bytes | None:
        """Return the relay header and inner datagram type of `count` buffered datagrams; None unless all are equal.

        Also return None if a reserved byte is set, so that unknown formats are not forwarded.
        """
        buffers = self._buffers
        room = self._buffers.room
        offset = first * room
        end = (first + count - 1) * room
        heads = bytes(buffers.headers[first * HEADER_BYTES : (first + count) * HEADER_BYTES])
        relay_header = heads[:HEADER_BYTES]
        rest = bytes(buffers.payload[offset : offset + _REST + 1])
        if count > 1:
            if heads != relay_header * count:
                return None
            for slot in range(_REST + 1):
                if bytes(buffers.payload[offset + slot : end + slot + 1 : room]) != rest[slot : slot + 1] * count:
                    return None
        return None if relay_header[_ZEROS] != b"\0\0" else relay_header + rest

    def _forward(self, first: int, count: int, last_bytes: int, hops: int, next_hop: Address) -> bool:
        buffers = self._buffers
        destination = self._sockets.destination_cache.get(next_hop) or self._sockets.destination_for(next_hop)
        if destination is None:
            return True
        hops_left = buffers.headers[first * HEADER_BYTES + _HOPS : (first + count) * HEADER_BYTES : HEADER_BYTES]
        hops_left[:] = bytes((hops - 1,)) * count
        error = buffers.send_fragments(
            destination.descriptor, destination.socket_address, first, count, last_bytes - HEADER_BYTES
        )
        if not error:
            return True
        if error == errno.EAGAIN:
            # the socket buffer is full, so sending singly would fail, too
            self._counters[f"relayed datagrams not sent: {os.strerror(error)}"] += count
            return True
        hops_left[:] = bytes((hops,)) * count
        return False

    def _reassemble(self, first: int, count: int, last_bytes: int, address: Address, now: float) -> bool:
        buffers = self._buffers
        partial = self._partial_batch
        kind, total, index, receiver, counter = (
            self._unpack_inner_header(first) if last_bytes > _BOTH_BYTES else (0, 0, 0, 0, 0)
        )
        received_count = index + count
        size = buffers.size - _BOTH_BYTES
        if (
            kind != _FRAGMENT
            or received_count > min(total, limits.MAX_FRAGMENTS)
            or (received_count < total and last_bytes != buffers.size)
        ):
            return False
        if count > 1 and self._unpack_inner_header(first + count - 1) != (
            kind,
            total,
            received_count - 1,
            receiver,
            counter,
        ):
            return False
        pieces = self._fragment_payloads(first, count, last_bytes)
        if index:
            if partial is None or (
                partial.session_index,
                partial.batch_counter,
                partial.fragment_count,
                partial.received_count,
                partial.fragment_size,
                partial.source_address,
            ) != (receiver, counter, total, index, size, address):
                return False
            pieces.insert(0, partial.ciphertext)
        elif partial is not None:
            self.flush_partial_batches(now)
        ciphertext = b"".join(pieces)
        if received_count < total:
            self._partial_batch = _PartialRelayedBatch(
                receiver, counter, total, received_count, size, address, ciphertext
            )
            self.partial_batch_deadline = now + limits.NACK_TAIL_S
            return True
        header = batch_header(receiver, counter, total)
        if not self._decrypt_batch(self._core.receive_states.get(receiver), counter, ciphertext, header, address, now):
            self.flush_partial_batches(now)
            return False
        if index:
            self._partial_batch = None
            self.partial_batch_deadline = FAR
        return True

    def _unpack_inner_header(self, slot: int) -> tuple[int, int, int, int, int]:
        return _header(self._buffers.payload, slot * self._buffers.room + _REST)

    def _fragment_payloads(self, first: int, count: int, last_bytes: int) -> list[memoryview | bytes]:
        """Return the payload of each fragment."""
        payload = self._buffers.payload
        room = self._buffers.room
        max_payload = self._buffers.max_datagram_count
        if self._payload_view_stride_bytes != room:
            self._payload_view_stride_bytes = room
            self._payload_views = [
                payload[slot + RELAY_BYTES : slot + room] for slot in range(0, max_payload * room, room)
            ]
        pieces: list[memoryview | bytes] = [*self._payload_views[first : first + count - 1]]
        slot = (first + count - 1) * room + RELAY_BYTES
        pieces.append(payload[slot : slot + last_bytes - _BOTH_BYTES])
        return pieces
