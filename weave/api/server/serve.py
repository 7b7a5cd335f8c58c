"""Run the API server: listening sockets, connection limits and graceful shutdown.

`weave.api.server.connection` handles HTTP on each connection. This module makes sure that no connection can stop the
router, delay its shutdown or use too many resources. A connection is closed if no complete request headers arrive
within `IDLE_DEADLINE_S`.
"""

import contextlib
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import trio
from starlette.types import ASGIApp

from weave.api.server.app import ApiStatistics
from weave.api.server.body_limit import MAX_REQUESTS
from weave.api.server.cni_fast_path import (
    FAST_PATH,
    Answerer,
    DisconnectWatcher,
    is_cni_request,
    read_buffered_data,
    read_initial_data,
    serve_cni_request,
)
from weave.api.server.connection import SharedServerState, WriteTimeoutStream, serve_connection
from weave.api.server.sockets import BatchingListener, device_and_inode, listen_tcp, listen_unix, remove_unix_socket
from weave.logs import RateLimit, fields
from weave.system.daemon.process import first_error
from weave.system.daemon.resources import EXHAUSTION_ERRNOS, max_concurrent_operations

log = logging.getLogger("weave.api")

MAX_LOCAL_CONNECTIONS = 512
"""The connection limit of the API socket. A node may start hundreds of containers at once, one connection each."""
MAX_PUBLIC_CONNECTIONS = 32
"""The connection limit of the metrics port: enough for several Prometheus servers and probes."""
MAX_ACCEPT_BATCH = 64
"""Connections are accepted in batches until this many are open. A larger batch would delay other tasks, such as DNS."""
ACCEPT_RETRY_S = 0.1
"""The delay before the next `accept` while the process has no free file descriptor or memory."""
IDLE_DEADLINE_S = 15.0
GRACE_S = 2.0
"""The grace period for in-flight responses at shutdown."""
_BUSY_BODY = b'{"error": "too many connections; try again", "reason": "busy"}\n'
_BUSY = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\nConnection: close\r\n"
    b"Content-Length: %d\r\n\r\n%s" % (len(_BUSY_BODY), _BUSY_BODY)
)


async def serve_app(
    app: ASGIApp,
    socket_path: Path,
    statistics: ApiStatistics,
    cni: Answerer | None = None,
    *,
    task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED,
) -> None:
    """Serve an ASGI application on a unix socket until cancelled; signal readiness once clients can connect."""
    with listen_unix(socket_path) as listener:
        bound_file = device_and_inode(socket_path)
        try:
            max_connections = max_concurrent_operations("api", MAX_LOCAL_CONNECTIONS)
            server = _Server(SharedServerState(app, log, IDLE_DEADLINE_S), statistics, max_connections, cni)
            await server.run(listener, lambda: task_status.started(None))
        finally:
            remove_unix_socket(socket_path, bound_file)


async def serve_app_on_tcp(
    app: ASGIApp, host: str, port: int, statistics: ApiStatistics, *, task_status: trio.TaskStatus[int]
) -> None:
    """Serve an ASGI application on TCP until cancelled; report the bound port once clients can connect."""
    with listen_tcp(host, port) as listener:
        bound: int = listener.getsockname()[1]
        shared = SharedServerState(app, log, IDLE_DEADLINE_S)
        server = _Server(shared, statistics, max_concurrent_operations("metrics", MAX_PUBLIC_CONNECTIONS))
        await server.run(listener, lambda: task_status.started(bound))


@dataclass(slots=True)
class _Server:
    """One listening socket and its connections."""

    state: SharedServerState
    statistics: ApiStatistics
    max_connections: int
    handle_cni: Answerer | None = None
    """Answers requests of the CNI executables; None if this socket does not serve them."""
    active_cni_request_count: int = 0
    shutdown_started: trio.Event = field(default_factory=trio.Event)
    owner: trio.Nursery | None = None
    """The nursery that runs this server. In a router, the same nursery runs the components that answer requests."""
    client_streams: set[WriteTimeoutStream] = field(default_factory=set)
    error_log_rate_limit: RateLimit = field(default_factory=RateLimit)
    disconnects: DisconnectWatcher = field(default_factory=DisconnectWatcher)

    async def run(self, listener: socket.socket, started: Callable[[], None]) -> None:
        """Accept connections until cancelled. Call `started` once clients can connect."""
        with contextlib.closing(self.disconnects):
            async with trio.open_nursery() as nursery:
                connections = await nursery.start(self._run_connection_nursery)
                try:
                    async with BatchingListener(listener, partial(self._accept_batch_size, connections)) as accepting:
                        started()
                        self.owner = trio.lowlevel.current_task().parent_nursery
                        await self._accept_connections(accepting, connections)
                finally:
                    self.shutdown_started.set()

    def _is_stopping(self) -> bool:
        """Return whether the server is cancelled. A cancelled component can fail a request before `run` notices."""
        return self.shutdown_started.is_set() or (self.owner is not None and self.owner.cancel_scope.cancel_called)

    async def _accept_connections(self, listener: BatchingListener, connections: trio.Nursery) -> None:
        while True:
            try:
                connections.start_soon(self._serve_connection, await listener.accept())
            except OSError as exc:
                if exc.errno not in EXHAUSTION_ERRNOS:
                    raise
                self._record_connection_error(exc)
                await trio.sleep(ACCEPT_RETRY_S)

    def _accept_batch_size(self, connections: trio.Nursery) -> int:
        """Return how many connections to accept at once. The rest of a burst waits in the backlog."""
        return min(MAX_ACCEPT_BATCH, self.max_connections // 2) - len(connections.child_tasks)

    async def _run_connection_nursery(
        self, task_status: trio.TaskStatus[trio.Nursery] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Run the trio nursery that serves the connections. On shutdown, give them `GRACE_S` seconds to finish."""
        with trio.CancelScope(shield=True):
            async with trio.open_nursery() as guard:
                guard.start_soon(self.disconnects.run)
                async with trio.open_nursery() as connections:
                    task_status.started(connections)
                    scope = connections.cancel_scope
                    await self.shutdown_started.wait()
                    self.state.begin_shutdown()
                    guard.start_soon(self._abort_after_grace_period, scope)
                guard.cancel_scope.cancel()

    async def _abort_after_grace_period(self, connections: trio.CancelScope) -> None:
        await trio.sleep(GRACE_S)
        for stream in list(self.client_streams):
            stream.abort()
        connections.cancel()

    async def _serve_connection(self, accepted: trio.SocketStream) -> None:
        """Serve one connection. An error ends only this connection."""
        if len(self.client_streams) >= self.max_connections:
            self.statistics.refused_connection_count += 1
            await _refuse_connection(accepted)
            return
        stream = WriteTimeoutStream(accepted)
        self.client_streams.add(stream)
        try:
            initial_data = b"" if self.handle_cni is None else await self._read_initial_data(accepted)
            if self.handle_cni is not None and is_cni_request(initial_data):
                await self._serve_cni(accepted, initial_data, self.handle_cni)
            else:
                await serve_connection(self.state, stream, initial_data)
        except* trio.BrokenResourceError, trio.ClosedResourceError:
            log.debug("an API connection ended early: the client disconnected, or the router is stopping")
        except* Exception as group:  # noqa: BLE001 - a supervisor: one connection never ends the router
            self._record_connection_error(first_error(group))
        finally:
            stream.abort()
            self.client_streams.discard(stream)

    async def _read_initial_data(self, accepted: trio.SocketStream) -> bytes:
        """Return the first bytes of a connection. A shutdown ends the wait, as it does for other idle connections."""
        if initial_data := read_buffered_data(accepted):
            return initial_data
        with trio.CancelScope() as scope:
            self.state.idle_cancel_scopes.add(scope)
            try:
                return await read_initial_data(accepted)
            finally:
                self.state.idle_cancel_scopes.discard(scope)
        return b""

    async def _serve_cni(self, accepted: trio.SocketStream, initial_data: bytes, answerer: Answerer) -> None:
        began = trio.current_time()
        self.active_cni_request_count += 1
        try:
            status = await serve_cni_request(
                accepted,
                initial_data,
                answerer,
                self.disconnects,
                is_ending=self._is_stopping,
                is_busy=self.active_cni_request_count > MAX_REQUESTS,
            )
        finally:
            self.active_cni_request_count -= 1
        if status is not None:
            self.statistics.record_request("POST", FAST_PATH, status, trio.current_time() - began)

    def _record_connection_error(self, error: Exception) -> None:
        """Count and log an error that ended a connection."""
        self.statistics.failed_connection_count += 1
        held_back = self.error_log_rate_limit.admit_log_event("connection", trio.current_time())
        if held_back is not None:
            log.warning("cannot serve an API client connection", extra=fields(reason=repr(error), held_back=held_back))


async def _refuse_connection(stream: trio.SocketStream) -> None:
    with stream.socket, trio.move_on_after(1), contextlib.suppress(trio.BrokenResourceError):
        await stream.send_all(_BUSY)
