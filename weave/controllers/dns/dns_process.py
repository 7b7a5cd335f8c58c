"""The DNS process: the only reader of the containers' DNS queues. It outlives the router.

The router starts the process, and sends it records, views and sockets (see `dns_messages`). The process keeps all of
them when the router exits or hangs, so neither costs a lookup. The next router adopts the process through its socket.

While no router is connected, the process closes a queue when its container is gone, when its marker file is deleted, or
after `ORPHAN_LIFETIME_S`. It exits after the last queue. A router of another version deletes each marker once it serves
that container itself.

The process also records the names that Docker's containers resolve (see `dns_reply_log`).

The process runs one epoll loop without trio, which would double its memory.
"""

import json
import os
import select
import socket
import time
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from weave.controllers.dns.dns_messages import (
    CloseQueue,
    Message,
    MessageReader,
    OpenQueue,
    RecordUpdate,
    SetView,
    Status,
    StatusRequest,
    encode_message,
)
from weave.controllers.dns.dns_queues import DnsQueueServer, QueueSockets
from weave.controllers.dns.dns_reply_log import ReplyLog, take_unsent_names
from weave.dns.answer import ContainerView
from weave.dns.limits import MARKER_POLL_S, ORPHAN_LIFETIME_S
from weave.dns.records.replica import StoreReplica, StoreSettings
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import Responder

_READ_BYTES = 1 << 16
_MAX_SOCKETS = 4


@dataclass(slots=True)
class _Queue:
    """A served queue."""

    request: OpenQueue
    sockets: QueueSockets
    view: ContainerView
    reply_log: ReplyLog | None = None

    def is_released(self) -> bool:
        """Return whether the marker is deleted, or the container is gone. The sockets keep its veth pair alive."""
        try:
            os.stat(self.request.marker_path)
            return os.stat(self.request.netns_path).st_ino != self.request.inode
        except OSError:
            return True


class DnsProcess:
    """Serves the queues, and at most one router."""

    def __init__(self, settings: StoreSettings, identity: str) -> None:
        self._identity = identity
        self._replica = StoreReplica(settings)
        self._responder = Responder(self._replica.store, container_cache=NativeReplyCache.create())
        self._server = DnsQueueServer(self._responder)
        self._epoll = select.epoll()
        self._handlers: dict[int, Callable[[], None]] = {}
        self._queues_by_inode: dict[int, _Queue] = {}
        self._router: socket.socket | None = None
        self._received_sockets: list[socket.socket] = []
        self._orphaned_at = time.monotonic()
        self._next_marker_poll_at = 0.0
        self._reported_counters: Counter[str] = Counter()
        self._errors: list[str] = []
        self._closed_reply_logs: list[ReplyLog] = []
        """The logs of closed queues, until the router has their names."""

    def run(self) -> None:
        """Serve until there is neither a router nor a queue."""
        with self._epoll:
            while self._router is not None or self._queues_by_inode:
                for descriptor, _ in self._epoll.poll(MARKER_POLL_S if self._router is None else -1):
                    if handle := self._handlers.get(descriptor):  # an earlier handler may have closed the socket
                        handle()
                if self._router is None and time.monotonic() >= self._next_marker_poll_at:
                    self._close_released_queues()

    def _watch(self, readable: socket.socket, handle: Callable[[], None]) -> None:
        readable.setblocking(False)
        self._epoll.register(readable, select.EPOLLIN)
        self._handlers[readable.fileno()] = handle

    def _unwatch(self, readable: socket.socket) -> None:
        self._epoll.unregister(readable)
        del self._handlers[readable.fileno()]

    # --- the router -----------------------------------------------------------------------------------------------

    def accept_routers(self, listener: socket.socket) -> None:
        """Let later routers connect."""
        self._watch(listener, lambda: self.connect_router(listener.accept()[0]))

    def connect_router(self, connection: socket.socket) -> None:
        """Serve a router, instead of the previous router."""
        self._disconnect_router()
        self._router = connection
        self._watch(connection, partial(self._read_messages, connection, MessageReader()))
        for log in self._list_reply_logs():
            log.resend_all()
        self._send_status()

    def _disconnect_router(self) -> None:
        if self._router is not None:
            self._unwatch(self._router)
            for unused in (self._router, *self._received_sockets):
                unused.close()
            self._router = None
            self._received_sockets = []
            self._orphaned_at = time.monotonic()

    def _read_messages(self, connection: socket.socket, reader: MessageReader) -> None:
        try:
            data, descriptors, _, _ = socket.recv_fds(connection, _READ_BYTES, _MAX_SOCKETS)
        except BlockingIOError:
            return
        except ConnectionResetError:
            data, descriptors = b"", []
        self._received_sockets += [socket.socket(fileno=descriptor) for descriptor in descriptors]
        for message in reader.feed(data):
            self.handle_message(message)
        if not data:
            self._disconnect_router()

    def handle_message(self, message: Message) -> None:
        """Apply a message of the router."""
        match message:
            case RecordUpdate(is_full_sync=True):
                self._replica.replace_rows(message.added)
            case RecordUpdate():
                self._replica.update_rows(message.added, message.removed)
            case OpenQueue():
                self.open_queue(message, self._take_received_sockets(message))
            case SetView() if message.inode in self._queues_by_inode:
                self._set_view(self._queues_by_inode[message.inode], message.view)
            case CloseQueue():
                self._close_queue(message.inode)
            case StatusRequest():
                self._send_status()
        self._responder.flush_cache_if_stale()

    def _take_received_sockets(self, request: OpenQueue) -> QueueSockets:
        received = self._received_sockets[: request.socket_count]
        del self._received_sockets[: request.socket_count]
        reply_log = received.pop(0) if request.has_reply_log else None
        return replace(QueueSockets(*received), reply_log=reply_log)

    def _list_reply_logs(self) -> list[ReplyLog]:
        open_logs = (queue.reply_log for queue in self._queues_by_inode.values() if queue.reply_log is not None)
        return [*self._closed_reply_logs, *open_logs]

    def _send_status(self) -> None:
        if self._router is None:
            return
        counters = self._server.counters()
        queues = tuple((inode, queue.request.number) for inode, queue in self._queues_by_inode.items())
        logs = self._list_reply_logs()
        status = Status(
            self._identity,
            queues,
            counters - self._reported_counters,
            tuple(self._errors),
            resolved_ips=take_unsent_names(logs),
            has_more_resolved_ips=any(log.unsent_count for log in logs),
        )
        self._closed_reply_logs = [log for log in self._closed_reply_logs if log.unsent_count]
        self._reported_counters = counters
        self._errors = []
        # The router reads each status before it asks for another, so the buffer has room. An exited router is
        # disconnected at the next read.
        with suppress(BrokenPipeError, ConnectionResetError):
            self._router.sendall(encode_message(status))

    # --- the queues -----------------------------------------------------------------------------------------------

    def open_queue(self, request: OpenQueue, sockets: QueueSockets) -> None:
        """Serve a container's queue, and own its sockets."""
        self._close_queue(request.inode)
        queue = self._queues_by_inode[request.inode] = _Queue(request, sockets, request.view)
        self._responder.flush_cache()  # an earlier container may have had the same descriptor
        self._watch(sockets.queue, partial(self._serve_queue, queue))
        if sockets.reply_log is not None:
            queue.reply_log = ReplyLog(sockets.reply_log, request.view)
            self._watch(sockets.reply_log, partial(self._read_replies, queue, queue.reply_log))

    def _set_view(self, queue: _Queue, view: ContainerView) -> None:
        queue.view = view
        if queue.reply_log is not None:
            queue.reply_log.set_view(view)
        self._responder.flush_cache()

    def _serve_queue(self, queue: _Queue) -> None:
        try:
            self._server.serve_burst(queue.sockets, queue.view)
        except OSError as exc:
            self._record_error(queue, exc)
            self._close_queue(queue.request.inode)

    def _read_replies(self, queue: _Queue, log: ReplyLog) -> None:
        try:
            log.read_batch()
        except OSError as exc:
            self._record_error(queue, exc)
            self._close_queue(queue.request.inode)

    def _record_error(self, queue: _Queue, error: OSError) -> None:
        self._errors.append(f"{queue.request.netns_path}: {error.strerror}")

    def _close_queue(self, inode: int) -> None:
        if (queue := self._queues_by_inode.pop(inode, None)) is None:
            return
        try:
            self._server.drain(queue.sockets, queue.view)
            if queue.reply_log is not None:
                queue.reply_log.drain()
        except OSError as exc:
            self._record_error(queue, exc)
        self._unwatch(queue.sockets.queue)
        if queue.reply_log is not None:
            self._unwatch(queue.reply_log.socket)
            self._closed_reply_logs.append(queue.reply_log)
        queue.sockets.close()

    def _close_released_queues(self) -> None:
        now = time.monotonic()
        self._next_marker_poll_at = now + MARKER_POLL_S
        for inode, queue in list(self._queues_by_inode.items()):
            if queue.is_released() or now > self._orphaned_at + ORPHAN_LIFETIME_S:
                Path(queue.request.marker_path).unlink(missing_ok=True)  # first: the next reader creates its own
                self._close_queue(inode)


def main(socket_path: Path, router_fd: int, identity: str) -> None:
    """Serve the router that has started this process, and later routers. `identity` is JSON, with the settings."""
    process = DnsProcess(StoreSettings(**json.loads(identity)["settings"]), identity)
    with socket.socket(socket.AF_UNIX) as listener:
        os.fchmod(listener.fileno(), 0o600)
        socket_path.unlink(missing_ok=True)
        listener.bind(str(socket_path))
        listener.listen()
        inode = socket_path.stat().st_ino
        process.accept_routers(listener)
        process.connect_router(socket.socket(fileno=router_fd))
        process.run()
        with suppress(FileNotFoundError):
            if socket_path.stat().st_ino == inode:  # otherwise the path belongs to the next process
                socket_path.unlink()
