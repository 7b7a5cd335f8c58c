"""The inter-cluster mesh: the second mesh of a router that has a `--cluster-name`. It spans all joined clusters.

The inter-cluster mesh has its own connections, topology and gossip channels. It shares the TCP port, the identity and
the passwords of the cluster's own mesh. A flag in the initiator's hello selects the mesh of a connection.

Invariant: the two meshes exchange no entries. So the IPAM ring, services and VIP elections stay in their cluster.
"""

from collections.abc import Sequence
from dataclasses import replace

import trio

from store import Store
from store.changes import Change
from weave.mesh import channels, limits
from weave.mesh.core import MeshCore
from weave.mesh.gossip import rows
from weave.mesh.handshake.exchange import Handshake
from weave.mesh.service import MeshService
from weave.mesh.transport.link import ConnectionTransport

REGISTRY_CHANNEL = "clusters"
EXPORTS_CHANNEL = "exports"
SHARED_CHANNELS = (channels.DNS, channels.ENDPOINTS, channels.MULTICAST_GROUPS)
"""The channels whose local entries a router also publishes in the inter-cluster mesh."""
TABLE_PREFIX = "inter_cluster."


class InterClusterService(MeshService):
    """Runs the inter-cluster mesh. It has no listener: the local cluster's mesh passes inbound connections to it."""

    def __init__(self, local: MeshService, core: MeshCore) -> None:
        super().__init__(local._identity, core, local._config, local.admission_policy)
        self._local_mesh = local
        local.inter_cluster_mesh = self

    def _open_listeners(self) -> Sequence[trio.SocketListener]:
        return ()

    def _dead_host_check_interval_s(self) -> float:
        return limits.ONE_SIDED_POLL_S

    def _configure_keepalive(self, link: ConnectionTransport, *, outbound: bool) -> None:
        """Use one-sided keep-alive, which needs less than half the packets."""
        link.keepalive_idle_s = limits.ONE_SIDED_IDLE_S
        if not outbound:
            link.rely_on_remote_keepalive()

    def _previous_psks(self) -> tuple[bytes, ...]:
        """Return no keys, because other clusters never shared this cluster's previous password."""
        return ()

    def _new_outbound_handshake(
        self, stream: trio.SocketStream, _target: str, _previous_psk: bytes | None, /
    ) -> Handshake:
        return self._local_mesh._new_handshake(stream, initiator=True, dials_inter_cluster=True)


class InterClusterStore:
    """A view of the state file in which the durable entries of the inter-cluster mesh have their own tables."""

    def __init__(self, store: Store) -> None:
        self._store = store

    async def read(self, table: str) -> dict[bytes, bytes]:
        """Return all committed rows of the table."""
        return await self._store.read(TABLE_PREFIX + table)

    async def read_all(self) -> rows.Tables:
        """Return the stored gossip entries and identities."""
        return {table: await self.read(table) for table in rows.TABLES}

    async def commit(self, changes: Sequence[Change]) -> None:
        """Store all changes or none."""
        await self._store.commit(add_inter_cluster_table_prefix(changes))


def add_inter_cluster_table_prefix(changes: Sequence[Change]) -> list[Change]:
    """Prefix the table names in these state file writes, so that the inter-cluster mesh has its own tables."""
    return [replace(change, table=TABLE_PREFIX + change.table) for change in changes]
