"""The cluster record, which lists the IPAM seed, each peer's node, and the peers that are leaving. No I/O.

The record is stored in a ConfigMap, and every change is a compare-and-swap. If two agents change the record
concurrently, one of them gets a conflict and reads the record again.

    admit    adds a peer as a member
    claim    marks the peer of a deleted node as leaving
    finish   replaces the peer with a tombstone, after the takeover of its IP ranges

The record can be lost, or restored from an older backup. So the absence of a peer proves nothing. A tombstone does,
because it is written only after the IPAM ring has recorded the takeover.

`finalize_ipam_seed` runs once and fixes the IPAM seed: the peers that share the initial allocation. Every router
derives the same allocation from those peers, so there is only one ring, in whatever order nodes join or fail.
"""

import json
from collections.abc import Mapping, Set
from dataclasses import dataclass, replace

from weave.errors import RemoteError
from weave.kube import limits
from weave.schema import Key, Record, integer, list_of, map_of, sort_map, text

FORMAT = 1
MAX_RECORD_CHARS = 900_000
"""The size limit of the cluster record; a ConfigMap is limited to 1 MiB."""
MAX_PEERS = 10_000
MAX_NAME = 253
UNKNOWN_NODE = "-"
"""The node of a leaving peer that only the ring knows. No Node can have this name."""
MAX_TOMBSTONES = 1024
"""Older tombstones are dropped. A peer that returns without a tombstone learns of the takeover from the ring."""


@dataclass(frozen=True, slots=True)
class ClusterMember:
    """A peer that can allocate addresses."""

    node: str
    start_count: int
    """Incremented at every start, which invalidates a claim based on an earlier deletion of the node."""


@dataclass(frozen=True, slots=True)
class LeavingMember:
    """A former member of the cluster, whose IP ranges another peer takes over."""

    node: str
    takeover_peer: str
    """The peer that takes over the addresses; empty if none has claimed them yet."""
    claim_term: int
    """Incremented at every claim, so that other agents can detect a stalled claim."""


@dataclass(frozen=True, slots=True)
class ClusterMembershipRecord:
    """The cluster record: the membership state that all agents share in a ConfigMap."""

    record_id: str
    """A random id, which changes if the nodes recreate a lost record. Only weave 4.0.0 compares it."""
    ipam_range: str
    ipam_seed_peers: tuple[str, ...]
    """The peers of the initial allocation; empty until it is sealed."""
    members: Mapping[str, ClusterMember]
    leaving_members: Mapping[str, LeavingMember]
    tombstones: tuple[str, ...] = ()
    """The peers whose IP ranges were taken over, oldest first."""


def create_record(record_id: str, range_: str, seed: tuple[str, ...] = ()) -> ClusterMembershipRecord:
    """Create a cluster record without members. To restore a lost record, pass the existing IPAM ring's seed."""
    return ClusterMembershipRecord(record_id, range_, seed, {}, {})


def add_member(record: ClusterMembershipRecord, peer: str, node: str) -> ClusterMembershipRecord:
    """Return the membership record with a peer as a member. An earlier peer of the same node is marked as leaving."""
    before = record.members.get(peer)
    replaced = {other: member for other, member in record.members.items() if member.node == node and other != peer}
    members = {other: member for other, member in record.members.items() if other not in replaced}
    members[peer] = ClusterMember(node, 1 if before is None else before.start_count + 1)
    leaving = _without(record.leaving_members, peer) | {other: LeavingMember(node, "", 0) for other in replaced}
    return replace(record, members=members, leaving_members=leaving)


def finalize_ipam_seed(record: ClusterMembershipRecord, nodes: Set[str]) -> ClusterMembershipRecord:
    """Return the membership record with its IPAM seed set permanently to the members whose nodes still exist."""
    assert not record.ipam_seed_peers, "the initial allocation is already sealed"
    present = sorted(peer for peer, member in record.members.items() if member.node in nodes)
    return replace(record, ipam_seed_peers=tuple(present[: limits.MAX_SEED]))


def claim_member_takeover(record: ClusterMembershipRecord, peer: str, claimant: str) -> ClusterMembershipRecord:
    """Return the membership record with `peer` marked as leaving, and `claimant` as the peer that takes its IPs."""
    member = record.members.get(peer)
    leaving = record.leaving_members.get(peer)
    known = member or leaving
    node = UNKNOWN_NODE if known is None else known.node
    term = 1 if leaving is None else leaving.claim_term + 1
    return replace(
        record,
        members=_without(record.members, peer),
        leaving_members={**record.leaving_members, peer: LeavingMember(node, claimant, term)},
    )


def finish_takeover(record: ClusterMembershipRecord, peer: str) -> ClusterMembershipRecord:
    """Return the membership record with a tombstone in the place of a peer whose addresses were taken over."""
    tombstones = (*(other for other in record.tombstones if other != peer), peer)
    return replace(
        record,
        members=_without(record.members, peer),
        leaving_members=_without(record.leaving_members, peer),
        tombstones=tombstones[-MAX_TOMBSTONES:],
    )


def _without[T](by_peer: Mapping[str, T], peer: str) -> dict[str, T]:
    return {other: value for other, value in by_peer.items() if other != peer}


# --- as text ---------------------------------------------------------------------------------------------------------


_NAME = text(MAX_NAME).require(len, "a name")
_COUNT = integer(0, (1 << 53) - 1)
_MEMBER = Record(ClusterMember, node=Key("node", _NAME), start_count=Key("starts", _COUNT))
_LEAVING = Record(
    LeavingMember, node=Key("node", _NAME), takeover_peer=Key("by", text(MAX_NAME)), claim_term=Key("term", _COUNT)
)
_RECORD = Record(
    ClusterMembershipRecord,
    record_id=Key("birth", _NAME),
    ipam_range=Key("range", _NAME),
    ipam_seed_peers=Key("seed", list_of(_NAME, limits.MAX_SEED)),
    members=Key("members", map_of(_MEMBER, keys=_NAME, max_len=MAX_PEERS).convert(dict, sort_map)),
    leaving_members=Key("leaving", map_of(_LEAVING, keys=_NAME, max_len=MAX_PEERS).convert(dict, sort_map)),
    tombstones=Key("removed", list_of(_NAME, MAX_TOMBSTONES), omits_default=True),
)


def encode_record(record: ClusterMembershipRecord) -> str:
    """Return the cluster's membership record as canonical JSON."""
    return json.dumps({"format": FORMAT, **_RECORD.to_map(record)}, separators=(",", ":"))


def decode_record(content: str) -> ClusterMembershipRecord:
    """Parse the cluster's membership record from JSON; raise `RemoteError` if it is invalid."""
    if len(content) > MAX_RECORD_CHARS:
        raise RemoteError(f"the cluster record is longer than {MAX_RECORD_CHARS} characters")
    try:
        document = json.loads(content)
    except (ValueError, RecursionError) as exc:
        raise RemoteError("the cluster record is not JSON") from exc
    if not isinstance(document, dict) or document.get("format") != FORMAT:
        raise RemoteError(
            f"the cluster record does not have format {FORMAT}; run the same version of weave on all nodes"
        )
    try:
        return _RECORD.from_map(document)
    except RemoteError as exc:
        raise RemoteError(f"the cluster record is invalid: {exc}") from exc
