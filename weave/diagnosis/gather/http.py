"""Send one GET request without credentials, and read the head of its response.

The certificate's names and dates are checked, but not its issuer: the host need not trust the CA of the clients.
"""

import socket
import ssl
from collections.abc import Mapping
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import trio

from weave.api.http.http1 import InvalidResponseError, NoResponseError, encode_request
from weave.api.http.http_client import fetch_head
from weave.diagnosis.findings.site_responses import HttpResponse, Page, covers_host_name
from weave.diagnosis.gather.probes import set_probe_ttl
from weave.model.addresses import IPAddress
from weave.traffic.services.backends.health_checks import describe_error, tls_context

CONNECT_TIMEOUT_S = 1.5
RESPONSE_TIMEOUT_S = 15.5
"""A page that answers within 15 s is slow, but not down."""
EXPIRY_WARNING = timedelta(days=14)
OVERDUE_SHARE = 1 / 6
"""ACME clients renew a certificate with a third of its lifetime left, and some certificates last only for hours."""
_NO_CERTIFICATE_ALERTS = ("TLSV1_ALERT_INTERNAL_ERROR", "TLSV1_UNRECOGNIZED_NAME")
"""The alerts of Caddy, and of Traefik with `sniStrict`."""
_CLIENT_CERTIFICATE_ALERTS = (
    "TLSV13_ALERT_CERTIFICATE_REQUIRED",
    "SSLV3_ALERT_BAD_CERTIFICATE",
    "SSLV3_ALERT_HANDSHAKE_FAILURE",
)


def open_http_socket(address: IPAddress) -> socket.socket:
    """Open a socket for a request to an address, in the network namespace of the calling thread."""
    opened = socket.socket(socket.AF_INET if address.version == 4 else socket.AF_INET6)
    set_probe_ttl(opened)
    return opened


async def send_request(
    opened: socket.socket, address: IPAddress, port: int, page: Page, *, uses_tls: bool, headers: Mapping[str, str]
) -> HttpResponse:
    """Request a page from a server, and close the socket after the response's headers."""
    with trio.socket.from_stdlib_socket(opened) as connection:
        try:
            with trio.fail_after(CONNECT_TIMEOUT_S):
                await connection.connect((str(address), port))
        except trio.TooSlowError:
            return HttpResponse(error="the connection timed out", is_connected=False)
        except OSError as exc:
            return HttpResponse(error=describe_error(exc, uses_tls=False), is_connected=False)
        with trio.move_on_after(RESPONSE_TIMEOUT_S):
            try:
                request = _request_with_tls if uses_tls else _request
                return await request(trio.SocketStream(connection), page, headers)
            except InvalidResponseError:
                return HttpResponse(error="no HTTP response")
            except trio.BrokenResourceError as exc:
                return _describe_failure(exc, uses_tls=uses_tls)
    return HttpResponse(error=f"no response in {int(RESPONSE_TIMEOUT_S)} s", is_timed_out=True)


async def _request(stream: trio.abc.Stream, page: Page, headers: Mapping[str, str]) -> HttpResponse:
    cookies = "; ".join(f"{name}={value}" for name, value in page.cookies.items())
    request = encode_request(
        "GET",
        page.target,
        host=page.host_name,
        accept="text/html, */*",
        user_agent="weave-check",
        extra_headers={**headers, "Cookie": cookies},
    )
    try:
        head, _ = await fetch_head(stream, request)
    except NoResponseError as exc:
        return HttpResponse(error=str(exc), is_closed_by_server=True)
    return HttpResponse(head.status, head.headers)


async def _request_with_tls(stream: trio.abc.Stream, page: Page, headers: Mapping[str, str]) -> HttpResponse:
    tls = trio.SSLStream(stream, tls_context(), server_hostname=page.host_name, https_compatible=True)
    response = await _request(tls, page, headers)
    return _add_certificate(response, tls.getpeercert(True) or b"", page.host_name)


def _describe_failure(error: trio.BrokenResourceError, *, uses_tls: bool) -> HttpResponse:
    alert = error.__cause__.reason if uses_tls and isinstance(error.__cause__, ssl.SSLError) else ""
    return HttpResponse(
        error=describe_error(error, uses_tls=uses_tls),
        certificate_error="it aborts the TLS handshake" if alert in _NO_CERTIFICATE_ALERTS else "",
        needs_client_certificate=alert in _CLIENT_CERTIFICATE_ALERTS,
    )


def _add_certificate(response: HttpResponse, der: bytes, host_name: str) -> HttpResponse:
    from cryptography import x509  # only hosts with an HTTPS site pay for its memory

    try:
        certificate = x509.load_der_x509_certificate(der)
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound, x509.DuplicateExtension, x509.InvalidVersion:
        return replace(response, certificate_error="its certificate has no valid subject alternative name")
    if not covers_host_name([str(name.value) for name in names], host_name):
        return replace(response, certificate_error="it sends its default certificate, or that of another name")
    expires_at = certificate.not_valid_after_utc
    date, remaining = f"{expires_at:%Y-%m-%d}", expires_at - datetime.now(UTC)
    if remaining < timedelta():
        return replace(response, certificate_error=f"its certificate expired on {date}", is_certificate_expired=True)
    is_overdue = remaining < min(EXPIRY_WARNING, (expires_at - certificate.not_valid_before_utc) * OVERDUE_SHARE)
    return replace(response, certificate_expires_on=date) if is_overdue else response
