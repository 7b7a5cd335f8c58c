"""Register exported and imported services with the router. Only a router with a cluster name imports them."""

from dataclasses import replace
from typing import TYPE_CHECKING

from weave.controllers.component import Component, Stage
from weave.controllers.router_core import RouterCore
from weave.features.clusters.exports import routes
from weave.features.clusters.feature import JoinedClusters
from weave.traffic.services.controller import ServiceController

if TYPE_CHECKING:
    from weave.features.clusters.controller import ClusterController
    from weave.features.clusters.exports.addresses import ClusterSetIpAllocator
    from weave.features.clusters.exports.controller import ServiceExportController


def build(core: RouterCore, clusters: JoinedClusters, services: ServiceController) -> Component:
    """Build the export controller or, without a cluster name, the cleanup after an earlier name."""
    if clusters.controller is not None:
        exports = _build_service_exports(core, clusters.controller, services)
        return replace(exports.component, api_operations=routes.api_operations(exports))
    parts = []
    if any(core.state.inter_cluster_mesh_tables.values()):
        from weave.features.clusters.exports.cleanup import build_cleanup_component

        parts = [build_cleanup_component(_build_clusterset_ips(core), core.state_store)]
    return Component(name="exports", stage=Stage.AFTER_LINKS, parts=parts, api_operations=routes.api_operations(None))


def _build_clusterset_ips(core: RouterCore) -> ClusterSetIpAllocator:
    from weave.features.clusters.exports.addresses import ClusterSetIpAllocator

    return ClusterSetIpAllocator(
        core.mesh, core.local_peer, core.state_store, core.address_manager, core.address_claims.set_service_ips
    )


def _build_service_exports(
    core: RouterCore, clusters: ClusterController, services: ServiceController
) -> ServiceExportController:
    from weave.features.clusters.exports.controller import ExportDependencies, ServiceExportController

    assert core.inter_cluster is not None
    exports = ServiceExportController(
        ExportDependencies(
            local_peer=core.local_peer,
            cluster=clusters.state.local_cluster,
            default_subnets=core.settings.ipalloc_default_subnet,
            inter_cluster_mesh=core.inter_cluster,
            store=core.state_store,
            dns_record_store=core.record_store,
            clusters_by_peer=clusters.clusters_by_peer,
            joined_clusters=lambda: clusters.state.joined_clusters,
            presence=lambda: core.presence.all_clusters,
            container_addresses=lambda: [
                address.ip for endpoint in core.endpoint_publisher.local_endpoints() for address in endpoint.addresses
            ],
            local_services=services.backends.services_with_local_backends,
            set_imported_backend_pools=services.tables.set_imported_pools,
        ),
        _build_clusterset_ips(core),
    )
    clusters.on_cluster_membership_changed.subscribe(exports.handle_topology_change)
    core.presence.on_changed.subscribe(exports.handle_topology_change)
    services.on_changed.subscribe(exports.publisher.reconciler.trigger)
    services.wait_for_imported_services.subscribe(exports.wait_until_synced)
    return exports
