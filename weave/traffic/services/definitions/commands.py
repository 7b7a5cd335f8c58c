"""The commands that change a service: validate the change, store it, and wait until it works on this host."""

from collections.abc import Collection, Sequence

from weave.api.address_request import AddressRequest, DynamicIpRequest
from weave.api.errors import Conflict
from weave.api.traffic.services import ANY, ServiceReport, ServiceSpec
from weave.api.traffic.via import check_target_addresses
from weave.controllers.hosts.directory import HostDirectory
from weave.mesh.service import MeshService
from weave.model.addresses import IPNetwork
from weave.traffic.services.backends.drains import BackendDrainTable
from weave.traffic.services.definitions.changes import describe_changes
from weave.traffic.services.definitions.named_hosts import require_capable_hosts
from weave.traffic.services.definitions.ownership import Declarer
from weave.traffic.services.definitions.port_conflicts import PortConflict
from weave.traffic.services.definitions.registry import ServiceRegistry
from weave.traffic.services.dns_names import ServiceNameRegistrar
from weave.traffic.services.gossip import Placement
from weave.traffic.services.state import ServiceState
from weave.traffic.services.status import ServiceStatusReader
from weave.traffic.services.table_controller import ServiceTableController

MAX_ALLOCATION_ATTEMPTS = 8
"""How often `--external-ip any` allocates an IP, if concurrent commands on other hosts choose the same IP and port."""


class ServiceCommands:
    """Adds, removes and drains services, for the API and for container labels."""

    def __init__(
        self,
        state: ServiceState,
        *,
        registry: ServiceRegistry,
        drains: BackendDrainTable,
        dns_names: ServiceNameRegistrar,
        tables: ServiceTableController,
        status: ServiceStatusReader,
        mesh: MeshService,
        hosts: HostDirectory,
        container_ranges: Sequence[IPNetwork],
    ) -> None:
        self._state = state
        self._registry = registry
        self._drains = drains
        self._dns_names = dns_names
        self._tables = tables
        self._status = status
        self._mesh = mesh
        self._hosts = hosts
        self._container_ranges = container_ranges

    async def add(
        self, spec: ServiceSpec, requests: Sequence[AddressRequest] = (), *, declarer: Declarer | None = None
    ) -> ServiceReport:
        """Add or update a service, and wait until it is stored.

        Once the router has completed its initial sync, also wait until the service works on this host.
        """
        self._dns_names.validate_name(spec.name)
        check_target_addresses(spec.targets, self._container_ranges)
        present = self._state.definitions.get(spec.name)
        require_capable_hosts(spec, None if present is None else present.spec, self._mesh.core.peers(), self._hosts)
        self._tables.publisher.check_ports_available(spec)
        replaced = await self._registry.add(spec, requests, declarer)
        await self._tables.wait_until_applied(spec.name)
        await self._resolve_port_conflict(spec, declarer)
        await self._tables.publisher.wait_until_confirmed(spec)
        if (report := next(iter(self._status.reports(spec.name)), None)) is None:
            raise Conflict(f"the service {spec.name} was removed by a concurrent command")
        if replaced is not None and (service := self._state.definitions.get(spec.name)) is not None:
            report["Changes"] = describe_changes(replaced, service)
        return report

    async def remove(self, name: str) -> None:
        """Remove a service from all hosts."""
        await self._registry.remove(name)
        await self._drains.forget_service(name)

    async def release(self, name: str, owners: Collection[str], *, is_in_use: bool) -> None:
        """Remove owners from a service, as `ServiceRegistry.release` does."""
        await self._registry.release(name, owners, is_in_use=is_in_use)
        if self._state.definitions.get(name) is None:
            await self._drains.forget_service(name)

    async def set_backend_drained(self, name: str, container: str, *, is_drained: bool) -> ServiceReport:
        """Drain one backend of a service, or undo its drain. Return the service."""
        await self._drains.set_drained(name, container, is_drained=is_drained)
        await self._tables.update_now()
        if (report := next(iter(self._status.reports(name)), None)) is None:
            raise Conflict(f"the service {name} was removed by a concurrent command")
        return report

    async def _resolve_port_conflict(self, spec: ServiceSpec, declarer: Declarer | None) -> None:
        """Allocate another external IP if a concurrent command took the port; raise `Conflict` if that is impossible.

        The election of the VIP's owner involves all hosts, so their concurrent definitions have arrived by now.
        """
        attempts = 1
        while conflicts := self._port_conflicts_of(spec.name):
            service = self._state.definitions.get(spec.name)
            is_current = service is not None and service.spec == spec
            if ANY not in spec.external_ips or not is_current or attempts == MAX_ALLOCATION_ATTEMPTS:
                raise Conflict(
                    f"the service {spec.name} is stored, but {conflicts[0]}; repeat the command with another port or "
                    "external IP"
                )
            attempts += 1
            is_fixed = declarer is not None or (service is not None and service.placement is Placement.FIXED)
            subnets = [address.network for address in service.addresses] if service is not None and is_fixed else []
            await self._registry.add(spec, [*map(DynamicIpRequest, subnets)], declarer)
            await self._tables.wait_until_applied(spec.name)

    def _port_conflicts_of(self, name: str) -> list[PortConflict]:
        service = self._state.definitions.get(name)
        if service is None or not service.external_ips:
            return []
        return [conflict for conflict in self._tables.external_ips.port_conflicts() if conflict.service == name]
