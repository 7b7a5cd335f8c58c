"""The service controller: starts the controllers of definitions, backends and tables in order, and resyncs them.

    commands, registry  ->  gossip channel `services`  --+
                                                         +->  state  ->  table_controller, dns_names, status
    backend_controller  ->  gossip channel `backends`  --+

A restarted router leaves the tables in the kernel unchanged until it has synced and checked its backends.
"""

from collections import Counter
from collections.abc import Iterable, Mapping

import trio

from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.replicated import COMPACT_INTERVAL_S
from weave.controllers.synced import InitialGossipSync
from weave.hooks import AsyncHook, Hook
from weave.system.reconciler import Reconciler
from weave.traffic.services.backends.backend_controller import BackendController
from weave.traffic.services.definitions.commands import ServiceCommands
from weave.traffic.services.definitions.labels import ServiceLabelController
from weave.traffic.services.definitions.placement import ServicePlacementController
from weave.traffic.services.definitions.registry import ServiceRegistry
from weave.traffic.services.gossip import BACKENDS, DEFINITIONS, DRAINS, Service
from weave.traffic.services.state import ServiceState
from weave.traffic.services.status import ServiceStatusReader
from weave.traffic.services.table_controller import FIRST_REPORT_S, RESYNC_S, ServiceTableController


class ServiceController:
    """Runs the services of this host. Other features use its public attributes."""

    def __init__(
        self,
        state: ServiceState,
        *,
        registry: ServiceRegistry,
        commands: ServiceCommands,
        labels: ServiceLabelController,
        backends: BackendController,
        tables: ServiceTableController,
        status: ServiceStatusReader,
        synced: InitialGossipSync,
    ) -> None:
        self.state = state
        self.commands = commands
        self.labels = labels
        self.backends = backends
        self.tables = tables
        self.status = status
        self.on_changed = Hook[[]]()
        """Called when a definition, a backend or a network has changed."""
        self.wait_for_imported_services = AsyncHook[[]]()
        """Returns once a restarted router has called `set_imported_pools` for all imported services."""
        self._registry = registry
        self._initial_sync = synced
        self._placement = ServicePlacementController(registry.follow_backends)
        self._resync = Reconciler("services-resync", self._resync_all, impact="services are not resynced")
        self._garbage_collection = Reconciler(
            "services-gc", self._collect_garbage, impact="unused service IPs are not released"
        )
        self._ip_release = Reconciler(
            "services-release", registry.release_unused_ips, impact="the IPs of removed services are not released"
        )
        state.on_definitions_changed.subscribe(self._definitions_changed)
        state.on_backends_changed.subscribe(lambda _names: self.on_changed())
        state.on_networks_changed.subscribe(self.containers_changed, self.on_changed)
        backends.on_selected.subscribe(self._placement.set_local_members)
        tables.before_update.subscribe(lambda _names: self._schedule_periodic_passes())

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        definitions = self._registry.replicated_definitions
        backends = self.backends.gossip
        drains = self.backends.drains.replicated_drains
        return Component(
            name="services",
            parts=(self.labels.component,),
            tasks=(self.run,),
            gossip_handlers={
                DEFINITIONS.channel: definitions.receive,
                BACKENDS.channel: backends.receive,
                DRAINS.channel: drains.receive,
                ENDPOINTS: self.tables.endpoints_changed,
            },
            on_containers_changed=self.containers_changed,
            prepare_container=self.tables.wait_until_services_reachable,
            rejected_message_counts=lambda: (
                +Counter(
                    {"malformed service": sum(table.invalid_entry_count for table in (definitions, backends, drains))}
                )
            ),
        )

    def definitions(self, names: Iterable[str] | None = None) -> Mapping[str, Service]:
        """Return all services, sorted by name; or only those of `names` that exist."""
        return self.state.services() if names is None else self.state.services_by_name(names)

    def containers_changed(self) -> None:
        """Reselect the backends and reconcile the load balancers after a container or a bridge address changes."""
        if self.state.has_entries:
            self.backends.reselect_all()
            self.tables.reconciler.trigger()

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Health-check the local backends and keep the load balancer tables up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            self.tables.adopt_tables(nursery)
            await nursery.start(self.backends.selection.run)
            task_status.started()
            await self.backends.start_health_checks(nursery)
            await self._initial_sync.wait()
            await self.wait_for_imported_services()
            self.tables.start_updates(nursery)
            nursery.start_soon(self._placement.reconciler.run)
            nursery.start_soon(self.labels.reconciler.run)
            await trio.sleep(FIRST_REPORT_S)
            nursery.start_soon(self._resync.run)
            nursery.start_soon(self._garbage_collection.run)
            nursery.start_soon(self._ip_release.run)

    def _definitions_changed(self, names: Iterable[str]) -> None:
        if any(self.state.definitions.get(name) is None for name in names):
            self._ip_release.trigger()  # another host may have removed the service
        self.on_changed()

    def _schedule_periodic_passes(self) -> None:
        """Schedule the next resync, which calls this method again. A host without any service or VIP sleeps."""
        if (
            self.state.has_entries
            or self.backends.drains.has_entries
            or self.tables.has_vips
            or self._registry.has_allocated_ips
        ):
            now = trio.current_time()
            for reconciler, interval_s in ((self._resync, RESYNC_S), (self._garbage_collection, COMPACT_INTERVAL_S)):
                reconciler.trigger_at((now // interval_s + 1) * interval_s)  # shares the wake-up of other loops

    async def _collect_garbage(self) -> None:
        await self._registry.collect_garbage()
        await self.backends.drains.collect_garbage()

    async def _resync_all(self) -> None:
        self.backends.reselect_all()
        self.tables.resync()
