"""Send buffers for encrypted frame batches, and zero-copy sending of their fragments.

    slot    headers  [h0][h1][h2]...            one array, 16 bytes each
            payload  [ c0 ][ c1 ][ c2 ]...      one array, the encrypted frame batch
            iovec    h0 c0 h1 c1 h2 c2 ...      prepared once for each datagram size

`h0` is the header of fragment 0, and `c0` is its ciphertext. One `sendmsg` with UDP_SEGMENT sends all fragments of a
frame batch. It is called through ctypes because Python's `sendmsg` would need a list of buffers for each datagram.

A virtual link such as a veth pair does not segment that GSO packet. A firewall rule that matches the packet length
behind such a link drops all fragments together, which path MTU discovery does not detect; the link's MTU does work.
"""

import ctypes
from array import array
from struct import Struct

from weave.net.sleeve import limits
from weave.net.sleeve.io.pktinfo import CONTROL_BYTES
from weave.net.sleeve.protocol.wire import HEADER_BYTES, RELAY_BYTES, DatagramType
from weave.system.linux.datagrams import IOVEC_BYTES, MSG_DONTWAIT, Msghdr, libc

UDP_SEGMENT = 103
UDP_GRO = 104
SOL_UDP = 17
_SEGMENT = Struct("=QiiH6x")
_SEGMENT_BYTES = _SEGMENT.size


_sendmsg = libc.sendmsg
_sendmsg.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_int]
_sendmsg.restype = ctypes.c_ssize_t
PAIR_WORDS = 4
"""The number of 64-bit iovec words per fragment: a pointer and a length each for header and payload."""
PAIR_BYTES = 8 * PAIR_WORDS


class SocketAddress:
    """A socket address in memory that the kernel can read."""

    __slots__ = ("control", "length", "pktinfo", "pointer", "raw")

    def __init__(self, raw: bytes, pktinfo: bytes = b"", tos: bytes = b"") -> None:
        self.pktinfo = pktinfo
        """The control message with the source IP of datagrams to this address; empty if routing chooses the source."""
        self.control = pktinfo + tos
        """The control messages of each send: `pktinfo`, and the control message with the ECN field."""
        self.raw = ctypes.create_string_buffer(raw, len(raw))
        self.pointer = ctypes.addressof(self.raw)
        self.length = len(raw)


class GsoSender:
    """Sends the fragments of an encrypted frame batch, with as few system calls as possible."""

    __slots__ = ("_cmsg_buffer", "_iovecs_per_fragment", "_msghdr", "_msghdr_pointer")

    def __init__(self, vectors: int) -> None:
        self._iovecs_per_fragment = vectors
        """Number of iovec entries for each fragment."""
        self._cmsg_buffer = bytearray(CONTROL_BYTES)
        self._msghdr = Msghdr()
        self._msghdr.control = ctypes.addressof((ctypes.c_char * CONTROL_BYTES).from_buffer(self._cmsg_buffer))
        self._msghdr_pointer = ctypes.addressof(self._msghdr)

    def send(
        self, descriptor: int, socket_address: SocketAddress, iovec_pointer: int, count: int, size: int, length: int
    ) -> int:
        """Send `length` bytes as fragments of `size` bytes; the last may be shorter. Return 0 or an error number."""
        message = self._msghdr
        message.name = socket_address.pointer
        message.namelen = socket_address.length
        offset = len(socket_address.control)
        if offset:
            self._cmsg_buffer[:offset] = socket_address.control
        _SEGMENT.pack_into(self._cmsg_buffer, offset, 18, SOL_UDP, UDP_SEGMENT, size)
        if count <= limits.MAX_SEGMENTS and length <= limits.MAX_DATAGRAM:
            return self._send(descriptor, iovec_pointer, count, offset)
        max_payload = min(limits.MAX_SEGMENTS, limits.MAX_DATAGRAM // size)
        for first in range(0, count, max_payload):
            pointer = iovec_pointer + first * self._iovecs_per_fragment * IOVEC_BYTES
            if error := self._send(descriptor, pointer, min(max_payload, count - first), offset):
                return error
        return 0

    def _send(self, descriptor: int, iovec_pointer: int, count: int, control_bytes: int) -> int:
        message = self._msghdr
        message.iov = iovec_pointer
        message.iovlen = self._iovecs_per_fragment * count
        message.controllen = control_bytes + _SEGMENT_BYTES if count > 1 else control_bytes
        return ctypes.get_errno() if _sendmsg(descriptor, self._msghdr_pointer, MSG_DONTWAIT) < 0 else 0


class FragmentBuffer:
    """The send buffer for the fragments of one frame batch, with the iovec that describes them."""

    __slots__ = (
        "_gso_sender",
        "_laid_out",
        "_payload_capacity_bytes",
        "_pinned_buffers",
        "headers",
        "headers_pointer",
        "iovec",
        "iovec_pointer",
        "payload",
        "payload_pointer",
        "room",
        "size",
    )

    def __init__(self, size: int, payload_bytes: int) -> None:
        headers = bytearray(limits.MAX_FRAGMENTS * HEADER_BYTES)
        payload = bytearray(payload_bytes)
        self.headers = memoryview(headers)
        self.payload = memoryview(payload)
        iovec = (ctypes.c_uint64 * (PAIR_WORDS * limits.MAX_FRAGMENTS))()
        self._pinned_buffers = [(ctypes.c_char * len(area)).from_buffer(area) for area in (headers, payload)]
        self.headers_pointer, self.payload_pointer = map(ctypes.addressof, self._pinned_buffers)
        self._payload_capacity_bytes = payload_bytes
        self._gso_sender = GsoSender(PAIR_BYTES // IOVEC_BYTES)
        self.iovec = memoryview(iovec).cast("B").cast("Q")
        """The iovec as 64-bit words; valid for the number of fragments that `build_iovec` was called with."""
        self.iovec_pointer = ctypes.addressof(iovec)
        self.set_datagram_size(size)

    def set_datagram_size(self, size: int) -> None:
        """Set the datagram size, and invalidate the iovec."""
        self.size = size
        self.room = size - HEADER_BYTES
        self._laid_out = 0

    def build_iovec(self, count: int) -> None:
        """Build the iovec entries for the first `count` fragments, if they do not exist yet."""
        if count <= self._laid_out:
            return
        words: list[int] = []
        for index in range(self._laid_out, count):
            pointer = min(index * self.room, self._payload_capacity_bytes)
            words += (
                self.headers_pointer + index * HEADER_BYTES,
                HEADER_BYTES,
                self.payload_pointer + pointer,
                min(self.room, self._payload_capacity_bytes - pointer),
            )
        first = self._laid_out * PAIR_WORDS
        self.iovec[first : first + len(words)] = array("Q", words)
        self._laid_out = count

    def send_fragments(
        self, descriptor: int, socket_address: SocketAddress, first: int, count: int, last_bytes: int
    ) -> int:
        """Send `count` fragments, starting at index `first`; return 0 or an errno."""
        end = first + count
        before = (count - 1) * self.size
        word = end * PAIR_WORDS - 1
        self.iovec[word] = last_bytes
        try:
            return self._gso_sender.send(
                descriptor,
                socket_address,
                self.iovec_pointer + first * PAIR_BYTES,
                count,
                self.size,
                before + HEADER_BYTES + last_bytes,
            )
        finally:
            self.iovec[word] = min(self.room, self._payload_capacity_bytes - (end - 1) * self.room)


class BatchSendBuffer(FragmentBuffer):
    """The buffer for one frame batch to send."""

    __slots__ = (
        "_header_batch_counters",
        "_header_first_words",
        "_header_session_indexes",
        "_header_total_and_session",
        "ciphertext_length",
        "fragment_count",
        "session_and_batch_counter",
    )

    def __init__(self, size: int) -> None:
        super().__init__(size, limits.MAX_BATCH)
        words = self.headers.cast("I")
        self._header_first_words = words[0::4]
        self._header_session_indexes = words[1::4]
        self._header_batch_counters = self.headers.cast("Q")[1::2]
        self._header_total_and_session = 0, 0
        """The fragment count and the receiver index currently written in the headers."""
        self.session_and_batch_counter: tuple[int, int] | None = None
        """The receiver and counter of the stored frame batch."""
        self.ciphertext_length = 0
        self.fragment_count = 0

    def write_headers(self, receiver: int, counter: int, length: int, total: int) -> None:
        """Write the headers for an encrypted frame batch of `length` bytes."""
        self.build_iovec(total)
        if self._header_total_and_session != (total, receiver):
            self._header_total_and_session = total, receiver
            self._header_first_words[:total] = _fragment_header_first_words(total)
            self._header_session_indexes[:total] = array("I", (receiver,)) * total
        self._header_batch_counters[:total] = array("Q", (counter,)) * total
        self.ciphertext_length = length
        self.fragment_count = total

    def send(self, descriptor: int, socket_address: SocketAddress) -> int:
        """Send the frame batch as fragments; return 0 or an error number."""
        return self.send_fragments(
            descriptor,
            socket_address,
            0,
            self.fragment_count,
            self.ciphertext_length - (self.fragment_count - 1) * self.room,
        )

    def fragment(self, index: int) -> bytes:
        """Return one fragment as a datagram."""
        pointer = index * self.room
        return bytes(self.headers[index * HEADER_BYTES : (index + 1) * HEADER_BYTES]) + bytes(
            self.payload[pointer : min(pointer + self.room, self.ciphertext_length)]
        )


_FIRSTS: dict[int, array[int]] = {}


def _fragment_header_first_words(total: int) -> array[int]:
    """Return the first 32-bit header word of each fragment, which holds its type, count and index."""
    words = _FIRSTS.get(total)
    if words is None:
        words = _FIRSTS[total] = array("I", [DatagramType.DATA | total << 8 | index << 16 for index in range(total)])
    return words


_RELAY_WORDS = 6
"""The number of 64-bit iovec words per fragment: a pointer and a length each for relay header, header and payload."""


class RelayedBatchSender:
    """Sends an encrypted frame batch through a relay, with a relay header in front of each fragment.

        iovec    r h0 c0 r h1 c1 ...     r is shared and stored here; the rest is in the `BatchSendBuffer`

    `r` is the relay header; `h0` and `c0` are the header and the ciphertext of fragment 0. All send buffers (slots)
    share this one iovec, which saves memory. Filling it takes 2 microseconds per batch.
    """

    def __init__(self) -> None:
        self._relay_header = bytearray(RELAY_BYTES)
        iovec = (ctypes.c_uint64 * (_RELAY_WORDS * limits.MAX_FRAGMENTS))()
        self._iovec = memoryview(iovec).cast("B").cast("Q")
        self._iovec_pointer = ctypes.addressof(iovec)
        head_pointer = ctypes.addressof((ctypes.c_char * RELAY_BYTES).from_buffer(self._relay_header))
        self._iovec[:] = array("Q", (head_pointer, RELAY_BYTES, 0, HEADER_BYTES, 0, 0)) * limits.MAX_FRAGMENTS
        self._gso_sender = GsoSender(_RELAY_WORDS * 8 // IOVEC_BYTES)

    def send(self, slot: BatchSendBuffer, relay_header: bytes, descriptor: int, socket_address: SocketAddress) -> int:
        """Send the frame batch that `slot` stores, and prefix each fragment with `relay_header`.

        Return 0 or an errno.
        """
        total = slot.fragment_count
        words = self._iovec
        source = slot.iovec
        end = total * _RELAY_WORDS
        source_end = total * PAIR_WORDS
        self._relay_header[:] = relay_header
        words[2:end:_RELAY_WORDS] = source[0:source_end:PAIR_WORDS]
        words[4:end:_RELAY_WORDS] = source[2:source_end:PAIR_WORDS]
        words[5:end:_RELAY_WORDS] = source[3:source_end:PAIR_WORDS]
        words[end - 1] = slot.ciphertext_length - (total - 1) * slot.room
        return self._gso_sender.send(
            descriptor,
            socket_address,
            self._iovec_pointer,
            total,
            RELAY_BYTES + slot.size,
            slot.ciphertext_length + total * (RELAY_BYTES + HEADER_BYTES),
        )
