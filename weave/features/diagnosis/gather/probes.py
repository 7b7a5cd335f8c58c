"""Send probes: TCP connections, ICMP echo requests or UDP datagrams.

A socket stays in the network namespace of the thread that opens it, so any thread may use it afterwards.
"""

import errno
import os
import socket
from collections.abc import Sequence
from dataclasses import dataclass
from secrets import randbelow
from struct import Struct
from typing import Protocol

import trio

from weave.addresses import IPAddress
from weave.system.checksum import with_checksum

ATTEMPTS = 3
_ECHO = Struct("!BBHHH")


@dataclass(frozen=True, slots=True)
class AttemptOutcome:
    """The result of sending one probe."""

    answer: str = ""
    """`answered`, `refused` (by the destination's kernel) or an error message; empty if no reply arrived."""
    rtt_s: float = 0.0


class Attempt(Protocol):
    """One probe packet that can be sent and awaited."""

    mark: int

    async def send(self) -> AttemptOutcome:
        """Send the packet and return the result. The caller sets the deadline."""

    def close(self) -> None:
        """Close the socket."""


def open_attempts(protocol: str, source: IPAddress, destination: IPAddress, port: int) -> Sequence[Attempt]:
    """Open `ATTEMPTS` probe sockets to one destination, in the network namespace of the calling thread."""
    if protocol == "icmp":
        return [EchoRequest(source, destination) for _ in range(ATTEMPTS)]
    kind = socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM
    return [SocketProbe(kind, source, destination, port) for _ in range(ATTEMPTS)]


class SocketProbe:
    """A probe that opens a TCP connection or sends an empty UDP datagram."""

    def __init__(self, kind: socket.SocketKind, source: IPAddress, destination: IPAddress, port: int) -> None:
        family = socket.AF_INET if source.version == 4 else socket.AF_INET6
        self._socket = socket.socket(family, kind)
        self._socket.setblocking(False)
        self._socket.bind((str(source), 0))
        self._target = (str(destination), port)
        self.mark: int = self._socket.getsockname()[1]

    async def send(self) -> AttemptOutcome:
        """Connect, or send the datagram, and return the result."""
        started = trio.current_time()
        try:
            code = self._socket.connect_ex(self._target)
            if code == errno.EINPROGRESS:
                await trio.lowlevel.wait_writable(self._socket)
                code = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
            if code == 0 and self._socket.type == socket.SOCK_DGRAM:
                self._socket.send(b"")
                await trio.lowlevel.wait_readable(self._socket)
                code = self._socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        except OSError as exc:
            code = exc.errno or errno.EIO
        outcome = {0: "answered", errno.ECONNREFUSED: "refused"}.get(code) or os.strerror(code)
        return AttemptOutcome(outcome, trio.current_time() - started)

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


class EchoRequest:
    """An ICMP echo request."""

    def __init__(self, source: IPAddress, destination: IPAddress) -> None:
        is_v4 = source.version == 4
        family, protocol = (socket.AF_INET, socket.IPPROTO_ICMP) if is_v4 else (socket.AF_INET6, socket.IPPROTO_ICMPV6)
        self._socket = socket.socket(family, socket.SOCK_RAW, protocol)
        self._socket.setblocking(False)
        self._socket.bind((str(source), 0))
        self._is_v4 = is_v4
        self._destination = destination
        self.mark = 1 + randbelow(0xFFFF)

    async def send(self) -> AttemptOutcome:
        """Send the echo request and return the result."""
        started = trio.current_time()
        request = echo(self.mark, 0, is_v4=self._is_v4)
        try:
            self._socket.sendto(request, (str(self._destination), 0))
            while True:
                await trio.lowlevel.wait_readable(self._socket)
                answer, sender = self._socket.recvfrom(64)
                body = answer[(answer[0] & 15) * 4:] if self._is_v4 else answer
                if sender[0] == str(self._destination) and body[0] in (0, 129) and (
                        int.from_bytes(body[4:6]) == self.mark):
                    return AttemptOutcome("answered", trio.current_time() - started)
        except OSError as exc:
            return AttemptOutcome(exc.strerror or str(exc))

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()


def echo(mark: int, size: int, *, is_v4: bool, number: int = 1) -> bytes:
    """Return an ICMP echo request (RFC 792, RFC 4443). The kernel adds the checksum of ICMPv6."""
    kind, content = (8 if is_v4 else 128), bytes(size)
    header = _ECHO.pack(kind, 0, 0, mark, number)
    return (with_checksum(header, at=2) if is_v4 else header) + content
