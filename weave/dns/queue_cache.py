"""Wrap `queue_cache.c`, which answers the repeated DNS queries of containers from a reply cache."""

import ctypes
import os
import struct
from functools import partial

from weave.dns.limits import QUEUE_DATAGRAM_BYTES
from weave.dns.reply_cache import NativeReplyCache


class _State(ctypes.Structure):
    """`struct state` in `queue_cache.c`."""

    _fields_ = [("lost", ctypes.c_uint32), ("datagram", ctypes.c_uint8 * QUEUE_DATAGRAM_BYTES)]


def cache_key_suffix(descriptor: int) -> bytes:
    """Return the bytes that follow a query in the reply cache, to restrict its replies to one NFQUEUE socket."""
    return struct.pack("i", descriptor)


class QueueCache:
    """Answers NFQUEUE sockets from a reply cache."""

    @classmethod
    def create(cls, replies: NativeReplyCache | None) -> QueueCache | None:
        """Return None if the C library is missing, or was built from older sources."""
        return cls(replies) if replies is not None and hasattr(replies.library, "serve_burst") else None

    def __init__(self, replies: NativeReplyCache) -> None:
        self._state = _State()
        self._serve_burst = partial(
            replies.library.serve_burst, ctypes.c_void_p(replies.table_pointer), ctypes.byref(self._state)
        )

    def serve_burst(self, queue_socket: int, raw_socket: int) -> bytes:
        """Answer the cached queries of a socket; return the first other netlink datagram, or raise `OSError`."""
        result = self._serve_burst(queue_socket, raw_socket)
        if result < 0:
            raise OSError(-result, os.strerror(-result))
        return ctypes.string_at(self._state.datagram, result) if result else b""

    @property
    def lost_reply_count(self) -> int:
        """Return how many replies could not be sent."""
        return int(self._state.lost)
