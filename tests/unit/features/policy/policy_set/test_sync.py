"""One host gossips a set that another lacks, and a new host never mistakes an unknown set for an empty one."""

from pathlib import Path

import pytest

from store import MemoryStore
from weave.features.policy.policy_set.gossip import ReplicaSummary
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change
from weave.features.policy.policy_set.storage import Replica, ReplicaStorage
from weave.features.policy.policy_set.sync import JoinState, knows_latest_version, should_publish
from weave.model.names import PeerName

LOW, ME, HIGH = map(PeerName, "abc")
OLD, OWN, SIBLING, NEW = (ReplicaSummary(version, bytes(n), True) for n, version in enumerate((1, 2, 2, 3)))
WAITING = ReplicaSummary(0, b"", is_complete=False)


@pytest.mark.parametrize(
    ("peers", "publishers", "expected"),
    [
        ({LOW: OWN, HIGH: OWN}, set(), False),
        ({LOW: OLD, HIGH: OWN}, set(), True),
        ({LOW: OWN, HIGH: OLD}, set(), False),
        ({LOW: OWN, HIGH: OLD}, {ME}, True),
        ({LOW: OLD, HIGH: OWN}, {HIGH}, False),
        ({LOW: SIBLING}, set(), True),
        ({LOW: NEW}, set(), False),
        ({LOW: None}, set(), False),
    ],
)
def test_one_host_publishes_a_set_that_another_lacks(peers: dict, publishers: set, expected: bool) -> None:
    assert should_publish(ME, OWN, peers, publishers) is expected


@pytest.mark.parametrize(
    ("peers", "owners", "has_lost_state", "is_synced", "expected"),
    [
        ({}, set(), False, True, False),
        ({LOW: OWN}, set(), True, False, True),
        ({LOW: None}, {HIGH}, False, False, True),
        ({LOW: WAITING}, set(), False, False, False),
        ({LOW: WAITING}, set(), False, True, True),
        ({LOW: WAITING}, {HIGH}, False, True, False),
        ({}, {ME, HIGH}, False, False, True),
        ({LOW: WAITING}, set(), True, True, False),
        ({LOW: WAITING}, {ME, LOW, HIGH}, True, True, False),
        ({LOW: WAITING}, {ME, LOW}, True, False, True),
    ],
)
def test_a_new_replica_needs_a_complete_peer_or_a_new_network(
    peers: dict, owners: set, has_lost_state: bool, is_synced: bool, expected: bool
) -> None:
    join = JoinState(ME, peers, owners, has_lost_state, is_synced, creates_ring_alone=False)
    assert knows_latest_version(join) is expected


async def test_a_lost_state_file_loses_the_set_only_with_a_reboot(tmp_path: Path) -> None:
    replica, store = Replica(apply_change(PolicySet(), {"a": "x"}, Author(1, "h1"), 0), True), MemoryStore()
    running, rebooted = tmp_path / "weave.sock", tmp_path / "rebooted" / "weave.sock"
    await ReplicaStorage(store, running, is_outdated=False).save(replica)
    assert await ReplicaStorage(store, rebooted, is_outdated=False).load() == replica
    assert await ReplicaStorage(MemoryStore(), running, is_outdated=True).load() == replica
    assert await ReplicaStorage(store, rebooted, is_outdated=True).load() == Replica(replica.policies, False)
