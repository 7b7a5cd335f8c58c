"""TCP sockets for control connections: listening, connecting, and readable error messages."""

import errno
import logging
import socket

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.mesh.dialing.dial_address import split_address
from weave.mesh.transport.link import ConnectionClosed, errno_to_failure
from weave.model.addresses import IPAddress, ip_address, join_host_port
from weave.model.connection_failures import FailureCode
from weave.system.linux.sockets import listen_tcp

log = logging.getLogger("weave.mesh")

DIAL_DEADLINE_S = 10.0
LISTEN_BACKLOG = 256
MAX_SEGMENT_BYTES = 1200
"""The TCP MSS of control connections. Segments fit the smallest IPv6 MTU, so a path MTU black hole cannot stall them.
The listener's MSS limits both directions."""
ANY_IPV4 = "0.0.0.0"  # noqa: S104 - peers connect from anywhere
ANY_IPV6 = "::"


def open_listeners(host: IPAddress | None, port: int) -> list[trio.SocketListener]:
    """Listen on one address, or without `host` on all addresses; raise `EnvironmentFailure` if that fails.

    Without `host`, only the IPv4 listener is required. An IPv6 failure logs a warning, unless the kernel lacks IPv6.
    """
    if host is not None:
        return [_listen(str(host), port)]
    listeners = [_listen(ANY_IPV4, port)]
    try:
        listeners.append(_listen(ANY_IPV6, port))
    except EnvironmentFailure as exc:
        if getattr(exc.__cause__, "errno", None) != errno.EAFNOSUPPORT:
            log.warning("peers cannot connect to this router over IPv6", extra=fields(reason=exc))
    return listeners


def _listen(address: str, port: int) -> trio.SocketListener:
    try:
        sock = listen_tcp(address, port, LISTEN_BACKLOG)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot listen on TCP {address} port {port}: {exc.strerror}; "
            "stop the process that uses the port, or choose another --port or --host",
            router_option="--port",
        ) from exc
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, MAX_SEGMENT_BYTES)
    return trio.SocketListener(trio.socket.from_stdlib_socket(sock))


async def connect(key: str) -> trio.SocketStream:
    """Connect to `host:port`; raise `ConnectionClosed` with the reason if that fails."""
    host, port = split_address(key)
    try:
        with trio.fail_after(DIAL_DEADLINE_S):
            return await trio.open_tcp_stream(host, port)
    except trio.TooSlowError as exc:
        raise ConnectionClosed(f"no answer within {DIAL_DEADLINE_S:g} s", FailureCode.TIMEOUT) from exc
    except socket.gaierror as exc:
        raise ConnectionClosed(f"cannot resolve {host}: {exc.strerror}", FailureCode.UNRESOLVED) from exc
    except OSError as exc:
        raise _translate_socket_error(exc) from exc


def remote_host(stream: trio.SocketStream) -> IPAddress:
    """Return the remote IP address; raise `ConnectionClosed` if the connection was already reset."""
    try:
        return ip_address(stream.socket.getpeername()[0].partition("%")[0])
    except OSError as exc:
        raise _translate_socket_error(exc) from exc


def remote_address(stream: trio.SocketStream) -> str:
    """Return the remote address as `ip:port`, or "unknown" if the connection was already reset."""
    try:
        host, port, *_ = stream.socket.getpeername()
    except OSError:
        return "unknown"
    return join_host_port(host, port)


def _translate_socket_error(exc: OSError) -> ConnectionClosed:
    """Return the error for a failed socket operation; trio groups the errors of several addresses."""
    cause: BaseException | None = exc if exc.errno else exc.__cause__
    while isinstance(cause, BaseExceptionGroup):
        cause = cause.exceptions[0]
    if not isinstance(cause, OSError) or not cause.errno:
        return ConnectionClosed(str(exc))
    failure = errno_to_failure(cause.errno)
    return ConnectionClosed(failure.cause, failure.code)
