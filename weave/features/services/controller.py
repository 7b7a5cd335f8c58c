"""The service controller: replicates service definitions, health-checks local backends, and load-balances clients.

    add, remove  ->  gossip channel `services`  -----+
                                                     +->  state  ->  tables of clients, routed clients and external IPs
    health checks  ->  gossip channel `backends`  ---+

A restarted router leaves the tables in the kernel unchanged until it has synced and checked its backends.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from math import ceil, inf

import trio

from store import Store
from weave.addresses import IPAddress, IPInterface
from weave.api import codes
from weave.api.address_request import AddressRequest, DynamicIpRequest
from weave.api.control import ContainerAttachment
from weave.api.errors import Conflict
from weave.api.findings import Finding, Qualifier
from weave.api.report import EndpointReport
from weave.api.samples import Metric, Sample, SampleKind
from weave.api.services import ANY, ServiceReport, ServiceSpec, duplicate_service_warnings
from weave.api.text.ids import short_id
from weave.api.via import check_target_addresses
from weave.config.settings import Settings
from weave.controllers.component import Component
from weave.controllers.containers.addresses import AddressManager
from weave.controllers.containers.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.exposure import HostExposure
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.networks.registry import NetworkRegistry
from weave.controllers.networks.vip_gateways import VipGatewayController
from weave.controllers.presence.controller import PresenceController
from weave.controllers.replicated import COMPACT_INTERVAL_S, GossipTable, ReplicatedMap
from weave.controllers.synced import InitialGossipSync
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.balancing.hosts import UsableBackendHosts
from weave.features.balancing.pools import Pools
from weave.features.external_ips.dnat import DnatController
from weave.features.services import findings
from weave.features.services.balancer import BackendPoolInputs, ClientSideLoadBalancer
from weave.features.services.changes import describe_changes
from weave.features.services.compatibility import (
    HAS_DNS_CHECK,
    HAS_PUBLISH,
    HAS_SERVICES,
    HAS_SERVICES_V2,
    HAS_SERVICES_V3,
    require_capable_hosts,
    version_warnings,
)
from weave.features.services.drains import BackendDrainTable
from weave.features.services.external_ips import ExternalIpController
from weave.features.services.gossip import BACKENDS, DEFINITIONS, DRAINS, Backend, BackendState, Placement, Service
from weave.features.services.local_backends import LocalBackendTracker
from weave.features.services.namespaces import ServiceClient, attachments_to_clients
from weave.features.services.networks import resolvable_service_ips
from weave.features.services.placement import ServiceMemberFinder, ServicePlacementController
from weave.features.services.port_conflicts import PortConflict
from weave.features.services.publish.controller import PortPublisher
from weave.features.services.registry import Reserve, ServiceRegistry
from weave.features.services.report import service_reports
from weave.features.services.sockets import count_backend_connections, read_established_sockets
from weave.features.services.state import ServiceState
from weave.features.vip.controller import VipController
from weave.features.vip.drain import HostDrainController
from weave.features.vip.handover import REBALANCE_DELAY_S, ConnectionHandover
from weave.hooks import AsyncHook, Hook
from weave.ipam import Allocators
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.net import Datapath, Endpoint
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.01
RESYNC_S = 30.0
MIN_REPAIR_INTERVAL_S = 2.0
REPAIR_INTERVAL_PER_CONTAINER_S = 0.2
"""The tables of many containers are checked less often, up to `RESYNC_S`, which bounds the CPU time of an idle host."""
FIRST_REPORT_S = 5.0
"""The time that a newly reachable peer needs to health-check and publish its backends."""
ATTACH_TIMEOUT_S = 5.0
"""How long the attachment of a container waits for its table."""
MAX_ALLOCATION_ATTEMPTS = 8
"""How often `--external-ip any` allocates an IP, if concurrent commands on other hosts choose the same IP and port."""


class ServiceController:
    """Owns this peer's entries in the channels `services` and `backends`, and this host's service tables."""

    def __init__(
        self,
        settings: Settings,
        *,
        mesh: MeshService,
        me: PeerName,
        state: ServiceState,
        local_backends: LocalBackendTracker,
        publisher: PortPublisher,
        store: Store,
        synced: InitialGossipSync,
        datapath: Datapath,
        ipam: Allocators | None,
        address_manager: AddressManager,
        reserve: Reserve,
        name_registrar: NameRegistrar,
        exposure: HostExposure,
        containers: AttachmentManager,
        endpoints: Callable[[], Iterable[Endpoint]],
        vips: VipController,
        handover: ConnectionHandover,
        host_drain: HostDrainController,
        dnat: DnatController,
        presence: PresenceController,
        gateways: VipGatewayController,
        networks: NetworkRegistry,
        find_secondary_ips: Callable[[Iterable[Collection[IPInterface]]], Collection[IPAddress]],
        joined_addresses: Callable[[], Iterable[IPAddress]] = tuple,
    ) -> None:
        """`endpoints` lists the containers of all retained hosts, and `joined_addresses` those of joined clusters."""
        self._mesh = mesh
        self._local_peer = me
        self._initial_sync = synced
        self._datapath = datapath
        self._ipam = ipam
        self._container_ranges = settings.container_ranges
        self._name_registrar = name_registrar
        self._host_exposure = exposure
        self._attachment_manager = containers
        self._endpoints = endpoints
        self._vips = vips
        self._dnat = dnat
        self._presence = presence
        self._gateways = gateways
        self._network_registry = networks
        self._network_map = networks.network_map
        self._find_secondary_ips = find_secondary_ips
        self._state = state
        self._publisher = publisher
        self.on_changed = Hook[[]]()
        """Called when the result of `services_with_local_backends` may have changed."""
        self.on_definitions_changed = Hook[[Sequence[str]]]()
        """Called with the names of the services that were added, changed or removed."""
        self.wait_for_imported_services = AsyncHook[[]]()
        """Returns once a restarted router has called `set_imported_pools` for all imported services."""
        self._external_ip_controller = ExternalIpController(
            self._state, vips, dnat, gateways, settings.external_range, settings.container_ranges
        )
        self._create_gossip_writers(store, address_manager, reserve)
        self._balancer = ClientSideLoadBalancer(
            self._state, self._local_clients, lambda: {*self._container_addresses(), *joined_addresses()}
        )
        self._last_pool_inputs: tuple[BackendPoolInputs, frozenset[PeerName]] | None = None
        """The inputs of the pools and the failed VIP owners at the last pass."""
        self._services_with_stale_pools: set[str] = set()
        """The services whose pools must be recomputed."""
        self._services_with_stale_backends: set[str] = set()
        """The services whose local backends must be selected again."""
        self._local_backends = local_backends
        self._nursery: trio.Nursery | None = None
        """Owns the health checks with a long timeout; None during the first round of health checks."""
        self._published_backends: dict[str, tuple[Backend, ...]] = {}
        self._is_first_health_round_done = False
        """Whether the first round of health checks is over. No backend is published before."""
        self._connected_hosts: frozenset[PeerName] = frozenset()
        self._service_down_since: dict[str, float] = {}
        self._last_peer_joined_at = -inf
        self._initial_sync_done_at = inf
        self._is_ready = trio.Event()
        self._create_reconcilers()
        self._subscribe_to_hooks(handover, host_drain, exposure)

    def _create_gossip_writers(self, store: Store, address_manager: AddressManager, reserve: Reserve) -> None:
        """Create the writers of the gossip channels `services`, `backends` and `drains`."""
        mesh, me, state = self._mesh, self._local_peer, self._state
        self._definitions = ReplicatedMap(mesh, me, store, DEFINITIONS, state.definitions, self._definitions_changed)
        members = ServiceMemberFinder(
            mesh, address_manager, self._network_registry, self._name_registrar, self._endpoints
        )
        self._registry = ServiceRegistry(
            state, self._definitions, me, address_manager, reserve, self._external_ip_controller, members
        )
        self._placement = ServicePlacementController(self._registry.follow_backends)
        self._backends = GossipTable(mesh, me, BACKENDS, state.backend_table, self._services_changed)
        self._drains = BackendDrainTable(
            state, mesh, me, store, self._name_registrar, self._endpoints, self._reselect_all_backends
        )

    def _create_reconcilers(self) -> None:
        self._selection = Reconciler(
            "service-backends", self._select_local_backends, impact="backends are not published"
        )
        self._checks = Reconciler("health-checks", self._run_health_checks, impact="backend health is not published")
        self._sync = Reconciler(
            "services", self._reconcile, impact="services are not updated on this host", debounce_s=DEBOUNCE_S
        )
        self._resync = Reconciler("services-resync", self._resync_all, impact="services are not resynced")
        self._repair = Reconciler(
            "services-repair", self._repair_container_tables, impact="the service table of a container is not repaired"
        )
        self._garbage_collection = Reconciler(
            "services-gc", self._collect_garbage, impact="unused service IPs are not released"
        )

    def _subscribe_to_hooks(
        self, handover: ConnectionHandover, host_drain: HostDrainController, exposure: HostExposure
    ) -> None:
        self._vips.subscribe(self._sync.trigger)
        self._vips.on_protected_addresses_changed.subscribe(
            self._balancer.set_protected_addresses, lambda _addresses: self._sync.trigger()
        )
        host_drain.on_drain_changed.subscribe(self.set_host_drained)
        host_drain.get_service_reports.subscribe(self.reports)
        host_drain.count_backend_connections.subscribe(self._count_backend_connections)
        handover.on_inbound_handover.subscribe(self._balancer.routed_client_table.briefly_drop_untracked_tcp)
        handover.on_udp_flows_imported.subscribe(self._schedule_conntrack_rebalance)
        exposure.on_bridge_addresses_published.subscribe(lambda _addresses: self.containers_changed())
        self._presence.on_changed.subscribe(self._presence_changed)
        self._network_registry.on_changed.subscribe(self._networks_changed)
        self._name_registrar.on_local_names_changed.subscribe(self._reselect_all_backends)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="services",
            tasks=(self.run,),
            gossip_handlers={
                DEFINITIONS.channel: self._definitions.receive,
                BACKENDS.channel: self._backends.receive,
                DRAINS.channel: self._drains.replicated_drains.receive,
                ENDPOINTS: self.endpoints_changed,
            },
            capabilities={
                HAS_SERVICES: True,
                HAS_SERVICES_V2: True,
                HAS_SERVICES_V3: True,
                HAS_DNS_CHECK: True,
                HAS_PUBLISH: True,
            },
            on_containers_changed=self.containers_changed,
            prepare_container=self.wait_until_services_reachable,
            metrics=self._metrics,
            warnings=self._warnings,
            explain_unreachable=self._explain_failure,
            check_only_findings=lambda: findings.service_findings(self.reports()),
            virtual_servers=lambda: findings.virtual_servers(
                self.reports(), self._external_ip_controller.port_conflicts()
            ),
            rejected_message_counts=lambda: (
                +Counter(
                    {
                        "malformed service": self._definitions.invalid_entry_count
                        + self._backends.invalid_entry_count
                        + self._drains.replicated_drains.invalid_entry_count
                    }
                )
            ),
        )

    # --- operations ----------------------------------------------------------------------------------------------

    async def add(
        self, spec: ServiceSpec, requests: Sequence[AddressRequest] = (), *, from_label: bool = False
    ) -> ServiceReport:
        """Add or update a service, and wait until it is stored.

        Once the router has completed its initial sync, also wait until the service works on this host.
        """
        if self._name_registrar.is_enabled:
            self._name_registrar.validate_name(spec.name)
        check_target_addresses(spec.targets, self._container_ranges)
        present = self._state.definitions.get(spec.name)
        require_capable_hosts(spec, None if present is None else present.spec, self._mesh.core.peers())
        self._publisher.check_ports_available(spec)
        replaced = await self._registry.add(spec, requests, from_label=from_label)
        await self._wait_until_applied(spec.name)
        await self._resolve_port_conflict(spec)
        await self._publisher.wait_until_confirmed(spec)
        if (report := next(iter(self.reports(spec.name)), None)) is None:
            raise Conflict(f"the service {spec.name} was removed by a concurrent command")
        if replaced is not None and (service := self._state.definitions.get(spec.name)) is not None:
            report["Changes"] = describe_changes(replaced, service)
        return report

    async def _resolve_port_conflict(self, spec: ServiceSpec) -> None:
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
            is_fixed = service is not None and service.placement is Placement.FIXED
            subnets = [address.network for address in service.addresses] if service is not None and is_fixed else []
            await self._registry.add(spec, [*map(DynamicIpRequest, subnets)])
            await self._wait_until_applied(spec.name)

    def _port_conflicts_of(self, name: str) -> list[PortConflict]:
        service = self._state.definitions.get(name)
        if service is None or not service.external_ips:
            return []
        return [conflict for conflict in self._external_ip_controller.port_conflicts() if conflict.service == name]

    async def _wait_until_applied(self, name: str) -> None:
        """Wait until a stored service works on this host, and its external IPs have owners."""
        service = self._state.definitions.get(name)
        if service is not None and self._initial_sync_done_at < inf:
            try:
                await self._sync.reconcile_now()
                await self._balancer.host_client_table.wait_until_kernel_in_sync()
                await self._balancer.routed_client_table.wait_until_kernel_in_sync()
                if service.external_ips:
                    await self._gateways.prepare(service.external_ips)
                    await self._dnat.reconciler.reconcile_now()
            except WeaveError as exc:
                raise EnvironmentFailure(
                    f"the service {name} is stored, but does not work on this host: {exc}"
                ) from exc
        await self._vips.wait_for_owners(() if service is None else service.external_ips)

    async def remove(self, name: str) -> None:
        """Remove a service from all hosts."""
        await self._registry.remove(name)
        await self._drains.forget_service(name)

    async def set_backend_drained(self, name: str, container: str, *, is_drained: bool) -> ServiceReport:
        """Drain one backend of a service, or undo its drain. Return the service."""
        await self._drains.set_drained(name, container, is_drained=is_drained)
        if self._initial_sync_done_at < inf:
            await self._sync.reconcile_now()
        if (report := next(iter(self.reports(name)), None)) is None:
            raise Conflict(f"the service {name} was removed by a concurrent command")
        return report

    def set_host_drained(self, is_drained: bool) -> None:
        """Drain or undrain all backends on this host. This method does not persist the setting."""
        self._drains.set_host_drained(is_drained)
        self._reselect_all_backends()

    def definitions(self, names: Iterable[str] | None = None) -> Mapping[str, Service]:
        """Return all services, sorted by name; or only those of `names` that exist."""
        return self._state.services() if names is None else self._state.services_by_name(names)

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
            self._mesh.core.nicknames(),
            containers,
            {report["Address"]: report for report in vips},
            {
                key: trio.current_time() - self._service_down_since[key]
                for key in services
                if key in self._service_down_since
            },
        )
        for report, service in zip(reports, services.values(), strict=True):
            if service.spec.publish_hosts:
                report["Published"] = self._publisher.reports(service.spec)
        return reports

    def partition_ips_for_bgp(self) -> tuple[Collection[IPAddress], Collection[tuple[str, IPAddress]]]:
        """Return two lists: the service IPs to advertise by BGP, and (name, IP) of services with no local backend."""
        local = self._balancer.routed_client_table.vips_with_backend(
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

    def services_with_local_backends(self) -> dict[str, tuple[Service, list[IPAddress]]]:
        """Return the services that have a backend on this host, each with the local backends that are up.

        Isolated networks are omitted, because joined clusters cannot reach them.
        """
        is_common = self._network_map.is_common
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

    def set_imported_pools(self, name: str, pools: Pools) -> None:
        """Set the backend pools of a service imported from joined clusters. If `pools` is empty, remove the service."""
        if pools != self._state.imported_backend_pools.pop(name, {}):
            self._services_with_stale_pools.add(name)
            self._sync.trigger()
        if pools:
            self._state.imported_backend_pools[name] = pools

    async def wait_until_ready(self) -> None:
        """Wait until all local backends are health-checked and the load balancer tables have been reconciled once."""
        await self._is_ready.wait()

    async def wait_until_services_reachable(self, attachment: ContainerAttachment) -> None:
        """Wait until a new container can reach services, for at most `ATTACH_TIMEOUT_S`."""
        definitions = self._state.definitions
        if attachment.netns is not None and (
            self._state.imported_backend_pools or any(map(definitions.get, definitions.all_keys()))
        ):
            with trio.move_on_after(ATTACH_TIMEOUT_S):
                await self._is_ready.wait()
                await self._balancer.load_container_table(attachment.container)

    # --- events --------------------------------------------------------------------------------------------------

    def containers_changed(self) -> None:
        """Reselect the backends and reconcile the load balancers after a container or a bridge address changes."""
        if self._state.definitions.all_keys() or self._state.imported_backend_pools:
            self._reselect_all_backends()
            self._sync.trigger()

    def _networks_changed(self) -> None:
        if self._network_registry.network_map != self._network_map:
            self._network_map = self._network_registry.network_map
            self.containers_changed()
            self.on_changed()

    def _reselect_all_backends(self) -> None:
        self._services_with_stale_backends.update(self._state.definitions.all_keys())
        self._selection.trigger()

    def _definitions_changed(self, names: Sequence[str]) -> None:
        self._registry.reserve_addresses(names)
        for name in names if self._name_registrar.is_enabled else ():
            service = self._state.definitions.get(name)
            if service is None:
                self._name_registrar.record_store.set_service_ips(name, [])
            else:
                self._register_service_name(service, service.addresses)
        self._services_with_stale_backends.update(names)
        self._selection.trigger()
        self._services_changed(names)
        self.on_definitions_changed(names)

    def _services_changed(self, names: Sequence[str]) -> None:
        self._services_with_stale_pools.update(names)
        self._sync.trigger()
        self.on_changed()

    def endpoints_changed(self, _changes: Sequence[ChannelChange] = ()) -> None:
        """End the connections to former backends whose containers have been removed from other hosts."""
        if self._balancer.backend_tracker.former_backends:
            self._sync.trigger()

    def _schedule_conntrack_rebalance(self) -> None:
        self._balancer.backend_tracker.request_conntrack_scan()
        self._sync.trigger_at(trio.current_time() + REBALANCE_DELAY_S)

    def _presence_changed(self) -> None:
        connected = self._presence.current.connected
        if connected - self._connected_hosts:
            self._last_peer_joined_at = trio.current_time()
        self._connected_hosts = connected
        self._sync.trigger()

    # --- reconciliation ------------------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Health-check the local backends and keep the load balancer tables up to date, until cancelled."""
        async with trio.open_nursery() as nursery:
            for table in (self._balancer.host_client_table, self._balancer.routed_client_table):
                table.adopt_existing_table()
                nursery.start_soon(table.run)
            nursery.start_soon(self._balancer.container_tables.conntrack_reconciler.run)
            nursery.start_soon(self._balancer.failed_backend_reconciler.run)
            await nursery.start(self._selection.run)
            task_status.started()
            await nursery.start(self._checks.run)
            self._nursery = nursery
            await self._initial_sync.wait()
            await self.wait_for_imported_services()
            self._initial_sync_done_at = trio.current_time()
            nursery.start_soon(self._sync.run)
            nursery.start_soon(self._repair.run)
            nursery.start_soon(self._placement.reconciler.run)
            await trio.sleep(FIRST_REPORT_S)
            nursery.start_soon(self._resync.run)
            nursery.start_soon(self._garbage_collection.run)

    async def _select_local_backends(self) -> None:
        """Recompute which local containers are backends of which services, omitting containers being detached."""
        names = self._services_with_stale_backends
        self._services_with_stale_backends = set()
        services = self._state.services_by_name(names)
        announced = self._container_addresses() if services else ()
        attachments = (
            [
                attachment
                for attachment in self._attachment_manager.attachments()
                if any(address.ip in announced for address in attachment.addresses)
            ]
            if services
            else []
        )
        # The primary IP is the backend: a server may bind only that IP, and UDP replies have it as their source.
        secondary_ips = self._find_secondary_ips(attachment.addresses for attachment in attachments)
        members = self._local_backends.select_backends(
            names, services, attachments, self._container_hostnames, secondary_ips
        )
        self._placement.set_local_members(names, members)
        self._publisher.update_reply_routes()
        self._checks.trigger_at(self._local_backends.next_check_at)
        if self._is_first_health_round_done:
            self._publish_backends()

    async def _run_health_checks(self) -> None:
        await self._local_backends.run_due_health_checks(self._nursery, self._checks.trigger)
        self._checks.trigger_at(self._local_backends.next_check_at)
        self._is_first_health_round_done = True
        self._publish_backends()

    def _publish_backends(self) -> None:
        for name, backends in self._local_backends.take_changed_backends(self._drains.is_drained).items():
            if backends != self._published_backends.get(name, ()):
                self._backends.publish(name, backends or None)
                self._published_backends[name] = backends
            if not backends:
                self._published_backends.pop(name, None)

    async def _reconcile(self) -> None:
        try:
            await self._update_tables()
        finally:
            # also after a failure, which must not delay attachments and BGP
            if not self._is_ready.is_set() and self._local_backends.are_all_checked:
                self._is_ready.set()

    def _schedule_periodic_passes(self) -> None:
        """Schedule the next resync, which calls this method again. A host without any service or VIP sleeps."""
        if (
            self._state.definitions.all_keys()
            or self._state.imported_backend_pools
            or self._drains.has_entries
            or self._vips.requested_vips()
            or self._registry.has_allocated_ips
        ):
            now = trio.current_time()
            for reconciler, interval_s in ((self._resync, RESYNC_S), (self._garbage_collection, COMPACT_INTERVAL_S)):
                reconciler.trigger_at((now // interval_s + 1) * interval_s)  # shares the wake-up of other loops

    async def _update_tables(self) -> None:
        self._schedule_periodic_passes()
        hosts = UsableBackendHosts.from_presence(self._presence.current)
        failed = self._vips.recently_failed_owners()
        now = trio.current_time()
        routed = (
            hosts
            if self._host_exposure.is_masquerading
            else UsableBackendHosts(self._local_peer, frozenset({self._local_peer}))
        )  # cannot masquerade
        inputs = BackendPoolInputs(
            hosts,
            routed if self._host_exposure.is_exposed else None,
            ServiceClient("", "", "", tuple(self._datapath.bridge_addresses())),
            self._have_all_hosts_reported_backends(),
            self._network_map,
        )
        names = self._services_with_stale_pools
        self._services_with_stale_pools = set()
        if self._last_pool_inputs != (inputs, failed):
            self._last_pool_inputs = inputs, failed
            names.update(self._state.definitions.all_keys(), self._state.imported_backend_pools)
        for name in names:
            since = self._service_down_since.pop(name, now)
            if self._state.definitions.get(name) and (hosts.serving | hosts.standby).isdisjoint(
                self._state.hosts_with_ready_backend(name)
            ):
                self._service_down_since[name] = since
        self._omit_unused_service_ips(names)
        self._external_ip_controller.update_pools_and_vips(names, hosts, failed)
        self._publisher.update(names, hosts)
        self._balancer.update_pools(names, inputs)
        await self._balancer.sync_container_tables()
        self._schedule_table_repair()
        if self._balancer.container_tables.load_error is not None:
            raise self._balancer.container_tables.load_error

    def _omit_unused_service_ips(self, names: Iterable[str]) -> None:
        for name, service in self._state.services_by_name(names if self._name_registrar.is_enabled else ()).items():
            if len(service.addresses) > 1:
                addresses = resolvable_service_ips(service, self._state.backends(name), self._network_map)
                self._register_service_name(service, addresses)

    def _register_service_name(self, service: Service, addresses: Iterable[IPInterface]) -> None:
        self._name_registrar.record_store.set_service_ips(
            service.spec.name, [address.ip for address in addresses], is_fallback=bool(service.spec.targets)
        )

    async def _repair_container_tables(self) -> None:
        await self._balancer.container_tables.reload_damaged_tables()
        self._schedule_table_repair()
        if self._balancer.container_tables.load_error is not None:
            raise self._balancer.container_tables.load_error

    def _schedule_table_repair(self) -> None:
        if not self._balancer.container_tables.is_empty:
            interval_s = REPAIR_INTERVAL_PER_CONTAINER_S * len(self._balancer.container_tables.clients)
            self._repair.trigger_at(ceil(trio.current_time() + min(max(interval_s, MIN_REPAIR_INTERVAL_S), RESYNC_S)))

    async def _collect_garbage(self) -> None:
        await self._registry.collect_garbage()
        await self._drains.collect_garbage()

    async def _resync_all(self) -> None:
        """Run a full resync, to catch missed conntrack entries."""
        self._balancer.backend_tracker.request_conntrack_scan()
        self._reselect_all_backends()
        self._sync.trigger()

    def _have_all_hosts_reported_backends(self) -> bool:
        """Return whether all hosts that own IP ranges have reported their backends, or the wait has timed out."""
        if not self._presence.current.is_starting:
            return True
        owners = {owner.peer for ring in (self._ipam.views() if self._ipam else ()) for owner in ring.owners}
        return (
            trio.current_time() >= self._last_peer_joined_at + FIRST_REPORT_S
            and owners <= self._presence.current.carrying
        )

    def _local_clients(self) -> list[ServiceClient]:
        return attachments_to_clients(self._attachment_manager.attachments())

    def _container_addresses(self) -> Collection[IPAddress]:
        return {address.ip for endpoint in self._endpoints() for address in endpoint.addresses}

    def _container_hostnames(self, attachment: ContainerAttachment) -> set[str]:
        names = {*attachment.fqdns}
        if self._name_registrar.is_enabled:
            names.update(*(self._name_registrar.record_store.names(address.ip) for address in attachment.addresses))
        return {name.partition(".")[0] for name in names}

    # --- status --------------------------------------------------------------------------------------------------

    async def _count_backend_connections(self) -> dict[str, int]:
        """Count the established TCP connections of this host's backends, by service."""
        backends = {backend.address for backends in self._published_backends.values() for backend in backends}
        containers = [
            client for client in self._local_clients() if any(address.ip in backends for address in client.addresses)
        ]
        sockets = await read_established_sockets(containers)
        return {
            name: count_backend_connections(service, self._published_backends.get(name, ()), sockets)
            for name, service in self._state.services_by_name(self._published_backends).items()
        }

    def _warnings(self) -> Iterable[Finding]:
        reports = self.reports()
        yield from (
            codes.SERVICE_FAULT.finding(message=conflict).qualified(Qualifier.DEGRADED)
            for conflict in duplicate_service_warnings(reports)
        )
        yield from (conflict.to_finding() for conflict in self._external_ip_controller.port_conflicts())
        hosts = [
            (peer.nickname or peer.name, peer.features)
            for peer in self._mesh.core.peers()
            if peer.reachable and peer.name != self._local_peer
        ]
        for message in version_warnings(self._state.services(), hosts):
            yield codes.SERVICE_VERSION_MISMATCH.finding(message=message)
        for client, reason in self._balancer.container_tables.errors_by_client.items():
            yield codes.SERVICE_TABLE_FAILED.finding(container=short_id(client.container), error=reason)
        for attachment in self._attachment_manager.attachments() if reports else ():
            if attachment.netns is None:
                yield codes.SERVICE_NETNS_UNKNOWN.finding(container=short_id(attachment.container))

    def _explain_failure(
        self, client: EndpointReport | None, destination: IPAddress, service: str
    ) -> Iterable[Finding]:
        outdated = [
            peer.name
            for peer in self._mesh.core.peers()
            if peer.reachable and not peer.is_self and HAS_SERVICES not in peer.features
        ]
        return findings.explain_failure(self.reports(), outdated, client, destination, service, self._network_map)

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
