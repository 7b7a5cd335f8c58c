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
from weave.net.sleeve.peer import Inbox
from weave.net.sleeve.protocol.session import unit_header
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES, RELAY_BYTES, Address, Kind, relay_of

_FRAGMENT, _RELAYED = int(Kind.DATA), int(Kind.RELAYED)
_BOTH_BYTES = RELAY_BYTES + HEADER_BYTES
_REST = RELAY_BYTES - HEADER_BYTES
"""The part of the relay header that is stored before the fragment in the payload."""
_HOPS, _ZEROS = 1, slice(2, 4)
_header = HEADER.unpack_from
Open = Callable[[Inbox | None, int, bytes, bytes, Address, float], bool]
"""Decrypts a frame batch (session, counter, ciphertext, header, source, time); returns True if authentic."""


@dataclass(frozen=True, slots=True)
class _PartialUnit:
    """The fragments received so far of an incomplete frame batch."""

    receiver: int
    counter: int
    total: int
    have: int
    size: int
    """The size of a fragment without its header."""
    address: Address
    sealed: bytes


class RelayForwarder:
    """Forwards or decrypts the relayed datagrams that one socket receives."""

    def __init__(
        self,
        core: SleeveCore,
        sockets: UdpSockets,
        buffers: ReceiveBuffers,
        counters: Counter[str],
        open_unit: Open,
        fragment: Callable[[bytes, Address, float], None],
    ) -> None:
        self.until = FAR
        """When to stop waiting for the rest of an incomplete frame batch."""
        self._core = core
        self._sockets = sockets
        self._buffers = buffers
        self._counters = counters
        self._open = open_unit
        self._fragment = fragment
        self._partial: _PartialUnit | None = None
        self._laid_out = 0
        self._full: list[memoryview] = []
        """The payload of a full fragment in each buffer slot, for the prepared datagram size."""

    def run(self, at: int, end: int) -> int:
        """Return how many relayed datagrams, from buffer slot `at` on, can be forwarded or decrypted together.

        The result is 0 if the caller must handle the datagram in slot `at` itself.
        """
        buffers, size = self._buffers, self._buffers.size
        length = buffers.length(at)
        if length > size or buffers.joined_size(at) != length:
            return 0
        kind, total, index, _, _ = self._inner(at) if length > _BOTH_BYTES else (_RELAYED, 0, 0, 0, 0)
        if kind != _FRAGMENT or index + 1 >= total:
            return 1
        if length < size:
            return 0  # a full datagram of another size than prepared
        count = min(total - index, end - at)
        return count if buffers.are_one_run(at, count) else 1

    def take(self, first: int, count: int, last: int, named: int, now: float) -> bool:
        """Forward or decrypt consecutive relayed datagrams together; return False if they must be processed singly.

        `named` is the index of the buffer slot that contains the datagrams' source address.
        """
        buffers = self._buffers
        if last <= RELAY_BYTES or buffers.headers[first * HEADER_BYTES] != _RELAYED:
            return False
        head = self._common_head(first, count)
        if head is None:
            return False
        where = self._core.relaying.route(head, self._sockets.address(buffers.sender(named)), count)
        if where is None:
            return True
        if relay_of(where) is None:
            return self._forward(first, count, last, head[_HOPS], where)
        return self._reassemble(first, count, last, where, now)

    def flush_partial(self, now: float) -> None:
        """Move the fragments of an incomplete frame batch to the reassembly buffer, which requests retransmissions."""
        partial, self._partial, self.until = self._partial, None, FAR
        if partial is None:
            return
        for index in range(partial.have):
            header = HEADER.pack(_FRAGMENT, partial.total, index, partial.receiver, partial.counter)
            self._fragment(
                header + partial.sealed[index * partial.size : (index + 1) * partial.size], partial.address, now
            )

    def _common_head(self, first: int, count: int) -> bytes | None:
        """Return the relay header and inner datagram type of `count` buffered datagrams; None unless all are equal.

        Also return None if a reserved byte is set, so that unknown formats are not forwarded.
        """
        buffers, room = self._buffers, self._buffers.room
        offset, end = first * room, (first + count - 1) * room
        heads = bytes(buffers.headers[first * HEADER_BYTES : (first + count) * HEADER_BYTES])
        head, rest = heads[:HEADER_BYTES], bytes(buffers.payload[offset : offset + _REST + 1])
        if count > 1:
            if heads != head * count:
                return None
            for at in range(_REST + 1):
                if bytes(buffers.payload[offset + at : end + at + 1 : room]) != rest[at : at + 1] * count:
                    return None
        return None if head[_ZEROS] != b"\0\0" else head + rest

    def _forward(self, first: int, count: int, last: int, hops: int, where: Address) -> bool:
        buffers = self._buffers
        destination = self._sockets.destinations.get(where) or self._sockets.destination(where)
        if destination is None:
            return True
        hops_left = buffers.headers[first * HEADER_BYTES + _HOPS : (first + count) * HEADER_BYTES : HEADER_BYTES]
        hops_left[:] = bytes((hops - 1,)) * count
        error = buffers.send_places(destination.descriptor, destination.name, first, count, last - HEADER_BYTES)
        if not error:
            return True
        if error == errno.EAGAIN:
            # the socket buffer is full, so sending singly would fail, too
            self._counters[f"relayed datagrams not sent: {os.strerror(error)}"] += count
            return True
        hops_left[:] = bytes((hops,)) * count
        return False

    def _reassemble(self, first: int, count: int, last: int, address: Address, now: float) -> bool:
        buffers, partial = self._buffers, self._partial
        kind, total, index, receiver, counter = self._inner(first) if last > _BOTH_BYTES else (0, 0, 0, 0, 0)
        have, size = index + count, buffers.size - _BOTH_BYTES
        if kind != _FRAGMENT or have > min(total, limits.MAX_FRAGMENTS) or (have < total and last != buffers.size):
            return False
        if count > 1 and self._inner(first + count - 1) != (kind, total, have - 1, receiver, counter):
            return False
        pieces = self._pieces(first, count, last)
        if index:
            if partial is None or (
                partial.receiver,
                partial.counter,
                partial.total,
                partial.have,
                partial.size,
                partial.address,
            ) != (receiver, counter, total, index, size, address):
                return False
            pieces.insert(0, partial.sealed)
        elif partial is not None:
            self.flush_partial(now)
        sealed = b"".join(pieces)
        if have < total:
            self._partial = _PartialUnit(receiver, counter, total, have, size, address, sealed)
            self.until = now + limits.NACK_TAIL_S
            return True
        header = unit_header(receiver, counter, total)
        if not self._open(self._core.inboxes.get(receiver), counter, sealed, header, address, now):
            self.flush_partial(now)
            return False
        if index:
            self._partial, self.until = None, FAR
        return True

    def _inner(self, at: int) -> tuple[int, int, int, int, int]:
        return _header(self._buffers.payload, at * self._buffers.room + _REST)

    def _pieces(self, first: int, count: int, last: int) -> list[memoryview | bytes]:
        """Return the payload of each fragment."""
        payload, room, most = self._buffers.payload, self._buffers.room, self._buffers.most
        if self._laid_out != room:
            self._laid_out = room
            self._full = [payload[at + RELAY_BYTES : at + room] for at in range(0, most * room, room)]
        pieces: list[memoryview | bytes] = [*self._full[first : first + count - 1]]
        at = (first + count - 1) * room + RELAY_BYTES
        pieces.append(payload[at : at + last - _BOTH_BYTES])
        return pieces
