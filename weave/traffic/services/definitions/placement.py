"""Find the containers that a service selects, and extend the service to their networks (see `networks`).

Each host extends a service for its own containers. If two hosts do so at once, the last writer wins, and the other host
repeats its change.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

import trio

from weave.api.monitoring.workloads import with_compose_labels
from weave.api.traffic.services import ServiceSpec
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID, AddressManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.networks.registry import NetworkRegistry
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.system.reconciler import Reconciler
from weave.traffic.services.definitions.networks import Member, ServiceNetworkPlanner

ALLOCATION_TIMEOUT_S = 5.0
"""The wait for a service IP. The free addresses of a subnet may all belong to an unreachable host."""


class ServiceMemberFinder:
    """Reads the containers and the networks of all hosts."""

    def __init__(
        self,
        address_manager: AddressManager,
        networks: NetworkRegistry,
        name_registrar: NameRegistrar,
        endpoints: Callable[[], Iterable[Endpoint]],
    ) -> None:
        self._address_manager = address_manager
        self._network_registry = networks
        self._name_registrar = name_registrar
        self._list_endpoints = endpoints

    def build_planner(self) -> ServiceNetworkPlanner:
        """Return a planner for the current networks."""
        networks = self._network_registry.network_map
        return ServiceNetworkPlanner(frozenset(self._address_manager.default_subnets), networks)

    def find_members(self, spec: ServiceSpec) -> list[Member]:
        """Return the subnets of each container, on any host, that a service selects."""
        members: dict[tuple[PeerName | None, str], set[IPNetwork]] = {}
        for endpoint in self._list_endpoints():
            names = self._list_hostnames(endpoint)
            labels = with_compose_labels(names, endpoint.labels)
            if endpoint.container != EXPOSE_OWNER_ID and spec.selects_container(names, labels):
                subnets = members.setdefault((endpoint.peer, endpoint.container), set())
                subnets.update(address.network for address in endpoint.addresses)
        return [*map(frozenset, members.values())]

    def _list_hostnames(self, endpoint: Endpoint) -> set[str]:
        addresses = endpoint.addresses if self._name_registrar.is_enabled else ()
        fqdns = (fqdn for address in addresses for fqdn in self._name_registrar.record_store.names(address.ip))
        return {fqdn.partition(".")[0] for fqdn in fqdns}


class ServicePlacementController:
    """Extends the services whose local containers have changed, and retries after a failure."""

    def __init__(self, follow_backends: Callable[[str, Sequence[Member]], Awaitable[None]]) -> None:
        self._follow_backends = follow_backends
        self._pending_members: dict[str, Sequence[Member]] = {}
        self.reconciler = Reconciler(
            "service-networks", self._reconcile, impact="a service has no IP in a network of its backends"
        )

    def set_local_members(self, names: Iterable[str], members: Mapping[str, Sequence[Member]]) -> None:
        """Replace the local containers of the services `names`. `members` omits a service without any."""
        for name in names:
            self._pending_members.pop(name, None)
        self._pending_members.update(members)
        if members:
            self.reconciler.trigger()

    async def _reconcile(self) -> None:
        failures = []
        for name, members in sorted(self._pending_members.items()):
            if self._pending_members.get(name) is not members:  # the service has changed during this pass
                continue
            try:
                with trio.fail_after(ALLOCATION_TIMEOUT_S):
                    await self._follow_backends(name, members)
            except (WeaveError, trio.TooSlowError) as exc:
                failures.append(f"service {name}: {str(exc) or 'no free address; run `weave status ipam`'}")
            else:
                if self._pending_members.get(name) is members:
                    del self._pending_members[name]
        if failures:
            raise EnvironmentFailure(failures[0])
