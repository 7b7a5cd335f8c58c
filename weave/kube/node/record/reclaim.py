"""Keep the local peer in the cluster record, and elect one agent to take over the IP ranges of a former peer. No I/O.

    1. claim    mark the peer as leaving in the cluster record   (compare-and-swap; the peer cannot rejoin)
    2. take     the local router takes over the peer's blocks    (idempotent)
    3. finish   replace the peer with a tombstone                (compare-and-swap)

A former peer is the router of a deleted or reinstalled node, or an *orphan*: an owner in the ring that the record does
not list, as after a restore of etcd. A peer keeps its addresses while the router can reach it.

An agent also writes the tombstones again that a restore has erased. Otherwise a removed node could return, and allocate
from its old ring until it is connected.

A claim is a lease. An agent that crashes after step 1 or 2 finds its claim after the restart, and renews it. If a claim
makes no progress for `LEASE_S`, another agent claims the peer. An agent acts on its own claim only for the shorter
`CLAIM_VALID_S`, so two agents never act on a peer at the same time.
"""

from collections.abc import Mapping, Set
from dataclasses import dataclass, field
from math import inf

from weave.kube import limits
from weave.kube.node.nodes import NodeView
from weave.kube.node.record.membership import MAX_TOMBSTONES, ClusterMembershipRecord, LeavingMember


@dataclass(frozen=True, slots=True)
class MeshView:
    """The mesh and the IPAM ring, as the local router sees them."""

    reachable: Set[str]
    """The reachable peers, including the local peer."""
    ring_owners: Mapping[str, str]
    """The nickname of each peer that owns addresses; a nickname is empty if it is unknown."""
    admits_only_nodes: bool


@dataclass(frozen=True, slots=True)
class ClaimPeerRanges:
    """Claim a deleted node's IP ranges in the cluster record, after confirming that the Node is gone."""

    peer: str
    deleted_node: str
    """Empty if the peer is already leaving, or is an orphan."""


@dataclass(frozen=True, slots=True)
class TakeOverPeerRanges:
    """Make the local router take over the addresses of `peer`."""

    peer: str


@dataclass(frozen=True, slots=True)
class WriteTombstones:
    """Write the tombstones of peers whose addresses were taken over."""

    peers: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LocalPeerRemoved:
    """Another peer has taken over the local peer's IP ranges, so the local router must stop using them."""


@dataclass(frozen=True, slots=True)
class RejoinCluster:
    """Add the local peer to the cluster record again, because its IP ranges were not taken over."""


@dataclass(frozen=True, slots=True)
class WaitForClusterChange:
    """Wait until the next poll, or until the nodes change."""

    reason: str = ""
    """The reason why a takeover is postponed; empty if none is due."""


type Step = (
    ClaimPeerRanges | TakeOverPeerRanges | WriteTombstones | LocalPeerRemoved | RejoinCluster | WaitForClusterChange
)


@dataclass(slots=True)
class IpRangeReclaimer:
    """One agent's state machine for reclaiming the IP ranges of deleted nodes."""

    local_peer: str
    local_node: str
    _own_claim_requested_at: dict[str, float] = field(default_factory=dict)
    _takeover_claims_seen: dict[str, tuple[LeavingMember, float]] = field(default_factory=dict)
    _own_takeovers: set[str] = field(default_factory=set)
    """The peers that the local router has taken over, until the record shows that."""
    _known_tombstones: set[str] = field(default_factory=set)

    def next_step(
        self, record: ClusterMembershipRecord, nodes: Mapping[str, NodeView], mesh: MeshView, now: float
    ) -> Step:
        """Return the next step in keeping the cluster record and the IPAM ring consistent with the nodes."""
        self._track_takeover_claims(record, now)
        if self.local_peer in record.tombstones:
            return LocalPeerRemoved()
        if missing := self._find_missing_tombstones(record):
            return WriteTombstones(tuple(sorted(missing)))
        claim = record.leaving_members.get(self.local_peer)
        if claim is not None and claim.takeover_peer and not self._is_claim_abandoned(self.local_peer, now):
            return WaitForClusterChange()
        member = record.members.get(self.local_peer)
        if member is None or member.node != self.local_node:
            return RejoinCluster()
        if not mesh.ring_owners:
            return WaitForClusterChange()
        step = self._next_takeover_step(record, nodes, mesh, now)
        if isinstance(step, WaitForClusterChange):
            return step
        # An unconnected node may know of ring changes that the local router lacks. A node that is down does not block
        # the takeover, unless the local router owns no addresses, and so may know only the initial allocation.
        is_newcomer = self.local_peer not in mesh.ring_owners
        awaited = [node.name for node in self._unconnected_nodes(nodes, mesh) if node.is_ready or is_newcomer]
        if awaited:
            return WaitForClusterChange(f"no connection to the node {min(awaited)}; if it is gone, delete its Node")
        return step

    def _next_takeover_step(
        self, record: ClusterMembershipRecord, nodes: Mapping[str, NodeView], mesh: MeshView, now: float
    ) -> ClaimPeerRanges | TakeOverPeerRanges | WaitForClusterChange:
        for peer, leaving in sorted(record.leaving_members.items()):
            if peer in mesh.reachable:
                continue
            claimed_at = self._own_claim_requested_at.get(peer, -inf)
            if leaving.takeover_peer == self.local_peer and now - claimed_at < limits.CLAIM_VALID_S:
                return TakeOverPeerRanges(peer)
            if self._may_claim_leaving_member(record, peer, leaving, now):
                return ClaimPeerRanges(peer, "")
        reason = ""
        for peer, member in sorted(record.members.items()):
            if member.node in nodes or peer == self.local_peer:
                continue
            if peer not in mesh.reachable:
                return ClaimPeerRanges(peer, member.node)
            reason = f"the deleted node {member.node} is still reachable"
        if orphans := self._find_orphans(record, nodes, mesh):
            return ClaimPeerRanges(min(orphans), "")
        return WaitForClusterChange(reason)

    def _find_orphans(
        self, record: ClusterMembershipRecord, nodes: Mapping[str, NodeView], mesh: MeshView
    ) -> list[str]:
        """Return the unreachable owners in the ring that were routers of nodes, but that the record does not list."""
        if self._unconnected_nodes(nodes, mesh):
            return []  # an owner may be the router of that node, which has not rejoined the record yet
        unlisted = mesh.ring_owners.keys() - record.members.keys() - record.leaving_members.keys() - mesh.reachable
        former_nodes = {*record.ipam_seed_peers, *record.tombstones}
        # With a password, an owner may be a host that is not a node. Only `weave rmpeer` removes such a host.
        return [
            peer
            for peer in unlisted
            if mesh.admits_only_nodes or peer in former_nodes or mesh.ring_owners[peer] in nodes
        ]

    def _unconnected_nodes(self, nodes: Mapping[str, NodeView], mesh: MeshView) -> list[NodeView]:
        """Return the other nodes that have published a router which the local router does not reach."""
        others = (node for node in nodes.values() if node.name != self.local_node and node.identity)
        return [node for node in others if node.identity.partition(" ")[0] not in mesh.reachable]

    def record_own_takeover_claim(self, peer: str, requested_at: float) -> None:
        """Record this agent's claim on a deleted peer's IP ranges. The lease runs from `requested_at`."""
        self._own_claim_requested_at[peer] = requested_at

    def record_own_takeover(self, peer: str) -> None:
        """Record that the local router has taken over the IP ranges of a peer."""
        self._own_takeovers.add(peer)

    def _find_missing_tombstones(self, record: ClusterMembershipRecord) -> set[str]:
        tombstones = set(record.tombstones)
        is_full = len(tombstones) >= MAX_TOMBSTONES  # the oldest tombstones were then dropped on purpose
        self._known_tombstones = tombstones if is_full else self._known_tombstones | tombstones
        self._own_takeovers -= tombstones - record.leaving_members.keys()
        return self._own_takeovers | (self._known_tombstones - tombstones)

    def _track_takeover_claims(self, record: ClusterMembershipRecord, now: float) -> None:
        """Record when each claim on a deleted node's IP ranges last changed, so that a stalled claim can expire."""
        self._takeover_claims_seen = {
            peer: (
                leaving,
                self._takeover_claims_seen[peer][1]
                if peer in self._takeover_claims_seen and self._takeover_claims_seen[peer][0] == leaving
                else now,
            )
            for peer, leaving in record.leaving_members.items()
        }
        self._own_claim_requested_at = {
            peer: at for peer, at in self._own_claim_requested_at.items() if peer in record.leaving_members
        }

    def _may_claim_leaving_member(
        self, record: ClusterMembershipRecord, peer: str, leaving: LeavingMember, now: float
    ) -> bool:
        return (
            leaving.takeover_peer in ("", self.local_peer)
            or leaving.takeover_peer not in record.members
            or self._is_claim_abandoned(peer, now)
        )

    def _is_claim_abandoned(self, peer: str, now: float) -> bool:
        return now - self._takeover_claims_seen[peer][1] >= limits.LEASE_S
