"""Distribute the assignment of `weave cluster name`, and restart the router when the assignment changes its options.

A router stores and publishes an assignment only after it has validated the resulting options. A router that would
refuse the options keeps running as before, and reports the reason.
"""

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING

import trio

from store import Store
from weave.api.errors import Conflict
from weave.config.clusters import refuse_host_ip_in_network_range
from weave.config.options import DEFAULT_NETWORK_RANGE
from weave.config.settings import Settings, parse_network_range
from weave.controllers.component import Component
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import LocalError
from weave.features.clusters.assignment import (
    ASSIGNMENT,
    FEATURE,
    ClusterNameAssignment,
    apply_assignment,
    newest_assignment,
    read_peer_assignment,
)
from weave.features.clusters.gossip import cluster_from_features
from weave.mesh.service import MeshService
from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress, parse_host_ip
from weave.model.clusters import check_cluster_name
from weave.system.reconciler import Reconciler

if TYPE_CHECKING:
    from weave.features.clusters.state import ClusterState

TABLE = StoredTable("router.cluster_assignment", TEXT_KEY, ASSIGNMENT.pack, ASSIGNMENT.unpack, InvalidRow.FAIL)
KEY = "newest"
DEBOUNCE_S = 0.2
POLL_S = 0.1
CONFIRM_S = 5.0
"""How long a request waits until all reachable peers have stored the assignment."""
REPLY_S = 0.5
"""The router that has received the request restarts first, after this time for its reply."""
RESTART_INTERVAL_S = 3.0
"""The other routers restart at this interval, so that containers always have a DNS server on another host."""
MAX_ROLLOUT_S = 60.0
"""In a large network, the interval shrinks so that all routers restart within this time."""


async def read_assignment(store: Store) -> ClusterNameAssignment:
    """Return the assignment in the state file; raise `LocalError` if it is damaged."""
    return await TABLE.get(store, KEY) or ClusterNameAssignment()


class ClusterNameController:
    """Keeps this router's cluster name equal to the newest assignment of the network."""

    def __init__(
        self,
        settings: Settings,
        mesh: MeshService,
        store: Store,
        host_addresses: Callable[[], Mapping[IPAddress, str]],
        clusters: ClusterState | None,
        restart: Callable[[], None],
    ) -> None:
        """`settings` are those of the running router. `host_addresses` maps this host's IPs to their devices.

        `clusters` is None if the router runs without a cluster name. `restart` restarts the router, or raises
        `LocalError` if the restart would fail.
        """
        self._restart_router = restart
        self._settings = settings
        self._mesh = mesh
        self._store = store
        self._host_addresses = host_addresses
        self._cluster_state = clusters
        self._stored_assignment = ClusterNameAssignment()
        self._requested_assignment = ClusterNameAssignment()
        self._router_restart_at = 0.0
        self._reconciler = Reconciler(
            "cluster name",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            impact="this host cannot apply the options of `weave cluster name`",
        )

    @property
    def component(self) -> Component:
        """Return the task that follows the assignments of the peers."""
        return Component(
            name="cluster name",
            restore_state=self._load_stored_assignment,
            tasks=(self._reconciler.run,),
            on_peers_changed=lambda _reachable: self._reconciler.trigger(),
        )

    async def assign_name(self, name: str, network_range: str | None) -> list[str]:
        """Name the cluster on all hosts; return the nicknames of the known hosts that have not stored the name."""
        if self._settings.is_explicit_cluster_name or self._settings.expect_agent:
            raise Conflict(
                "the options of this router set its cluster name; change --cluster-name on each host",
                router_option="--cluster-name",
            )
        network_range = network_range or self._stored_assignment.network_range or DEFAULT_NETWORK_RANGE
        networks = parse_network_range(network_range)
        assignment = ClusterNameAssignment(
            self._newest_assignment().version + 1, check_cluster_name(name), ",".join(map(str, networks))
        )
        self._validate_assignment(assignment)
        for peer in self._mesh.core.peers():
            if any(
                address in network
                for address in filter(None, map(parse_host_ip, peer.addresses))
                for network in networks
            ):
                raise LocalError(
                    f"--network-range {network_range} contains an address of the host {peer.nickname}",
                    router_option="--network-range",
                )
        for neighbour in self._mesh.core.connections():
            cluster = cluster_from_features(neighbour.features)
            if cluster is not None and cluster.name not in (name, self._stored_assignment.name):
                raise Conflict(
                    f"{neighbour.nickname} has the --cluster-name {cluster.name}; use that name",
                    router_option="--cluster-name",
                )
        return await self._distribute_assignment(assignment)

    async def unassign_name(self) -> list[str]:
        """Remove the assigned name from all hosts; return the nicknames of the known hosts that still have it."""
        if not self._newest_assignment().name:
            raise Conflict(
                "`weave cluster name` has not named this cluster; remove --cluster-name on each host",
                router_option="--cluster-name",
            )
        return await self._distribute_assignment(ClusterNameAssignment(self._newest_assignment().version + 1))

    def is_restart_pending(self) -> bool:
        """Return whether the stored assignment differs from the options of the running router."""
        return apply_assignment(self._settings, self._stored_assignment) != self._settings

    async def _distribute_assignment(self, assignment: ClusterNameAssignment) -> list[str]:
        self._check_no_cluster_disconnects(assignment)
        self._requested_assignment = assignment
        try:
            await self._reconciler.reconcile_now()
        finally:
            self._requested_assignment = ClusterNameAssignment()  # a failed request must not take effect later
        with trio.move_on_after(CONFIRM_S):
            while any(peer.reachable for peer in self._peers_without_assignment(assignment)):  # noqa: ASYNC110 - bounded poll
                await trio.sleep(POLL_S)
        self._router_restart_at = trio.current_time() + REPLY_S
        self._reconciler.trigger()
        return sorted(peer.nickname for peer in self._peers_without_assignment(assignment))

    def _peers_without_assignment(self, assignment: ClusterNameAssignment) -> list[PeerView]:
        return [peer for peer in self._mesh.core.peers() if read_peer_assignment(peer) != assignment]

    def _newest_assignment(self) -> ClusterNameAssignment:
        return newest_assignment(max(self._stored_assignment, self._requested_assignment), self._mesh.core.peers())

    def _validate_assignment(self, assignment: ClusterNameAssignment) -> None:
        settings = apply_assignment(self._settings, assignment)
        if settings.network_range != self._settings.network_range:
            refuse_host_ip_in_network_range(settings.network_range, self._host_addresses())

    def _check_no_cluster_disconnects(self, assignment: ClusterNameAssignment) -> None:
        """Raise `Conflict` if the assignment would disconnect a joined cluster.

        Only the router that receives the request checks this. A host that was offline may have an outdated registry.
        """
        if self._cluster_state is None:
            return
        settings = apply_assignment(self._settings, assignment)
        changed = settings.cluster if assignment.name else None  # also if this router has its own --cluster-name
        if (reason := self._cluster_state.reason_to_refuse_config_change(changed, settings.network_range)) is not None:
            raise Conflict(reason)

    async def _load_stored_assignment(self) -> None:
        self._stored_assignment = await read_assignment(self._store)
        if self._stored_assignment.version:
            self._mesh.set_feature(FEATURE, ASSIGNMENT.pack(self._stored_assignment))

    async def _reconcile(self) -> None:
        if (newest := self._newest_assignment()) != self._stored_assignment:
            self._validate_assignment(newest)
            await self._store.commit([TABLE.put(KEY, newest)])
            self._stored_assignment = newest
            self._mesh.set_feature(FEATURE, ASSIGNMENT.pack(newest))
            self._router_restart_at = trio.current_time() + self._rolling_restart_delay_s()
        if not self.is_restart_pending():
            return
        if trio.current_time() < self._router_restart_at:
            self._reconciler.trigger_at(self._router_restart_at)
        else:
            self._restart_router()

    def _rolling_restart_delay_s(self) -> float:
        """Return this router's slot in the rolling restart, which begins after the request has been answered."""
        peers = sorted((peer for peer in self._mesh.core.peers() if peer.reachable), key=lambda peer: peer.name)
        rank = next(index for index, peer in enumerate(peers, 1) if peer.is_self)
        return CONFIRM_S + rank * min(RESTART_INTERVAL_S, MAX_ROLLOUT_S / len(peers))
