"""Elect exactly one agent to take over the IP ranges of a deleted node. The election tolerates crashes. No I/O.

    1. claim    mark the peer as leaving in the cluster record   (compare-and-swap; the peer cannot rejoin)
    2. take     the local router takes over the peer's blocks    (idempotent)
    3. finish   remove the peer from the cluster record          (compare-and-swap)

A deleted node keeps its addresses while the router can still reach its peer. Claiming a reachable peer would disconnect
the node's pods.

A claim is a lease. An agent that crashes after step 1 or 2 finds its claim after the restart, and renews it. If a claim
makes no progress for `LEASE_S`, another agent claims the peer. An agent acts on its own claim only for the shorter
`CLAIM_VALID_S`, so two agents never act on a peer at the same time.
"""

from collections.abc import Set
from dataclasses import dataclass, field

from weave.kube import limits
from weave.kube.node.record.membership import ClusterMembershipRecord, LeavingMember


@dataclass(frozen=True, slots=True)
class ClaimPeerRanges:
    """Claim a deleted node's IP ranges in the cluster record, after confirming that the Node is gone."""

    peer: str
    deleted_node: str
    """Empty if the peer is already leaving."""


@dataclass(frozen=True, slots=True)
class TakeOverPeerRanges:
    """Make the local router take over the addresses of `peer`, then remove `peer` from the cluster record."""

    peer: str


@dataclass(frozen=True, slots=True)
class LocalPeerRemoved:
    """The local peer was removed from the cluster, so its router must stop using its addresses."""


@dataclass(frozen=True, slots=True)
class RejoinCluster:
    """Add the local peer to the cluster record again, because a lost record was recreated without the local peer."""


@dataclass(frozen=True, slots=True)
class WaitForClusterChange:
    """Wait until the given time, or until the cluster state changes."""

    until: float


type Step = ClaimPeerRanges | TakeOverPeerRanges | LocalPeerRemoved | RejoinCluster | WaitForClusterChange


@dataclass(slots=True)
class IpRangeReclaimer:
    """One agent's state machine for reclaiming the IP ranges of deleted nodes."""

    local_peer: str
    cluster_record_id: str
    """The id of the record that the local peer is a member of."""
    _own_claim_requested_at: dict[str, float] = field(default_factory=dict)
    _takeover_claims_seen: dict[str, tuple[LeavingMember, float]] = field(default_factory=dict)
    _takeover_postponed_until: dict[str, float] = field(default_factory=dict)

    def peers_of_deleted_nodes(self, record: ClusterMembershipRecord, nodes: Set[str]) -> dict[str, str]:
        """Return the peers whose nodes were deleted, with their node names. The local peer is excluded."""
        return {
            peer: member.node
            for peer, member in sorted(record.members.items())
            if member.node not in nodes and peer != self.local_peer
        }

    def next_step(self, record: ClusterMembershipRecord, nodes: Set[str], reachable: Set[str], now: float) -> Step:
        """Return the next step in reclaiming the IP ranges of deleted nodes.

        `reachable` has the peers that the router can still reach although their Node is deleted.
        """
        if self.local_peer not in record.members:
            is_removed = record.record_id == self.cluster_record_id or self.local_peer in record.leaving_members
            return LocalPeerRemoved() if is_removed else RejoinCluster()
        self.cluster_record_id = record.record_id
        self._track_takeover_claims(record, now)
        for peer, leaving in sorted(record.leaving_members.items()):
            if self._takeover_postponed_until.get(peer, now) > now:
                continue
            if (
                leaving.takeover_peer == self.local_peer
                and now - self._own_claim_requested_at.get(peer, float("-inf")) < limits.CLAIM_VALID_S
            ):
                return TakeOverPeerRanges(peer)
            if self._may_claim_leaving_member(record, peer, leaving, now):
                return ClaimPeerRanges(peer, "")
        for peer, node in self.peers_of_deleted_nodes(record, nodes).items():
            if peer not in reachable:
                return ClaimPeerRanges(peer, node)
        return WaitForClusterChange(
            min(
                [
                    now + limits.POLL_RECORD_S,
                    *(
                        since + limits.LEASE_S
                        for _, since in self._takeover_claims_seen.values()
                        if since + limits.LEASE_S > now
                    ),
                ]
            )
        )

    def record_own_takeover_claim(self, peer: str, requested_at: float) -> None:
        """Record this agent's claim on a deleted peer's IP ranges. The lease runs from `requested_at`."""
        self._own_claim_requested_at[peer] = requested_at

    def postpone_takeover(self, peer: str, now: float) -> None:
        """Postpone the takeover of a peer's IP ranges, because the peer is still reachable."""
        self._own_claim_requested_at.pop(peer, None)
        self._takeover_postponed_until[peer] = now + limits.REFUSED_RETRY_S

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
        self._takeover_postponed_until = {
            peer: at for peer, at in self._takeover_postponed_until.items() if peer in record.leaving_members
        }
        self._own_claim_requested_at = {
            peer: at for peer, at in self._own_claim_requested_at.items() if peer in record.leaving_members
        }

    def _may_claim_leaving_member(
        self, record: ClusterMembershipRecord, peer: str, leaving: LeavingMember, now: float
    ) -> bool:
        is_abandoned = now - self._takeover_claims_seen[peer][1] >= limits.LEASE_S
        return (
            leaving.takeover_peer in ("", self.local_peer)
            or leaving.takeover_peer not in record.members
            or is_abandoned
        )
