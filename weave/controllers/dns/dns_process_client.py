"""The router's connection to one DNS process (see `dns_process`): start or adopt it, send it changes, and end it."""

import array
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import asdict, dataclass
from pathlib import Path

import trio

from weave.controllers.dns.dns_messages import Message, MessageReader, Status, StatusRequest, encode_message
from weave.dns.limits import PROCESS_REPLY_TIMEOUT_S, PROCESS_START_TIMEOUT_S
from weave.dns.records.replica import StoreSettings
from weave.errors import EnvironmentFailure
from weave.system.daemon.imports import package_identity
from weave.system.linux.pidfd import open_pidfd, send_signal
from weave.system.linux.sockets import is_socket_listening
from weave.wire import WireError

MODULE = "weave.controllers.dns.dns_process_main"
_READ_BYTES = 1 << 16


@dataclass(frozen=True, slots=True)
class DnsProcessFiles:
    """The files of the DNS process, beside the router's socket."""

    api_socket: Path

    @property
    def socket(self) -> Path:
        """Return the path at which the process listens for routers."""
        return self.api_socket.with_name(f"{self.api_socket.stem}-dns.sock")

    def marker(self, inode: int | str) -> Path:
        """Return the file that exists while `STANDBY_QUEUE` is served in a namespace."""
        return self.api_socket.with_name(f"{self.api_socket.stem}-dns-standby.{inode}")

    def create_marker(self, inode: int) -> None:
        """Create a namespace's marker; raise `EnvironmentFailure` on failure."""
        try:
            self.marker(inode).touch()
        except OSError as exc:
            raise EnvironmentFailure(f"cannot create {self.marker(inode)}: {exc.strerror}") from exc

    def remove_markers(self, *, except_inodes: Iterable[int] = ()) -> None:
        """Make a process without a router close the queues of all other namespaces."""
        for marker in set(self.api_socket.parent.glob(self.marker("*").name)) - set(map(self.marker, except_inodes)):
            marker.unlink(missing_ok=True)


def encode_identity(settings: StoreSettings, *, logs_replies: bool) -> str:
    """Return the text that a process must report to be adopted."""
    return json.dumps({"package": package_identity(), "settings": asdict(settings), "logs_replies": logs_replies})


class DnsProcessClient:
    """A connection to a DNS process. After an `EnvironmentFailure`, call `kill`."""

    def __init__(self, connection: trio.socket.SocketType, child: trio.Process | None = None) -> None:
        self._connection = connection
        self._child = child
        self._pidfd = _open_peer_pidfd(connection) if child is None else None
        self._reader = MessageReader()

    @classmethod
    def connect(cls, path: Path) -> DnsProcessClient | None:
        """Connect to the process that an earlier router has started; return None if no process listens."""
        connection = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        if connection.connect_ex(str(path)):
            connection.close()
            return None
        return cls(trio.socket.from_stdlib_socket(connection))

    @classmethod
    async def start(cls, path: Path, identity: str) -> DnsProcessClient:
        """Start a process; raise `EnvironmentFailure` on failure."""
        try:
            local, remote = socket.socketpair()
            with local, remote:
                child = await trio.lowlevel.open_process(
                    [sys.executable, "-P", "-m", MODULE, str(path), str(remote.fileno()), identity],
                    stdin=subprocess.DEVNULL,
                    pass_fds=[remote.fileno()],
                    env={name: value for name, value in os.environ.items() if name != "WEAVE_PASSWORD"},
                    start_new_session=True,  # a signal to the router's process group must not end the process
                )
                return cls(trio.socket.from_stdlib_socket(local.dup()), child)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot start the DNS process: {exc.strerror}") from exc

    async def receive_first_status(self) -> Status:
        """Wait for the status that the process sends unasked; raise `WireError` if it has another protocol."""
        return await self._receive_status(PROCESS_REPLY_TIMEOUT_S if self._child is None else PROCESS_START_TIMEOUT_S)

    async def request_status(self) -> Status:
        """Wait until the process has applied all messages, and return its status."""
        await self.send(StatusRequest())
        return await self._receive_status(PROCESS_REPLY_TIMEOUT_S)

    async def send(self, message: Message, sockets: Iterable[socket.socket] = ()) -> None:
        """Send a message, with duplicates of the sockets."""
        data = memoryview(encode_message(message))
        descriptors = array.array("i", (passed.fileno() for passed in sockets))
        ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, descriptors)] if descriptors else []
        with _translate_errors(PROCESS_REPLY_TIMEOUT_S):
            data = data[await self._connection.sendmsg([data], ancillary) :]
            while data:
                data = data[await self._connection.send(data) :]

    async def _receive_status(self, timeout_s: float) -> Status:
        with _translate_errors(timeout_s):
            while data := await self._connection.recv(_READ_BYTES):
                for message in self._reader.feed(data):
                    if not isinstance(message, Status):
                        raise WireError("the DNS process has sent an unexpected message")
                    return message
            raise ConnectionResetError

    async def wait_until_exited(self) -> None:
        """Wait until the process closes the connection. Cancel this call before a request."""
        await trio.lowlevel.wait_readable(self._connection)

    def close(self) -> None:
        """Disconnect, and leave the process running."""
        self._connection.close()
        if self._pidfd is not None:
            os.close(self._pidfd)
            self._pidfd = None

    async def kill(self) -> None:
        """End the process, wait until its queues are free, and disconnect. The process has no state to save."""
        with closing(self), trio.move_on_after(PROCESS_REPLY_TIMEOUT_S):
            if self._child is not None:
                self._child.kill()
                await self._child.wait()
            elif self._pidfd is not None:
                with suppress(ProcessLookupError):
                    send_signal(self._pidfd, signal.SIGKILL)
                await trio.lowlevel.wait_readable(self._pidfd)


async def end_dns_process(api_socket: Path) -> None:
    """End the DNS process of a router that does not run, and remove its files."""
    files = DnsProcessFiles(api_socket)
    files.remove_markers()
    if (client := DnsProcessClient.connect(files.socket)) is not None:
        await client.kill()
    files.socket.unlink(missing_ok=True)


def end_orphaned_dns_process(api_socket: Path) -> None:
    """End the DNS process that a crashed router has left. For a command, outside an event loop."""
    if os.access(api_socket.parent, os.W_OK) and not is_socket_listening(api_socket):
        trio.run(end_dns_process, api_socket)


def _open_peer_pidfd(connection: trio.socket.SocketType) -> int | None:
    """Return None if the peer has exited, or is in another PID namespace."""
    try:
        return open_pidfd(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED))
    except OSError:
        return None


@contextmanager
def _translate_errors(timeout_s: float) -> Iterator[None]:
    try:
        with trio.fail_after(timeout_s):
            yield
    except trio.TooSlowError:
        raise EnvironmentFailure(f"the DNS process has not responded for {timeout_s:g} s") from None
    except ConnectionError as exc:
        raise EnvironmentFailure("the DNS process has exited; any output of it is in the router's log") from exc
    except OSError as exc:
        raise EnvironmentFailure(f"cannot send to the DNS process: {exc.strerror}") from exc
