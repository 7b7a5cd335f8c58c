"""Listening sockets of the API: a unix socket that only root can open, and a TCP port.

A unix socket is created in a temporary directory, gets its permissions, and is only then moved to its path. So no other
user can ever connect, whatever the umask, and clients never find a socket on which no process listens yet.
"""

import errno
import os
import socket
import stat
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure, LocalError
from weave.system.linux import sockets

BACKLOG = 128
MAX_UNIX_PATH = 107
"""The maximum length of a unix socket path: Linux's `sun_path` without the terminating NUL."""
UNFINISHED_NAME = len("/.wXXXXXXXX/s")
SOCKET_MODE = 0o600
DIRECTORY_MODE = 0o755


class BatchingListener(trio.abc.Listener[trio.SocketStream]):
    """Accepts the waiting connections in one pass of the event loop, whereas trio's listener accepts one per pass.

    Requests that arrive together then take each step together, and share their disk writes and gossip updates.
    """

    def __init__(self, listener: socket.socket, batch_size: Callable[[], int]) -> None:
        """`batch_size` returns the limit for the next batch. A batch always has at least one connection."""
        listener.setblocking(False)
        self._socket = listener
        self._trio_listener = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
        self._batch_size = batch_size
        self._remaining_in_batch = 0

    async def accept(self) -> trio.SocketStream:
        """Return the next connection. Only the first connection of a batch is a checkpoint."""
        if self._remaining_in_batch > 0:
            self._remaining_in_batch -= 1
            with suppress(OSError):  # usually an empty backlog; trio's listener gets and handles any lasting error
                return trio.SocketStream(trio.socket.from_stdlib_socket(self._socket.accept()[0]))
        stream = await self._trio_listener.accept()
        self._remaining_in_batch = self._batch_size() - 1
        return stream

    async def aclose(self) -> None:
        """Close the listening socket."""
        await self._trio_listener.aclose()


def listen_unix(path: Path) -> socket.socket:
    """Listen on a unix socket that only the router's user can open. Replace a stale socket file, but not a live one."""
    if max(len(os.fsencode(path)), len(os.fsencode(path.parent)) + UNFINISHED_NAME) > MAX_UNIX_PATH:
        raise LocalError(f"the socket path {path} is too long; pass a shorter path with --socket")
    try:
        path.parent.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
        _refuse_if_in_use(path)
        return _bind_unix(path)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot listen at {path}: {exc.strerror}; use another path with --socket") from exc


def _refuse_if_in_use(path: Path) -> None:
    try:
        mode = path.lstat().st_mode
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(mode):
        raise LocalError(f"{path} exists and is not a socket; remove it, or use another path with --socket")
    if has_listener(path):
        raise LocalError(f"a router is already listening at {path}; stop it with `weave stop`, or use another --socket")


def has_listener(path: Path) -> bool:
    """Return whether a server listens on a unix socket."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        return probe.connect_ex(os.fspath(path)) not in (errno.ECONNREFUSED, errno.ENOENT)


def _bind_unix(path: Path) -> socket.socket:
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with tempfile.TemporaryDirectory(prefix=".w", dir=path.parent) as directory:
            unfinished = f"{directory}/s"
            listener.bind(unfinished)
            os.chmod(unfinished, SOCKET_MODE)
            listener.listen(BACKLOG)
            os.rename(unfinished, path)
    except BaseException:
        listener.close()
        raise
    return listener


def device_and_inode(path: Path) -> tuple[int, int] | None:
    """Return device and inode of the file at `path`, or None."""
    try:
        status = path.lstat()
    except OSError:
        return None
    return status.st_dev, status.st_ino


def remove_unix_socket(path: Path, expected: tuple[int, int] | None) -> None:
    """Remove the socket file, unless another router has replaced it."""
    if expected is not None and device_and_inode(path) == expected:
        path.unlink(missing_ok=True)


def listen_tcp(host: str, port: int) -> socket.socket:
    """Return a TCP socket that listens on this address and port."""
    try:
        return sockets.listen_tcp(host, port, BACKLOG)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot listen at {host} port {port} for status and metrics: {exc.strerror}; set "
            "--metrics-addr or --prometheus-addr to another address or to off",
            router_option="--metrics-addr",
        ) from exc
