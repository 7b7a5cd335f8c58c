"""Send probes: TCP connections, ICMP echo requests or UDP datagrams.

A socket stays in the network namespace of the thread that opens it, so any thread may use it afterwards.
"""

import errno
import os
import socket
from contextlib import suppress
from dataclasses import dataclass
from secrets import randbelow
from struct import Struct

import trio

from weave.addresses import IPAddress
from weave.nft.hooks import LAN_PROBE
from weave.system.checksum import with_checksum

ATTEMPTS, BALANCED_ATTEMPTS = 3, 8
"""A load-balanced address gets more probes, because each probe tests only one backend."""
RESEND_S = 0.4
_ECHO, _TCP = Struct("!BBHHH"), Struct("!HHIIHHHH")
_SYN, _RST = 0x5002, 0x5004
"""The data offset and the flags of TCP segments without options."""


@dataclass(frozen=True, slots=True)
class AttemptOutcome:
    """The result of sending one probe."""

    answer: str = ""
    """`answered`, `refused` (by the destination's kernel) or an error message; empty if no reply arrived."""
    rtt_s: float = 0.0
    mss: int = 0
    """The maximum segment size of an established TCP connection."""


class Attempt:
    """One probe: a TCP connection, an empty UDP datagram or an ICMP echo request."""

    def __init__(self, protocol: str, destination: IPAddress, port: int, source: IPAddress | None = None) -> None:
        """Open the socket. Without `source`, the kernel selects the source address, as it does for any program."""
        self._is_v4 = destination.version == 4
        kind, number = {"tcp": (socket.SOCK_STREAM, 0), "udp": (socket.SOCK_DGRAM, 0)}.get(
            protocol, (socket.SOCK_RAW, socket.IPPROTO_ICMP if self._is_v4 else socket.IPPROTO_ICMPV6))
        self.socket = socket.socket(socket.AF_INET if self._is_v4 else socket.AF_INET6, kind, number)
        self.socket.setblocking(False)
        self.socket.bind((str(source or ""), 0))
        self.destination = destination
        self._target = (str(destination), port)
        self.mark: int = 1 + randbelow(0xFFFF) if kind == socket.SOCK_RAW else self.socket.getsockname()[1]
        """The source port, or the identifier of the echo request."""

    def leave_by_lan(self, device: str) -> None:
        """Make the probe bypass this host's load balancer. With `device`, send it through that interface."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, LAN_PROBE)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())

    async def send(self) -> AttemptOutcome:
        """Send the probe and return the result. The caller sets the deadline."""
        started = trio.current_time()
        try:
            code = await (self._ping() if self.socket.type == socket.SOCK_RAW else self._connect())
        except OSError as exc:
            code = exc.errno or errno.EIO
        outcome = {0: "answered", errno.ECONNREFUSED: "refused"}.get(code) or os.strerror(code)
        is_open = code == 0 and self.socket.type == socket.SOCK_STREAM
        return AttemptOutcome(outcome, trio.current_time() - started,
                              self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) if is_open else 0)

    async def _connect(self) -> int:
        code = self.socket.connect_ex(self._target)
        if code == errno.EINPROGRESS:
            await trio.lowlevel.wait_writable(self.socket)
        elif code == 0 and self.socket.type == socket.SOCK_DGRAM:
            self.socket.send(b"")
            await trio.lowlevel.wait_readable(self.socket)
        else:
            return code
        return self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    async def _ping(self) -> int:
        self.socket.sendto(echo(self.mark, 0, is_v4=self._is_v4), (self._target[0], 0))
        while True:
            await trio.lowlevel.wait_readable(self.socket)
            answer, sender = self.socket.recvfrom(64)
            body = _body(answer, self.destination.version)
            if sender[0] == self._target[0] and body[0] in (0, 129) and int.from_bytes(body[4:6]) == self.mark:
                return 0


def open_attempts(protocol: str, destination: IPAddress, port: int, source: IPAddress | None = None, *,
                  is_balanced: bool) -> list[Attempt]:
    """Open the probe sockets to one destination, in the network namespace of the calling thread."""
    return [Attempt(protocol, destination, port, source) for _ in range(BALANCED_ATTEMPTS if is_balanced else ATTEMPTS)]


async def is_syn_answered(source: IPAddress, destination: IPAddress, port: int, size: int) -> bool:
    """Send a SYN with `size` bytes of padding from the LAN until it is answered. The caller sets the deadline.

    The handshake ends with a reset, so the server process never receives the padding (RFC 9293, 3.5).
    """
    family = socket.AF_INET if source.version == 4 else socket.AF_INET6
    with socket.socket(family) as reserved, trio.socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        reserved.bind((str(source), 0))
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, LAN_PROBE)
        await raw.bind((str(source), 0))
        await raw.connect((str(destination), 0))
        mark, sequence = reserved.getsockname()[1], randbelow(1 << 31)

        async def send(flags: int, number: int, padding: int) -> None:
            segment = _TCP.pack(mark, port, number, 0, flags, 0xFFFF, 0, 0) + bytes(padding & ~1)  # whole 16-bit words
            pseudo = source.packed + destination.packed + socket.IPPROTO_TCP.to_bytes(2) + len(segment).to_bytes(2)
            await raw.send(with_checksum(segment, at=16, pseudo=pseudo))

        with suppress(OSError):  # an ICMP error, such as "packet too big", is an answer too
            while True:
                await send(_SYN, sequence, size)
                with trio.move_on_after(RESEND_S):
                    while _body(await raw.recv(64), source.version)[:4] != port.to_bytes(2) + mark.to_bytes(2):
                        pass
                    break
            await send(_RST, sequence + 1, 0)
        return True


def _body(packet: bytes, version: int) -> bytes:
    """Return the transport header and payload of a packet from a raw socket. Only IPv4 includes the IP header."""
    return packet[(packet[0] & 15) * 4:] if version == 4 else packet


def echo(mark: int, size: int, *, is_v4: bool, number: int = 1) -> bytes:
    """Return an ICMP echo request (RFC 792, RFC 4443). The kernel adds the checksum of ICMPv6."""
    kind, content = (8 if is_v4 else 128), bytes(size)
    header = _ECHO.pack(kind, 0, 0, mark, number)
    return (with_checksum(header, at=2) if is_v4 else header) + content
