"""Decide what a visitor of a site gets, and whether the proxy, a login server or the application has failed. No I/O.

A visit requests `/` or the router's path prefix, and follows the redirects within the site. weave does not know a
proxy's entry points, so a site is visited at each port that clients can reach, and the most conclusive response counts.
A proxy's error looks like that of an application. So after an error, the same request goes directly to the servers
behind the proxy. A login or a catch-all router answers in place of the application, so their responses need the direct
request too.
"""

import re
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import IntEnum, auto
from string import punctuation
from typing import NamedTuple
from urllib.parse import quote, urljoin, urlsplit

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Host, Qualifier
from weave.api.diagnosis.site_proxies import LocalProxy, ProxiedSite
from weave.api.traffic.sites import PROVIDER_URL, normalise_host_name
from weave.model.addresses import IPAddress

HTTP_PORT, HTTPS_PORT, DASHBOARD_PORT = 80, 443, 8080
MAX_REDIRECTS = 12
"""A visit with more redirects is a loop. A URL may repeat before that, because cookies change its response."""
MAX_SHOWN_PATH = 80
REJECTIONS = (400, 421)
"""The statuses of an application that does not trust the proxy or the host name, and of one that has no pages."""
LOGIN_STATUSES = (401, 403)
REFERENCE_REMEDY = "define it in the proxy's own configuration, or correct the label; the proxy's log has the error"
BACKEND_CERTIFICATE_REMEDY = (
    "if the proxy's log has an x509 error, use the scheme http, or a serversTransport that accepts the certificate"
)
_PAGE_HEADERS = ("content-length", "etag", "last-modified")
_TRAEFIK_404 = {"content-type": "text/plain; charset=utf-8", "content-length": "19"}
_COOKIE = re.compile(r"^([!-:<>-~]+)=([!-:<-~]*)", re.MULTILINE)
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

    @property
    def scheme(self) -> str:
        """Return the scheme of the URLs at this port."""
        return "https" if self.uses_tls else "http"

    @property
    def has_default_port(self) -> bool:
        """Return whether a URL omits the port."""
        return self.client_port == (HTTPS_PORT if self.uses_tls else HTTP_PORT)


@dataclass(frozen=True, slots=True)
class Page:
    """One request of a visit."""

    host_name: str
    entry_point: EntryPoint
    target: str = "/"
    cookies: Mapping[str, str] = field(default_factory=dict)
    """The cookies that the earlier responses of the visit have set."""
    redirect_count: int = 0

    @property
    def path(self) -> str:
        """Return the path for messages. It lacks the query, which may hold a token."""
        return self.target.partition("?")[0][:MAX_SHOWN_PATH]

    @property
    def origin(self) -> str:
        """Return the URL without its path."""
        port = "" if self.entry_point.has_default_port else f":{self.entry_point.client_port}"
        return f"{self.entry_point.scheme}://{self.host_name}{port}"

    @property
    def url(self) -> str:
        """Return the URL for messages."""
        return self.origin + self.path

    @property
    def forwarded_headers(self) -> Mapping[str, str]:
        """Return the headers that the proxy adds to the request."""
        return {"X-Forwarded-Proto": self.entry_point.scheme, "X-Forwarded-Host": self.host_name}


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
    is_redirect_loop: bool = False
    certificate_error: str = ""
    is_certificate_expired: bool = False
    certificate_expires_on: str = ""
    """The date on which a valid certificate expires, if its renewal is overdue."""
    needs_client_certificate: bool = False

    def __str__(self) -> str:
        if self.is_redirect_loop:
            return "a redirect loop"
        return f"the status {self.status}" if self.status else self.error

    @property
    def is_server_error(self) -> bool:
        """Return whether the status is 5xx. 501 is the answer of a server that has no pages."""
        return self.status >= 500 and self.status != 501


class ResponseKind(IntEnum):
    """What a response shows, the most conclusive kind first."""

    REDIRECT_LOOP = auto()
    CERTIFICATE_EXPIRED = auto()
    SERVED = auto()
    NO_CERTIFICATE = auto()
    FAILED = auto()
    UNROUTED = auto()
    CLOSED = auto()
    HTTPS_REDIRECT = auto()
    OTHER_SERVER = auto()
    """The port belongs to Traefik's dashboard, or to another protocol."""


class Exchange(NamedTuple):
    """The last request and response of a visit."""

    kind: ResponseKind
    page: Page
    response: HttpResponse

    @property
    def has_failed(self) -> bool:
        """Return whether a server behind the proxy may have caused a failure."""
        return self.kind in (ResponseKind.FAILED, ResponseKind.REDIRECT_LOOP)

    @property
    def is_routed(self) -> bool:
        """Return whether the proxy serves the site to a client that accepts any certificate."""
        return self.kind is ResponseKind.SERVED or (
            self.kind is ResponseKind.NO_CERTIFICATE and self.response.status > 0
        )


class DirectResponse(NamedTuple):
    """The response of a backend or a login server to a request from the proxy's network namespace."""

    backend: str
    host: Host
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


def first_page_of(site: ProxiedSite, entry_point: EntryPoint) -> Page:
    """Return the request with which a visit begins."""
    return Page(site.name, entry_point, site.routed_prefix or "/")


def follow_redirect(
    page: Page, response: HttpResponse, host_names: Collection[str], entry_points: Sequence[EntryPoint]
) -> Page | None:
    """Return the next request of a visit; None unless the response redirects within the site's `host_names`."""
    if not 300 <= response.status < 400 or "location" not in response.headers:
        return None
    if _is_dashboard(page, response):
        return None
    if not page.redirect_count and _is_https_redirect(page, response):  # the HTTPS port has its own visit
        return None
    try:
        url = urlsplit(urljoin(page.origin + page.target, response.headers["location"]))
        port = url.port
    except ValueError:
        return None
    candidates = [known for known in (page.entry_point, *entry_points) if known.scheme == url.scheme]
    entry_point = next((known for known in candidates if _has_port(known, port, page)), None)
    may_leave_name = url.hostname in host_names and not response.certificate_error
    if entry_point is None or not url.hostname or not (url.hostname == page.host_name or may_leave_name):
        return None
    target = quote_target(url.path, url.query)
    cookies = {**page.cookies, **dict(_COOKIE.findall(response.headers.get("set-cookie", "")))}
    return Page(url.hostname, entry_point, target, cookies, page.redirect_count + 1)


def quote_target(path: str, query: str) -> str:
    """Return the request target for the path and the query of a URL. h11 has decoded headers as Latin-1."""
    target = (path or "/") + (query and f"?{query}")
    return quote(target, safe=punctuation, encoding="latin-1", errors="replace")


def _has_port(entry_point: EntryPoint, port: int | None, page: Page) -> bool:
    """Return whether a URL has an entry point's port. A redirect may lack the port, as the `Host` header does."""
    if port is None:
        return entry_point.is_standard or entry_point == page.entry_point
    return port == entry_point.client_port


def _is_dashboard(page: Page, response: HttpResponse) -> bool:
    is_dashboard_port = page.entry_point.container_port == DASHBOARD_PORT
    return is_dashboard_port and response.headers.get("location", "").endswith("/dashboard/")


def _is_https_redirect(page: Page, response: HttpResponse) -> bool:
    prefixes = f"https://{page.host_name}/", f"https://{page.host_name}:"
    return not page.entry_point.uses_tls and f"{response.headers.get('location', '')}/".startswith(prefixes)


def classify_response(proxy: LocalProxy, page: Page, response: HttpResponse) -> ResponseKind:
    """Return what the last response of a visit shows."""
    if response.is_redirect_loop:
        return ResponseKind.REDIRECT_LOOP
    if not response.status:
        return _classify_error(page.entry_point, response)
    is_http_at_tls_port = response.status == 400 and not response.headers.get("date")  # of Caddy
    if is_http_at_tls_port or _is_dashboard(page, response):
        return ResponseKind.OTHER_SERVER
    if _is_https_redirect(page, response):
        return ResponseKind.HTTPS_REDIRECT
    if _is_default_response(proxy, response):
        return ResponseKind.UNROUTED
    if response.is_certificate_expired:
        return ResponseKind.CERTIFICATE_EXPIRED
    if response.is_server_error or (response.status == 404 and page.redirect_count):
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
            if exchange.page.entry_point.is_standard or exchange.kind is not ResponseKind.UNROUTED
        ]
    return min(exchanges, key=lambda exchange: exchange.kind)


def find_site_fault(
    proxy: LocalProxy, site: ProxiedSite, exchange: Exchange, direct: DirectResponse | None
) -> Finding | None:
    """Return the fault that an exchange shows, with the hop at which the request ended."""
    kind, page, response = exchange
    if kind is ResponseKind.SERVED or (exchange.is_routed and site.may_use_default_certificate):
        return None
    if direct and kind is ResponseKind.UNROUTED and _is_default_response(proxy, direct.response):
        return None
    if direct and exchange.has_failed and has_server_failed(exchange, direct):
        return _describe_server_fault(proxy, page, direct)
    if proxy.is_outdated:
        option = "--watch" if proxy.is_caddy else f"--providers.http.endpoint={PROVIDER_URL}"
        if response.status or proxy.is_caddy:  # a hung Traefik does not poll either
            return codes.SITE_CONFIG_NOT_LOADED.finding(proxy=proxy.name, url=page.url, option=option)
    return _describe_proxy_fault(proxy.name, exchange, direct, site)


def has_server_failed(exchange: Exchange, direct: DirectResponse) -> bool:
    """Return whether a direct request confirms that a failure is the server's."""
    response = direct.response
    if exchange.response.is_redirect_loop:
        return response.is_redirect_loop
    return not response.status or response.is_server_error or response.status == exchange.response.status


def has_login_failed(exchange: Exchange, login: DirectResponse) -> bool:
    """Return whether a login server has caused a failure. The proxy relays the status of a login server."""
    response = login.response
    return not response.status or (response.is_server_error and response.status == exchange.response.status)


def find_rejection(proxy: LocalProxy, exchange: Exchange, direct: DirectResponse | None) -> Finding | None:
    """Return a fault if a backend rejects the proxy's request, but accepts a `direct` request for `localhost`."""
    if direct is None or direct.response.is_timed_out or direct.response.status >= 400:
        return None
    rejected = direct._replace(response=exchange.response) if direct.response.status else direct
    return _describe_server_fault(proxy, exchange.page, rejected)


def may_be_login(name: str, response: HttpResponse) -> bool:
    """Return whether a login or an allow list may have answered, so that the request has not reached a backend."""
    redirect = re.match(r"https?://([^/:?]+)", response.headers.get("location", "").lower())
    is_redirected = redirect is not None and redirect[1] != name
    return is_redirected or response.needs_client_certificate or response.status in LOGIN_STATUSES


def find_fault_behind_login(
    proxy: LocalProxy, page: Page, proxy_status: int, direct: DirectResponse | None
) -> Finding | None:
    """Return the fault of a backend. The backend may also reject a request that lacks what the proxy would add.

    An API answers 403 to every anonymous client, but not in HTML, as a web server does that may not read its files.
    """
    if direct is None or direct.response.needs_client_certificate:
        return None
    response = direct.response
    is_forbidden = response.status == proxy_status == 403 and "html" in response.headers.get("content-type", "")
    if response.status and not (response.is_server_error or is_forbidden):
        return None
    is_rejected = response.is_connected and not (response.status or response.is_timed_out)
    return _describe_server_fault(proxy, page, direct).qualified_if(
        is_rejected or response.status in (403, 500), Qualifier.UNCONFIRMED
    )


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
    """Return a warning if a working site has an HTTPS route whose certificate is missing, or expires soon."""
    for exchange in exchanges:
        if exchange.kind is ResponseKind.NO_CERTIFICATE and exchange.response.status:
            return _describe_proxy_fault(proxy.name, exchange, None, site).qualified(Qualifier.DEGRADED)
        if exchange.is_routed and (date := exchange.response.certificate_expires_on):
            return codes.SITE_CERTIFICATE_EXPIRING.finding(proxy=proxy.name, url=exchange.page.url, date=date)
    return None


def describe_denial(proxy: LocalProxy, site: ProxiedSite, server: DirectResponse, denial: Finding) -> Finding:
    """Return the fault of a site for which policy denies the proxy's connection to a server."""
    fault = codes.SITE_BACKEND_UNRESPONSIVE.finding(
        proxy=proxy.name, url=site.name, backend=server.backend, error=denial.cause
    )
    return replace(fault, remedy=denial.remedy, fix_command=denial.fix_command, container=server.container)


def _describe_server_fault(proxy: LocalProxy, page: Page, direct: DirectResponse) -> Finding:
    server, host, response, container = direct
    if response.status:
        name = page.host_name + page.path.removesuffix("/")
        fault = codes.SITE_APPLICATION_ERROR.finding(host, backend=server, name=name, response=response)
    else:
        fault = codes.SITE_BACKEND_UNRESPONSIVE.finding(proxy=proxy.name, url=page.url, backend=server, error=response)
        fault = fault.qualified_if(response.is_closed_by_server, Qualifier.UNCONFIRMED)  # other paths may work
    return replace(fault, container=container)


def _describe_proxy_fault(proxy: str, exchange: Exchange, direct: DirectResponse | None, site: ProxiedSite) -> Finding:
    response, url = exchange.response, exchange.page.url
    match exchange.kind:
        case ResponseKind.NO_CERTIFICATE | ResponseKind.CERTIFICATE_EXPIRED:
            return codes.SITE_CERTIFICATE_MISSING.finding(proxy=proxy, url=url, error=response.certificate_error)
        case ResponseKind.UNROUTED:
            return _describe_missing_route(proxy, exchange, site)
        case ResponseKind.HTTPS_REDIRECT:
            return codes.SITE_HTTPS_CLOSED.finding(proxy=proxy, url=url)
        case ResponseKind.FAILED | ResponseKind.REDIRECT_LOOP if response.status:
            return _describe_gateway_error(proxy, exchange, direct, site)
    return codes.SITE_PROXY_UNRESPONSIVE.finding(proxy=proxy, url=url, error=response)


def _describe_missing_route(proxy: str, exchange: Exchange, site: ProxiedSite) -> Finding:
    """Name the objects that weave cannot see. Traefik drops a router if one of its objects is missing."""
    fault = codes.SITE_NOT_ROUTED.finding(proxy=proxy, url=exchange.page.url, status=exchange.response.status)
    if not site.foreign_references:
        return fault
    references = ", ".join(site.foreign_references)
    return replace(fault, cause=f"{fault.cause}; the proxy may lack the router's {references}", remedy=REFERENCE_REMEDY)


def _describe_gateway_error(
    proxy: str, exchange: Exchange, direct: DirectResponse | None, site: ProxiedSite
) -> Finding:
    """Name what the proxy needs besides a backend that answers."""
    _, page, response = exchange
    answers = f", although {direct.backend} answers" if direct else ""
    fault = codes.SITE_GATEWAY_ERROR.finding(proxy=proxy, url=page.url, error=response, direct=answers)
    if not response.is_server_error:
        return fault
    if logins := list_login_servers(site):
        fault = replace(fault, cause=f"{fault.cause}; the proxy first asks the login server {logins[0].host_name}")
    if any(backend.uses_tls for backend in site.backends):
        cause = f"{fault.cause}; the proxy may reject the backend's certificate"
        fault = replace(fault, cause=cause, remedy=BACKEND_CERTIFICATE_REMEDY)
    return fault


def list_login_servers(site: ProxiedSite) -> list[Page]:
    """Return the requests with which the proxy authenticates a visitor. The proxy rejects an invalid URL itself."""
    pages = []
    for address in site.login_urls:
        with suppress(ValueError):
            url = urlsplit(address)
            uses_tls = url.scheme == "https"
            port = url.port or (HTTPS_PORT if uses_tls else HTTP_PORT)
            if name := normalise_host_name(url.hostname or ""):
                pages.append(Page(name, EntryPoint(port, port, uses_tls=uses_tls), quote_target(url.path, url.query)))
    return pages


def covers_host_name(certificate_names: Sequence[str], host_name: str) -> bool:
    """Return whether a certificate with these DNS names is valid for a host name (RFC 9525, 6.3)."""
    return not {host_name, f"*.{host_name.partition('.')[2]}"}.isdisjoint(map(str.lower, certificate_names))
