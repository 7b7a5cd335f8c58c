"""The UDP sockets that send probes through tunnels, one for each address family. Probes are never fragmented."""

import socket
from typing import Any

import trio

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_address

IP_MTU_DISCOVER = 10
IPV6_MTU_DISCOVER = 23
PMTUDISC_PROBE = 3
"""Ignore the cached path MTU: send a datagram whole or not at all."""
MAX_DATAGRAM = 65535
BURST = 64
"""The number of datagrams that are read before yielding to other tasks."""


def source_address_for(address: IPAddress) -> IPAddress | None:
    """Return the source address that the kernel selects for a destination, in the calling thread's namespace."""
    family = socket.AF_INET if address.version == 4 else socket.AF_INET6
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as sock:
            sock.connect((str(address), 9))
            return ip_address(sock.getsockname()[0].partition("%")[0])
    except OSError:
        return None


async def receive_burst(sock: socket.socket) -> list[tuple[bytes, Any]]:
    """Wait until a socket is readable, and return its datagrams with their socket addresses."""
    await trio.lowlevel.wait_readable(sock)
    datagrams = []
    for _ in range(BURST):
        try:
            datagrams.append(sock.recvfrom(MAX_DATAGRAM))
        except BlockingIOError:
            break
        except OSError:
            continue  # an ICMP error for an earlier probe, or the error of a device that went down
    return datagrams


class ProbeSockets:
    """Owns the UDP sockets for tunnel probes in one network namespace."""

    def __init__(self, *, enabled: bool = True) -> None:
        """If `enabled`, open a UDP probe socket per IP version that the host has, in the calling thread's namespace."""
        self._sockets: dict[int, socket.socket] = {}
        if not enabled:
            return
        try:
            self._open(4, socket.AF_INET)
        except OSError as exc:
            self.close()
            raise EnvironmentFailure(f"cannot open a UDP socket for probes of encrypted links: {exc.strerror}") from exc
        try:
            self._open(6, socket.AF_INET6)
        except OSError:
            self._sockets.pop(6).close() if 6 in self._sockets else None

    def _open(self, version: int, family: int) -> None:
        sock = self._sockets[version] = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        if version == 6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, PMTUDISC_PROBE)
        else:
            sock.setsockopt(socket.IPPROTO_IP, IP_MTU_DISCOVER, PMTUDISC_PROBE)

    @property
    def ip_versions(self) -> tuple[int, ...]:
        """Return the address families that have a socket."""
        return tuple(sorted(self._sockets))

    def close(self) -> None:
        """Close the sockets."""
        for sock in self._sockets.values():
            sock.close()

    def send(self, datagram: bytes, address: IPAddress, port: int) -> str:
        """Send a datagram; return an error message, or an empty string."""
        sock = self._sockets.get(address.version)
        if sock is None:
            return f"this host has no IPv{address.version}"
        try:
            sock.sendto(datagram, (str(address), port))
        except OSError as exc:
            return f"cannot send probes of {len(datagram)} bytes to {address}: {exc.strerror}"
        return ""
