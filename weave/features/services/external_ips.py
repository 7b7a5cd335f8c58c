"""The external IPs of services: allocate them, request their VIPs, and compute their backend pools."""

from collections.abc import Collection, Iterable

from weave.address_ranges import AddressRanges
from weave.addresses import IPAddress, IPNetwork, parse_address
from weave.api.errors import Conflict
from weave.api.services import ANY, ServiceSpec
from weave.errors import LocalError
from weave.features.services.balancing import UsableBackendHosts, external_ip_pools
from weave.features.services.gossip import Service
from weave.features.services.state import ServiceState
from weave.features.vip.election import VipRequest, merge_requests
from weave.features.vip.feature import VipFeature
from weave.names import PeerName

SOURCE = "services"
MAX_CONFLICTS = 10
"""The number of address conflicts in --external-range after which allocation fails."""


class ExternalIpController:
    """Allocates the external IPs of services, and requests a VIP for each external IP."""

    def __init__(
        self,
        state: ServiceState,
        vips: VipFeature,
        external_range: AddressRanges,
        container_ranges: Iterable[IPNetwork],
    ) -> None:
        self._state = state
        self._vip_controller = vips.controller
        self._dnat = vips.dnat
        self._external_range = external_range
        self._container_ranges = tuple(container_ranges)
        self._services_with_external_ips: set[str] = set()
        """The services that have external IPs."""
        self._dnat.mark_backend_pools_incomplete(SOURCE)

    async def allocate(self, spec: ServiceSpec) -> tuple[IPAddress, ...]:
        """Return the external IPs for a new or changed service; raise `LocalError` if they are not available."""
        present = self._state.definitions.get(spec.name)
        current = () if present is None else present.external_ips
        addresses = [*_explicit_external_ips(spec)]
        for address in addresses:
            self._validate_external_ip(spec, address)
            if address not in current:
                await self._vip_controller.check_address_available(address)
        if ANY in spec.external_ips:
            explicit = {*addresses, *(() if present is None else _explicit_external_ips(present.spec))}
            addresses += [
                address for address in current if address not in explicit
            ] or await self._allocate_from_range()
        return tuple(sorted(addresses, key=lambda address: (address.version, address.packed)))

    def update_pools_and_vips(
        self, names: Collection[str], hosts: UsableBackendHosts, failed: frozenset[PeerName]
    ) -> None:
        """Update the backend pools and VIP requests of these services, excluding backends on `failed` hosts."""
        hosts = UsableBackendHosts(
            hosts.local_peer,
            hosts.reachable - failed,
            hosts.recently_reachable | (hosts.reachable & failed),
            hosts.restarting - failed,
        )
        services = {
            name: service for name, service in self._state.services_by_name(names).items() if service.external_ips
        }
        removed = self._services_with_external_ips.intersection(names).difference(services)
        for name in removed:
            self._dnat.set_pools(name, {})
        for name, service in services.items():
            self._dnat.set_pools(name, external_ip_pools(service, self._state.backends(name), hosts))
        if removed or services:
            self._services_with_external_ips = (self._services_with_external_ips - removed).union(services)
            self._request_vips()
        self._dnat.mark_backend_pools_complete(SOURCE)

    def _request_vips(self) -> None:
        requests: dict[IPAddress, list[VipRequest]] = {}
        for name, service in self._state.services_by_name(sorted(self._services_with_external_ips)).items():
            for address in service.external_ips:
                requests.setdefault(address, []).append(
                    _vip_request(service, self._state.hosts_with_ready_backend(name))
                )
        self._vip_controller.request_vips(
            SOURCE, {address: merge_requests(sharing) for address, sharing in requests.items()}
        )

    def _validate_external_ip(self, spec: ServiceSpec, address: IPAddress) -> None:
        if any(address in network for network in self._container_ranges):
            raise LocalError(
                f"the external IP {address} is in the container range; choose an unused address of the hosts' LAN"
            )
        for name, other in self._state.services().items():
            if name == spec.name or address not in other.external_ips:
                continue
            if shared := [
                (port, new.protocol)
                for new in spec.ports
                for used in other.spec.ports
                if (port := new.first_common_port(used))
            ]:
                port, protocol = min(shared)
                raise Conflict(
                    f"port {port}/{protocol} of {address} is used by the service {name}; choose another "
                    "port or external IP"
                )

    async def _allocate_from_range(self) -> list[IPAddress]:
        """Return an unused address of each IP version in --external-range."""
        if not self._external_range:
            raise LocalError(
                "cannot allocate an external IP, because this router has no --external-range; specify an "
                "address, or restart the router with that option"
            )
        used = {
            *self._vip_controller.requested_vips(),
            *self._vip_controller.protected_addresses,
            *(address for service in self._state.services().values() for address in service.external_ips),
        }
        return [await self._find_unused_address(version, used) for version in sorted(self._external_range.families)]

    async def _find_unused_address(self, version: int, used: set[IPAddress]) -> IPAddress:
        for _ in range(MAX_CONFLICTS):
            address = self._external_range.first_free(version, used)
            if address is None:
                raise LocalError(
                    f"--external-range ({self._external_range}) is exhausted; specify an address, or restart the "
                    "router with a larger range"
                )
            if not await self._vip_controller.find_address_conflict(address):
                return address
            used.add(address)
        raise LocalError(
            f"address conflict: other machines use the first {MAX_CONFLICTS} unallocated addresses of "
            f"--external-range ({self._external_range}); specify an address"
        )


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
