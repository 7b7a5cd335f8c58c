"""The networks of a service: in which it needs a service IP, and which backends each of them has. No I/O.

A service has one service IP in each network of its backends. A container in two of these networks is one backend with
two addresses, and each client gets only the address in its own network.

Container names are scoped by network, and two projects may both have a `db`. So a service that selects by name spreads
only to the other networks of its backends, and never to an unrelated container of that name.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace

from weave.api.traffic.services import ServiceSpec, parse_selector_labels, service_label_selector
from weave.errors import LocalError
from weave.model.addresses import IPInterface, IPNetwork, is_subnet_of
from weave.model.containers.labels import compose_service_of
from weave.model.names import PeerName
from weave.model.networks import NetworkMap, most_specific_subnet
from weave.traffic.services.gossip import Backend, BackendState, Placement, Service

Backends = Mapping[PeerName, Sequence[Backend]]
Member = frozenset[IPNetwork]
"""The subnets of one container that a service selects."""


def subnet_of_backend(service: Service, backend: Backend) -> IPNetwork | None:
    """Return the service's subnet to which a backend belongs; None if the service has no IP in its network."""
    subnets = (address.network for address in service.addresses)
    return most_specific_subnet(
        backend.address, (subnet for subnet in subnets if backend.prefix_length in (0, subnet.prefixlen))
    )


def backends_in_subnets(service: Service, backends: Backends, subnets: Collection[IPNetwork]) -> Backends:
    """Return the backends in some of a service's subnets. Each container gets new connections at only one address."""
    return {
        peer: _drain_further_addresses(
            [backend for backend in host_backends if subnet_of_backend(service, backend) in subnets]
        )
        for peer, host_backends in backends.items()
    }


def _drain_further_addresses(backends: Sequence[Backend]) -> list[Backend]:
    """Keep one healthy address of each container, preferably the one at which the container sees the client's IP."""
    preferred: dict[int, Backend] = {}
    candidates = [backend for backend in backends if backend.container_number and backend.state == BackendState.UP]
    for backend in sorted(candidates, key=lambda backend: (backend.needs_masquerade, backend.prefix_length)):
        preferred.setdefault(backend.container_number, backend)
    return [
        backend
        if preferred.get(backend.container_number, backend) is backend
        else replace(backend, state=BackendState.DRAINING)
        for backend in backends
    ]


def resolvable_service_ips(service: Service, backends: Backends, networks: NetworkMap) -> list[IPInterface]:
    """Return the service IPs for DNS. The IP of a removed network would count as an IP of the enclosing network."""
    nested = {
        address.network
        for address in service.addresses
        if address.network not in networks.names_by_subnet
        and any(other is not address and is_subnet_of(address.network, other.network) for other in service.addresses)
    }
    used = (subnet_of_backend(service, backend) for host_backends in backends.values() for backend in host_backends)
    unused = nested.difference(used) if nested else ()
    return [address for address in service.addresses if address.network not in unused]


@dataclass(frozen=True, slots=True)
class ServiceNetworkPlanner:
    """Chooses the subnets in which a service gets an IP without `--address`."""

    default_subnets: frozenset[IPNetwork]
    networks: NetworkMap

    def plan_for_command(
        self, spec: ServiceSpec, present: Service | None, containers: Iterable[Member]
    ) -> tuple[Placement, frozenset[IPNetwork]]:
        """Return the placement and the backends' subnets for `weave service add`; raise `LocalError` if ambiguous."""
        members = self._in_known_networks(containers)
        if parse_selector_labels(spec.selector) is not None:
            return Placement.FOLLOWS_BACKENDS, frozenset().union(*members)
        if not members:
            return Placement.AWAITS_BACKEND, frozenset()
        own = self.default_subnets if present is None else self._connected_subnets(present)
        if connected := [member for member in members if member & own]:
            return Placement.FOLLOWS_BACKENDS, frozenset().union(*connected)
        subnets = frozenset[IPNetwork]().union(*members)
        if spec.external_ips and not frozenset.intersection(*members):
            names = ", ".join(sorted({self.networks.names_by_subnet.get(subnet, str(subnet)) for subnet in subnets}))
            raise LocalError(
                f"the networks {names} have unrelated containers named {spec.selector}, and an external IP would "
                f"forward to all of them; select one workload with --of PROJECT/{spec.selector}"
            )
        return Placement.FOLLOWS_BACKENDS, subnets

    def find_missing_subnets(self, service: Service, containers: Iterable[Member]) -> list[IPNetwork]:
        """Return the networks of these selected containers in which a stored service must get an IP."""
        own = self._connected_subnets(service)
        subnets = frozenset[IPNetwork]().union(
            *(
                member
                for member in self._in_known_networks(containers)
                if self._follows(service, is_backend=bool(member & own))
            )
        )
        return missing_subnets(service, subnets)

    def has_known_network(self, containers: Iterable[Member]) -> bool:
        """Return whether one of these containers is in the common network or in an isolated network."""
        return bool(self._in_known_networks(containers))

    def _connected_subnets(self, service: Service) -> frozenset[IPNetwork]:
        return frozenset(self.networks.with_siblings(_subnets_of(service)))

    def _follows(self, service: Service, *, is_backend: bool) -> bool:
        """Return whether a service spreads to the networks of a selected container."""
        labels = parse_selector_labels(service.spec.selector)
        if service.placement is Placement.FIXED:
            return False
        if service.spec.selector == service_label_selector(service.spec.name):
            return is_backend  # the label of any other container must pass the checks of `ServiceRegistry.add`
        if service.placement is Placement.UNSPECIFIED:  # earlier releases gave `--of shop/web` only a common IP
            is_workload = labels is not None and compose_service_of(labels) is not None
            return is_workload and not is_backend and _subnets_of(service) <= self.default_subnets
        return is_backend or labels is not None or service.placement is Placement.AWAITS_BACKEND

    def _in_known_networks(self, containers: Iterable[Member]) -> list[Member]:
        """Omit the subnets that are no networks, as of `weave attach net:SUBNET`. DNS has no view for such a subnet."""
        members = []
        for subnets in containers:
            common = subnets & self.default_subnets
            isolated = frozenset(subnet for subnet in subnets if subnet in self.networks.names_by_subnet)
            members.append(common | isolated)
        return [member for member in members if member]


def missing_subnets(service: Service, subnets: frozenset[IPNetwork]) -> list[IPNetwork]:
    """Return those of `subnets` in which a service has no IP, of the IP versions that the service has."""
    versions = {address.version for address in service.addresses}
    return sorted((subnet for subnet in subnets - _subnets_of(service) if subnet.version in versions), key=str)


def _subnets_of(service: Service) -> frozenset[IPNetwork]:
    return frozenset(address.network for address in service.addresses)
