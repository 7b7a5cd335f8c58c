"""Decide whether the proxy or the application has answered `HEAD /` for a site. No I/O.

weave does not know a proxy's entry points, so a site is requested at each port that clients can reach, and the most
conclusive response counts. A proxy's error looks like that of an application. So after an error, the same request goes
directly to a backend: if the backend answers alike, the response was the application's. A login or a catch-all
router answers in place of the application, so their responses need the direct request too. Some applications fail
only for HEAD, so a failed request is repeated with GET.
"""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum, auto
from typing import NamedTuple

from weave.api import codes
from weave.api.findings import ContainerRef, Finding, Qualifier
from weave.api.site_proxies import LocalProxy, ProxiedSite
from weave.api.sites import PROVIDER_URL
from weave.model.addresses import IPAddress

HTTP_PORT, HTTPS_PORT, DASHBOARD_PORT = 80, 443, 8080
SERVER_ERRORS = (500, 502, 503, 504)
"""Without 501, which is the answer of a server that does not implement HEAD."""
LOGIN_STATUSES = (401, 403)
_PAGE_HEADERS = ("content-length", "etag", "last-modified")
_TRAEFIK_404 = {"content-type": "text/plain; charset=utf-8", "content-length": "19"}
_CADDY_EMPTY_HEADERS = {"server", "date", "connection", "content-length", "alt-svc"}


class EntryPoint(NamedTuple):
    """A port at which clients reach a proxy, with the protocol to try."""

    client_port: int
    container_port: int
    host_ip: IPAddress | None = None
    """The host's IP, if the runtime publishes the port. A service's frontend could select another proxy."""
    uses_tls: bool = False

    @property
    def is_standard(self) -> bool:
        """Return whether one of the port numbers implies the protocol."""
        return (HTTPS_PORT if self.uses_tls else HTTP_PORT) in (self.client_port, self.container_port)

    def url(self, host_name: str) -> str:
        """Return the URL that a client opens."""
        scheme, default_port = ("https", HTTPS_PORT) if self.uses_tls else ("http", HTTP_PORT)
        return f"{scheme}://{host_name}{'' if self.client_port == default_port else f':{self.client_port}'}/"


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """The result of one request."""

    status: int = 0
    """0 without a response."""
    headers: Mapping[str, str] = field(default_factory=dict)
    error: str = ""
    is_connected: bool = True
    is_timed_out: bool = False
    is_closed_by_server: bool = False
    """The server has closed the connection without a byte, as nginx does for `return 444`."""
    certificate_error: str = ""
    needs_client_certificate: bool = False

    def __str__(self) -> str:
        return f"status {self.status}" if self.status else self.error


class ResponseKind(IntEnum):
    """What a response shows, the most conclusive kind first."""

    SERVED = auto()
    NO_CERTIFICATE = auto()
    FAILED = auto()
    UNROUTED = auto()
    CLOSED = auto()
    HTTPS_REDIRECT = auto()
    OTHER_SERVER = auto()
    """The port belongs to Traefik's dashboard, or to another protocol."""


class Exchange(NamedTuple):
    """A response of a proxy at one entry point."""

    kind: ResponseKind
    entry_point: EntryPoint
    response: HttpResponse

    @property
    def is_routed(self) -> bool:
        """Return whether the proxy serves the site to a client that accepts any certificate."""
        return self.kind is ResponseKind.SERVED or (
            self.kind is ResponseKind.NO_CERTIFICATE and self.response.status > 0
        )


class DirectResponse(NamedTuple):
    """The response of a backend to a request from the proxy's network namespace."""

    backend: str
    host: str
    response: HttpResponse
    container: ContainerRef | None = None


def plan_requests(ports: Sequence[EntryPoint]) -> tuple[list[EntryPoint], list[EntryPoint]]:
    """Return the requests to the ports 80 and 443, and those to the other ports, which may use either protocol."""
    standard: list[EntryPoint] = []
    others: list[EntryPoint] = []
    for port in ports:
        both = [port._replace(uses_tls=True), port]
        known = [entry_point for entry_point in both if entry_point.is_standard]
        standard += known
        others += [] if known else both
    return standard, others


def classify_response(proxy: LocalProxy, name: str, entry_point: EntryPoint, response: HttpResponse) -> ResponseKind:
    """Return what a response to a request for the site `name` shows."""
    if not response.status:
        return _classify_error(entry_point, response)
    location = response.headers.get("location", "")
    is_dashboard = entry_point.container_port == DASHBOARD_PORT and location.endswith("/dashboard/")
    if is_dashboard or (response.status == 400 and not response.headers.get("date")):  # HTTP at Caddy's TLS port
        return ResponseKind.OTHER_SERVER
    if not entry_point.uses_tls and f"{location}/".startswith((f"https://{name}/", f"https://{name}:")):
        return ResponseKind.HTTPS_REDIRECT
    if _is_default_response(proxy, response):
        return ResponseKind.UNROUTED
    if response.status in SERVER_ERRORS:
        return ResponseKind.FAILED
    return ResponseKind.NO_CERTIFICATE if response.certificate_error else ResponseKind.SERVED


def _classify_error(entry_point: EntryPoint, response: HttpResponse) -> ResponseKind:
    if response.needs_client_certificate:
        return ResponseKind.SERVED
    if response.certificate_error:
        return ResponseKind.NO_CERTIFICATE
    if not (entry_point.is_standard or response.is_timed_out):
        return ResponseKind.OTHER_SERVER
    return ResponseKind.FAILED if response.is_connected else ResponseKind.CLOSED


def _is_default_response(proxy: LocalProxy, response: HttpResponse) -> bool:
    """Return whether the proxy gives such a response for an unknown host name."""
    headers = response.headers
    if not proxy.is_caddy:
        return response.status == 404 and _TRAEFIK_404.items() <= headers.items()
    return (
        response.status == 200 and headers.keys() <= _CADDY_EMPTY_HEADERS and headers.get("content-length", "0") == "0"
    )


def select_exchange(exchanges: Sequence[Exchange]) -> Exchange:
    """Return the most conclusive exchange. After a redirect to HTTPS, the HTTPS port decides."""
    if any(exchange.kind is ResponseKind.HTTPS_REDIRECT for exchange in exchanges):
        exchanges = [
            exchange
            for exchange in exchanges
            if exchange.entry_point.is_standard or exchange.kind is not ResponseKind.UNROUTED
        ]
    return min(exchanges, key=lambda exchange: exchange.kind)


def find_site_fault(
    proxy: LocalProxy, site: ProxiedSite, exchange: Exchange, direct: DirectResponse | None
) -> Finding | None:
    """Return the fault that an exchange shows, with the hop at which the request ended."""
    kind, entry_point, response = exchange
    url = entry_point.url(site.name)
    if kind is ResponseKind.SERVED or (exchange.is_routed and site.may_use_default_certificate):
        return None
    if direct and kind is ResponseKind.UNROUTED and _is_default_response(proxy, direct.response):
        return None
    if direct and kind is ResponseKind.FAILED and (fault := _find_backend_fault(proxy, site.name, url, direct)):
        return fault
    if proxy.is_outdated:
        option = "--watch" if proxy.is_caddy else f"--providers.http.endpoint={PROVIDER_URL}"
        if response.status or proxy.is_caddy:  # a hung Traefik does not poll either
            return codes.SITE_CONFIG_NOT_LOADED.finding(proxy=proxy.name, url=url, option=option)
    return _describe_proxy_fault(proxy.name, url, exchange, direct)


def may_be_login(name: str, response: HttpResponse) -> bool:
    """Return whether a login or an allow list may have answered, so that the request has not reached a backend."""
    redirect = re.match(r"https?://([^/:?]+)", response.headers.get("location", "").lower())
    is_redirected = redirect is not None and redirect[1] != name
    return is_redirected or response.needs_client_certificate or response.status in LOGIN_STATUSES


def find_fault_behind_login(
    proxy: LocalProxy, name: str, exchange: Exchange, direct: DirectResponse | None
) -> Finding | None:
    """Return the fault of a backend. The backend may also reject a request that lacks what the proxy would add."""
    if direct is None or direct.response.needs_client_certificate:
        return None
    response = direct.response
    is_rejected = response.is_connected and not (response.status or response.is_timed_out)
    fault = _find_backend_fault(proxy, name, exchange.entry_point.url(name), direct)
    return fault and fault.qualified_if(is_rejected or response.status == 500, Qualifier.UNCONFIRMED)


def choose_unknown_name(name: str) -> str:
    """Return a host name in the domain of a site that only a catch-all router matches."""
    return f"weave-check.{name.partition('.')[2] if name.count('.') > 1 else name}"


def is_same_page(response: HttpResponse, other: HttpResponse) -> bool:
    """Return whether two responses are certain to be alike. A middleware may replace the page of an error."""
    if response.status != other.status or response.status != 200:
        return response.status == other.status == 404
    has_length = response.headers.get("content-length", "0") != "0"
    return has_length and all(response.headers.get(key) == other.headers.get(key) for key in _PAGE_HEADERS)


def find_https_warning(proxy: LocalProxy, site: ProxiedSite, exchanges: Sequence[Exchange]) -> Finding | None:
    """Return a warning if a working site has an HTTPS route, but no certificate."""
    for exchange in exchanges:
        if exchange.kind is ResponseKind.NO_CERTIFICATE and exchange.response.status:
            url = exchange.entry_point.url(site.name)
            return _describe_proxy_fault(proxy.name, url, exchange, None).qualified(Qualifier.DEGRADED)
    return None


def _find_backend_fault(proxy: LocalProxy, name: str, url: str, direct: DirectResponse) -> Finding | None:
    backend, host, response, container = direct
    if response.status in SERVER_ERRORS:
        error = codes.SITE_APPLICATION_ERROR.finding(host, backend=backend, name=name, status=response.status)
        return replace(error, container=container)
    if response.status:
        return None
    fault = codes.SITE_BACKEND_UNRESPONSIVE.finding(proxy=proxy.name, url=url, backend=backend, error=response)
    fault = fault.qualified_if(response.is_closed_by_server, Qualifier.UNCONFIRMED)  # other paths may work
    return replace(fault, container=container)


def _describe_proxy_fault(proxy: str, url: str, exchange: Exchange, direct: DirectResponse | None) -> Finding:
    response = exchange.response
    match exchange.kind:
        case ResponseKind.NO_CERTIFICATE:
            return codes.SITE_CERTIFICATE_MISSING.finding(proxy=proxy, url=url, error=response.certificate_error)
        case ResponseKind.UNROUTED:
            return codes.SITE_NOT_ROUTED.finding(proxy=proxy, url=url, status=response.status)
        case ResponseKind.HTTPS_REDIRECT:
            return codes.SITE_HTTPS_CLOSED.finding(proxy=proxy, url=url)
        case ResponseKind.FAILED if response.status:
            answers = f", although {direct.backend} answers" if direct else ""
            return codes.SITE_GATEWAY_ERROR.finding(proxy=proxy, url=url, error=response, direct=answers)
    return codes.SITE_PROXY_UNRESPONSIVE.finding(proxy=proxy, url=url, error=response)


def covers_host_name(certificate_names: Sequence[str], host_name: str) -> bool:
    """Return whether a certificate with these DNS names is valid for a host name (RFC 9525, 6.3)."""
    return not {host_name, f"*.{host_name.partition('.')[2]}"}.isdisjoint(map(str.lower, certificate_names))
