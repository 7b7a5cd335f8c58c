"""Register services with the router."""

from functools import partial

from weave.controllers.component import Feature
from weave.controllers.replicated import GossipTable, ReplicatedMap
from weave.controllers.router_core import RouterCore
from weave.dns.records.record_store import RecordStore
from weave.model.addresses import IPAddress
from weave.traffic.external_ips.dnat import DnatController
from weave.traffic.services import routes
from weave.traffic.services.backends.backend_controller import BackendController
from weave.traffic.services.backends.drains import BackendDrainTable
from weave.traffic.services.backends.local_backends import LocalBackendTracker
from weave.traffic.services.balancer import ClientSideLoadBalancer
from weave.traffic.services.controller import ServiceController
from weave.traffic.services.definitions.commands import ServiceCommands
from weave.traffic.services.definitions.labels import ServiceLabelController
from weave.traffic.services.definitions.placement import ServiceMemberFinder
from weave.traffic.services.definitions.registry import ServiceRegistry
from weave.traffic.services.destinations import routes as destination_routes
from weave.traffic.services.destinations.reader import DestinationReader
from weave.traffic.services.dns_names import ServiceNameRegistrar
from weave.traffic.services.external_ips import ExternalIpController
from weave.traffic.services.gossip import BACKENDS, DEFINITIONS
from weave.traffic.services.namespaces import attachments_to_clients
from weave.traffic.services.publish.controller import PortPublisher
from weave.traffic.services.replies.controller import ReplyRouteController, select_backends
from weave.traffic.services.state import ServiceState
from weave.traffic.services.status import ServiceStatusReader
from weave.traffic.services.table_controller import PoolInputReader, ServiceTableController
from weave.traffic.vip.controller import VipController
from weave.traffic.vip.feature import VipFeature


def build(core: RouterCore, vips: VipFeature, dnat: DnatController) -> Feature[ServiceController]:
    """Build the service controller, which requests its external IPs from `vips`."""
    state = ServiceState()
    networks = core.networks.registry
    state.set_network_map(networks.network_map)
    networks.on_changed.subscribe(lambda: state.set_network_map(networks.network_map))
    replies = ReplyRouteController(
        core.settings.container_ranges,
        core.datapath.bridge_addresses,
        lambda: core.containers.attachments() if dnat.has_tables_in_kernel() else (),
        networks.internal_network_names,
    )
    backends = _build_backends(core, state, LocalBackendTracker(replies.state_of))
    publisher = _build_publisher(core, state, dnat)
    tables = _build_tables(core, state, backends.tracker, publisher, vips.controller, dnat)
    services = _build_controller(core, state, backends, tables, vips.controller)
    records = core.name_registrar.record_store if core.name_registrar.is_enabled else RecordStore(me=core.local_peer)
    destinations = DestinationReader(records, core.endpoint_publisher, state, tables, publisher)
    backends.on_selected.subscribe(lambda *_: replies.set_backends(select_backends(backends.tracker.list_backends())))
    tables.before_update.subscribe(lambda _names: replies.mark_synced())
    core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: replies.reconciler.trigger())
    core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: services.containers_changed())
    vips.drain.on_drain_changed.subscribe(backends.drains.set_host_drained)
    vips.drain.get_service_reports.subscribe(services.status.reports)
    vips.drain.count_backend_connections.subscribe(backends.count_connections)
    state.on_definitions_changed.subscribe(
        lambda _names: core.selector_keys.set_feature_keys("services", state.selector_keys())
    )

    async def wait_until_published() -> None:
        await tables.wait_until_ready()
        await vips.controller.wait_until_claims_published()  # the claims for the external IPs of these services

    return Feature(
        name="services",
        controller=services,
        parts=(replies.component, publisher.component, services.component, services.status.component),
        api_operations=(
            *routes.api_operations(services.commands, services.status, services.labels),
            *destination_routes.api_operations(destinations),
        ),
        wait_until_published=wait_until_published,
    )


def _build_backends(core: RouterCore, state: ServiceState, tracker: LocalBackendTracker) -> BackendController:
    mesh, me = core.mesh, core.local_peer
    return BackendController(
        state,
        tracker=tracker,
        gossip=GossipTable(mesh, me, BACKENDS, state.backend_table, state.on_backends_changed),
        drains=BackendDrainTable(state, mesh, me, core.state_store, core.name_registrar, core.retained_endpoints),
        name_registrar=core.name_registrar,
        runtime_inventory=core.runtime_inventory,
        attachments=core.containers.attachments,
        container_addresses=partial(_container_addresses, core),
        find_secondary_ips=core.networks.previous_addresses.find_secondary_ips,
    )


def _build_publisher(core: RouterCore, state: ServiceState, dnat: DnatController) -> PortPublisher:
    return PortPublisher(
        core.settings,
        state=state,
        mesh=core.mesh,
        presence=core.presence,
        dnat=dnat,
        gateways=core.vip_gateways,
        bridge_addresses=core.datapath.bridge_addresses,
        host_addresses=lambda: core.hosts.local_addresses,
        hosts=core.hosts.directory,
    )


def _build_tables(
    core: RouterCore,
    state: ServiceState,
    local_backends: LocalBackendTracker,
    publisher: PortPublisher,
    vips: VipController,
    dnat: DnatController,
) -> ServiceTableController:
    return ServiceTableController(
        state,
        inputs=PoolInputReader(core.presence, core.exposure, core.datapath, core.ipam),
        balancer=ClientSideLoadBalancer(
            state,
            lambda: attachments_to_clients(core.containers.attachments()),
            lambda: {*_container_addresses(core), *core.joined_cluster_container_ips()},
        ),
        external_ips=ExternalIpController(
            state, vips, dnat, core.vip_gateways, core.settings.external_range, core.settings.container_ranges
        ),
        publisher=publisher,
        vips=vips,
        local_backends=local_backends,
    )


def _build_controller(
    core: RouterCore,
    state: ServiceState,
    backends: BackendController,
    tables: ServiceTableController,
    vips: VipController,
) -> ServiceController:
    mesh, me, endpoints = core.mesh, core.local_peer, core.retained_endpoints
    registry = ServiceRegistry(
        state,
        ReplicatedMap(mesh, me, core.state_store, DEFINITIONS, state.definitions, state.on_definitions_changed),
        me,
        core.address_manager,
        core.address_claims.set_service_ips,
        tables.external_ips,
        ServiceMemberFinder(core.address_manager, core.networks.registry, core.name_registrar, endpoints),
        core.state_store,
    )
    dns_names = ServiceNameRegistrar(state, core.name_registrar)
    tables.before_update.subscribe(dns_names.omit_unused_service_ips)
    status = ServiceStatusReader(
        state,
        tables=tables,
        mesh=mesh,
        presence=core.presence,
        vips=vips,
        attachments=core.containers.attachments,
        endpoints=endpoints,
    )
    commands = ServiceCommands(
        state,
        registry=registry,
        drains=backends.drains,
        dns_names=dns_names,
        tables=tables,
        status=status,
        mesh=mesh,
        hosts=core.hosts.directory,
        container_ranges=core.settings.container_ranges,
    )
    labels = ServiceLabelController(
        state,
        commands,
        store=core.state_store,
        runtime_inventory=core.runtime_inventory,
        attachments=core.containers.attachments,
        endpoints=endpoints,
    )
    return ServiceController(
        state,
        registry=registry,
        commands=commands,
        labels=labels,
        backends=backends,
        tables=tables,
        status=status,
        synced=core.synced,
    )


def _container_addresses(core: RouterCore) -> set[IPAddress]:
    return {address.ip for endpoint in core.retained_endpoints() for address in endpoint.addresses}
