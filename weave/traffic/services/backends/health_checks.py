"""Run a TCP, HTTP, HTTPS or DNS health check from inside the backend's network namespace.

The check needs no route to the container, and no network policy blocks it. Like a client, the check connects to the
backend's address, so it fails if the server listens only on another address.

Like a kubelet probe, an HTTPS check does not verify the certificate: the connection never leaves the container.

A DNS check asks for `version.bind` in the class CHAOS, which a server answers or refuses without asking an upstream
server. Any response passes, because the check is for a hung server, whose kernel still accepts TCP connections.
"""

import errno
import os
import socket
import ssl
from contextlib import ExitStack
from functools import cache, partial

import trio

from weave.api.control import ContainerAttachment
from weave.api.http.http1 import InvalidResponseError, encode_request
from weave.api.http.http_client import fetch_status
from weave.api.traffic.services import HealthCheck
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPAddress, join_host_port
from weave.net.host.namespace import namespace, run_in_each_netns
from weave.system.daemon.resources import OutOfResources, raise_if_out_of_resources
from weave.traffic.services.namespaces import require_interface_in_netns

NO_NAMESPACE = "no network namespace"
GOOD_STATUS = range(200, 400)
DNS_QUERY = b"\x57\x47\0\0\0\1\0\0\0\0\0\0\7version\4bind\0\0\x10\0\3"
"""A query for the TXT record of `version.bind`, without recursion. Each check has its own socket, so one ID will do."""
DNS_HEADER_BYTES = 12
DNS_RESPONSE_FLAG = 0x80


async def run_health_check(attachment: ContainerAttachment, address: IPAddress, spec: HealthCheck) -> str:
    """Run one health check. Return the error, or an empty string on success.

    Raise `OutOfResources` if the router cannot run the check, because that is not a failure of the backend.
    """
    if attachment.netns is None:
        return NO_NAMESPACE
    if spec.kind == "none":
        return ""
    socket_type = socket.SOCK_DGRAM if spec.kind == "dns" else socket.SOCK_STREAM
    tls = tls_context() if spec.kind == "https" else None
    try:
        with namespace(attachment.netns) as descriptor:
            (opened,) = await run_in_each_netns([descriptor], partial(_open_socket, attachment, address, socket_type))
        if isinstance(opened, WeaveError):
            raise opened
    except WeaveError as exc:
        raise_if_out_of_resources(exc)
        return NO_NAMESPACE
    with trio.move_on_after(spec.timeout_s), trio.socket.from_stdlib_socket(opened) as connection:
        try:
            return await _run_health_check(connection, address, spec, tls)
        except (OSError, trio.BrokenResourceError) as exc:
            raise_if_out_of_resources(exc)
            return describe_error(exc, uses_tls=tls is not None)
    return f"no answer in {spec.timeout_s} s"


def describe_error(error: BaseException | None, *, uses_tls: bool) -> str:
    """Return the reason for a failed health check."""
    if isinstance(error, trio.BrokenResourceError):  # each stream wraps the error of the layer below
        return describe_error(error.__cause__, uses_tls=uses_tls)
    if uses_tls and isinstance(error, ssl.SSLError):
        return "TLS handshake failed"
    return os.strerror(error.errno if isinstance(error, OSError) and error.errno else errno.EIO).lower()


@cache
def tls_context() -> ssl.SSLContext:
    """Return the context for HTTPS checks. The router loads `ssl` at this first use (`weave.system.daemon.imports`)."""
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    except (ImportError, OSError) as exc:
        raise OutOfResources(f"cannot load OpenSSL for an HTTPS health check: {exc}") from exc
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.set_ciphers("DEFAULT")  # Python's list lacks RSA key exchange, and a health check sends no secret
    return context


def _open_socket(
    attachment: ContainerAttachment, address: IPAddress, socket_type: int, _index: int, _cleanup: ExitStack
) -> socket.socket:
    """Open a socket in the network namespace of the calling thread, which must be the backend's."""
    require_interface_in_netns(attachment.interface, attachment.mac)
    try:
        opened = socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6, socket_type)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot open a socket for a health check: {exc.strerror}") from exc
    return opened


async def _run_health_check(
    connection: trio.socket.SocketType, address: IPAddress, spec: HealthCheck, tls: ssl.SSLContext | None
) -> str:
    await connection.connect((str(address), spec.port))
    if spec.kind == "tcp":
        return ""
    if spec.kind == "dns":
        await connection.send(DNS_QUERY)
        return dns_response_error(await connection.recv(DNS_HEADER_BYTES))
    stream: trio.abc.Stream = trio.SocketStream(connection)
    if tls is not None:
        stream = trio.SSLStream(stream, tls, server_hostname=spec.host.partition(":")[0] or None, https_compatible=True)
    host = spec.host or join_host_port(str(address), spec.port)
    return await http_check_error(stream, host, spec.path)


async def http_check_error(stream: trio.abc.Stream, host: str, path: str) -> str:
    """Request a path. Return the error, or an empty string on success. Only the status line decides."""
    try:
        status = await fetch_status(stream, encode_request("GET", path, host=host, user_agent="weave"))
    except InvalidResponseError:
        return "no HTTP response"
    return "" if status in GOOD_STATUS else f"HTTP status {status}"


def dns_response_error(header: bytes) -> str:
    """Check the header of the response to `DNS_QUERY`. Return the error, or an empty string on success."""
    is_response = len(header) == DNS_HEADER_BYTES and header[:2] == DNS_QUERY[:2] and header[2] & DNS_RESPONSE_FLAG
    return "" if is_response else "no DNS response"
