"""Decide which host gossips its policy set, what a list confirms, and when a new replica is complete. No I/O.

Each host advertises a summary of its replica. The gossip channel is empty while all summaries are equal.
"""

from collections.abc import Iterable, Mapping, Set
from dataclasses import dataclass, replace

from weave.features.policy.policy_set.gossip import Confirmations, ReplicaSummary
from weave.model.names import PeerName

Summaries = Mapping[PeerName, ReplicaSummary | None]
"""The summaries of the other reachable hosts; None for a host without a replica."""


def should_publish(local_peer: PeerName, local: ReplicaSummary, peers: Summaries, publishers: Set[PeerName]) -> bool:
    """Return whether this host gossips its set. `publishers` are the reachable hosts that gossip the same set.

    A set is gossiped while a host lacks it, by the lowest peer name among the hosts that have it. A host that sees a
    higher version waits for that set, and gossips the join.
    """
    replicas = {peer: summary for peer, summary in peers.items() if summary is not None}
    if not any(summary.digest != local.digest and summary.version <= local.version for summary in replicas.values()):
        return False
    candidates = publishers or {local_peer, *(peer for peer in replicas if replicas[peer].digest == local.digest)}
    return local_peer == min(candidates)


def can_be_listed(summary: ReplicaSummary) -> bool:
    """Return whether a list of confirmations may supersede this summary, or stand for it.

    Version 0 is excluded, because a joining host would conclude that the network has never had a policy.
    """
    return summary.version > 0 and summary.is_complete and not summary.is_wiped


def apply_confirmations(summary: ReplicaSummary, lists: Iterable[Confirmations]) -> ReplicaSummary:
    """Return a host's summary after its newest listed confirmation."""
    for listed in lists:
        if summary.summary_id in listed.ids and listed.version > summary.version:
            summary = replace(summary, version=listed.version, digest=listed.digest, is_enforced=True)
    return summary


def has_nothing_to_adopt(local_digest: bytes, peers: Summaries) -> bool:
    """Return whether the network that this host joins has the same set, or has never had a policy."""
    replicas = [summary for summary in peers.values() if summary is not None]
    if any(summary.digest == local_digest for summary in replicas):
        return True
    return any(summary.is_complete for summary in replicas) and not any(summary.version for summary in replicas)


@dataclass(frozen=True, slots=True)
class JoinState:
    """What a host with an incomplete replica knows about its network."""

    local_peer: PeerName
    peers: Summaries
    ring_owners: Set[PeerName]
    """The hosts that own address space; empty until the network has divided its range."""
    has_lost_state: bool
    is_gossip_synced: bool
    creates_ring_alone: bool
    """This host is the first of its network, although it may dial the hosts of another cluster."""


def knows_latest_version(join: JoinState) -> bool:
    """Return whether no unreachable host can have a set that the reachable hosts' summaries do not show.

    In a new network, all replicas are incomplete. Its hosts recognise that by the address space, which they own.
    """
    if any(summary is None or summary.is_complete for summary in join.peers.values()):
        return True
    if join.has_lost_state:
        return bool(join.ring_owners) and join.ring_owners <= {join.local_peer, *join.peers}
    if join.ring_owners:
        return join.local_peer in join.ring_owners or join.ring_owners <= join.peers.keys()
    return (bool(join.peers) or join.creates_ring_alone) and join.is_gossip_synced
