"""Have each host probe its own published ports and proxies, and collect the results."""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, FindingType, Host, Qualifier
from weave.api.diagnosis.site_proxies import LocalProxy
from weave.api.diagnosis.subjects import with_workload
from weave.controllers.component import ComponentRegistry
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.checks.network_check import TIMEOUT_S
from weave.diagnosis.collectors import list_containers
from weave.diagnosis.findings.dependencies import PROXY_FAULTS
from weave.diagnosis.findings.hosts.host import EXTERNAL, hosts_by_underlay_ip, local_underlay_ips
from weave.diagnosis.findings.site_responses import HTTP_PORT, HTTPS_PORT, EntryPoint
from weave.diagnosis.findings.sites import attribute_to_site, list_proxy_ips
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.interfaces import read_host_addresses
from weave.diagnosis.ingress import frontends, messages
from weave.diagnosis.ingress.denials import DenialFinder
from weave.diagnosis.ingress.frontends import HostPort
from weave.diagnosis.ingress.history import PortHistory
from weave.diagnosis.ingress.messages import Scope
from weave.diagnosis.ingress.ports import PortProber
from weave.diagnosis.ingress.sites import SiteProber
from weave.diagnosis.observations import ConnectionObservations, IngressProbe
from weave.diagnosis.paths.address_check import Flows
from weave.diagnosis.paths.path_check import PathChecker
from weave.diagnosis.paths.startup_check import StartupChecker
from weave.diagnosis.status import Peer, RouterStatus
from weave.diagnosis.trace.endpoints import LAN, THIS_HOST, endpoint_at, is_external_source
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import WeaveError
from weave.features.flows.probes import ProbeLog
from weave.model.addresses import IPAddress, ip_address, is_address, join_host_port, parse_address
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.system.concurrency import gather
from weave.wire import Plain

LAST_START_S = 6.0
"""The time after which a host starts no further probe."""
DEADLINE_S = 21.0
"""The time for all probes of a host. A request that times out is repeated at the servers behind the proxy."""
MAX_CONCURRENT_PORTS = 16
MAX_CONCURRENT_SITES = 64
"""One hung login server makes all sites wait for their timeouts."""
MAX_STARTUP_QUERIES = 4
ALL_TARGETS = "the published ports and proxies"
LOOPBACK = ip_address("127.0.0.1")


class Job(NamedTuple):
    """The probe of one port, or of one site at one proxy."""

    target: str
    containers: Sequence[IPAddress]
    """The weave IPs of the containers that the probe needs."""
    run: Callable[[], Awaitable[IngressProbe]]
    proxy_id: str = ""
    """The container that gets the request for a site."""


@dataclass(frozen=True, slots=True, kw_only=True)
class IngressChecker:
    """Probes this host's published ports and proxies, and asks the other routers to probe those of their hosts."""

    calls: RpcChannel
    status: Callable[[], RouterStatus]
    reader: KernelStateReader
    tracer: Tracer
    paths: PathChecker
    startup: StartupChecker
    components: ComponentRegistry
    inventory: RuntimeInventory
    foreign_interfaces: Callable[[], Sequence[ForeignInterface]]
    is_gateway: Callable[[], bool]
    probe_log: ProbeLog
    history: PortHistory
    flows: Flows

    async def probe_all_hosts(self, site: str = "") -> list[IngressProbe]:
        """Probe all ports and sites, or one site with the ports of its proxies."""
        known = _list_ingress_hosts(self.status(), site)

        async def query(peer: Peer) -> list[IngressProbe]:
            return await self._query(Scope(site), peer, is_expected=peer.host in known)

        peers = [peer for peer in self.status().peers if peer.is_reachable]
        return [attribute_to_site(probe) for probes in await gather(query, peers) for probe in probes]

    async def observe_port(self, source: str, destination: str, flow: TracedFlow) -> ConnectionObservations | None:
        """Probe a host's port for that host or for an external client; None if no such port is published."""
        status = self.status()
        if not (flow.is_explicit_port and flow.port and is_address(destination)):
            return None
        address = parse_address(destination)
        is_own = any(own.ip == address for own in read_host_addresses())
        host = status.host if is_own else hosts_by_underlay_ip(status).get(address)
        is_local = is_own and source in (THIS_HOST, status.nickname)
        peer = next((peer for peer in status.peers if peer.is_reachable and peer.host == host), None)
        if peer is None or not (is_local or (is_external_source(status, source) and not address.is_loopback)):
            return None
        frontend = join_host_port(str(address), flow.port)
        probes = await self._query(Scope(port=f"{flow.protocol}/{frontend}", is_local_only=is_local), peer)
        if not probes:
            return None
        reason = probes[0].untested_reason
        if not is_local and (source != LAN or flow.protocol != "tcp"):
            reason = reason or f"the port works for a host, but weave cannot send from {source}"
        untested = [codes.ADDRESS_NOT_TESTED.finding(peer.host, target=frontend, error=reason)] if reason else []
        findings = [probe.fault for probe in probes if probe.fault] or untested
        return ConnectionObservations(
            source, frontend, peer.host, findings=findings, is_published_port_open=not findings
        )

    async def handle_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to another router with the probes of this host."""
        return messages.encode_ingress_probes(await self._probe_locally(messages.decode_scope(request)))

    async def _query(self, scope: Scope, peer: Peer, *, is_expected: bool = False) -> list[IngressProbe]:
        """Return a host's probes. A stopped router is only listed if it `is_expected` to have targets."""
        if peer.is_local:
            return await self._probe_locally(scope)
        with trio.move_on_after(TIMEOUT_S) as timeout, suppress(WeaveError):  # the check of the host says why
            await self.calls.call(peer.name, {"o": "alive"})
            timeout.deadline, is_expected = timeout.deadline + DEADLINE_S, True
            response = await self.calls.call(peer.name, messages.encode_scope(scope))
            return messages.decode_ingress_probes(response, peer.host, self.status())
        untested = IngressProbe(peer.host, ALL_TARGETS, untested_reason="the router did not respond")
        return [untested] if is_expected else []

    async def _probe_locally(self, scope: Scope) -> list[IngressProbe]:
        status, started_at = self.status(), trio.current_time()
        try:
            containers = await list_containers(self.inventory)
        except WeaveError as exc:
            return [_report_unread(codes.HOST_NOT_CHECKED, status, ALL_TARGETS, exc)]
        proxies = [proxy for proxy in self.components.local_proxies() if _are_attached(status, proxy.addresses)]
        ports = self._list_ports(status, containers, scope)
        jobs: list[Job] = []
        for proxy in () if scope.port else proxies:
            jobs += self._plan_requests(status, scope, proxy, ports, containers)
        jobs += self._plan_port_probes(status, scope, ports, proxies)
        port_slots, site_slots = trio.Semaphore(MAX_CONCURRENT_PORTS), trio.Semaphore(MAX_CONCURRENT_SITES)

        async def run(job: Job) -> IngressProbe:
            async with site_slots if job.proxy_id else port_slots:
                if trio.current_time() > started_at + LAST_START_S:
                    return _report_unread(codes.HOST_CHECK_TIMED_OUT, status, job.target, messages.LIMIT_REACHED)
                probe = await _run_until(job, status.host, started_at + DEADLINE_S)
            if probe.fault is None:
                return probe
            # A check of one target excuses only an application that answers, and may still be initialising.
            may_be_starting = scope == Scope() or probe.fault.has_code(codes.SITE_APPLICATION_ERROR)
            is_before_container = Qualifier.WORKED_BEFORE in probe.fault.qualifiers  # the host itself has connected
            needed = job.containers[:MAX_STARTUP_QUERIES] if may_be_starting and not is_before_container else ()
            fault = probe.fault.qualified_if(any(await gather(self.startup.is_starting, needed)), Qualifier.STARTING)
            fault = fault.affecting(*_list_affected_ids(status, job, fault))
            fault = replace(fault, host=fault.host or status.host)
            return replace(probe, fault=with_workload(fault, status.workloads))

        return await gather(run, jobs)

    def _list_ports(self, status: RouterStatus, containers: Sequence[RuntimeContainer], scope: Scope) -> list[HostPort]:
        published = self.components.published_ports()
        containers = [container for container in containers if container.networking.published_ports]
        if not published and not containers:
            return []
        ports: list[HostPort] = []
        for host_ip in [own.ip for own in read_host_addresses()] if scope.port else [_choose_host_ip(status)]:
            ports += frontends.list_service_ports(status, published, host_ip)
            for container in containers:
                ports += frontends.list_container_ports(status, container, self.foreign_interfaces(), host_ip)
        return [port for port in ports if _are_attached(status, port.backends)]

    def _plan_port_probes(
        self, status: RouterStatus, scope: Scope, ports: Sequence[HostPort], proxies: Sequence[LocalProxy]
    ) -> Iterator[Job]:
        clients = None if scope.is_local_only else [link for link in status.links if status.is_reachable(link.peer)]
        caddies = {proxy.container_id for proxy in proxies if proxy.is_caddy and not scope.port}
        if scope.port:
            ports = [port for port in ports if port.frontend == scope.port][:1]
        local = (proxy.addresses for proxy in proxies if any(scope.site in ("", site.name) for site in proxy.sites))
        proxy_ips = list_proxy_ips(status, scope.site).union(*local)
        if scope.site:
            ports = frontends.select_web_ports(ports, proxy_ips)
        public = ports if scope.port else frontends.select_public_ports(ports, proxy_ips)
        web_ports = frontends.select_web_ports(ports, proxy_ips)
        prober = PortProber(
            status=status,
            reader=self.reader,
            tracer=self.tracer,
            paths=self.paths,
            calls=self.calls,
            clients=clients,
            probe_log=self.probe_log,
            public_ports=public,
            history=self.history,
            flows=self.flows,
            sites_by_port={port.frontend: frontends.list_sites_behind(status, port) for port in web_ports},
        )
        for port in ports:
            # Caddy opens only the ports that its sites need. The requests show whether a site needs a closed port.
            is_on_demand = bool(scope.site) or port.container_id in caddies
            yield Job(str(port), port.backends, partial(prober.probe_if_open if is_on_demand else prober.probe, port))

    def _plan_requests(
        self,
        status: RouterStatus,
        scope: Scope,
        proxy: LocalProxy,
        ports: Sequence[HostPort],
        containers: Sequence[RuntimeContainer],
    ) -> Iterator[Job]:
        may_have_clients = self.is_gateway() or frontends.may_have_tunnel(status, proxy, containers)

        async def report_closed() -> IngressProbe:
            fault = codes.SITE_PROXY_CLOSED.finding(proxy=proxy.name)
            return IngressProbe(
                status.host, proxy.name, fault=fault.qualified_if(may_have_clients, Qualifier.UNCONFIRMED)
            )

        sites = [site for site in proxy.sites if scope.site in ("", site.name)]
        entry_points = frontends.list_entry_points(status, proxy, ports)
        if sites and not entry_points:
            yield Job(proxy.name, proxy.addresses[:1], report_closed, proxy.container_id)
            entry_points = [EntryPoint(port, port) for port in (HTTP_PORT, HTTPS_PORT)]
        denials = DenialFinder(status, self.reader, self.tracer, self.probe_log)
        prober = SiteProber(self.reader, status, proxy, entry_points, denials, may_have_tunnel=may_have_clients)
        for site in sites:
            needed = [proxy.addresses[0], *(backend.address for backend in site.backends)]
            yield Job(site.name, needed, partial(prober.probe, site), proxy.container_id)


def _report_unread(kind: FindingType, status: RouterStatus, target: str, error: object) -> IngressProbe:
    return IngressProbe(status.host, target, fault=kind.finding(status.host, what=target, error=error))


def _list_affected_ids(status: RouterStatus, job: Job, fault: Finding) -> set[str]:
    """Return the proxy if it fails for all sites, and otherwise the backends, unless the fault names one of them."""
    if fault.has_code(*PROXY_FAULTS):
        return {job.proxy_id}
    containers = (endpoint_at(status, address).container for address in job.containers if fault.container is None)
    return {container.container_id for container in containers if container is not None} - {job.proxy_id}


async def _run_until(job: Job, host: Host, deadline: float) -> IngressProbe:
    error: BaseException | str = f"the probes did not finish in {DEADLINE_S:g} s"
    with trio.move_on_at(deadline):
        try:
            return await job.run()
        except* (WeaveError, OSError) as group:
            error = group.exceptions[0]
    return IngressProbe(host, job.target, fault=codes.ADDRESS_NOT_TESTED.finding(target=job.target, error=error))


def _are_attached(status: RouterStatus, addresses: Sequence[IPAddress]) -> bool:
    return bool(addresses) and all(endpoint_at(status, address).is_on_overlay for address in addresses)


def _choose_host_ip(status: RouterStatus) -> IPAddress:
    """Return an IPv4 address of this host: that of its mesh connections, or else that of its default route."""
    own = [address.ip for address in read_host_addresses() if address.version == 4 and not address.ip.is_loopback]
    usable = [ip for ip in own if ip not in status.bridge.ips and not ip.is_link_local and ip not in status.vip_owners]
    preferred = [*local_underlay_ips(status).values(), kernel.find_route(EXTERNAL[4]).source, *usable]
    return next((ip for ip in preferred if ip and ip in usable), LOOPBACK)


def _list_ingress_hosts(status: RouterStatus, site: str) -> set[Host]:
    """Return the hosts that run a proxy, or publish a service. With `site`, return only those that the site uses."""
    proxy_ips = list_proxy_ips(status, site)
    hosts = {endpoint_at(status, address).host for address in proxy_ips}
    for service in frontends.list_services(status):
        if not site or any(ip_address(row["Address"]) in proxy_ips for row in service["Backends"]):
            hosts.update(map(status.find_host, service.get("Publish", ())))
    return hosts
