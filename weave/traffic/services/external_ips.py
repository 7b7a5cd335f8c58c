"""The external IPs of services: allocate them, request their VIPs, and compute their backend pools."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from weave.api.errors import Conflict
from weave.api.traffic.services import ANY, ServiceSpec
from weave.controllers.networks.firewall.vip_gateways import GatewayUser, VipGatewayController
from weave.errors import LocalError
from weave.model.address_ranges import AddressRanges
from weave.model.addresses import IPAddress, IPNetwork, parse_address
from weave.model.names import PeerName
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.services.balancing import external_ip_pools
from weave.traffic.services.definitions.port_conflicts import PortConflict, find_port_conflicts, lost_port_conflicts
from weave.traffic.services.gossip import Service
from weave.traffic.services.state import ServiceState
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.core.election import VipRequest, merge_requests

SOURCE = "services"
MAX_CONFLICTS = 10
"""The number of address conflicts in --external-range after which allocation fails."""


class ExternalIpController:
    """Allocates the external IPs of services, and requests a VIP for each external IP."""

    def __init__(
        self,
        state: ServiceState,
        vips: VipController,
        dnat: DnatController,
        gateways: VipGatewayController,
        external_range: AddressRanges,
        container_ranges: Iterable[IPNetwork],
    ) -> None:
        self._state = state
        self._vip_controller = vips
        self._dnat = dnat
        self._gateways = gateways
        self._has_requested_vips = False
        gateways.on_prepared.subscribe(self._request_vips_if_synced)
        self._external_range = external_range
        self._container_ranges = tuple(container_ranges)
        self._services_with_external_ips: set[str] = set()
        """The services that have external IPs."""
        self._dnat.mark_backend_pools_incomplete(SOURCE)

    async def allocate(self, spec: ServiceSpec, preferred: Sequence[IPAddress] = ()) -> tuple[IPAddress, ...]:
        """Return the external IPs for a new or changed service; raise `LocalError` if they are not available.

        `any` gets one of the `preferred` IPs if that IP is free.
        """
        present = self._state.definitions.get(spec.name)
        current = () if present is None else present.external_ips
        addresses = [*_explicit_external_ips(spec)]
        for address in addresses:
            self._validate_external_ip(spec, address)
            if address not in current:
                await self._vip_controller.check_address_available(address)
                self._validate_external_ip(spec, address)  # another host may have added a service during the probe
        if ANY in spec.external_ips:
            explicit = {*addresses, *(() if present is None else _explicit_external_ips(present.spec))}
            allocated = [address for address in current if address not in explicit]
            if present is not None and allocated:
                addresses += [await self._keep_or_reallocate(present, spec, address) for address in allocated]
            else:
                addresses += await self._allocate_from_range(self._external_range.families, preferred)
        return tuple(sorted(addresses, key=lambda address: (address.version, address.packed)))

    async def apply(self, addresses: Sequence[IPAddress]) -> None:
        """Wait until this host has the gateways and the DNAT rules for these external IPs."""
        await self._gateways.prepare(addresses)
        await self._dnat.reconciler.reconcile_now()

    def port_conflicts(self) -> list[PortConflict]:
        """Return the port conflicts between stored services, each for the service that must move."""
        return lost_port_conflicts(self._state.definitions.live_values().values())

    async def _keep_or_reallocate(self, present: Service, spec: ServiceSpec, address: IPAddress) -> IPAddress:
        """Return a service's IP from --external-range, or a new IP if the service has lost a port conflict.

        Raise `Conflict` if `spec` adds a port that another service uses.
        """
        services = self._state.services().values()
        known = {conflict.other_service for conflict in find_port_conflicts(present.spec, address, services)}
        conflicts = [*find_port_conflicts(spec, address, services)]
        if any(conflict.other_service in known and conflict.other_service < spec.name for conflict in conflicts):
            [address] = await self._allocate_from_range([address.version])
        else:
            _refuse_port_conflicts(conflict for conflict in conflicts if conflict.other_service not in known)
        return address

    def update_pools_and_vips(
        self,
        names: Collection[str],
        hosts: UsableBackendHosts,
        failed: frozenset[PeerName],
        *,
        are_all_backends_known: bool,
    ) -> None:
        """Update the backend pools and VIP requests of these services, excluding backends on `failed` hosts."""
        hosts = hosts.with_standby(failed)
        services = {
            name: service for name, service in self._state.services_by_name(names).items() if service.external_ips
        }
        removed = self._services_with_external_ips.intersection(names).difference(services)
        for name in removed:
            self._dnat.set_pools(name, {})
        for name, service in services.items():
            self._dnat.set_pools(name, external_ip_pools(service, self._state.backends(name), hosts))
        if removed or services or not self._has_requested_vips:
            self._services_with_external_ips = (self._services_with_external_ips - removed).union(services)
            self._request_vips()
        self._dnat.mark_backend_pools_complete(SOURCE)
        self._dnat.set_all_backends_known(are_known=are_all_backends_known)

    def _request_vips_if_synced(self) -> None:
        if self._has_requested_vips:
            self._request_vips()

    def _request_vips(self) -> None:
        """Request the gateways for all external IPs, and the VIP of each external IP whose gateways are set up."""
        self._has_requested_vips = True
        requests: dict[IPAddress, list[VipRequest]] = {}
        for name, service in self._state.services_by_name(sorted(self._services_with_external_ips)).items():
            for address in service.external_ips:
                requests.setdefault(address, []).append(
                    _vip_request(service, self._state.hosts_with_ready_backend(name))
                )
        merged = {address: merge_requests(sharing) for address, sharing in requests.items()}
        self._gateways.request(GatewayUser.SERVICES, {vip: request.backend_subnets for vip, request in merged.items()})
        self._vip_controller.request_vips(
            SOURCE, {vip: request for vip, request in merged.items() if self._gateways.is_prepared(vip)}
        )

    def _validate_external_ip(self, spec: ServiceSpec, address: IPAddress) -> None:
        if any(address in network for network in self._container_ranges):
            raise LocalError(
                f"the external IP {address} is in the container range; choose an unused address of the hosts' LAN"
            )
        _refuse_port_conflicts(find_port_conflicts(spec, address, self._state.services().values()))

    async def _allocate_from_range(
        self, versions: Iterable[int], preferred: Sequence[IPAddress] = ()
    ) -> list[IPAddress]:
        """Return an unused address of each of these IP versions in --external-range."""
        if not self._external_range:
            raise LocalError(
                "cannot allocate an external IP, because this router has no --external-range; specify an "
                "address, or restart the router with that option",
                router_option="--external-range",
            )
        return [await self._find_unused_address(version, preferred) for version in sorted(versions)]

    def _used_addresses(self) -> set[IPAddress]:
        return {
            *self._vip_controller.requested_vips(),
            *self._vip_controller.protected_addresses,
            *(address for service in self._state.services().values() for address in service.external_ips),
        }

    async def _find_unused_address(self, version: int, preferred: Sequence[IPAddress]) -> IPAddress:
        conflicts = set[IPAddress]()
        while len(conflicts) < MAX_CONFLICTS:
            used = self._used_addresses() | conflicts
            free = (ip for ip in preferred if ip.version == version and ip in self._external_range and ip not in used)
            address = next(free, None) or self._external_range.first_free(version, used)
            if address is None:
                raise LocalError(
                    f"--external-range ({self._external_range}) is exhausted; specify an address, or restart the "
                    "router with a larger range",
                    router_option="--external-range",
                )
            if await self._vip_controller.find_address_conflict(address):
                conflicts.add(address)
            elif address not in self._used_addresses():  # another host may have allocated the address during the probe
                return address
        raise LocalError(
            f"address conflict: other machines use the first {MAX_CONFLICTS} unallocated addresses of "
            f"--external-range ({self._external_range}); specify an address",
            router_option="--external-range",
        )


def _refuse_port_conflicts(conflicts: Iterator[PortConflict]) -> None:
    if conflict := next(conflicts, None):
        raise Conflict(f"{conflict}; choose another port or external IP")


def _vip_request(service: Service, serving_hosts: frozenset[PeerName]) -> VipRequest:
    spec = service.spec
    return VipRequest(
        f"service {spec.name}",
        serving_hosts if spec.prefers_local_backends else frozenset(),
        serving_hosts,
        frozenset(address.network for address in service.addresses),
        spec.owner_policy,
    )


def _explicit_external_ips(spec: ServiceSpec) -> tuple[IPAddress, ...]:
    """Return the external IPs that the operator specified by address."""
    return tuple(parse_address(text) for text in spec.external_ips if text != ANY)
