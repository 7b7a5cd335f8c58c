"""Send probes: TCP connections, ICMP echo requests or UDP datagrams.

A socket stays in the network namespace of the thread that opens it, so any thread may use it afterwards.
"""

import errno
import os
import socket
import time
from collections import Counter
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from pathlib import Path
from secrets import randbelow
from struct import Struct, pack

import trio

from weave.diagnosis.findings.paths.packets import ANSWERED, REFUSED, STALLED, UNROUTABLE
from weave.model.addresses import IPAddress, ip_address
from weave.model.protocols import DNS_PORT
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.nft.hooks import PROBE_TTLS
from weave.nft.marks import LAN_PROBE
from weave.system.checksum import with_checksum
from weave.system.linux.sockets import JUMP_IF_EQUAL, LOAD_HALF, RETURN, attach_filter

SMALL_SEGMENT_BYTES = 256
"""A payload that fits into every MTU, but exceeds what a filter for oversized SYNs accepts."""
PROBES, BALANCED_PROBES = 3, 8
"""A load-balanced address gets more probes, because each probe tests only one backend."""
RESEND_S, SYNS = 0.4, 4
FIN_TIMEOUT_S, FIN_POLL_S = 1.5, 0.01
"""The timeout for the acknowledgement of a FIN, which allows for three retransmissions; the poll interval."""
_FIN_WAIT1 = b"\4"
"""The TCP state in which a FIN has been sent, and neither an acknowledgement, a FIN nor a reset has arrived."""
MIN_SAFE_TTL = 32
"""A TTL that outlasts paths on the internet."""
PINGED_FLOWS, PINGS_PER_FLOW = 23, 3
"""The number of flows is a prime, so that a rule that drops every nth packet does not hit the same flows each time."""
ECHO_TIMEOUT_S = 0.5
_IPV4, _VERSION_AND_LENGTH = Struct("!B7xBB2x4s4s"), 0x45
"""An IPv4 header without options. The kernel fills in the total length, the ID and the checksum."""
_ECHO, _TCP = Struct("!BBHHH"), Struct("!HHIIHHHH")
_SYN, _RST = 0x5002, 0x5004
"""The data offset and the flags of TCP segments without options."""
_IPV6_DONTFRAG = 62  # the socket module of conda's Python lacks it
_IP_LOCAL_PORT_RANGE = 51
_EPHEMERAL_PORTS = Path("/proc/sys/net/ipv4/ip_local_port_range")
MIN_PORTS_PER_PROBE = 1000
DNS_STATUS_REQUEST = pack("!6HB2H", 0, 2 << 11, 1, 0, 0, 0, 0, 2, 1)
"""The UDP probe of port 53: opcode STATUS, for `. IN NS`. A nameserver answers NOTIMP, without its upstream servers."""


@dataclass(frozen=True, slots=True)
class ProbeOutcome:
    """The result of sending one probe."""

    status: str = ""
    """`answered`, `refused` (by the destination's kernel), `stalled`, `no route` or an error; else empty."""
    rtt_s: float = 0.0
    mss: int = 0
    """The maximum segment size of an established TCP connection."""
    five_tuple: FiveTuple | None = None
    """The addresses and ports of a TCP or UDP probe."""
    is_intercepted: bool = False
    """A socket of the sender's host has accepted the connection, although the destination is another machine."""


class ConnectivityProbe:
    """One probe: a TCP connection, a UDP datagram or an ICMP echo request."""

    def __init__(
        self, protocol: str, destination: IPAddress, port: int, source: IPAddress | None, source_ports: range | int
    ) -> None:
        """Open the socket. Without `source`, the kernel selects the source address, as it does for any program."""
        self._is_v4 = destination.version == 4
        kind, number = {"tcp": (socket.SOCK_STREAM, 0), "udp": (socket.SOCK_DGRAM, 0)}.get(
            protocol, (socket.SOCK_RAW, socket.IPPROTO_ICMP if self._is_v4 else socket.IPPROTO_ICMPV6)
        )
        self.socket = socket.socket(socket.AF_INET if self._is_v4 else socket.AF_INET6, kind, number)
        self.socket.setblocking(False)
        set_probe_ttl(self.socket)
        if kind != socket.SOCK_RAW and isinstance(source_ports, range):
            _restrict_source_port(self.socket, source_ports)
        self.socket.bind((str(source or ""), source_ports if isinstance(source_ports, int) else 0))
        self._source = source
        self.destination = destination
        self._destination_sockaddr = (str(destination), port)
        self.source_port_or_echo_id: int = (
            1 + randbelow(0xFFFF) if kind == socket.SOCK_RAW else self.socket.getsockname()[1]
        )
        """The source port, or the identifier of the echo request."""

    def bypass_load_balancer(self, device: str) -> None:
        """Make the probe bypass this host's load balancer. With `device`, send it through that interface."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, LAN_PROBE.value)
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, device.encode())

    async def send(self, padding: int = 0) -> ProbeOutcome:
        """Send the probe and return the result. The caller sets the deadline. Only an echo request has `padding`."""
        started = trio.current_time()
        try:
            code = await (self._ping(padding) if self.socket.type == socket.SOCK_RAW else self._connect())
        except OSError as exc:
            code = exc.errno or errno.EIO
        outcome = {0: ANSWERED, errno.ECONNREFUSED: REFUSED, errno.ENETUNREACH: UNROUTABLE}.get(code) or os.strerror(
            code
        )
        is_open = code == 0 and self.socket.type == socket.SOCK_STREAM
        return ProbeOutcome(
            outcome,
            trio.current_time() - started,
            self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG) if is_open else 0,
            self.five_tuple(),
        )

    async def close_and_detect_stall(self, outcome: ProbeOutcome) -> ProbeOutcome:
        """Close an open TCP connection. Return `outcome`, as `stalled` if the server does not react to the FIN.

        `connect` succeeds on the SYN-ACK. A stateful firewall that has not seen the SYN-ACK drops all later segments.
        """
        if outcome.status != ANSWERED or self.socket.type != socket.SOCK_STREAM:
            return outcome
        try:
            self.socket.shutdown(socket.SHUT_WR)
        except OSError as exc:
            if exc.errno != errno.ENOTCONN:  # the server has already reset the connection
                raise
        deadline = trio.current_time() + FIN_TIMEOUT_S + outcome.rtt_s
        while self.socket.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1) == _FIN_WAIT1:
            if trio.current_time() > deadline:
                return replace(outcome, status=STALLED)
            await trio.sleep(FIN_POLL_S)
        return outcome

    def five_tuple(self) -> FiveTuple | None:
        """Return the addresses and ports of a TCP or UDP probe that has been sent."""
        if self._source is None or self.socket.type == socket.SOCK_RAW:
            return None
        protocol = socket.IPPROTO_TCP if self.socket.type == socket.SOCK_STREAM else socket.IPPROTO_UDP
        return (
            self._source.packed,
            self.destination.packed,
            protocol,
            self.source_port_or_echo_id,
            self._destination_sockaddr[1],
        )

    async def _connect(self) -> int:
        code = self.socket.connect_ex(self._destination_sockaddr)
        self._source = ip_address(self.socket.getsockname()[0])  # a refused socket forgets its address
        if code == errno.EINPROGRESS:
            await trio.lowlevel.wait_writable(self.socket)
        elif code == 0 and self.socket.type == socket.SOCK_DGRAM:
            self.socket.send(DNS_STATUS_REQUEST if self._destination_sockaddr[1] == DNS_PORT else b"")
            await trio.lowlevel.wait_readable(self.socket)
        else:
            return code
        return self.socket.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    async def _ping(self, padding: int) -> int:
        self.socket.sendto(
            build_echo_request(self.source_port_or_echo_id, padding, is_v4=self._is_v4),
            (self._destination_sockaddr[0], 0),
        )
        while True:
            await trio.lowlevel.wait_readable(self.socket)
            answer, sender = self.socket.recvfrom(64)
            body = _strip_ip_header(answer, self.destination.version)
            if (
                sender[0] == self._destination_sockaddr[0]
                and body[0] in (0, 129)
                and int.from_bytes(body[4:6]) == self.source_port_or_echo_id
            ):
                return 0


def set_probe_ttl(sock: socket.socket) -> None:
    """Send with the TTL by which `weave flows` recognises probes, unless the default TTL is too low for some paths."""
    is_v4 = sock.family == socket.AF_INET
    level, option = (socket.IPPROTO_IP, socket.IP_TTL) if is_v4 else (socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS)
    if sock.getsockopt(level, option) >= MIN_SAFE_TTL:
        sock.setsockopt(level, option, PROBE_TTLS[-1])


def open_probes(
    protocol: str, destination: IPAddress, port: int, source: IPAddress | None = None, *, is_load_balanced: bool
) -> list[ConnectivityProbe]:
    """Open the probe sockets to one destination, in the network namespace of the calling thread.

    Each probe uses another part of the ephemeral port range, because a stateless ACL may allow only some ports.
    """
    first, last = map(int, _EPHEMERAL_PORTS.read_text().split())
    parts = split_port_range(range(first, last + 1), BALANCED_PROBES if is_load_balanced else PROBES)
    return [ConnectivityProbe(protocol, destination, port, source, source_ports) for source_ports in parts]


def open_probe_at_port(protocol: str, destination: IPAddress, port: int, source_port: int) -> ConnectivityProbe:
    """Open one probe socket with a given source port. For the port 0, the kernel selects a port."""
    return ConnectivityProbe(protocol, destination, port, None, source_port)


def split_port_range(ports: range, count: int) -> list[range]:
    """Return `count` equal parts of a port range. A small range is not split, because a part could be exhausted."""
    size = len(ports) // count
    if size < MIN_PORTS_PER_PROBE:
        return [ports] * count
    return [ports[index * size : (index + 1) * size] for index in range(count)]


def _restrict_source_port(sock: socket.socket, ports: range) -> None:
    try:
        sock.setsockopt(socket.IPPROTO_IP, _IP_LOCAL_PORT_RANGE, pack("I", ports[-1] << 16 | ports[0]))
    except OSError as exc:
        if exc.errno != errno.ENOPROTOOPT:  # before Linux 6.3, the kernel selects from the whole range
            raise


class SegmentTest(Enum):
    """The result of a test with full-sized TCP segments."""

    PASSED = auto()
    LOST = auto()
    PADDING_FILTERED = auto()
    """A SYN that fits into every MTU is lost too, so the loss says nothing about real segments."""
    UNANSWERED = auto()
    """Even a SYN with 2 bytes is lost."""


def probe_large_segments(
    source: IPAddress | None, destination: IPAddress, port: int, size: int, mark: int = 0
) -> SegmentTest:
    """Test TCP segments of `size` bytes. They count as lost only if smaller control probes pass. Blocking.

    The segments are padded SYNs with the packet mark `mark`. Each handshake ends with a reset, so the server process
    never receives the padding (RFC 9293, 3.5).
    """
    send = partial(is_syn_answered, source, destination, port, mark)
    if send(size):
        return SegmentTest.PASSED
    if not send(2):
        return SegmentTest.UNANSWERED
    if send(size):
        return SegmentTest.PASSED
    return SegmentTest.LOST if send(SMALL_SEGMENT_BYTES) else SegmentTest.PADDING_FILTERED


def is_syn_answered(source: IPAddress | None, destination: IPAddress, port: int, mark: int, size: int) -> bool:
    """Return whether a SYN with `size` bytes of padding and the packet mark `mark` is answered. Blocking."""

    def send(flags: int, number: int, padding: int) -> None:
        segment = _TCP.pack(own_port, port, number, 0, flags, 0xFFFF, 0, 0) + bytes(padding & ~1)  # whole 16-bit words
        addresses = ip_address(raw.getsockname()[0]).packed + destination.packed
        raw.send(
            with_checksum(
                segment, offset=16, pseudo_header=addresses + raw.proto.to_bytes(2) + len(segment).to_bytes(2)
            )
        )

    family, port_at = (socket.AF_INET, 22) if destination.version == 4 else (socket.AF_INET6, 2)
    with socket.socket(family) as reserved, socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        reserved.bind(("", 0))
        own_port, sequence = reserved.getsockname()[1], randbelow(1 << 31)
        attach_filter(
            raw, [(LOAD_HALF, 0, 0, port_at), (JUMP_IF_EQUAL, 0, 1, own_port), (RETURN, 0, 0, 64), (RETURN, 0, 0, 0)]
        )  # other connections would overflow the receive buffer
        if destination.version == 6:
            raw.setsockopt(socket.IPPROTO_IPV6, _IPV6_DONTFRAG, 1)
        raw.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, mark)
        set_probe_ttl(raw)
        raw.settimeout(RESEND_S)
        raw.bind((str(source or ""), 0))
        raw.connect((str(destination), 0))
        for _ in range(SYNS):
            try:
                send(_SYN, sequence, size)
                while int.from_bytes(_strip_ip_header(raw.recv(64), destination.version)[2:4]) != own_port:
                    pass
                send(_RST, sequence + 1, 0)
            except OSError as exc:
                if exc.errno != errno.EMSGSIZE:  # "packet too big" is an answer: TCP would send smaller segments
                    continue
            return True
    return False


def count_ping_replies_per_flow(source: IPAddress | None, destination: IPAddress) -> list[int]:
    """Send `PINGS_PER_FLOW` pings in several IPv4 flows, and return the number of replies of each flow. Blocking.

    A connected socket has its own flow hash, from which VXLAN derives its source port. So the flows spread over the
    members of a LAG or an ECMP group, as TCP connections do. Only with IP_HDRINCL does a raw socket use that hash.
    """
    mark, replies = 1 + randbelow(0xFFFF), Counter[int]()
    with ExitStack() as stack:
        flows = [stack.enter_context(_open_ping_socket(source, destination)) for _ in range(PINGED_FLOWS)]
        for flow in flows:
            flow.setsockopt(socket.IPPROTO_IP, socket.IP_HDRINCL, 1)
        ttl, own = flows[0].getsockopt(socket.IPPROTO_IP, socket.IP_TTL), ip_address(flows[0].getsockname()[0])
        header = _IPV4.pack(_VERSION_AND_LENGTH, ttl, socket.IPPROTO_ICMP, own.packed, destination.packed)
        for _ in range(PINGS_PER_FLOW):
            for number, flow in enumerate(flows):
                flow.send(header + build_echo_request(mark, 0, is_v4=True, number=number))
            # Each raw socket gets a copy of all replies.
            replies.update(number for number, _ in _receive_echo_replies(flows[0], mark, PINGED_FLOWS))
            if not replies:
                break
    return [replies[number] for number in range(PINGED_FLOWS)]


def _open_ping_socket(source: IPAddress | None, destination: IPAddress) -> socket.socket:
    with ExitStack() as stack:
        sock = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP))
        set_probe_ttl(sock)
        sock.settimeout(ECHO_TIMEOUT_S)
        sock.bind((str(source or ""), 0))
        sock.connect((str(destination), 0))
        stack.pop_all()
    return sock


def _receive_echo_replies(sock: socket.socket, mark: int, count: int) -> list[tuple[int, bytes]]:
    """Return the sequence number and the start of up to `count` echo replies with the identifier `mark`."""
    replies: list[tuple[int, bytes]] = []
    deadline = time.monotonic() + ECHO_TIMEOUT_S
    with suppress(TimeoutError):
        while len(replies) < count and time.monotonic() < deadline:
            packet = sock.recv(128)
            body = _strip_ip_header(packet, 4)
            if body[:1] == b"\0" and int.from_bytes(body[4:6]) == mark:
                replies.append((int.from_bytes(body[6:8]), packet))
    return replies


def _strip_ip_header(packet: bytes, version: int) -> bytes:
    """Return the transport header and payload of a packet from a raw socket. Only IPv4 includes the IP header."""
    return packet[(packet[0] & 15) * 4 :] if version == 4 else packet


def build_echo_request(mark: int, size: int, *, is_v4: bool, number: int = 1) -> bytes:
    """Return an ICMP echo request (RFC 792, RFC 4443). The kernel adds the checksum of ICMPv6."""
    kind, content = (8 if is_v4 else 128), bytes(size)
    header = _ECHO.pack(kind, 0, 0, mark, number)
    return (with_checksum(header, offset=2) if is_v4 else header) + content
