"""UDP receive buffers, filled either with one GRO batch or with separate datagrams from `recvmmsg`.

    joined    one `recvmsg`: the kernel scatters a GRO batch (UDP_GRO) into one header and payload per fragment
    many      one `recvmmsg`: each datagram goes to its own header and payload, and any excess to a spill buffer

In both cases all headers are adjacent, and so are all payloads. So a frame batch whose fragments arrived in order is
contiguous, and is decrypted in place. The caller chooses the method: `joined` is faster for bulk traffic with GRO, and
`many` is faster for small frames or without GRO.
"""

import ctypes
from array import array
from struct import Struct

from weave.net.sleeve import limits
from weave.net.sleeve.io.buffers import PAIR_BYTES, UDP_GRO, FragmentBuffer
from weave.net.sleeve.io.pktinfo import CONTROL_BYTES, TOS_FROM_END, decode_ecn_mark
from weave.net.sleeve.protocol.ecn import mark_of
from weave.net.sleeve.protocol.wire import HEADER, HEADER_BYTES
from weave.system.linux.datagrams import (
    LENGTH_WORD,
    MMSGHDR_BYTES,
    MSG_DONTWAIT,
    NAME_BYTES,
    Mmsghdr,
    Msghdr,
    allocate_pinned_buffer,
    libc,
    recvmmsg,
)

_MIN_CONTROL_BYTES = 20
"""The length of the UDP_GRO control message (cmsg), which carries the segment size. It precedes the pktinfo."""
_UNMARKED_TOS_VALUES = bytes(tos for tos in range(256) if not mark_of(tos))


_recvmsg = libc.recvmsg
_recvmsg.argtypes = [ctypes.c_int, ctypes.c_void_p, ctypes.c_int]
_recvmsg.restype = ctypes.c_ssize_t
_CONTROLLEN_WORD = Msghdr.controllen.offset // 4
_TRIPLE_WORDS = 6
"""The number of 64-bit iovec words per datagram: a pointer and a length each for header, payload and spill buffer."""
_header = HEADER.unpack_from


class ReceiveBuffers(FragmentBuffer):
    """Receive buffers with room for all fragments of one maximum-size frame batch."""

    __slots__ = (
        "_cmsg_bytes",
        "_cmsg_lengths",
        "_cmsg_types",
        "_cmsg_words",
        "_datagram_lengths",
        "_dirty_mmsghdr_count",
        "_gro_msghdr",
        "_gro_msghdr_pointer",
        "_gro_msghdr_words",
        "_initial_mmsghdr_words",
        "_iovecs",
        "_iovecs_pointer",
        "_mmsghdr_pointer",
        "_mmsghdr_words",
        "_names",
        "_overflow",
        "_overflow_pointer",
        "_sockaddr_bytes",
        "_unpack_sockaddr",
        "max_datagram_count",
        "max_datagrams_per_read",
    )

    def __init__(self, size: int, name_bytes: int) -> None:
        self._sockaddr_bytes = name_bytes
        self.max_datagrams_per_read = limits.MAX_FRAGMENTS
        """The number of datagrams for one `recvmmsg`; low while GRO may coalesce datagrams."""
        self._unpack_sockaddr = Struct(f"{name_bytes}s").unpack_from
        self._iovecs, self._iovecs_pointer = allocate_pinned_buffer(8 * _TRIPLE_WORDS * limits.MAX_FRAGMENTS)
        self._overflow, self._overflow_pointer = allocate_pinned_buffer(limits.SPILLS * limits.MAX_DATAGRAM)
        controls, controls_at = allocate_pinned_buffer(CONTROL_BYTES * limits.MAX_FRAGMENTS)
        self._cmsg_bytes = controls
        self._cmsg_words = controls.cast("I")
        self._cmsg_types = self._cmsg_words[3 :: CONTROL_BYTES // 4]
        """The type of each slot's first control message."""
        self._names, names_at = allocate_pinned_buffer(NAME_BYTES * limits.MAX_FRAGMENTS)
        messages = (Mmsghdr * limits.MAX_FRAGMENTS)()
        for index in range(limits.MAX_FRAGMENTS):
            messages[index].message = Msghdr(
                names_at + index * NAME_BYTES,
                name_bytes,
                self._iovecs_pointer + index * 8 * _TRIPLE_WORDS,
                3,
                controls_at + index * CONTROL_BYTES,
                CONTROL_BYTES,
                0,
            )
        self._mmsghdr_words = memoryview(messages).cast("B").cast("I")
        self._mmsghdr_pointer = ctypes.addressof(messages)
        self._initial_mmsghdr_words = memoryview(self._mmsghdr_words.tobytes()).cast("I")
        self._datagram_lengths = self._mmsghdr_words[LENGTH_WORD :: MMSGHDR_BYTES // 4]
        self._cmsg_lengths = self._mmsghdr_words[_CONTROLLEN_WORD :: MMSGHDR_BYTES // 4]
        self._dirty_mmsghdr_count = 0
        """Number of message headers that the kernel has written since they were last reset."""
        self._gro_msghdr = Msghdr(names_at, name_bytes, 0, 0, controls_at, CONTROL_BYTES, 0)
        self._gro_msghdr_pointer = ctypes.addressof(self._gro_msghdr)
        self._gro_msghdr_words = memoryview(self._gro_msghdr).cast("B").cast("Q")
        super().__init__(size, limits.MAX_DATAGRAM + limits.MAX_BATCH)

    def set_datagram_size(self, size: int) -> None:
        """Set the expected datagram size, and rebuild the iovecs for that size."""
        super().set_datagram_size(size)
        self.max_datagram_count = min(limits.MAX_FRAGMENTS, self._payload_capacity_bytes // self.room)
        """The number of fragments that fit."""
        self.build_iovec(self.max_datagram_count)
        words = self._iovecs.cast("Q")
        for index in range(self.max_datagram_count):
            words[index * _TRIPLE_WORDS : (index + 1) * _TRIPLE_WORDS] = array(
                "Q",
                (
                    self.headers_pointer + index * HEADER_BYTES,
                    HEADER_BYTES,
                    self.payload_pointer + index * self.room,
                    self.room,
                    self._overflow_pointer + index % limits.SPILLS * limits.MAX_DATAGRAM,
                    limits.MAX_DATAGRAM,
                ),
            )

    # -- one datagram, or several that the kernel joined ----------------------------------------------------------

    def receive_gro(self, descriptor: int, first: int) -> tuple[int, int]:
        """Receive one datagram or one GRO batch; return the total length and the datagram size.

        The datagrams are stored in the buffer slots starting at `first`. The length is -1 if nothing was queued. If the
        datagram size differs from the size set by `set_datagram_size`, the caller must read the data with
        `contiguous_gro_data`.
        """
        words = self._gro_msghdr_words
        words[1] = self._sockaddr_bytes
        words[5] = CONTROL_BYTES
        words[2] = self.iovec_pointer + first * PAIR_BYTES
        words[3] = 2 * (self.max_datagram_count - first)
        length = _recvmsg(descriptor, self._gro_msghdr_pointer, MSG_DONTWAIT)
        if length < 0:
            return -1, 0
        has_size = words[5] >= _MIN_CONTROL_BYTES and self._cmsg_words[3] == UDP_GRO
        return length, self._cmsg_words[4] if has_size else length

    def gro_ecn_mark(self) -> int:
        """Return the ECN mark of the last `receive_gro`. GRO coalesces only datagrams with the same TOS."""
        return decode_ecn_mark(self._cmsg_bytes[: self._gro_msghdr_words[5]])

    def contiguous_gro_data(self, first: int, length: int) -> bytes:
        """Return the data of the last `receive_gro` as one contiguous buffer."""
        parts = []
        for index in range(first, self.max_datagram_count):
            if length <= 0:
                break
            parts.append(self.headers[index * HEADER_BYTES : index * HEADER_BYTES + min(length, HEADER_BYTES)])
            length -= HEADER_BYTES
            if length > 0:
                slot = index * self.room
                parts.append(self.payload[slot : slot + min(length, self.room)])
                length -= self.room
        return b"".join(parts)

    # -- many datagrams, each by itself --------------------------------------------------------------------------

    def receive_mmsg(self, descriptor: int, first: int) -> int:
        """Receive up to `max_datagrams_per_read` datagrams into the slots from `first` on; return the count."""
        room = min(self.max_datagram_count - first, self.max_datagrams_per_read)
        dirty = self._dirty_mmsghdr_count * MMSGHDR_BYTES // 4
        slot = first * MMSGHDR_BYTES
        self._mmsghdr_words[:dirty] = self._initial_mmsghdr_words[:dirty]
        came = recvmmsg(descriptor, self._mmsghdr_pointer + slot, room, MSG_DONTWAIT, None)
        if came <= 0:
            self._dirty_mmsghdr_count = 0
            return 0
        self._dirty_mmsghdr_count = first + came
        return int(came)

    def datagram_length(self, slot: int) -> int:
        """Return the length of a datagram."""
        return self._datagram_lengths[slot]

    def ecn_mark(self, slot: int) -> int:
        """Return the ECN mark of a datagram."""
        start = slot * CONTROL_BYTES
        return decode_ecn_mark(self._cmsg_bytes[start : start + self._cmsg_lengths[slot]])

    def has_ecn_mark(self, first: int, end: int) -> bool:
        """Return whether any datagram in the slots from `first` up to `end` has an ECN mark."""
        for length in set(self._cmsg_lengths[first:end]):
            # One strided read rules out a mark in the common case, several times faster than decoding each slot.
            start = first * CONTROL_BYTES + length - TOS_FROM_END
            tos_values = bytes(self._cmsg_bytes[start : end * CONTROL_BYTES : CONTROL_BYTES])
            if tos_values.translate(None, _UNMARKED_TOS_VALUES):
                return any(map(self.ecn_mark, range(first, end)))
        return False

    def are_datagrams_full_size(self, first: int, end: int) -> bool:
        """Return whether all datagrams in the slots from `first` up to `end` have the expected datagram size."""
        return self._datagram_lengths[first:end].tolist().count(self.size) == end - first

    def are_consecutive_fragments(self, first: int, count: int) -> bool:
        """Return whether `count` buffered datagrams, from slot `first` on, have the same source and the expected size.

        The last datagram may be shorter. The result is False if GRO coalesced any of them.
        """
        last = first + count - 1
        if not self.are_datagrams_full_size(first, last) or self._datagram_lengths[last] > self.size:
            return False
        if UDP_GRO in self._cmsg_types[first : last + 1].tolist():
            return False
        names = bytes(self._names[first * NAME_BYTES : (last + 1) * NAME_BYTES])
        return names == names[:NAME_BYTES] * count

    def gro_segment_size(self, slot: int) -> int:
        """Return the GRO segment size of the data in receive buffer `slot`; the full length for a single datagram."""
        control = slot * CONTROL_BYTES // 4
        has_size = self._cmsg_lengths[slot] >= _MIN_CONTROL_BYTES and self._cmsg_words[control + 3] == UDP_GRO
        return self._cmsg_words[control + 4] if has_size else self._datagram_lengths[slot]

    def datagram(self, slot: int) -> bytes:
        """Return the datagram in a buffer slot.

        The end of an oversized datagram is in a shared overflow buffer, where a later datagram may have overwritten it.
        Check that with `is_oversized_datagram_intact`.
        """
        length = self._datagram_lengths[slot]
        place = slot * self.room
        spill = slot % limits.SPILLS * limits.MAX_DATAGRAM
        return (
            bytes(self.headers[slot * HEADER_BYTES : slot * HEADER_BYTES + min(length, HEADER_BYTES)])
            + bytes(self.payload[place : place + max(0, min(length - HEADER_BYTES, self.room))])
            + bytes(self._overflow[spill : spill + max(0, length - self.size)])
        )

    def is_oversized_datagram_intact(self, slot: int, end: int) -> bool:
        """Return whether the oversized datagram in slot `slot` is intact.

        Its excess bytes are in a shared overflow buffer, which a later datagram before slot `end` may have overwritten.
        """
        return not any(
            self._datagram_lengths[later] > self.size for later in range(slot + limits.SPILLS, end, limits.SPILLS)
        )

    def move_datagrams_to_front(self, slot: int, count: int) -> None:
        """Move `count` datagrams from buffer slot `slot` to the start of the receive buffers."""
        if slot:
            self.headers[: count * HEADER_BYTES] = self.headers[slot * HEADER_BYTES : (slot + count) * HEADER_BYTES]
            self.payload[: count * self.room] = self.payload[slot * self.room : (slot + count) * self.room]

    # -- both modes ----------------------------------------------------------------------------------------------

    def unpack_header(self, slot: int) -> tuple[int, int, int, int, int]:
        """Return a datagram's header fields: type, fragment count, fragment index, session index and counter."""
        return _header(self.headers, slot * HEADER_BYTES)

    def control_messages(self, slot: int) -> bytes:
        """Return the control messages of the datagram in buffer slot `slot`. For a GRO batch, only slot 0 has them."""
        return self._cmsg_words[slot * CONTROL_BYTES // 4 : (slot + 1) * CONTROL_BYTES // 4].tobytes()

    def source_sockaddr(self, slot: int) -> bytes:
        """Return the source address of the datagram in buffer slot `slot`, as a raw sockaddr.

        For a GRO batch, only slot 0 has the source address.
        """
        name: bytes = self._unpack_sockaddr(self._names, slot * NAME_BYTES)[0]
        return name
