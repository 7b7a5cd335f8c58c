"""Request sites through the proxies of this host."""

from collections.abc import Sequence
from functools import partial

from weave.api import codes
from weave.api.findings import Finding, Qualifier
from weave.api.site_proxies import LocalProxy, ProxiedSite
from weave.diagnosis.findings.site_responses import (
    HTTPS_PORT,
    SERVER_ERRORS,
    DirectResponse,
    EntryPoint,
    Exchange,
    HttpResponse,
    ResponseKind,
    choose_unknown_name,
    classify_response,
    find_fault_behind_login,
    find_https_warning,
    find_site_fault,
    is_same_page,
    may_be_login,
    plan_requests,
    select_exchange,
)
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.http import open_http_socket, send_request
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import endpoint_at, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.model.addresses import IPAddress
from weave.system.concurrency import gather

MAX_REQUESTS = 8
"""The maximum number of requests for one site to ports other than 80 and 443."""
MAX_BACKENDS = 4
"""The maximum number of backends that get a direct request."""


class SiteProber:
    """Sends the requests of one check to one proxy."""

    def __init__(
        self,
        reader: KernelStateReader,
        status: RouterStatus,
        proxy: LocalProxy,
        ports: Sequence[EntryPoint],
        *,
        may_have_tunnel: bool,
    ) -> None:
        self._reader = reader
        self._status = status
        self._proxy = proxy
        self._may_have_tunnel = may_have_tunnel
        self._standard_ports, self._other_ports = plan_requests(ports)

    async def probe(self, site: ProxiedSite) -> IngressProbe:
        """Request a site. After a failure, find out whether the proxy or a backend has caused it."""
        request = partial(self._request_site, site)
        exchanges = await gather(request, self._standard_ports)
        if all(exchange.kind >= ResponseKind.UNROUTED for exchange in exchanges):
            exchanges += await gather(request, self._other_ports[:MAX_REQUESTS])
        exchange, direct = select_exchange(exchanges), None
        result = partial(
            IngressProbe, self._status.nickname, site.name, self._proxy.workload, is_optional=site.has_entry_points
        )
        if exchange.kind is ResponseKind.UNROUTED and not site.is_root_routed:
            return result(untested_reason="the router's rule may not match `HEAD /`")
        if exchange.kind is ResponseKind.UNROUTED:
            direct = await self._request_from_backends(site)
        elif exchange.kind is ResponseKind.FAILED:
            direct = await self._request_from_backends(site, "GET")
            if direct is None or direct.response.status not in (0, *SERVER_ERRORS):
                exchange = await request(exchange.entry_point, "GET")  # only HEAD, or only one request, may have failed
        fault = find_site_fault(self._proxy, site, exchange, direct)
        if fault is not None and fault.has_code(codes.SITE_HTTPS_CLOSED):
            inside = await request(EntryPoint(HTTPS_PORT, HTTPS_PORT, uses_tls=True))
            fault = fault.qualified_if(inside.kind is ResponseKind.CLOSED, Qualifier.UNCONFIRMED)
        elif fault is not None and exchange.kind >= ResponseKind.UNROUTED:
            fault = await self._find_unpublished_route(site) or fault
        elif fault is None and site.is_root_routed and may_be_login(site.name, exchange.response):
            probe_backends = partial(self._probe_behind_login, site, exchange)
            fault = await probe_backends("HEAD") and await probe_backends("GET")
        return result(fault=fault or find_https_warning(self._proxy, site, exchanges))

    async def _probe_behind_login(self, site: ProxiedSite, exchange: Exchange, method: str) -> Finding | None:
        direct = await self._request_from_backends(site, method)
        return find_fault_behind_login(self._proxy, site.name, exchange, direct)

    async def _request_site(self, site: ProxiedSite, entry_point: EntryPoint, method: str = "HEAD") -> Exchange:
        """Request a site from the proxy. A page that an unknown name gets too, and no backend sends, is no route."""
        exchange = await self._request_from_proxy(site.name, entry_point, method)
        if not (site.has_catch_all and exchange.is_routed):
            return exchange
        unknown = await self._request_from_proxy(choose_unknown_name(site.name), entry_point, method)
        if not is_same_page(exchange.response, unknown.response):
            return exchange
        direct = await self._request_from_backends(site, method)
        if direct is None or not direct.response.status or is_same_page(exchange.response, direct.response):
            return exchange
        return exchange._replace(kind=ResponseKind.UNROUTED)

    async def _find_unpublished_route(self, site: ProxiedSite) -> Finding | None:
        """Request a site at the other ports on which the proxy listens."""
        proxy = endpoint_at(self._status, self._proxy.addresses[0])
        listeners = await self._reader.run_in_endpoint_netns(proxy, partial(kernel.read_listeners, polls_queues=False))
        ports = {own.port for own in listeners if own.protocol == "tcp" and own.serves_address(proxy.address)}
        ports -= {entry_point.container_port for entry_point in (*self._standard_ports, *self._other_ports)}
        standard, others = plan_requests([EntryPoint(port, port) for port in sorted(ports)])
        for exchange in await gather(partial(self._request_site, site), standard + others[:MAX_REQUESTS]):
            if exchange.is_routed:
                port = exchange.entry_point.container_port
                fault = codes.SITE_PORT_CLOSED.finding(proxy=self._proxy.name, name=site.name, port=port)
                return fault.qualified_if(self._may_have_tunnel, Qualifier.UNCONFIRMED)
        return None

    async def _request_from_proxy(self, name: str, entry_point: EntryPoint, method: str) -> Exchange:
        """Use the host's port if it accepts the connection. Otherwise the probe of that port reports the cause."""
        client_port, container_port, host_ip, uses_tls = entry_point
        response = None
        if host_ip is not None:
            opened = open_http_socket(host_ip)
            response = await send_request(opened, host_ip, client_port, name, uses_tls=uses_tls, method=method)
        if response is None or not response.is_connected:
            own_ip = self._proxy.addresses[0]
            response = await self._request_in_proxy(own_ip, container_port, name, uses_tls=uses_tls, method=method)
        return Exchange(classify_response(self._proxy, name, entry_point, response), entry_point, response)

    async def _request_from_backends(self, site: ProxiedSite, method: str = "HEAD") -> DirectResponse | None:
        """Return the worst response of the site's backends."""

        async def request(address: IPAddress, port: int, uses_tls: bool) -> DirectResponse:
            backend = named_endpoint_at(self._status, address)
            send = partial(self._request_in_proxy, address, port, site.name, method=method)
            response = await send(uses_tls=uses_tls)
            may_need_tls = response.is_closed_by_server and not uses_tls
            if may_need_tls and (await send(uses_tls=True)).status:
                response = HttpResponse(error="the port needs HTTPS")
            return DirectResponse(
                f"{backend.display_name} on {backend.host}", backend.host, response, backend.container
            )

        responses = await gather(lambda backend: request(*backend), site.backends[:MAX_BACKENDS])
        return max(responses, key=lambda direct: (not direct.response.status, direct.response.status), default=None)

    async def _request_in_proxy(
        self, address: IPAddress, port: int, name: str, *, uses_tls: bool, method: str
    ) -> HttpResponse:
        proxy = endpoint_at(self._status, self._proxy.addresses[0])
        opened = await self._reader.run_in_endpoint_netns(proxy, partial(open_http_socket, address))
        return await send_request(opened, address, port, name, uses_tls=uses_tls, method=method)
