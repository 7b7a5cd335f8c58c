"""Connect the feature `clusters` to the router's controllers.

The feature is not imported on a router that has never run with `--cluster-name`.
"""

import secrets
from functools import partial
from typing import TYPE_CHECKING

from weave.api.clusters import ClusterReport
from weave.api.control import ContainerAttachment
from weave.controllers.change_counter import ChangeCounter
from weave.controllers.containers import endpoints, names
from weave.controllers.part import Part
from weave.features.docker.networks import Networks
from weave.features.networks.pods import PodInterfaces
from weave.router.controllers import GENERATION_BITS, Controllers
from weave.router.state import SelfState

if TYPE_CHECKING:
    from weave.features.clusters.controller import Clusters
    from weave.features.clusters.kernel_routes import ClusterRoutes


class JoinedClusters:
    """Holds the router's components for joined clusters.

    With `--cluster-name`, the router runs the clusters controller. Without the option, the router runs only a task
    that cleans up, and only if the state file still has rows of the inter-cluster mesh.
    """

    def __init__(self, router: Controllers, state: SelfState, networks: Networks) -> None:
        self.controller: Clusters | None = None
        self.endpoint_watch = ChangeCounter(secrets.randbits(GENERATION_BITS))
        """Counts the changes of the endpoints of other clusters."""
        self.base_parts: list[Part] = []
        self.parts: list[Part] = []
        self._routes: ClusterRoutes | None = None
        if router.settings.cluster is not None:
            self._routes = _cluster_routes(router)
            self.controller = _controller(router, self._routes, networks, self.endpoint_watch)
            self.base_parts, self.parts = [self.controller.base_part], [self.controller.part]
        elif any(state.inter_cluster_rows.values()):
            from weave.features.clusters.cleanup import cleanup_part

            self.parts = [cleanup_part(_cluster_routes(router), router.disk, state.inter_cluster_rows)]

    def share_labels(self, pods: PodInterfaces) -> None:
        """Publish the labels of this node's pods to other clusters, if the router has a `--cluster-name`."""
        if self.controller is not None:
            self.controller.exporter.pod_labels = pods.labels_of
            pods.watch_labels(partial(self.controller.exporter.channel_changed, endpoints.CHANNEL))

    async def prepare(self, attachment: ContainerAttachment) -> None:
        """Give a new container its routes to the joined clusters."""
        if self._routes is not None:
            await self._routes.prepare(attachment)

    def reports(self) -> list[ClusterReport]:
        """Return the status report's rows for clusters; empty without `--cluster-name`."""
        return [] if self.controller is None else self.controller.reports()


def _cluster_routes(router: Controllers) -> "ClusterRoutes":
    from weave.features.clusters.kernel_routes import ClusterRoutes, Interface, interfaces_of

    def interfaces() -> list[Interface]:
        bridge = Interface("", router.settings.bridge, router.datapath.bridge_mac,
                           tuple(router.datapath.bridge_addresses()))
        return [bridge, *interfaces_of(router.containers.attachments())]

    return ClusterRoutes(interfaces, router.settings.ipalloc_default_subnet)


def _controller(router: Controllers, routes: "ClusterRoutes", networks: Networks, watch: ChangeCounter) -> "Clusters":
    from weave.features.clusters.controller import ClusterHost, Clusters
    from weave.features.clusters.exchange import Imports

    def endpoints_changed() -> None:
        links.peers_changed()
        watch.advance()

    settings, links = router.settings, router.link_manager
    assert settings.cluster is not None
    assert router.inter_cluster is not None
    controller = Clusters(settings.cluster, settings.network_range, settings.cluster_peer, ClusterHost(
        me=router.me, mesh=router.mesh, inter_cluster=router.inter_cluster, store=router.disk,
        persister=router.persister, linked=router.linked, routes=routes, network_of=networks.network_of,
        imports=Imports(links.joined_table, router.catalogue, router.multicast.entries_changed, endpoints_changed),
        routes_into=router.datapath.routes_into))
    networks.on_changed.append(lambda: controller.exporter.channel_changed(names.CHANNEL))
    router.exposure.on_addresses.append(lambda _addresses: routes.reconciler.trigger())
    return controller
