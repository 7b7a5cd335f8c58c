"""Serve the DNS queues of all containers: repeated queries in C on one thread, and the others on the event loop.

    NFQUEUE sockets ──► thread ── cached ──► verdict
                          └── not cached ──► event loop: `Responder` answers and caches, and starts the thread again

A wake-up of the event loop costs more than Docker's whole answer, and a public name would wait for it too.
Without the C library, each queue is served on the event loop.
"""

import select
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, closing, nullcontext
from dataclasses import dataclass, field

import trio

from weave.controllers.networks.dns_intercept import Answer, answer_burst, check_queue_error, serve_queries
from weave.dns.answer import ContainerView
from weave.dns.queue_cache import QueueCache, cache_key_suffix
from weave.dns.responder import Responder
from weave.errors import EnvironmentFailure, WeaveError


@dataclass(slots=True)
class _Queue:
    queue_socket: socket.socket
    answer: Answer
    failed: trio.Event = field(default_factory=trio.Event)
    error: WeaveError | None = None


class DnsQueueServer:
    """Answers the queries in the containers' NFQUEUEs."""

    def __init__(self, responder: Responder) -> None:
        self._responder = responder
        self._cache: QueueCache | None = None
        self._queues_by_descriptor: dict[int, _Queue] = {}
        self._thread_lock = trio.StrictFIFOLock()
        """Locked while the thread may use the sockets."""
        self._queue_added = trio.Event()

    @asynccontextmanager
    async def open_nursery(self) -> AsyncIterator[trio.Nursery]:
        """Provide the nursery for the tasks that call `serve`. The thread stops when the last of them has ended."""
        self._cache = QueueCache.create(self._responder.container_cache)
        with nullcontext() if self._cache is None else closing(self._cache):
            async with trio.open_nursery() as nursery:
                if self._cache is not None:
                    nursery.start_soon(self._run_thread, self._cache)
                yield nursery

    def invalidate(self) -> None:
        """Drop the cached replies. Call this method with every change of the records, or of a container's view."""
        if self._cache is not None:
            self._cache.invalidate()

    async def serve(self, queue_socket: socket.socket, find_view: Callable[[], ContainerView]) -> None:
        """Answer one container's queries until cancelled; raise `EnvironmentFailure` if its queue fails."""
        cache, descriptor = self._cache, queue_socket.fileno()
        key_suffix = b"" if cache is None else cache_key_suffix(descriptor)

        def answer(query: bytes) -> bytes | None:
            return self._responder.handle_intercepted_query(query, find_view(), key_suffix)

        if cache is None:
            await serve_queries(queue_socket, answer)
            return
        try:
            cache.epoll.register(descriptor, select.EPOLLIN)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot watch a container's DNS queue: {exc.strerror}") from exc
        queue = self._queues_by_descriptor[descriptor] = _Queue(queue_socket, answer)
        self._queue_added.set()
        try:
            await queue.failed.wait()
            assert queue.error is not None
            raise queue.error
        finally:
            cache.epoll.unregister(descriptor)
            cache.interrupt()
            # No deadline: the thread returns within one burst, and must not read from a descriptor that is reused.
            with trio.CancelScope(shield=True):
                async with self._thread_lock:
                    del self._queues_by_descriptor[descriptor]
                    cache.invalidate()  # the next container may get the same descriptor

    async def _run_thread(self, cache: QueueCache) -> None:
        limiter = trio.CapacityLimiter(1)
        while True:
            if not self._queues_by_descriptor:
                self._queue_added = trio.Event()
                await self._queue_added.wait()
            async with self._thread_lock:
                if self._queues_by_descriptor:
                    descriptor, datagram = await trio.to_thread.run_sync(cache.serve, limiter=limiter)
                    cache.reset()
                    if datagram:
                        self._handle_miss(self._queues_by_descriptor[descriptor], datagram)

    @staticmethod
    def _handle_miss(queue: _Queue, datagram: bytes | OSError) -> None:
        try:
            if isinstance(datagram, OSError):
                check_queue_error(datagram)
            else:
                answer_burst(queue.queue_socket, datagram, queue.answer)
        except WeaveError as exc:
            queue.error = exc
            queue.failed.set()
