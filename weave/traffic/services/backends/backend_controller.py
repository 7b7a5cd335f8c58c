"""Select this host's backends, run their health checks, and publish the results in the gossip channel `backends`."""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.replicated import GossipTable
from weave.hooks import Hook
from weave.model.addresses import IPAddress, IPInterface
from weave.system.reconciler import Reconciler
from weave.traffic.services.backends.drains import BackendDrainTable
from weave.traffic.services.backends.local_backends import LocalBackendTracker, retain_held_backends
from weave.traffic.services.backends.sockets import count_backend_connections, read_established_sockets
from weave.traffic.services.definitions.networks import Member
from weave.traffic.services.gossip import Backend, BackendState, Service
from weave.traffic.services.namespaces import attachments_to_clients
from weave.traffic.services.state import ServiceState


class BackendController:
    """Owns this peer's entries in the channel `backends`."""

    def __init__(
        self,
        state: ServiceState,
        *,
        tracker: LocalBackendTracker,
        gossip: GossipTable[str, tuple[Backend, ...]],
        drains: BackendDrainTable,
        name_registrar: NameRegistrar,
        runtime_inventory: RuntimeInventory,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        container_addresses: Callable[[], Collection[IPAddress]],
        find_secondary_ips: Callable[[Iterable[Collection[IPInterface]]], Collection[IPAddress]],
    ) -> None:
        """`container_addresses` returns the IPs of the announced containers."""
        self.gossip = gossip
        self.drains = drains
        self.tracker = tracker
        self.on_selected = Hook[[Iterable[str], Mapping[str, Sequence[Member]]]]()
        """Called with the services whose backends were selected again, and with their local containers."""
        self.selection = Reconciler(
            "service-backends", self._select_local_backends, impact="backends are not published"
        )
        self._checks = Reconciler("health-checks", self._run_health_checks, impact="backend health is not published")
        self._state = state
        self._name_registrar = name_registrar
        self._runtime_inventory = runtime_inventory
        self._attachments = attachments
        self._container_addresses = container_addresses
        self._find_secondary_ips = find_secondary_ips
        self._services_with_stale_backends: set[str] = set()
        """The services whose local backends must be selected again."""
        self._nursery: trio.Nursery | None = None
        """Owns the health checks with a long timeout; None during the first round of health checks."""
        self._published_backends: dict[str, tuple[Backend, ...]] = {}
        self._is_first_health_round_done = False
        """Whether the first round of health checks is over. No backend is published before."""
        state.on_definitions_changed.subscribe(self._reselect)
        runtime_inventory.on_readiness_changed.subscribe(self.reselect_all)
        drains.on_changed.subscribe(self.reselect_all)
        name_registrar.on_local_names_changed.subscribe(self.reselect_all)

    async def start_health_checks(self, nursery: trio.Nursery) -> None:
        """Run the health checks in `nursery`; return after their first round."""
        await nursery.start(self._checks.run)
        self._nursery = nursery

    def reselect_all(self) -> None:
        """Select the local backends of all services again."""
        self._reselect(self._state.definitions.all_keys())

    def expedite_health_checks(self, container: str) -> None:
        """Check a container's backends again soon, because its server has started."""
        self.tracker.expedite_checks(container)
        self._checks.trigger_at(self.tracker.next_check_at)

    def services_with_local_backends(self) -> dict[str, tuple[Service, list[IPAddress]]]:
        """Return the services that have a backend on this host, each with the local backends that are up.

        Isolated networks are omitted, because joined clusters cannot reach them.
        """
        is_common = self._state.network_map.is_common
        return {
            name: (
                replace(service, addresses=tuple(address for address in service.addresses if is_common(address.ip))),
                [
                    backend.address
                    for backend in self._published_backends[name]
                    if backend.state == BackendState.UP and is_common(backend.address)
                ],
            )
            for name, service in self._state.services_by_name(self._published_backends).items()
        }

    async def count_connections(self) -> dict[str, int]:
        """Count the established TCP connections of this host's backends, by service."""
        backends = {backend.address for backends in self._published_backends.values() for backend in backends}
        containers = [
            client
            for client in attachments_to_clients(self._attachments())
            if any(address.ip in backends for address in client.addresses)
        ]
        sockets = await read_established_sockets(containers)
        return {
            name: count_backend_connections(service, self._published_backends.get(name, ()), sockets)
            for name, service in self._state.services_by_name(self._published_backends).items()
        }

    def _reselect(self, names: Iterable[str]) -> None:
        self._services_with_stale_backends.update(names)
        self.selection.trigger()

    async def _select_local_backends(self) -> None:
        """Recompute which local containers are backends of which services, omitting containers being detached."""
        names = self._services_with_stale_backends
        self._services_with_stale_backends = set()
        services = self._state.services_by_name(names)
        announced = self._container_addresses() if services else ()
        attachments = (
            [
                attachment
                for attachment in self._attachments()
                if any(address.ip in announced for address in attachment.addresses)
            ]
            if services
            else []
        )
        # The primary IP is the backend: a server may bind only that IP, and UDP replies have it as their source.
        secondary_ips = self._find_secondary_ips(attachment.addresses for attachment in attachments)
        members = self.tracker.select_backends(names, services, attachments, self._container_hostnames, secondary_ips)
        self.on_selected(names, members)
        self._checks.trigger_at(self.tracker.next_check_at)
        if self._is_first_health_round_done:
            self._publish_backends()

    async def _run_health_checks(self) -> None:
        await self.tracker.run_due_health_checks(self._nursery, self._checks.trigger)
        self._checks.trigger_at(self.tracker.next_check_at)
        self._is_first_health_round_done = True
        self._publish_backends()

    def _publish_backends(self) -> None:
        unready = self._runtime_inventory.unready_containers
        held = self._runtime_inventory.held_containers.values()
        for name, attached in self.tracker.take_changed_backends(self.drains.is_drained, unready).items():
            backends = retain_held_backends(attached, self._published_backends.get(name, ()), held)
            if backends != self._published_backends.get(name, ()):
                self.gossip.publish(name, backends or None)
                self._published_backends[name] = backends
            if not backends:
                self._published_backends.pop(name, None)

    def _container_hostnames(self, attachment: ContainerAttachment) -> set[str]:
        names = {*attachment.fqdns}
        if self._name_registrar.is_enabled:
            names.update(*(self._name_registrar.record_store.names(address.ip) for address in attachment.addresses))
        return {name.partition(".")[0] for name in names}
