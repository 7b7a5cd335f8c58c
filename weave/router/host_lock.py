"""Allow only one router in a network namespace.

Two routers would overwrite each other's bridge, forwarding entries and nftables tables, even on different ports. The
lock is an abstract Unix socket (unix(7)), which is scoped to the network namespace. So the lock also covers a container
with host networking. The kernel releases the lock when the process exits.
"""

import errno
import logging
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from math import inf
from struct import Struct

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure, LocalError

log = logging.getLogger("weave.router")

NAME = b"\0weave-router"
WAIT_S = 3.0
POLL_S = 0.1
"""How long a new router waits for a previous router process to exit."""
WARN_S = 60.0
"""How long `weave status` reports a refused router. A service that keeps restarting renews the warning."""
_CREDENTIALS = Struct("iII")
"""The `ucred` of SO_PEERCRED: pid, uid, gid."""


class HostLock:
    """Holds the lock that allows one router per network namespace. Also reports attempts to start a second router."""

    def __init__(self, listener: trio.socket.SocketType | None) -> None:
        self._listener = listener
        self._second_router_seen_at = -inf

    @property
    def component(self) -> Component:
        """Return the lock as a router component, with its background task and its warnings."""
        return Component(
            name="host lock", tasks=(self._watch_for_second_router,), warnings=self._second_router_findings
        )

    async def _watch_for_second_router(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        while self._listener is not None:
            try:
                connection, _ = await self._listener.accept()
            except OSError:  # out of file descriptors; the lock itself still holds
                await trio.sleep(WAIT_S)
                continue
            with connection:
                if _pid_of_socket_peer(connection) is not None:
                    self._second_router_seen_at = trio.current_time()
            await trio.sleep(POLL_S)  # any local user can connect

    def _second_router_findings(self) -> list[Finding]:
        return [] if trio.current_time() - self._second_router_seen_at > WARN_S else [codes.SECOND_ROUTER.finding()]


@asynccontextmanager
async def host_lock(name: bytes = NAME) -> AsyncIterator[HostLock]:
    """Hold the lock during the `with` block; raise `LocalError` if another router has the lock."""
    with trio.socket.socket(socket.AF_UNIX) as listener:
        if await _bind_with_retry(listener, name):
            listener.listen(socket.SOMAXCONN)
            yield HostLock(listener)
            return
    pid = await _pid_of_lock_owner(name)
    if pid is not None:
        process = f"pid {pid}" if pid else "in another PID namespace"
        raise LocalError(
            f"another router ({process}) is already running on this host, and two routers would "
            "overwrite each other's bridge and nftables rules; stop the other router first"
        )
    # Abstract sockets have no permissions. An unprivileged process must not be able to keep the router down.
    log.warning(
        "a process that is not a router has bound the socket @weave-router, so a second router on this host "
        "would not be detected; `ss -xap` shows the process"
    )
    yield HostLock(None)


async def _bind_with_retry(listener: trio.socket.SocketType, name: bytes) -> bool:
    with trio.move_on_after(WAIT_S):
        while True:
            try:
                await listener.bind(name)
            except OSError as exc:
                if exc.errno != errno.EADDRINUSE:
                    raise EnvironmentFailure(f"cannot bind the socket @weave-router: {exc.strerror}") from exc
                await trio.sleep(POLL_S)
            else:
                return True
    return False


async def _pid_of_lock_owner(name: bytes) -> int | None:
    with trio.socket.socket(socket.AF_UNIX) as connection:
        try:
            await connection.connect(name)
        except OSError:
            return None
        return _pid_of_socket_peer(connection)


def _pid_of_socket_peer(connection: trio.socket.SocketType) -> int | None:
    """Return the PID of a socket's peer: 0 if the peer is in another PID namespace, None if it runs as another user."""
    pid, uid, _ = _CREDENTIALS.unpack(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size))
    return pid if uid == os.geteuid() else None
