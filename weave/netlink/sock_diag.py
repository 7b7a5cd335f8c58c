"""List and destroy the sockets of a network namespace. No I/O. Source: linux/inet_diag.h, linux/tcp.h."""

from enum import IntEnum
from struct import Struct
from typing import NamedTuple

from weave.model.addresses import IPAddress, ip_address, unmap_ipv4
from weave.model.protocols import IPPROTO_TCP
from weave.netlink.codec import Message, read_attributes, read_fixed_header, read_u32
from weave.netlink.constants import AF_INET
from weave.netlink.netfilter.conntrack import SOCK_DESTROY

SOCK_DIAG_BY_FAMILY = 20
INET_DIAG_INFO = 2
INET_DIAG_SKV6ONLY = 11
INET_DIAG_MARK = 15
_TCP_CLOSE = 7
"""The state of a UDP socket that is not connected."""
_TCP_LISTEN = 10
_SOCKET_ID_OFFSET = 4
_SOCKET_ID = Struct("!HH16s16s12x")
"""Local port, remote port, local IP, remote IP; then the interface and the socket's cookie."""
_REQUEST = Struct(f"=BBBxI{_SOCKET_ID.size}s")
"""Family, protocol, requested attributes, states, socket id."""
_REPLY = Struct(f"=BBxB{_SOCKET_ID.size}x4xII4xI")
"""Family, state, retransmissions, (socket id), receive queue, send queue, inode."""
_TCP_INFO = Struct("=44xI4xI96xII")
"""The milliseconds since data was last sent, and last received; the data segments received, and sent."""


class TcpState(IntEnum):
    """The TCP states in which a process may still receive a response on a socket."""

    ESTABLISHED = 1
    SYN_SENT = 2
    FIN_WAIT1 = 4
    FIN_WAIT2 = 5
    CLOSE_WAIT = 8


class TcpSocket(NamedTuple):
    """A TCP socket that a process has open."""

    family: int
    inet_diag_sockid: bytes
    state: int
    local_ip: bytes
    local_port: int
    remote_ip: bytes
    remote_port: int
    mark: int
    retransmissions: int
    recv_and_send_queue_bytes: int
    """The bytes that the process has not read, plus the bytes that the peer has not acknowledged."""


class TcpActivity(NamedTuple):
    """When a TCP socket last carried data."""

    idle_s: float
    is_reply_pending: bool
    """The socket has sent no data since it last received data, or none at all."""
    has_received_data: bool = False


class Listener(NamedTuple):
    """A TCP socket that listens, or a UDP socket that is not connected."""

    protocol: int
    address: IPAddress
    port: int
    inode: int
    is_ipv6_only: bool = False

    def receives(self, destination: IPAddress) -> bool:
        """Return whether the socket receives the packets to a local address."""
        if not self.address.is_unspecified:
            return self.address == destination
        return self.address.version == destination.version or (self.address.version == 6 and not self.is_ipv6_only)


def dump_listeners(family: int, protocol: int) -> Message:
    """Request the listeners of TCP or UDP."""
    state = _TCP_LISTEN if protocol == IPPROTO_TCP else _TCP_CLOSE
    return Message(SOCK_DIAG_BY_FAMILY, 0, _REQUEST.pack(family, protocol, 0, 1 << state, b""))


def read_listener(protocol: int, body: bytes) -> Listener:
    """Decode one reply to `dump_listeners`."""
    family, *_, inode = read_fixed_header(_REPLY, body)
    port, _, packed, _ = _SOCKET_ID.unpack_from(body, _SOCKET_ID_OFFSET)
    address = unmap_ipv4(ip_address(packed[:4] if family == AF_INET else packed))
    is_ipv6_only = read_attributes(body, _REPLY.size).get(INET_DIAG_SKV6ONLY) == b"\x01"
    return Listener(protocol, address, port, inode, is_ipv6_only)


def read_accept_queue_length(body: bytes) -> int:
    """Decode one reply to `dump_listeners` for TCP."""
    _, _, _, length, *_ = read_fixed_header(_REPLY, body)
    return int(length)


def dump_sockets(family: int) -> Message:
    """Request the TCP sockets in the states of `TcpState`."""
    states = sum(1 << state for state in TcpState)
    return Message(SOCK_DIAG_BY_FAMILY, 0, _REQUEST.pack(family, IPPROTO_TCP, 0, states, b""))


def read_socket(body: bytes) -> TcpSocket | None:
    """Decode one reply to `dump_sockets`; None if no process has the socket open."""
    family, state, retransmissions, unread, unacknowledged, inode = read_fixed_header(_REPLY, body)
    if not inode:
        return None
    socket_id = body[_SOCKET_ID_OFFSET : _SOCKET_ID_OFFSET + _SOCKET_ID.size]
    local_port, remote_port, local_ip, remote_ip = _SOCKET_ID.unpack(socket_id)
    ip_bytes = 4 if family == AF_INET else 16
    return TcpSocket(
        family,
        socket_id,
        state,
        local_ip[:ip_bytes],
        local_port,
        remote_ip[:ip_bytes],
        remote_port,
        read_u32(read_attributes(body, _REPLY.size).get(INET_DIAG_MARK)),
        retransmissions,
        unread + unacknowledged,
    )


def get_tcp_info(socket: TcpSocket) -> Message:
    """Request the `tcp_info` of one socket."""
    attributes = 1 << INET_DIAG_INFO - 1
    return Message(
        SOCK_DIAG_BY_FAMILY, 0, _REQUEST.pack(socket.family, IPPROTO_TCP, attributes, 0, socket.inet_diag_sockid)
    )


def read_tcp_activity(body: bytes) -> TcpActivity:
    """Decode the reply to `get_tcp_info`."""
    tcp_info = read_attributes(body, _REPLY.size).get(INET_DIAG_INFO)
    if tcp_info is None:
        return TcpActivity(0.0, is_reply_pending=False)
    sent_ms, received_ms, received_segments, sent_segments = read_fixed_header(_TCP_INFO, tcp_info)
    return TcpActivity(
        min(sent_ms, received_ms) / 1000,
        is_reply_pending=received_ms < sent_ms or not sent_segments,
        has_received_data=received_segments > 0,
    )


def reset_socket(socket: TcpSocket) -> Message:
    """Destroy a socket. The peer gets a RST."""
    return Message(SOCK_DESTROY, 0, _REQUEST.pack(socket.family, IPPROTO_TCP, 0, 0, socket.inet_diag_sockid))
