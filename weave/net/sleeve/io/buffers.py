"""Send buffers for encrypted frame batches, and zero-copy sending of their fragments.

    slot    headers  [h0][h1][h2]...            one array, 16 bytes each
            payload  [ c0 ][ c1 ][ c2 ]...      one array, the encrypted frame batch
            iovec    h0 c0 h1 c1 h2 c2 ...      prepared once for each datagram size

`h0` is the header of fragment 0, and `c0` is its ciphertext. One `sendmsg` with UDP_SEGMENT sends all fragments of a
frame batch. It is called through ctypes because Python's `sendmsg` would need a list of buffers for each datagram.
"""

import ctypes
from array import array
from struct import Struct

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.wire import HEADER_BYTES, RELAY_BYTES, Kind
from weave.system.datagrams import IOVEC_BYTES, MSG_DONTWAIT, Msghdr, libc

UDP_SEGMENT, UDP_GRO, SOL_UDP = 103, 104, 17
CONTROL_BYTES = 24
_SEGMENT = Struct("=QiiH6x")


_sendmsg = libc.sendmsg
_sendmsg.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_int]
_sendmsg.restype = ctypes.c_ssize_t
PAIR_WORDS = 4
"""The number of 64-bit iovec words per fragment: a pointer and a length each for header and payload."""
PAIR_BYTES = 8 * PAIR_WORDS


class Name:
    """A socket address in memory that the kernel can read."""

    __slots__ = ("at", "length", "raw")

    def __init__(self, raw: bytes) -> None:
        self.raw = ctypes.create_string_buffer(raw, len(raw))
        self.at = ctypes.addressof(self.raw)
        self.length = len(raw)


class Burst:
    """Sends the fragments of an encrypted frame batch, with as few system calls as possible."""

    __slots__ = ("_address", "_control", "_message", "_vectors")

    def __init__(self, vectors: int) -> None:
        self._vectors = vectors
        """Number of iovec entries for each fragment."""
        self._control = bytearray(CONTROL_BYTES)
        self._message = Msghdr()
        self._message.control = ctypes.addressof((ctypes.c_char * CONTROL_BYTES).from_buffer(self._control))
        self._address = ctypes.addressof(self._message)

    def send(self, descriptor: int, name: Name, iovec_at: int, count: int, size: int, length: int) -> int:
        """Send `length` bytes as fragments of `size` bytes; the last may be shorter. Return 0 or an error number."""
        message = self._message
        message.name, message.namelen = name.at, name.length
        _SEGMENT.pack_into(self._control, 0, 18, SOL_UDP, UDP_SEGMENT, size)
        if count <= limits.MAX_SEGMENTS and length <= limits.MAX_DATAGRAM:
            return self._send(descriptor, iovec_at, count)
        most = min(limits.MAX_SEGMENTS, limits.MAX_DATAGRAM // size)
        for first in range(0, count, most):
            at = iovec_at + first * self._vectors * IOVEC_BYTES
            if error := self._send(descriptor, at, min(most, count - first)):
                return error
        return 0

    def _send(self, descriptor: int, iovec_at: int, count: int) -> int:
        message = self._message
        message.iov, message.iovlen = iovec_at, self._vectors * count
        message.controllen = CONTROL_BYTES if count > 1 else 0
        return ctypes.get_errno() if _sendmsg(descriptor, self._address, MSG_DONTWAIT) < 0 else 0


class Area:
    """The send buffer for the fragments of one frame batch, with the iovec that describes them."""

    __slots__ = (
        "_burst",
        "_keep",
        "_laid_out",
        "_payload_bytes",
        "headers",
        "headers_at",
        "iovec",
        "iovec_at",
        "payload",
        "payload_at",
        "room",
        "size",
    )

    def __init__(self, size: int, payload_bytes: int) -> None:
        headers, payload = bytearray(limits.MAX_FRAGMENTS * HEADER_BYTES), bytearray(payload_bytes)
        self.headers, self.payload = memoryview(headers), memoryview(payload)
        iovec = (ctypes.c_uint64 * (PAIR_WORDS * limits.MAX_FRAGMENTS))()
        self._keep = [(ctypes.c_char * len(area)).from_buffer(area) for area in (headers, payload)]
        self.headers_at, self.payload_at = map(ctypes.addressof, self._keep)
        self._payload_bytes = payload_bytes
        self._burst = Burst(PAIR_BYTES // IOVEC_BYTES)
        self.iovec = memoryview(iovec).cast("B").cast("Q")
        """The iovec as 64-bit words; valid for the number of fragments that `lay_out_for` was called with."""
        self.iovec_at = ctypes.addressof(iovec)
        self.lay_out(size)

    def lay_out(self, size: int) -> None:
        """Set the datagram size, and invalidate the iovec."""
        self.size, self.room, self._laid_out = size, size - HEADER_BYTES, 0

    def lay_out_for(self, count: int) -> None:
        """Build the iovec entries for the first `count` fragments, if they do not exist yet."""
        if count <= self._laid_out:
            return
        words: list[int] = []
        for index in range(self._laid_out, count):
            at = min(index * self.room, self._payload_bytes)
            words += (
                self.headers_at + index * HEADER_BYTES,
                HEADER_BYTES,
                self.payload_at + at,
                min(self.room, self._payload_bytes - at),
            )
        first = self._laid_out * PAIR_WORDS
        self.iovec[first : first + len(words)] = array("Q", words)
        self._laid_out = count

    def send_places(self, descriptor: int, name: Name, first: int, count: int, last: int) -> int:
        """Send `count` fragments, starting at index `first`; return 0 or an errno."""
        end, before = first + count, (count - 1) * self.size
        word = end * PAIR_WORDS - 1
        self.iovec[word] = last
        try:
            return self._burst.send(
                descriptor, name, self.iovec_at + first * PAIR_BYTES, count, self.size, before + HEADER_BYTES + last
            )
        finally:
            self.iovec[word] = min(self.room, self._payload_bytes - (end - 1) * self.room)


class Slot(Area):
    """The buffer for one frame batch to send."""

    __slots__ = ("_counters", "_filled", "_firsts", "_receivers", "key", "length", "total")

    def __init__(self, size: int) -> None:
        super().__init__(size, limits.MAX_UNIT)
        words = self.headers.cast("I")
        self._firsts, self._receivers = words[0::4], words[1::4]
        self._counters = self.headers.cast("Q")[1::2]
        self._filled = 0, 0
        """The fragment count and the receiver index currently written in the headers."""
        self.key: tuple[int, int] | None = None
        """The receiver and counter of the stored frame batch."""
        self.length = 0
        self.total = 0

    def fill(self, receiver: int, counter: int, length: int, total: int) -> None:
        """Write the headers for an encrypted frame batch of `length` bytes."""
        self.lay_out_for(total)
        if self._filled != (total, receiver):
            self._filled = total, receiver
            self._firsts[:total] = _firsts(total)
            self._receivers[:total] = array("I", (receiver,)) * total
        self._counters[:total] = array("Q", (counter,)) * total
        self.length, self.total = length, total

    def send(self, descriptor: int, name: Name) -> int:
        """Send the frame batch as fragments; return 0 or an error number."""
        return self.send_places(descriptor, name, 0, self.total, self.length - (self.total - 1) * self.room)

    def fragment(self, index: int) -> bytes:
        """Return one fragment as a datagram."""
        at = index * self.room
        return bytes(self.headers[index * HEADER_BYTES : (index + 1) * HEADER_BYTES]) + bytes(
            self.payload[at : min(at + self.room, self.length)]
        )


_FIRSTS: dict[int, "array[int]"] = {}


def _firsts(total: int) -> "array[int]":
    """Return the first 32-bit header word of each fragment, which holds its type, count and index."""
    found = _FIRSTS.get(total)
    if found is None:
        found = _FIRSTS[total] = array("I", [Kind.DATA | total << 8 | index << 16 for index in range(total)])
    return found


_RELAY_WORDS = 6
"""The number of 64-bit iovec words per fragment: a pointer and a length each for relay header, header and payload."""


class RelaySend:
    """Sends an encrypted frame batch through a relay, with a relay header in front of each fragment.

        iovec    r h0 c0 r h1 c1 ...     r is shared and stored here; headers and payload are in the batch's `Slot`

    `r` is the relay header; `h0` and `c0` are the header and the ciphertext of fragment 0. All send buffers (slots)
    share this one iovec, which saves memory. Filling it takes 2 microseconds per batch.
    """

    def __init__(self) -> None:
        self._head = bytearray(RELAY_BYTES)
        iovec = (ctypes.c_uint64 * (_RELAY_WORDS * limits.MAX_FRAGMENTS))()
        self._iovec = memoryview(iovec).cast("B").cast("Q")
        self._iovec_at = ctypes.addressof(iovec)
        head_at = ctypes.addressof((ctypes.c_char * RELAY_BYTES).from_buffer(self._head))
        self._iovec[:] = array("Q", (head_at, RELAY_BYTES, 0, HEADER_BYTES, 0, 0)) * limits.MAX_FRAGMENTS
        self._burst = Burst(_RELAY_WORDS * 8 // IOVEC_BYTES)

    def send(self, slot: Slot, head: bytes, descriptor: int, name: Name) -> int:
        """Send the frame batch that `slot` stores, and prefix each fragment with `head`. Return 0 or an errno."""
        total, words, source = slot.total, self._iovec, slot.iovec
        end, source_end = total * _RELAY_WORDS, total * PAIR_WORDS
        self._head[:] = head
        words[2:end:_RELAY_WORDS] = source[0:source_end:PAIR_WORDS]
        words[4:end:_RELAY_WORDS] = source[2:source_end:PAIR_WORDS]
        words[5:end:_RELAY_WORDS] = source[3:source_end:PAIR_WORDS]
        words[end - 1] = slot.length - (total - 1) * slot.room
        return self._burst.send(
            descriptor,
            name,
            self._iovec_at,
            total,
            RELAY_BYTES + slot.size,
            slot.length + total * (RELAY_BYTES + HEADER_BYTES),
        )
