"""The sleeve's UDP sockets, one for each address family, and conversions of socket addresses.

A NAT or stateful firewall accepts a reply only from the IP that the request was sent to. On a multihomed host, routing
may choose another source IP. The sleeve then *pins* the source: datagrams to that remote address carry a pktinfo
control message. Only authentic handshake and control datagrams set a pin, so frames need no additional processing.
"""

import errno
import logging
import socket
import struct
from collections.abc import Callable, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, ip_address
from weave.net.sleeve import limits
from weave.net.sleeve.io.buffers import SOL_UDP, UDP_GRO, SocketAddress
from weave.net.sleeve.io.pktinfo import IP_PKTINFO, encode_ecn, encode_source, to_ancillary_data
from weave.net.sleeve.protocol.wire import Address, DatagramType, ip_of_address, relay_name_of
from weave.system.linux.sockets import set_buffer_size

log = logging.getLogger("weave.sleeve")

_IP_MTU_DISCOVER = 10
_IPV6_MTU_DISCOVER = 23
_PMTUDISC_PROBE = 3
_DESTINATIONS_KEPT = 4096
_INITIATION = bytes((DatagramType.INITIATION,))
_MAX_PINNED_SOURCES = 2 * limits.MAX_PEERS
"""Room for the current and the previous address of each peer. The least recently confirmed pin is evicted."""
_ROUTE_SOURCE_CACHE_S = limits.PROBE_BUSY_S / 2
"""A route lookup opens a socket, so a burst of NACKs shares one lookup. The next regular probe sees a changed route."""
_INVALID_SOURCE_ERRORS = (errno.ENETUNREACH, errno.EINVAL, errno.EADDRNOTAVAIL)
"""The errors of a send from an IP that the host no longer has."""
_NAME_BYTES: dict[int, int] = {socket.AF_INET: 16, socket.AF_INET6: 28}


class UdpDestination:
    """A remote address in the forms that the send calls need."""

    __slots__ = ("_address", "_by_ecn", "_sock", "_source", "_unpin_source", "descriptor", "socket_address")

    def __init__(
        self,
        sock: socket.socket,
        address: Address,
        source: IPAddress | None,
        unpin_source: Callable[[], None],
        ecn: int = 0,
    ) -> None:
        self.descriptor = sock.fileno()
        self.socket_address = SocketAddress(
            pack_address(address),
            b"" if source is None else encode_source(source),
            encode_ecn(ecn, ip_of_address(address).version) if ecn else b"",
        )
        self._source = source
        self._by_ecn: dict[int, UdpDestination] = {}
        self._unpin_source = unpin_source
        self._sock = sock
        self._address = address

    def with_ecn(self, ecn: int) -> UdpDestination:
        """Return the same destination for datagrams with this ECN field."""
        if ecn not in self._by_ecn:
            self._by_ecn[ecn] = UdpDestination(self._sock, self._address, self._source, self._unpin_source, ecn)
        return self._by_ecn[ecn]

    def send(self, datagram: bytes) -> None:
        """Send one datagram. A send error is treated like loss in transit."""
        if self.socket_address.control:
            self._send_with_control_messages(datagram)
            # The pinned source may have lost its uplink, so a handshake also tries the source of the route.
            if not datagram.startswith(_INITIATION):
                return
        try:
            self._sock.sendto(datagram, self._address)
        except OSError as exc:
            log.debug("cannot send a datagram", extra=fields(address=self._address, reason=exc.strerror))

    def unpin_source_after_error(self, error: int | None) -> bool:
        """Let routing choose the source IP if the pinned source may have caused a send error; return whether it may."""
        if not self.socket_address.pktinfo or error not in _INVALID_SOURCE_ERRORS:
            return False
        self._unpin_source()
        return True

    def _send_with_control_messages(self, datagram: bytes) -> None:
        try:
            self._sock.sendmsg([datagram], to_ancillary_data(self.socket_address.control), 0, self._address)
        except OSError as exc:
            log.debug("cannot send a datagram", extra=fields(address=self._address, reason=exc.strerror))
            self.unpin_source_after_error(exc.errno)


class UdpSockets:
    """Owns the sleeve's UDP sockets, and caches converted socket addresses."""

    def __init__(self, listen: IPAddress | None, port: int) -> None:
        self.sockets_by_family: dict[int, socket.socket] = {}
        binds: Sequence[tuple[int, str]] = (
            ((socket.AF_INET, "0.0.0.0"), (socket.AF_INET6, "::"))  # noqa: S104 - peers are anywhere
            if listen is None
            else ((socket.AF_INET if listen.version == 4 else socket.AF_INET6, str(listen)),)
        )
        for family, where in binds:
            try:
                self.sockets_by_family[family] = _bind_udp_socket(family, where, port)
            except OSError as exc:
                if exc.errno in (errno.EAFNOSUPPORT, errno.EADDRNOTAVAIL) and len(binds) > 1:
                    continue
                raise EnvironmentFailure(
                    f"cannot listen on UDP port {port}: {exc.strerror}; is another router or "
                    "sleeve process running in this network namespace?"
                ) from exc
        self.destination_cache: dict[Address, UdpDestination] = {}
        """The known destinations; `destination_for` adds new ones."""
        self._address_by_sockaddr: dict[bytes, Address] = {}
        self._pinned_sources: dict[Address, IPAddress] = {}
        self.source_generation = 0
        """Incremented when a pinned source changes. Copies of a `UdpDestination` are then stale."""
        self._route_sources: dict[Address, IPAddress | None] = {}
        self._route_sources_expire_at = 0.0

    def set_source(self, address: Address, local_ip: IPAddress, now: float) -> None:
        """Send to `address` from `local_ip`, at which an authentic datagram from `address` has arrived."""
        is_unscoped = local_ip.version == 4 or not (local_ip.is_link_local or local_ip.is_multicast)
        if not is_unscoped or local_ip == self._cached_route_source(address, now):
            self._unpin_source(address)
            return
        if self._pinned_sources.pop(address, None) != local_ip:
            self._invalidate_destination(address)
        self._pinned_sources[address] = local_ip
        if len(self._pinned_sources) > _MAX_PINNED_SOURCES:
            self._unpin_source(next(iter(self._pinned_sources)))

    def _cached_route_source(self, address: Address, now: float) -> IPAddress | None:
        if now >= self._route_sources_expire_at or len(self._route_sources) >= _DESTINATIONS_KEPT:
            self._route_sources.clear()
            self._route_sources_expire_at = now + _ROUTE_SOURCE_CACHE_S
        if address not in self._route_sources:
            self._route_sources[address] = _route_source(address)
        return self._route_sources[address]

    def _unpin_source(self, address: Address) -> None:
        if self._pinned_sources.pop(address, None) is not None:
            self._invalidate_destination(address)

    def _invalidate_destination(self, address: Address) -> None:
        self.destination_cache.pop(address, None)
        self.source_generation += 1

    def destination_for(self, address: Address) -> UdpDestination | None:
        """Return the cached `UdpDestination` (UDP socket and remote address) for sending to `address`.

        Return None if `address` stands for a relayed path, or if no socket has its address family.
        """
        destination = self.destination_cache.get(address)
        if destination is not None or relay_name_of(address) is not None:
            return destination
        sock = self.sockets_by_family.get(socket.AF_INET if ip_of_address(address).version == 4 else socket.AF_INET6)
        if sock is None:
            return None
        if len(self.destination_cache) >= _DESTINATIONS_KEPT:
            self.destination_cache.clear()
        destination = self.destination_cache[address] = UdpDestination(
            sock, address, self._pinned_sources.get(address), partial(self._unpin_source, address)
        )
        return destination

    def decode_address(self, raw: bytes) -> Address:
        """Decode a raw sockaddr into an address."""
        address = self._address_by_sockaddr.get(raw)
        if address is None:
            if len(self._address_by_sockaddr) >= _DESTINATIONS_KEPT:
                self._address_by_sockaddr.clear()
            address = self._address_by_sockaddr[raw] = unpack_address(raw)
        return address

    def send(self, datagram: bytes, address: Address) -> None:
        """Send one datagram, if there is a socket for the address."""
        destination = self.destination_cache.get(address) or self.destination_for(address)
        if destination is not None:
            destination.send(datagram)

    def sockaddr_length(self, descriptor: int) -> int:
        """Return the sockaddr length for a socket's address family."""
        return _NAME_BYTES[
            next(family for family, sock in self.sockets_by_family.items() if sock.fileno() == descriptor)
        ]

    def close(self) -> None:
        """Close the sockets."""
        for sock in self.sockets_by_family.values():
            sock.close()


def pack_address(address: Address) -> bytes:
    """Return the address as sockaddr_in or sockaddr_in6."""
    where = ip_of_address(address)
    if where.version == 4:
        return struct.pack("=H", socket.AF_INET) + struct.pack(">H4s8x", address[1], where.packed)
    return struct.pack("=H", socket.AF_INET6) + struct.pack(">HI16sI", address[1], 0, where.packed, 0)


def unpack_address(raw: bytes) -> Address:
    """Return the host and port of a sockaddr."""
    (port,) = struct.unpack_from(">H", raw, 2)
    if struct.unpack_from("=H", raw)[0] == socket.AF_INET:
        return str(IPv4Address(raw[4:8])), port
    return str(IPv6Address(raw[8:24])), port


def _route_source(address: Address) -> IPAddress | None:
    """Return the source IP that routing chooses for `address`; None if there is no route. No packet is sent."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in address[0] else socket.AF_INET, socket.SOCK_DGRAM) as sock:
            sock.connect(address)
            return ip_address(sock.getsockname()[0].partition("%")[0])
    except OSError:
        return None


def _bind_udp_socket(family: int, host: str, port: int) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    try:
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            set_buffer_size(sock, option, limits.SOCKET_BUFFER)
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_MTU_DISCOVER, _PMTUDISC_PROBE)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVTCLASS, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, _IP_MTU_DISCOVER, _PMTUDISC_PROBE)
            sock.setsockopt(socket.IPPROTO_IP, IP_PKTINFO, 1)
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
        sock.setsockopt(SOL_UDP, UDP_GRO, 1)
        sock.bind((host, port))
    except OSError:
        sock.close()
        raise
    return sock
