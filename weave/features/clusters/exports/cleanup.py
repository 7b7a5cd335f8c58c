"""Release the ClusterSet IPs and delete the stored exports after a router has restarted without `--cluster-name`."""

from store import Store
from store.changes import Delete
from weave.controllers.component import Component
from weave.features.clusters.exports.addresses import ClusterSetIpAllocator
from weave.features.clusters.exports.gossip import CLUSTERSET_IPS
from weave.features.clusters.exports.publisher import TABLE
from weave.system.reconciler import Reconciler


def build_cleanup_component(addresses: ClusterSetIpAllocator, store: Store) -> Component:
    """Return the task that removes this host's state of exported services."""

    async def clean_up() -> None:
        await addresses.withdraw_allocated_ips()
        if rows := await store.read(TABLE):
            await store.commit([Delete(TABLE, key) for key in sorted(rows)])

    reconciler = Reconciler("exports-cleanup", clean_up, impact="cannot release the IPs of imported services")
    return Component(
        name="former exports",
        tasks=(reconciler.run,),
        gossip_handlers={CLUSTERSET_IPS.channel: addresses.replicated_ips.receive},
    )
