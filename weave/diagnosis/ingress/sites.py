"""Visit sites through the proxies of this host."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.site_proxies import LocalProxy, ProxiedSite, SiteBackend
from weave.api.errors import NotFound
from weave.diagnosis.findings.site_responses import (
    HTTPS_PORT,
    MAX_REDIRECTS,
    REJECTIONS,
    DirectResponse,
    EntryPoint,
    Exchange,
    HttpResponse,
    Page,
    ResponseKind,
    choose_unknown_name,
    classify_response,
    describe_denial,
    find_fault_behind_login,
    find_https_warning,
    find_rejection,
    find_site_fault,
    first_page_of,
    follow_redirect,
    has_login_failed,
    has_server_failed,
    is_same_page,
    list_login_servers,
    may_be_login,
    plan_requests,
    select_exchange,
)
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.http import open_http_socket, send_request
from weave.diagnosis.ingress.denials import DenialFinder
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import endpoint_at, find_matching_endpoints, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.model.addresses import IPAddress
from weave.system.concurrency import gather

MAX_REQUESTS = 8
"""The maximum number of requests for one site to ports other than 80 and 443."""
MAX_BACKENDS = 4
"""The maximum number of backends that get a direct request."""
VISITS_PER_REPLICA = 4
"""Other visitors advance the proxy's round robin too."""
DIRECT_TIMEOUT_S = 3.0
"""The timeout for the requests that only locate a failure, so that the check has time to follow the failure."""

Send = Callable[[Page], Awaitable[HttpResponse]]


class SiteProber:
    """Sends the requests of one check to one proxy."""

    def __init__(
        self,
        reader: KernelStateReader,
        status: RouterStatus,
        proxy: LocalProxy,
        ports: Sequence[EntryPoint],
        denials: DenialFinder,
        *,
        may_have_tunnel: bool,
    ) -> None:
        self._reader = reader
        self._status = status
        self._proxy = proxy
        self._denials = denials
        self._may_have_tunnel = may_have_tunnel
        self._standard_ports, self._other_ports = plan_requests(ports)
        self._answering_backends: set[SiteBackend] = set()

    async def probe(self, site: ProxiedSite) -> IngressProbe:
        """Visit a site. After a failure, find out whether the proxy or a server behind the proxy has caused it."""
        result = partial(
            IngressProbe, self._status.host, site.name, self._proxy.workload, is_optional=site.has_entry_points
        )
        if denial := await self._find_denied_server(site):
            return result(fault=denial)
        visit = partial(self._visit_site, site)
        exchanges = await gather(visit, self._standard_ports)
        if all(exchange.kind >= ResponseKind.UNROUTED for exchange in exchanges):
            exchanges += await gather(visit, self._other_ports[:MAX_REQUESTS])
        exchange = select_exchange(exchanges)
        if exchange.is_routed and len(site.backends) > 1:
            exchange = await self._visit_failing_replica(site, exchange.page.entry_point) or exchange
        if exchange.kind is ResponseKind.UNROUTED and not site.routed_prefix:
            return result(untested_reason="the router's rule may not match `GET /`")
        fault = await self._locate_failure(site, exchange) or await self._find_hidden_fault(site, exchange)
        if len(site.backends) == 1 and exchange.is_routed and not may_be_login(site.name, exchange.response):
            self._answering_backends.update(site.backends)
        return result(
            fault=fault or find_https_warning(self._proxy, site, exchanges),
            answering_backends=[(row.address, row.port) for row in site.backends if row in self._answering_backends],
        )

    async def _find_denied_server(self, site: ProxiedSite) -> Finding | None:
        """Return a fault if policy denies the proxy a login server, or all backends."""
        proxy = named_endpoint_at(self._status, self._proxy.addresses[0])

        async def find(server: SiteBackend) -> Finding | None:
            destination = named_endpoint_at(self._status, server.address)
            denial = await self._denials.find_denial(proxy, destination, server.port)
            if denial is None:
                return None
            return describe_denial(self._proxy, site, self._name_server(server.address, HttpResponse()), denial)

        logins = [*filter(None, map(self._find_login_server, list_login_servers(site)))]
        faults = await gather(find, [*logins, *site.backends[:MAX_BACKENDS]])
        of_logins, of_backends = faults[: len(logins)], faults[len(logins) :]
        return next(filter(None, faults if all(of_backends) else of_logins), None)

    async def _visit_failing_replica(self, site: ProxiedSite, entry_point: EntryPoint) -> Exchange | None:
        """Return a failed visit if one of several backends fails. The proxy's health check may avoid that backend."""
        root = first_page_of(site, entry_point)
        with trio.move_on_after(DIRECT_TIMEOUT_S):
            worst = await self._request_from_backends(site, root, root.forwarded_headers)
            if worst is None or not worst.response.is_server_error:
                return None
            for _ in range(VISITS_PER_REPLICA * len(site.backends)):
                if (exchange := await self._visit_site(site, entry_point)).has_failed:
                    return exchange
        return None

    async def _locate_failure(self, site: ProxiedSite, exchange: Exchange) -> Finding | None:
        direct = None
        if exchange.kind is ResponseKind.UNROUTED or exchange.has_failed:
            direct = await self._find_failing_server(site, exchange)
        is_confirmed = exchange.response.is_timed_out or (direct is not None and has_server_failed(exchange, direct))
        if exchange.has_failed and not is_confirmed:  # only one request may have failed
            exchange = await self._visit_site(site, exchange.page.entry_point)
        fault = find_site_fault(self._proxy, site, exchange, direct)
        if fault is not None and fault.has_code(codes.SITE_HTTPS_CLOSED):
            inside = await self._visit_site(site, EntryPoint(HTTPS_PORT, HTTPS_PORT, uses_tls=True))
            return fault.qualified_if(inside.kind is ResponseKind.CLOSED, Qualifier.UNCONFIRMED)
        if fault is not None and exchange.kind >= ResponseKind.UNROUTED:
            return await self._find_unpublished_route(site) or fault
        return fault

    async def _find_failing_server(self, site: ProxiedSite, exchange: Exchange) -> DirectResponse | None:
        """Return the response of a login server that fails, and otherwise the worst response of the backends."""
        page = exchange.page
        jobs = [partial(self._request_from_login, login, page) for login in list_login_servers(site)]
        backend, *logins = await gather(lambda job: job(), [partial(self._locate_in_backends, site, page), *jobs])
        failed = (login for login in logins if login and exchange.has_failed and has_login_failed(exchange, login))
        direct = next(failed, backend)
        if direct is None or not direct.response.is_timed_out:
            return direct
        # The visitor has waited longer. A proxy reports a server that does not respond with 502 or 504, not with 500.
        is_relayed = direct is backend and exchange.response.status == 500
        timeout = replace(direct.response, error=str(exchange.response))
        return direct._replace(response=exchange.response if is_relayed else timeout)

    async def _find_hidden_fault(self, site: ProxiedSite, exchange: Exchange) -> Finding | None:
        """Test the backends of a site whose response is no error, but no page either."""
        root = first_page_of(site, exchange.page.entry_point)
        if site.routed_prefix and may_be_login(site.name, exchange.response):
            direct = await self._request_from_backends(site, root, root.forwarded_headers)
            return find_fault_behind_login(self._proxy, root, exchange.response.status, direct)
        if exchange.response.status in REJECTIONS:
            with trio.move_on_after(DIRECT_TIMEOUT_S):
                direct = await self._request_from_backends(site, replace(exchange.page, host_name="localhost"), {})
                return find_rejection(self._proxy, exchange, direct)
        return None

    async def _visit_site(self, site: ProxiedSite, entry_point: EntryPoint) -> Exchange:
        """Visit a site at the proxy. A page that an unknown name gets too, and no backend sends, is no route."""
        root = first_page_of(site, entry_point)
        page, response = await self._visit(site, root, self._request_from_proxy)
        exchange = Exchange(classify_response(self._proxy, page, response), page, response)
        if not (site.has_catch_all and exchange.is_routed):
            return exchange
        unknown = await self._request_from_proxy(replace(page, host_name=choose_unknown_name(site.name)))
        if not is_same_page(response, unknown):
            return exchange
        direct = await self._request_from_backends(site, root, root.forwarded_headers)
        if direct is None or not direct.response.status or is_same_page(response, direct.response):
            return exchange
        return exchange._replace(kind=ResponseKind.UNROUTED)

    async def _visit(self, site: ProxiedSite, page: Page, send: Send) -> tuple[Page, HttpResponse]:
        """Follow the redirects among the names of one application, and return the last request and its response."""
        names = {other.name for other in self._proxy.sites if other.backends == site.backends}
        entry_points = [*self._standard_ports, *self._other_ports]
        first = page
        for _ in range(MAX_REDIRECTS):
            response = await send(page)
            following = follow_redirect(page, response, names, entry_points)
            if following is None:
                return page, response
            page = following
        return first, replace(response, is_redirect_loop=True)

    async def _find_unpublished_route(self, site: ProxiedSite) -> Finding | None:
        """Visit a site at the other ports on which the proxy listens."""
        proxy = endpoint_at(self._status, self._proxy.addresses[0])
        listeners = await self._reader.run_in_endpoint_netns(proxy, partial(kernel.read_listeners, polls_queues=False))
        ports = {own.port for own in listeners if own.protocol == "tcp" and own.serves_address(proxy.address)}
        ports -= {entry_point.container_port for entry_point in (*self._standard_ports, *self._other_ports)}
        standard, others = plan_requests([EntryPoint(port, port) for port in sorted(ports)])
        for exchange in await gather(partial(self._visit_site, site), standard + others[:MAX_REQUESTS]):
            if exchange.is_routed:
                port = exchange.page.entry_point.container_port
                fault = codes.SITE_PORT_CLOSED.finding(proxy=self._proxy.name, name=site.name, port=port)
                return fault.qualified_if(self._may_have_tunnel, Qualifier.UNCONFIRMED)
        return None

    async def _request_from_proxy(self, page: Page) -> HttpResponse:
        """Use the host's port if it accepts the connection. Otherwise the probe of that port reports the cause."""
        client_port, container_port, host_ip, uses_tls = page.entry_point
        if host_ip is not None:
            opened = open_http_socket(host_ip)
            response = await send_request(opened, host_ip, client_port, page, uses_tls=uses_tls, headers={})
            if response.is_connected:
                return response
        return await self._request_in_proxy(SiteBackend(self._proxy.addresses[0], container_port, uses_tls), {}, page)

    def _find_login_server(self, login: Page) -> SiteBackend | None:
        """Return None if the login server is no container in the proxy's networks."""
        subnets = [
            address.network
            for endpoint in self._status.endpoints
            if endpoint.container_id == self._proxy.container_id
            for address in endpoint.addresses
        ]
        addresses: list[IPAddress] = []
        with suppress(NotFound):
            addresses = [match.address for match in find_matching_endpoints(self._status, login.host_name)]
        address = next((ip for ip in addresses if any(ip in subnet for subnet in subnets)), None)
        port = login.entry_point
        return None if address is None else SiteBackend(address, port.container_port, port.uses_tls)

    async def _request_from_login(self, login: Page, page: Page) -> DirectResponse | None:
        """Authenticate a page as the proxy does."""
        if (server := self._find_login_server(login)) is None:
            return None
        headers = {**page.forwarded_headers, "X-Forwarded-Method": "GET", "X-Forwarded-Uri": page.target}
        response = HttpResponse(is_timed_out=True)
        with trio.move_on_after(DIRECT_TIMEOUT_S):
            response = await self._request_in_proxy(server, headers, login)
        direct = self._name_server(server.address, response)
        return direct._replace(backend=f"the login server {direct.backend}")

    async def _locate_in_backends(self, site: ProxiedSite, page: Page) -> DirectResponse | None:
        deadline = trio.current_time() + DIRECT_TIMEOUT_S
        return await self._request_from_backends(site, page, page.forwarded_headers, deadline)

    async def _request_from_backends(
        self, site: ProxiedSite, page: Page, headers: Mapping[str, str], deadline: float = inf
    ) -> DirectResponse | None:
        """Visit a page at each backend, and return the worst response."""

        async def request(backend: SiteBackend) -> DirectResponse:
            response = HttpResponse(is_timed_out=True)
            with trio.move_on_at(deadline):
                _, response = await self._visit(site, page, partial(self._request_in_proxy, backend, headers))
            if response.status:
                self._answering_backends.add(backend)
            if not backend.uses_tls and (response.is_closed_by_server or response.status == 400):
                with trio.move_on_after(DIRECT_TIMEOUT_S):
                    if (await self._request_in_proxy(backend._replace(uses_tls=True), headers, page)).status:
                        response = HttpResponse(error="the port needs HTTPS")
            return self._name_server(backend.address, response)

        responses = await gather(request, site.backends[:MAX_BACKENDS])
        return max(responses, key=lambda direct: (not direct.response.status, direct.response.status), default=None)

    def _name_server(self, address: IPAddress, response: HttpResponse) -> DirectResponse:
        server = named_endpoint_at(self._status, address)
        return DirectResponse(f"{server.display_name} on {server.host}", server.host, response, server.container)

    async def _request_in_proxy(self, server: SiteBackend, headers: Mapping[str, str], page: Page) -> HttpResponse:
        proxy = endpoint_at(self._status, self._proxy.addresses[0])
        opened = await self._reader.run_in_endpoint_netns(proxy, partial(open_http_socket, server.address))
        return await send_request(opened, server.address, server.port, page, uses_tls=server.uses_tls, headers=headers)
