"""Decide how a node joins the cluster, before its router starts. No I/O.

Three things must never happen: a second IPAM ring, two nodes with one identity, and a router that allocates addresses
which other peers took over while its node was down. The cluster record and the membership saved on the node's disk
prevent all three. `decide_join_step` returns one step; the caller executes the step, and then calls it again.
"""

from collections.abc import Set
from dataclasses import dataclass, replace

from weave.kube import limits
from weave.kube.node.record.membership import ClusterMembershipRecord, add_member, create_record, finalize_ipam_seed

_RANGE_IS_OPEN = "This cluster has no range yet; IPALLOC_RANGE sets it"
_RANGE_IS_FIXED = "Other nodes have recorded the range already, so it changes only if you remove and reinstall weave"


@dataclass(frozen=True, slots=True)
class SavedMembership:
    """The cluster membership that this node saved on its disk."""

    peer_name: str
    """The node's peer name; empty if it has none yet."""
    ipam_seed_peers: tuple[str, ...]
    """The peers of the initial allocation; empty if the node's router has never started."""
    ipam_range: str
    record_id: str
    """The id of the cluster record that this node last joined."""
    node: str = ""
    """The node on which the router's identity was created; empty if weave 4.0.0 wrote the file."""

    def is_copied_to(self, node: str) -> bool:
        """Return whether the state is known to come from the disk of another node than `node`."""
        return self.node not in ("", node)


@dataclass(frozen=True, slots=True)
class JoinInputs:
    """The inputs from which `decide_join_step` chooses how a node joins the cluster."""

    local_peer: str
    node: str
    ipam_range: str
    saved_membership: SavedMembership
    membership_record: ClusterMembershipRecord | None
    node_names: Set[str]
    """All nodes of the cluster by name."""
    other_ready_nodes: Set[str]
    """The other Ready nodes that run weave. These nodes have an IPAM ring, even if the cluster record is missing."""
    is_local_peer_registered: bool
    """This process has added the local peer to the record."""
    seconds_since_start: float
    """The time since this process started."""
    new_record_id: str
    """A random id for a new record."""
    new_cluster_error: str = ""
    """The error that makes the options unusable for a new cluster. An existing cluster keeps running with them."""
    first_start_error: str = ""
    """The error with which this node's router would refuse its first start."""
    is_identity_published: bool = False
    """This node's annotation names the local peer, so the peer has run on this node before."""


@dataclass(frozen=True, slots=True)
class WriteClusterRecord:
    """Write this cluster record by compare-and-swap."""

    record: ClusterMembershipRecord
    adds_local_peer: bool


@dataclass(frozen=True, slots=True)
class StartRouter:
    """A join step: start the router with this IPAM seed (the peers that share the initial allocation)."""

    ipam_seed_peers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class ResetRouterState:
    """A join step: delete the router's state and join as a new peer."""

    reason: str


@dataclass(frozen=True, slots=True)
class RetryJoin:
    """A join step: wait briefly, then call `decide_join_step` again."""

    reason: str


@dataclass(frozen=True, slots=True)
class RefuseJoin:
    """A join step: exit with an error that an operator must resolve."""

    reason: str


type Verdict = WriteClusterRecord | StartRouter | ResetRouterState | RetryJoin | RefuseJoin


def decide_join_step(now: JoinInputs) -> Verdict:
    """Return this node's next step in joining the cluster."""
    record = now.membership_record
    if record is not None and record.ipam_range != now.ipam_range:
        return RefuseJoin(
            f"the range of this cluster is {record.ipam_range}, but this node has IPALLOC_RANGE={now.ipam_range}; use "
            "the same range on all nodes. To change it, see docs/kubernetes.md"
        )
    if (
        now.new_cluster_error
        and not now.saved_membership.ipam_seed_peers
        and (record is None or not record.ipam_seed_peers)
    ):
        return RefuseJoin(now.new_cluster_error)
    if now.first_start_error:
        return RefuseJoin(f"{now.first_start_error}. {_RANGE_IS_OPEN if record is None else _RANGE_IS_FIXED}")
    if record is None or (not record.ipam_seed_peers and now.saved_membership.ipam_seed_peers):
        return _join_step_without_record(now, record)
    reason = _unusable_state_reason(now, record)
    if reason:
        return ResetRouterState(reason)
    claim = record.leaving_members.get(now.local_peer)
    if claim is not None and claim.takeover_peer and now.seconds_since_start < limits.LEASE_S:
        return RetryJoin(f"waiting up to {limits.LEASE_S:g} s for a takeover of this node's addresses to end")
    if not now.is_local_peer_registered or now.local_peer not in record.members:
        return WriteClusterRecord(add_member(record, now.local_peer, now.node), adds_local_peer=True)
    if record.ipam_seed_peers:
        return StartRouter(record.ipam_seed_peers)
    missing = now.node_names - {member.node for member in record.members.values()}
    if not missing or now.seconds_since_start >= limits.BOOTSTRAP_WAIT_S:
        return WriteClusterRecord(finalize_ipam_seed(record, now.node_names | {now.node}), adds_local_peer=False)
    return RetryJoin(f"waiting up to {limits.BOOTSTRAP_WAIT_S:g} s for {len(missing)} more nodes to register")


def _join_step_without_record(now: JoinInputs, record: ClusterMembershipRecord | None) -> Verdict:
    """Return the step that creates a new cluster's membership record, restores a lost record, or waits for one."""
    if now.saved_membership.ipam_seed_peers:
        base = create_record(now.new_record_id, now.ipam_range, now.saved_membership.ipam_seed_peers)
        if record is not None:  # other nodes created a new record, but it has no seed, so no router uses it yet
            base = replace(record, ipam_seed_peers=now.saved_membership.ipam_seed_peers)
        if now.saved_membership.is_copied_to(now.node):  # the seed is valid, but the identity is not this node's
            return WriteClusterRecord(base, adds_local_peer=False)
        return WriteClusterRecord(add_member(base, now.local_peer, now.node), adds_local_peer=True)
    if now.other_ready_nodes:
        return RetryJoin(
            "the cluster record is missing, but other nodes run; waiting until one of them restores it: "
            + ", ".join(sorted(now.other_ready_nodes)[:5])
        )
    return WriteClusterRecord(
        add_member(create_record(now.new_record_id, now.ipam_range), now.local_peer, now.node), adds_local_peer=True
    )


def _unusable_state_reason(now: JoinInputs, record: ClusterMembershipRecord) -> str:
    """Return the reason to discard the router state on this node's disk; empty if the state is usable."""
    saved, member = now.saved_membership, record.members.get(now.local_peer)
    if saved.ipam_seed_peers and record.ipam_seed_peers != saved.ipam_seed_peers:
        return "the cluster's IPAM ring differs from the ring on this node's disk"
    original_node = saved.node or (now.node if member is None or now.is_identity_published else member.node)
    if original_node != now.node:
        return f"the state on this node's disk is a copy from the node {original_node}"
    if now.local_peer in record.tombstones:
        return "this node was removed from the cluster, and other nodes took over its addresses"
    # At its first start, a peer of the seed allocates from its initial share without syncing the ring.
    if not saved.ipam_seed_peers and now.local_peer in record.ipam_seed_peers and member is None:
        return "this peer was removed from the cluster before it started"
    return ""
