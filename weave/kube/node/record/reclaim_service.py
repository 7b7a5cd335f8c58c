"""Reclaim the IP ranges of deleted nodes: execute `IpRangeReclaimer`'s steps on the API server and local router."""

import logging
from collections.abc import Callable, Mapping, Sequence
from functools import reduce
from secrets import token_hex
from typing import assert_never

import trio

from weave.api.client import Refused
from weave.errors import EnvironmentFailure
from weave.kube import limits
from weave.kube.client import KubeClient
from weave.kube.node.clients import RouterClient
from weave.kube.node.nodes import NodeView
from weave.kube.node.record.join import SavedMembership
from weave.kube.node.record.membership import (
    ClusterMembershipRecord,
    add_member,
    claim_member_takeover,
    create_record,
    finish_takeover,
)
from weave.kube.node.record.reclaim import (
    ClaimPeerRanges,
    IpRangeReclaimer,
    LocalPeerRemoved,
    RejoinCluster,
    TakeOverPeerRanges,
    WaitForClusterChange,
    WriteTombstones,
)
from weave.kube.node.record.registry import ClusterRecordStore, VersionedMembershipRecord
from weave.kube.resource import NODES
from weave.logs import fields

log = logging.getLogger("weave.kube")


class IpRangeReclaimService:
    """Reclaims the addresses of deleted nodes, one step per call of `execute_next_step`."""

    def __init__(
        self,
        node: str,
        saved: SavedMembership,
        registry: ClusterRecordStore,
        client: KubeClient,
        router: RouterClient,
        nodes: Callable[[], Mapping[str, NodeView]],
    ) -> None:
        """Create the service that reclaims IP ranges for this node's agent. `nodes` returns the cluster's nodes."""
        self.should_requeue = False
        """Another step may be due immediately."""
        self._local_node_name = node
        self.saved_membership = saved
        self._record_store = registry
        self._client = client
        self._router = router
        self._get_nodes = nodes
        self._reclaimer = IpRangeReclaimer(saved.peer_name, node)
        self._logged_wait_reason = ""

    async def execute_next_step(self) -> None:
        """Read the cluster record and execute the next reclaim step."""
        self.should_requeue = False
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            stored = await self._record_store.read()
            if stored.record is None or not stored.record.ipam_seed_peers:
                await self._recreate_cluster_record(stored)
                return
            self._require_same_ipam_seed(stored.record)
            mesh = await self._router.mesh_view()
            step = self._reclaimer.next_step(stored.record, self._get_nodes(), mesh, trio.current_time())
        match step:
            case ClaimPeerRanges(peer, deleted_node):
                await self._claim_peer_ranges(stored, peer, deleted_node)
            case TakeOverPeerRanges(peer):
                await self._take_over_ranges(peer)
            case WriteTombstones(peers):
                await self._write_tombstones(stored, peers)
            case RejoinCluster():
                await self._rejoin_cluster(stored, stored.record)
            case LocalPeerRemoved():
                await self._stop_removed_router()
            case WaitForClusterChange(reason):
                self._log_wait_reason(reason)
            case _:
                assert_never(step)

    def _log_wait_reason(self, reason: str) -> None:
        if reason and reason != self._logged_wait_reason:
            log.warning("cannot reclaim addresses yet", extra=fields(reason=reason))
        self._logged_wait_reason = reason

    def _require_same_ipam_seed(self, record: ClusterMembershipRecord) -> None:
        if record.ipam_seed_peers != self.saved_membership.ipam_seed_peers:
            raise EnvironmentFailure(
                "the cluster record (ConfigMap weave-net) and this node use different IPAM rings; "
                "restart this node's weave pod to join the cluster's ring, or restore the "
                "ConfigMap"
            )

    async def _claim_peer_ranges(self, stored: VersionedMembershipRecord, peer: str, deleted_node: str) -> None:
        assert stored.record is not None
        requested_at = trio.current_time()
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            if deleted_node and not await self._is_node_deleted(deleted_node):
                return
            self.should_requeue = True
            if await self._record_store.write(
                claim_member_takeover(stored.record, peer, self.saved_membership.peer_name), stored.version
            ):
                self._reclaimer.record_own_takeover_claim(peer, requested_at)
                log.info("taking over the addresses of a former peer", extra=fields(peer=peer, node=deleted_node))

    async def _is_node_deleted(self, node: str) -> bool:
        """Confirm with the API server that a node is deleted, because the cache may lack a recreated node."""
        return await self._client.get_or_none(NODES.path(name=node)) is None

    async def _take_over_ranges(self, peer: str) -> None:
        try:
            await self._router.take_over_ranges(peer)
        except Refused as exc:
            raise EnvironmentFailure(f"cannot take over the addresses of {peer} yet: {exc}") from exc
        log.info("took over the addresses of a peer", extra=fields(peer=peer))
        self.should_requeue = True
        self._reclaimer.record_own_takeover(peer)

    async def _write_tombstones(self, stored: VersionedMembershipRecord, peers: Sequence[str]) -> None:
        assert stored.record is not None
        self.should_requeue = True
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            await self._record_store.write(reduce(finish_takeover, peers, stored.record), stored.version)

    async def _recreate_cluster_record(self, stored: VersionedMembershipRecord) -> None:
        """Recreate a lost cluster record from the IPAM seed and range that this node saved on its disk."""
        log.warning(
            "the cluster record is missing; restoring it",
            extra=fields(seed=",".join(self.saved_membership.ipam_seed_peers)),
        )
        record = create_record(token_hex(8), self.saved_membership.ipam_range, self.saved_membership.ipam_seed_peers)
        await self._rejoin_cluster(stored, record)

    async def _rejoin_cluster(self, stored: VersionedMembershipRecord, record: ClusterMembershipRecord) -> None:
        self.should_requeue = True
        peer = self.saved_membership.peer_name
        with trio.fail_after(limits.REQUEST_DEADLINE_S):
            if await self._record_store.write(add_member(record, peer, self._local_node_name), stored.version):
                log.warning("the cluster record did not list this node; added it again", extra=fields(peer=peer))

    async def _stop_removed_router(self) -> None:
        """Stop the router, because other peers took over its IP ranges. The router restarts as a new peer."""
        log.error(
            "this node was removed from the cluster; restarting its router as a new peer",
            extra=fields(peer=self.saved_membership.peer_name),
        )
        await self._router.stop()
