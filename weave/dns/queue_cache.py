"""Wrap `queue_cache.c`, which answers the repeated DNS queries of containers on a thread, outside the event loop.

The thread and the event loop take turns: while `serve` runs, only `invalidate` and `interrupt` may be called, and
nothing may be put into the reply cache. So the C code needs no lock.
"""

import ctypes
import os
import select
import struct
from contextlib import suppress

from weave.dns.limits import QUEUE_DATAGRAM_BYTES
from weave.dns.reply_cache import NativeReplyCache


class _State(ctypes.Structure):
    """`struct state` in `queue_cache.c`."""

    _fields_ = [
        ("is_stale", ctypes.c_uint),
        ("descriptor", ctypes.c_int),
        ("datagram", ctypes.c_uint8 * QUEUE_DATAGRAM_BYTES),
    ]


def cache_key_suffix(descriptor: int) -> bytes:
    """Return the bytes that follow a query in the reply cache, to restrict its replies to one NFQUEUE socket."""
    return struct.pack("i", descriptor)


class QueueCache:
    """Answers the NFQUEUE sockets in `epoll` from a reply cache."""

    @classmethod
    def create(cls, replies: NativeReplyCache | None) -> "QueueCache | None":
        """Return None if the C library is missing, or was built from older sources. The caller calls `close`."""
        return cls(replies) if replies is not None and hasattr(replies.library, "serve_queues") else None

    def __init__(self, replies: NativeReplyCache) -> None:
        self._replies = replies
        self._state = _State()
        self._interrupt_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.epoll = select.epoll()
        self.epoll.register(self._interrupt_fd, select.EPOLLIN)

    def close(self) -> None:
        """Close the epoll set, but not its sockets."""
        self.epoll.close()
        os.close(self._interrupt_fd)

    def invalidate(self) -> None:
        """Stop using the cached replies, from the next query on."""
        self._state.is_stale = True

    def interrupt(self) -> None:
        """Make the running or the next call of `serve` return."""
        os.eventfd_write(self._interrupt_fd, 1)

    def serve(self) -> tuple[int, bytes | OSError]:
        """Block until a socket has a datagram that is not answered, or has failed; return the socket's descriptor.

        The datagram is empty after an interrupt. Call `reset` afterwards.
        """
        result = self._replies.library.serve_queues(
            ctypes.c_void_p(self._replies.table_pointer),
            ctypes.byref(self._state),
            self.epoll.fileno(),
            self._interrupt_fd,
        )
        if result < 0:
            return self._state.descriptor, OSError(-result, os.strerror(-result))
        return self._state.descriptor, ctypes.string_at(self._state.datagram, result)

    def reset(self) -> None:
        """Clear an interrupt, and flush the reply cache if it has been invalidated."""
        with suppress(BlockingIOError):
            os.eventfd_read(self._interrupt_fd)
        if self._state.is_stale:
            self._replies.flush()
            self._state.is_stale = False
