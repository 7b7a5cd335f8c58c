"""Report the services: their status rows, warnings and metrics, and the addresses that BGP advertises."""

from collections import Counter
from collections.abc import Callable, Collection, Iterable
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.monitoring.samples import Metric, Sample, SampleKind
from weave.api.report import EndpointReport
from weave.api.text.ids import short_id
from weave.api.traffic.services import ServiceReport, duplicate_service_warnings
from weave.controllers.component import CheckInputs, Component
from weave.controllers.presence.controller import PresenceController
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.net.model import Endpoint
from weave.traffic.services import findings
from weave.traffic.services.gossip import BackendState
from weave.traffic.services.report import service_reports
from weave.traffic.services.state import ServiceState
from weave.traffic.services.table_controller import ServiceTableController
from weave.traffic.vip.controller import VipController


class ServiceStatusReader:
    """Reads the state of the services, and changes nothing."""

    def __init__(
        self,
        state: ServiceState,
        *,
        tables: ServiceTableController,
        mesh: MeshService,
        presence: PresenceController,
        vips: VipController,
        attachments: Callable[[], Iterable[ContainerAttachment]],
        endpoints: Callable[[], Iterable[Endpoint]],
    ) -> None:
        """`endpoints` lists the containers of all retained hosts."""
        self._state = state
        self._tables = tables
        self._mesh = mesh
        self._presence = presence
        self._local_peer = presence.current.local_peer
        self._vips = vips
        self._attachments = attachments
        self._endpoints = endpoints

    @property
    def component(self) -> Component:
        """Return the report rows, metrics and findings of the services."""
        return Component(
            name="service status",
            report_rows=lambda: {"Services": self.reports()},
            metrics=self._metrics,
            warnings=self._warnings,
            check=CheckInputs(
                explain_unreachable=self._explain_failure,
                findings=lambda: findings.service_findings(self.reports()),
                virtual_servers=lambda: findings.virtual_servers(
                    self.reports(), self._tables.external_ips.port_conflicts()
                ),
            ),
        )

    def reports(self, name: str | None = None) -> list[ServiceReport]:
        """Return all services with their backends, sorted by name; or only the service `name`."""
        services = self._state.services() if name is None else self._state.services_by_name([name])
        if not services:
            return []
        containers = {
            address.ip: endpoint.container for endpoint in self._endpoints() for address in endpoint.addresses
        }
        vips = self._vips.vip_reports() if any(service.external_ips for service in services.values()) else []
        reports = service_reports(
            self._state,
            services,
            self._presence.current.carrying,
            self._mesh.core.unique_nicknames(),
            containers,
            {report["Address"]: report for report in vips},
            {
                key: trio.current_time() - self._tables.service_down_since[key]
                for key in services
                if key in self._tables.service_down_since
            },
        )
        for report, service in zip(reports, services.values(), strict=True):
            if service.spec.publish_hosts:
                report["Published"] = self._tables.publisher.reports(service.spec)
        return reports

    async def wait_until_ready(self) -> None:
        """Wait until the backends and addresses of this host are complete after a router start."""
        await self._tables.wait_until_ready()

    def partition_ips_for_bgp(self) -> tuple[Collection[IPAddress], Collection[tuple[str, IPAddress]]]:
        """Return two lists: the service IPs to advertise by BGP, and (name, IP) of services with no local backend."""
        local = self._tables.balancer.routed_client_table.vips_with_backend(
            backend.address
            for backends in self._state.backend_table.published_by(self._local_peer).values()
            for backend in backends
        )
        return local, [
            (name, address.ip)
            for name, service in self._state.services().items()
            for address in service.addresses
            if address.ip not in local
        ]

    def draining_addresses(self) -> frozenset[IPAddress]:
        """Return the service IPs and external IPs of the services that have a draining backend on this host."""
        services = [
            self._state.definitions.get(name)
            for name, backends in self._state.backend_table.published_by(self._local_peer).items()
            if any(backend.state == BackendState.DRAINING for backend in backends)
        ]
        return frozenset(
            address
            for service in filter(None, services)
            for address in (*service.external_ips, *(service_ip.ip for service_ip in service.addresses))
        )

    def _warnings(self) -> Iterable[Finding]:
        reports = self.reports()
        for message in duplicate_service_warnings(reports):  # the message includes its own fix
            duplicate = codes.SERVICE_FAULT.finding(message=message, service="")
            yield replace(duplicate, remedy="").qualified(Qualifier.DEGRADED)
        yield from (conflict.to_finding() for conflict in self._tables.external_ips.port_conflicts())
        for client, reason in self._tables.balancer.container_tables.errors_by_client.items():
            yield codes.SERVICE_TABLE_FAILED.finding(container=short_id(client.container), error=reason)
        for attachment in self._attachments() if reports else ():
            if attachment.netns is None:
                yield codes.SERVICE_NETNS_UNKNOWN.finding(container=short_id(attachment.container))

    def _explain_failure(
        self, client: EndpointReport | None, destination: IPAddress, service: str
    ) -> Iterable[Finding]:
        reports = self.reports(service or None)
        return findings.explain_failure(reports, client, destination, service, self._state.network_map)

    def _metrics(self) -> Iterable[Metric]:
        for name in self._state.services():
            counts = Counter(backend.state for backends in self._state.backends(name).values() for backend in backends)
            for state in BackendState:
                yield Sample(
                    "weave_service_containers",
                    "Backends of a service by state, on all hosts.",
                    SampleKind.GAUGE,
                    counts[state],
                    (("service", name), ("state", state.name.lower())),
                )
