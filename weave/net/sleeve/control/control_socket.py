"""The control socket of the sleeve process, on which the router sends configuration and receives status reports.

The sleeve owns the socket, so that a restarted router finds a running sleeve with all its sessions. Only root and the
sleeve's own user may connect. A router that sends invalid data is disconnected; its earlier configuration stays.
"""

import logging
import os
import socket
import struct
from collections.abc import Callable
from pathlib import Path

from weave.errors import EnvironmentFailure, RemoteError
from weave.logs import fields
from weave.net.sleeve.control.messages import Message, MessageReader, encode_with_length

log = logging.getLogger("weave.sleeve")

_READ_BYTES = 1 << 16
_BACKLOG = 4
_MAX_UNSENT = 1 << 22
_CREDENTIALS = struct.Struct("=3i")


class ControlConnection:
    """One connected router."""

    def __init__(self, sock: socket.socket) -> None:
        self.sock = sock
        self.reader = MessageReader()
        self.send_buffer = bytearray()


class ControlSocket:
    """Own the listening socket and its connections."""

    def __init__(self, path: Path, hello: Callable[[], list[Message]]) -> None:
        self.clients: dict[int, ControlConnection] = {}
        self._socket_path = path
        self._build_initial_sync = hello
        self._server = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
        fresh = path.with_name(f"{path.name}.{os.getpid()}")
        try:
            fresh.unlink(missing_ok=True)
            before = os.umask(0o177)
            try:
                self._server.bind(str(fresh))
            finally:
                os.umask(before)
            self._server.listen(_BACKLOG)
            fresh.rename(path)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot listen on {path}: {exc.strerror}") from exc

    def fileno(self) -> int:
        """Return the descriptor of the listening socket."""
        return self._server.fileno()

    def accept(self) -> int | None:
        """Accept a router's connection and send the sleeve's configuration and version; return the socket's fd."""
        try:
            sock, _ = self._server.accept()
        except OSError:
            return None
        sock.setblocking(False)
        raw = sock.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
        if _CREDENTIALS.unpack(raw)[1] not in (0, os.geteuid()):
            sock.close()
            return None
        client = self.clients[sock.fileno()] = ControlConnection(sock)
        for message in self._build_initial_sync():
            client.send_buffer += encode_with_length(message)
        self._flush(client)
        return sock.fileno()

    def read(self, descriptor: int) -> list[Message] | None:
        """Read the pending messages from a router's connection; return None if the router has disconnected."""
        client = self.clients[descriptor]
        try:
            data = client.sock.recv(_READ_BYTES)
            if data:
                return list(client.reader.feed(data))
        except BlockingIOError:
            return []
        except (OSError, RemoteError) as exc:
            log.warning("disconnected a router", extra=fields(reason=exc))
        self._close_connection(descriptor)
        return None

    def send_to_all(self, message: Message) -> bool:
        """Send a message to every router; return False if a send failure closed a connection."""
        data = encode_with_length(message)
        before = len(self.clients)
        for descriptor, client in list(self.clients.items()):
            client.send_buffer += data
            if not self._flush(client) or len(client.send_buffer) > _MAX_UNSENT:
                self._close_connection(descriptor)
        return len(self.clients) == before

    @property
    def has_unsent_data(self) -> bool:
        """Return whether any router connection has unsent data."""
        return any(client.send_buffer for client in self.clients.values())

    def flush(self) -> None:
        """Flush the send buffers of the router connections."""
        for client in self.clients.values():
            if client.send_buffer:
                self._flush(client)

    def close(self) -> None:
        """Close all connections and remove the socket."""
        for descriptor in list(self.clients):
            self._close_connection(descriptor)
        self._server.close()
        self._socket_path.unlink(missing_ok=True)

    def _flush(self, client: ControlConnection) -> bool:
        try:
            while client.send_buffer:
                del client.send_buffer[: client.sock.send(client.send_buffer)]
        except BlockingIOError:
            pass
        except OSError:
            return False
        return True

    def _close_connection(self, descriptor: int) -> None:
        self.clients.pop(descriptor).sock.close()
