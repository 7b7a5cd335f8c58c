"""Send one HTTP request to a receiver: verify TLS, follow no redirect, and use no proxy.

The connection goes to an address that was validated, so a second DNS answer cannot redirect it. No error quotes the
URL, its host, or the response, because errors become findings and log lines.
"""

import os
import re
import socket
import ssl
from contextlib import suppress
from http import HTTPStatus

import trio

from weave import __version__
from weave.api.http.http1 import InvalidResponseError, encode_request
from weave.api.http.http_client import ResponseBody, fetch_head
from weave.errors import EnvironmentFailure
from weave.features.notify.messages import Body
from weave.features.notify.url import ReceiverUrl, require_remote_address
from weave.model.addresses import ip_address

RESOLVE_TIMEOUT_S = 20.0
"""The C library waits 5 s for each silent name server, and again for each search domain."""
CONNECT_TIMEOUT_S = 4.0
"""The time for each address of the receiver."""
DELIVERY_TIMEOUT_S = 35.0
BODY_TIMEOUT_S = 2.0
_APPRISE_PATH = re.compile(r"/notify(/[\w-]+)?/?\Z")
"""Apprise API answers 204 if it has notified no one. For Discord, 204 is a success."""
_IGNORED_PINGS = {
    b"OK (not found)": "the monitor has no such check",
    b"OK (rate limited)": "the monitor limits the rate",
}
"""The bodies with which hosted Healthchecks ignores a ping, in spite of the status 200."""
_NAME_MISMATCHES = (62, 64)
"""OpenSSL's verification errors whose message quotes the host name or the IP."""


async def resolve(url: ReceiverUrl) -> list[str]:
    """Return a receiver's IPs. Raise `LocalError` if one is forbidden, or `EnvironmentFailure` if there is none."""
    try:
        with trio.fail_after(RESOLVE_TIMEOUT_S):
            answers = await trio.socket.getaddrinfo(url.host, url.port, type=socket.SOCK_STREAM)
    except OSError, trio.TooSlowError:
        raise EnvironmentFailure("cannot resolve the URL's host") from None
    addresses = [*dict.fromkeys(str(answer[4][0]) for answer in answers)]
    for address in addresses:
        require_remote_address(ip_address(address.partition("%")[0]))
    return addresses


async def deliver(url: ReceiverUrl, body: Body | None) -> None:
    """POST a body, or send a GET request without one; raise `WeaveError` unless the receiver accepts it."""
    with trio.move_on_after(DELIVERY_TIMEOUT_S):
        async with await _connect(await resolve(url), url.port) as stream:
            await send_request(stream, url, body)
        return
    raise EnvironmentFailure(f"no response in {DELIVERY_TIMEOUT_S:g} s")


async def _connect(addresses: list[str], port: int) -> trio.SocketStream:
    reason = "timed out"
    for address in addresses:
        with trio.move_on_after(CONNECT_TIMEOUT_S):
            try:
                return await trio.open_tcp_stream(address, port)
            except OSError as exc:
                reason = _describe(exc)
    raise EnvironmentFailure(f"cannot connect: {reason}")


async def send_request(stream: trio.abc.Stream, url: ReceiverUrl, body: Body | None) -> None:
    """Send the request on an open connection; raise `EnvironmentFailure` unless the receiver accepts it."""
    try:
        if url.uses_tls:
            context = await trio.to_thread.run_sync(ssl.create_default_context)  # it reads the host's CA certificates
            stream = trio.SSLStream(stream, context, server_hostname=url.host, https_compatible=True)
        head, response_body = await fetch_head(stream, _encode_request(url, body))
    except InvalidResponseError:
        raise EnvironmentFailure("the receiver sent no HTTP response") from None
    except (trio.BrokenResourceError, OSError) as exc:
        raise EnvironmentFailure(_describe(exc)) from None
    if head.status // 100 == 3:
        raise EnvironmentFailure(f"the receiver redirects (HTTP {head.status}); weave follows no redirect")
    if head.status // 100 != 2:
        raise EnvironmentFailure(f"the receiver responded with HTTP {head.status}")
    if head.status == HTTPStatus.NO_CONTENT and body is not None and _APPRISE_PATH.search(url.path):
        raise EnvironmentFailure("Apprise has notified no one (HTTP 204); check the key in the URL, and its targets")
    if reason := _IGNORED_PINGS.get(await _read_start(response_body)):
        raise EnvironmentFailure(f"the ping was ignored: {reason}")


async def _read_start(body: ResponseBody) -> bytes:
    """Return the start of a body. A slow or broken body does not revoke the status: a retry would repeat a message."""
    start = b""
    with trio.move_on_after(BODY_TIMEOUT_S), suppress(InvalidResponseError, trio.BrokenResourceError):
        while len(start) <= max(map(len, _IGNORED_PINGS)) and (chunk := await body.receive_some()):
            start += chunk
    return start.strip()


def _encode_request(url: ReceiverUrl, body: Body | None) -> bytes:
    return encode_request(
        "GET" if body is None else "POST",
        url.target,
        host=url.host_header,
        user_agent=f"weave/{__version__}",
        authorization=url.authorization,
        content_type=None if body is None else body.content_type,
        body=b"" if body is None else body.data,
    )


def _describe(error: BaseException) -> str:
    """Describe the innermost cause, because trio wraps the error of each layer."""
    if isinstance(error, BaseExceptionGroup):
        return _describe(error.exceptions[0])
    if isinstance(error, ssl.SSLCertVerificationError):
        reason = "it is for another host" if error.verify_code in _NAME_MISMATCHES else error.verify_message
        return f"the TLS certificate is not valid: {reason}"
    if isinstance(error, ssl.SSLError):
        return "the TLS handshake failed"
    if isinstance(error, OSError) and error.errno:
        return os.strerror(error.errno).lower()
    return "the connection broke" if error.__cause__ is None else _describe(error.__cause__)
