"""Batched UDP I/O: receive many queries with one `recvmmsg` call, and send the replies with one `sendmmsg` call.

    received  [query 0]  [query 1]  [query 2]...
    replies   [reply 0]  [reply 2]...               query 1 has no reply yet: it is forwarded, and answered on its own

Repeated queries are answered in C, from a cache of encoded replies (`weave.dns.reply_cache`).
"""

import ctypes
import os
import socket
from collections.abc import Iterator, Sequence
from errno import EAGAIN, EINTR
from struct import Struct

from weave.dns.limits import EDNS_UDP_BYTES, MAX_QUERY_BYTES, UDP_BURST
from weave.dns.reply_cache import NativeReplyCache
from weave.system.linux.datagrams import (
    IOVEC_BYTES,
    LENGTH_WORD,
    MMSGHDR_BYTES,
    MSG_DONTWAIT,
    NAME_BYTES,
    Mmsghdr,
    Msghdr,
    allocate_pinned_buffer,
    recvmmsg,
    sendmmsg,
)

type Source = tuple[str, int] | tuple[str, int, int, int]

_QUERY_ROOM = MAX_QUERY_BYTES + 1
"""One byte more than the longest query, so that an oversized query is detected."""
_IPV4 = Struct("!2xH4s")
_IPV6 = Struct("!2xHI16s")
_SCOPE = Struct("=I")
_WORD_BYTES = 8


class DatagramBatch:
    """Receives and sends the datagrams of one socket in batches of up to `UDP_BURST`."""

    __slots__ = (
        "_address",
        "_family",
        "_names",
        "_names_pointer",
        "_queries",
        "_replies",
        "_reply_cache",
        "_sock",
        "_unsent_reply_count",
    )

    def __init__(self, sock: socket.socket, reply_cache: NativeReplyCache | None = None) -> None:
        self._sock = sock
        self._reply_cache = reply_cache
        self._family = sock.family
        self._address, name_bytes = (slice(4, 8), 16) if sock.family == socket.AF_INET else (slice(8, 24), 28)
        self._names, self._names_pointer = allocate_pinned_buffer(UDP_BURST * NAME_BYTES)
        self._queries = _MmsghdrArray(_QUERY_ROOM, self._names_pointer, name_bytes)
        self._replies = _MmsghdrArray(EDNS_UDP_BYTES, self._names_pointer, name_bytes)
        self._unsent_reply_count = 0
        """The number of replies that are not sent yet."""

    def receive(self, now: float = 0) -> Iterator[tuple[int, bytes, str]]:
        """Receive a batch of datagrams; for each one without a cached reply, yield its index, payload and source.

        Datagrams with a reply in the C cache are answered from that cache. Raise `OSError` if the socket fails.
        """
        queries = self._queries
        descriptor = self._sock.fileno()
        if self._reply_cache is None:
            count = recvmmsg(descriptor, queries.pointer, UDP_BURST, MSG_DONTWAIT, None)
            places: Sequence[int] = range(count)
        else:
            count, places = self._reply_cache.serve(descriptor, queries.pointer, self._replies.pointer, now)
            self._unsent_reply_count = max(0, count - len(places))
        if count < 0:
            error = ctypes.get_errno()
            if error in (EAGAIN, EINTR):
                return
            raise OSError(error, os.strerror(error))
        data = queries.data
        names = self._names
        address = self._address
        family = self._family
        for slot in places:
            length = queries.lengths[slot]
            at = slot * _QUERY_ROOM
            name_at = slot * NAME_BYTES
            name = names[name_at : name_at + NAME_BYTES]
            yield slot, bytes(data[at : at + length]), socket.inet_ntop(family, name[address])

    def queue_reply(self, slot: int, reply: bytes) -> None:
        """Queue a reply to the datagram at index `slot` of the received batch. `send` transmits the queued replies."""
        replies = self._replies
        index = self._unsent_reply_count
        at = index * EDNS_UDP_BYTES
        length = len(reply)
        replies.data[at : at + length] = reply
        replies.capacities[index] = length
        replies.names[index] = self._names_pointer + slot * NAME_BYTES
        self._unsent_reply_count = index + 1

    def send(self) -> int:
        """Send the queued replies without blocking; return the number of dropped replies."""
        first = 0
        end = self._unsent_reply_count
        lost = 0 if self._reply_cache is None else self._reply_cache.take_send_failure_count()
        self._unsent_reply_count = 0
        while first < end:
            sent = sendmmsg(
                self._sock.fileno(), self._replies.pointer + first * MMSGHDR_BYTES, end - first, MSG_DONTWAIT
            )
            if sent < 0:
                sent = 1
                lost += 1
            first += sent
        return lost

    def source_address(self, slot: int) -> Source:
        """Return the source address and port of the datagram at index `slot` of the received batch."""
        name = self._names[slot * NAME_BYTES : (slot + 1) * NAME_BYTES]
        if self._family == socket.AF_INET:
            port, address = _IPV4.unpack_from(name)
            return socket.inet_ntop(self._family, address), port
        port, flow, address = _IPV6.unpack_from(name)
        return socket.inet_ntop(self._family, address), port, flow, _SCOPE.unpack_from(name, _IPV6.size)[0]


class _MmsghdrArray:
    """An `mmsghdr` array for `recvmmsg` or `sendmmsg`, with one buffer of `size` bytes per datagram."""

    __slots__ = ("capacities", "data", "lengths", "names", "pointer")

    def __init__(self, size: int, names_pointer: int, name_bytes: int) -> None:
        self.data, data_at = allocate_pinned_buffer(UDP_BURST * size)
        vectors, vectors_at = allocate_pinned_buffer(UDP_BURST * IOVEC_BYTES)
        headers = (Mmsghdr * UDP_BURST)()
        places = vectors.cast("Q")[::2]
        self.capacities = vectors.cast("Q")[1::2]
        """The buffer length of each message, in bytes."""
        for index in range(UDP_BURST):
            places[index] = data_at + index * size
            self.capacities[index] = size
            headers[index].message = Msghdr(
                names_pointer + index * NAME_BYTES, name_bytes, vectors_at + index * IOVEC_BYTES, 1, None, 0, 0
            )
        self.pointer = ctypes.addressof(headers)
        words = memoryview(headers).cast("B")
        self.lengths = words.cast("I")[LENGTH_WORD :: MMSGHDR_BYTES // 4]
        """The received length of each message, in bytes."""
        self.names = words.cast("Q")[:: MMSGHDR_BYTES // _WORD_BYTES]
        """The pointer to each message's socket address (`msg_name`)."""
