"""Remove the routes and the registry of joined clusters after a router has restarted without `--cluster-name`."""

from collections.abc import Awaitable, Callable

from store import Store
from store.changes import Delete
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure
from weave.features.clusters import known_hosts, local_names
from weave.features.clusters.controller import LOCAL_CLUSTER_TABLE
from weave.features.clusters.kernel_routes import InterClusterRouteReconciler
from weave.mesh.gossip.rows import Tables
from weave.mesh.inter_cluster import InterClusterStore
from weave.system.reconciler import Reconciler


def build_cluster_cleanup(
    routes: InterClusterRouteReconciler, store: Store, stored: Tables, remove_links: Callable[[], Awaitable[None]]
) -> Component:
    """Return the task that removes the links and routes to other clusters, and then the stored inter-cluster state."""

    async def clean_up() -> None:
        await remove_links()
        await routes.reconciler.reconcile_now()
        if not routes.are_all_interfaces_synced:
            raise EnvironmentFailure("the network namespace of a container is not accessible")
        for table in (known_hosts.TABLE, local_names.TABLE, LOCAL_CLUSTER_TABLE):
            await store.commit([Delete(table, key) for key in await store.read(table)])
        await InterClusterStore(store).commit([Delete(table, key) for table, rows in stored.items() for key in rows])

    reconciler = Reconciler("cluster-cleanup", clean_up, impact="cannot remove the routes to other clusters")
    return Component(name="former clusters", tasks=(reconciler.run,))
