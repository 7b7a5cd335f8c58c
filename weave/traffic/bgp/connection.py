"""Open the TCP connection to a BGP neighbour, with TTL 255 and optional TCP-MD5."""

import errno
import os
import socket
import struct

import trio

from weave.config.bgp import BgpPeerConfig
from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, parse_address

TTL = 255
"""A neighbour with TTL security (GTSM, RFC 5082) drops packets with a lower TTL."""
CONNECT_TIMEOUT_S = 4.0
"""The TCP connect timeout, which covers two SYN retransmissions. With TCP-MD5, an unsigned reset is ignored."""
_ADVICE = {
    errno.ECONNREFUSED: "start the BGP daemon on the neighbour",
    errno.EHOSTUNREACH: "check that the neighbour is up, and its address in --bgp",
    errno.ENETUNREACH: "add a route to the neighbour on this host",
}
_TCP_MD5SIG = 14
"""The TCP-MD5 socket option from linux/tcp.h, which Python's socket module lacks."""
_IPV6_ADDR_PREFERENCES = 72
_IPV6_PREFER_SRC_PUBLIC = 2
"""From linux/in6.h. The source address is also the next hop, so it must not be a temporary address (RFC 8981)."""


async def connect(router: BgpPeerConfig) -> trio.SocketStream:
    """Connect to a neighbour; raise `EnvironmentFailure` if that fails."""
    family = socket.AF_INET if router.address.version == 4 else socket.AF_INET6
    sock = trio.socket.socket(family, socket.SOCK_STREAM)
    try:
        if family == socket.AF_INET:
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, TTL)
        else:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, TTL)
            sock.setsockopt(socket.IPPROTO_IPV6, _IPV6_ADDR_PREFERENCES, _IPV6_PREFER_SRC_PUBLIC)
        if router.password:
            sock.setsockopt(socket.IPPROTO_TCP, _TCP_MD5SIG, _pack_tcp_md5sig(router.address, router.password.encode()))
        with trio.fail_after(CONNECT_TIMEOUT_S):
            await sock.connect((str(router.address), router.port))
    except trio.TooSlowError:
        sock.close()
        raise EnvironmentFailure(_timeout_reason(router)) from None
    except OSError as exc:
        sock.close()
        reason = os.strerror(exc.errno or 0).lower()  # trio's own text repeats the address
        raise EnvironmentFailure(f"{reason}; {_ADVICE.get(exc.errno or 0, 'check the path to the neighbour')}") from exc
    except BaseException:
        sock.close()
        raise
    return trio.SocketStream(sock)


def _timeout_reason(router: BgpPeerConfig) -> str:
    """Return the error for a connect timeout. A TCP-MD5 mismatch also causes a timeout."""
    password = "that the passwords match" if router.password else "whether it requires a password"
    return f"no answer from TCP {router.port}; check that the neighbour runs BGP, {password}, and the firewall"


def local_address(stream: trio.SocketStream) -> IPAddress:
    """Return the local address of a connection."""
    return parse_address(str(stream.socket.getsockname()[0]).partition("%")[0])


def _pack_tcp_md5sig(address: IPAddress, password: bytes) -> bytes:
    """Return `struct tcp_md5sig`: the remote address, and the key."""
    if address.version == 4:
        remote = struct.pack("=HH4s", socket.AF_INET, 0, address.packed)
    else:
        remote = struct.pack("=HHI16s", socket.AF_INET6, 0, 0, address.packed)
    return struct.pack("=128sBBHI80s", remote, 0, 0, len(password), 0, password)
