"""Register joined clusters with the router.

A router that has never had a cluster name imports only the controller of `weave cluster name`.
"""

import secrets
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING

from weave.api.clusters import ClusterReport
from weave.api.control import Invitation
from weave.api.report import MODE_NONE, MODE_SLEEVE
from weave.controllers.change_counter import GenerationCounter
from weave.controllers.component import Component, Feature, Stage
from weave.controllers.containers import names
from weave.controllers.containers.gossip import endpoints
from weave.controllers.router_core import GENERATION_BITS, RouterCore
from weave.features.clusters.name_controller import ClusterNameController
from weave.features.clusters.routes import api_operations
from weave.model.names import PeerName
from weave.runtimes.secondary.pods import PodNetworkSelectionStore
from weave.traffic.services.controller import ServiceController

if TYPE_CHECKING:
    from weave.features.clusters.controller import ClusterController
    from weave.features.clusters.kernel_routes import InterClusterRouteReconciler


@dataclass(frozen=True, slots=True)
class JoinedClusters:
    """The router's view of the other clusters."""

    controller: ClusterController | None
    """None without `--cluster-name`."""
    endpoint_change_counter: GenerationCounter
    """Counts the changes of the endpoints of other clusters."""
    is_restart_with_cluster_peer: bool

    def cluster_reports(self) -> list[ClusterReport]:
        """Return the status report's rows for clusters; empty without `--cluster-name`."""
        return [] if self.controller is None else self.controller.reports()

    def remote_host_nicknames(self) -> dict[PeerName, str]:
        """Return the nicknames of the hosts of joined clusters, including those of unreachable clusters."""
        hosts = {} if self.controller is None else self.controller.joined_cluster_hosts
        return {peer: host.nickname for peer, host in hosts.items()}

    def public_keys_of(self, peer: PeerName) -> bytes | None:
        """Return the public keys of a host of a joined cluster; None for any other peer."""
        host = None if self.controller is None else self.controller.joined_cluster_hosts.get(peer)
        return None if host is None else host.public_keys

    def is_awaiting_first_remote_cluster(self) -> bool:
        """Return whether this host belongs to an existing cluster that has not connected to another cluster yet."""
        return self.is_restart_with_cluster_peer and self.controller is not None and len(self.controller.reports()) == 1


def build(
    core: RouterCore,
    services: ServiceController,
    pods: PodNetworkSelectionStore,
    restart: Callable[[str], None],
    create_invitation: Callable[[], Invitation],
) -> Feature[JoinedClusters]:
    """Build the clusters controller or, without a cluster name, the cleanup after an earlier name.

    `restart` restarts the router for the given reason.
    """
    changes = GenerationCounter(secrets.randbits(GENERATION_BITS))
    controller = None
    parts = []
    if core.settings.cluster is not None:
        kernel_routes = _build_cluster_routes(core)
        controller = _build_clusters_controller(core, kernel_routes, changes, services, pods)
        parts = [
            replace(controller.inter_cluster_mesh_component, stage=Stage.BEFORE_MESH),
            *_build_dns_history_components(core),
            Component(
                name="routes to joined clusters",
                stage=Stage.CONTAINERS,  # a new container needs its routes before its load balancer table
                prepare_container=kernel_routes.add_container_routes,
            ),
            controller.component,
        ]
    elif any(core.state.inter_cluster_mesh_tables.values()):
        parts = [_build_cleanup(core)]
    name_controller = ClusterNameController(
        core.settings,
        core.mesh,
        core.state_store,
        core.datapath.host_addresses,
        None if controller is None else controller.state,
        partial(restart, "apply the options of `weave cluster name`"),
    )
    clusters = JoinedClusters(controller, changes, core.state.incarnation > 1 and bool(core.settings.cluster_peer))
    return Feature(
        name="clusters",
        controller=clusters,
        parts=(*parts, name_controller.component),
        api_operations=api_operations(controller, name_controller, create_invitation),
        report_rows=lambda: {"Clusters": clusters.cluster_reports()},
    )


def _build_cleanup(core: RouterCore) -> Component:
    from weave.features.clusters.cleanup import build_cluster_cleanup

    cleanup = build_cluster_cleanup(
        _build_cluster_routes(core),
        core.state_store,
        core.state.inter_cluster_mesh_tables,
        partial(core.link_manager.remove_links_outside_ranges, core.settings.ipalloc_range),
    )
    return replace(cleanup, stage=Stage.AFTER_LINKS)  # the link manager must first adopt the previous links


def _build_dns_history_components(core: RouterCore) -> list[Component]:
    from weave.features.clusters.local_names import LocalDnsNameHistory

    if core.record_store is None:
        return []
    history = LocalDnsNameHistory(core.record_store, core.state_store, core.store_writer)
    return [replace(history.component, stage=Stage.BEFORE_MESH)]


def _build_cluster_routes(core: RouterCore) -> InterClusterRouteReconciler:
    from weave.features.clusters.kernel_routes import InterClusterRouteReconciler

    return InterClusterRouteReconciler(core.list_overlay_interfaces, core.settings.ipalloc_default_subnet)


def _peers_without_working_link(core: RouterCore) -> set[PeerName]:
    """Return the peers that have no link, or whose sleeve tunnel is not established after its start-up period."""
    answering = {name for name, status in core.sleeve.statuses.items() if status.established}
    links = core.link_manager.links
    starting = core.link_manager.peers_with_recent_mode_change()
    return {
        link.peer
        for link in links
        if link.mode == MODE_NONE
        or (link.mode == MODE_SLEEVE and link.peer not in answering and link.peer not in starting)
    }


def _build_clusters_controller(
    core: RouterCore,
    routes: InterClusterRouteReconciler,
    watch: GenerationCounter,
    services: ServiceController,
    pods: PodNetworkSelectionStore,
) -> ClusterController:
    from weave.features.clusters.controller import ClusterController, ClusterDependencies
    from weave.features.clusters.exchange import GossipImportSinks

    settings = core.settings
    links = core.link_manager
    networks = core.networks.registry
    assert settings.cluster is not None
    assert core.inter_cluster is not None

    def endpoints_changed() -> None:
        links.schedule_reconcile()
        watch.increment()
        services.tables.endpoints_changed()

    controller = ClusterController(
        settings.cluster,
        settings.network_range,
        settings.cluster_peer,
        ClusterDependencies(
            local_peer=core.local_peer,
            mesh=core.mesh,
            inter_cluster_mesh=core.inter_cluster,
            store=core.state_store,
            background_writer=core.store_writer,
            multi_cluster_view=core.linked,
            routes=routes,
            network_name_of=networks.network_of,
            import_sinks=GossipImportSinks(
                links.joined_cluster_endpoints,
                core.record_store,
                core.multicast.apply_membership_gossip,
                endpoints_changed,
            ),
            find_overlapping_routes=core.datapath.overlapping_routes,
            peers_with_link_down=lambda: _peers_without_working_link(core),
            subnets_reaching_other_clusters=() if settings.route_subnets else settings.ipalloc_default_subnet,
            find_pod_labels=pods.labels_of,
        ),
    )
    controller.on_cluster_membership_changed.subscribe(core.presence.refresh)
    networks.on_changed.subscribe(lambda: controller.exporter.schedule_channel_export(names.CHANNEL))
    core.exposure.on_bridge_addresses_published.subscribe(lambda _addresses: routes.reconciler.trigger())
    pods.watch_labels(partial(controller.exporter.schedule_channel_export, endpoints.CHANNEL))
    return controller
