"""Neither a join nor another host's edit takes a policy away from a container."""

from pathlib import Path

import pytest

from store import MemoryStore
from tests.unit.codes.assertions import assert_replayed
from tests.unit.features.policy.policy_set.replicas import make_replica, receive
from tests.unit.mesh.loopback import make_service
from weave.api.diagnosis.severity import WARNING
from weave.api.policy_set import ReplacementDecision
from weave.features.policy.policy_rollback.core import build_set_records, plan_set_rollback
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.gossip import ReplicaSummary
from weave.features.policy.policy_set.local_policies import LocalPolicies, ReplacedPolicy
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change, merge
from weave.features.policy.policy_set.storage import Replica, ReplicaStorage
from weave.features.policy.policy_set.sync import has_nothing_to_adopt
from weave.mesh.effects import NetworkJoined

DB, ALL = "NetworkPolicy default/db", "NetworkPolicy default/all"
H2, H3 = Author(2, "h2"), Author(3, "h3")
NETWORK = apply_change(PolicySet(), {DB: "network"}, H2, 0)


async def test_a_host_that_joins_changes_nothing_in_the_network(tmp_path: Path) -> None:
    replica = make_replica(tmp_path, make_service("h1"))
    for text in ("first", "own"):  # more changes than the network has
        await replica.change({DB: text, ALL: "open"})
    replica.handle_mesh_event(NetworkJoined(frozenset()))
    await receive(replica, NETWORK)
    assert merge(NETWORK, replica.policies).edits == NETWORK.edits
    assert replica.local == LocalPolicies({DB: "own", ALL: "open"})
    assert_replayed("policy-kept-locally", WARNING, replica.component.warnings())


@pytest.mark.parametrize(("start", "text"), [(NETWORK, "edited"), (PolicySet(), "network")], ids=["member", "equal"])
async def test_a_member_and_a_host_with_equal_policies_keep_nothing(
    tmp_path: Path, start: PolicySet, text: str
) -> None:
    replica = make_replica(tmp_path, make_service("h1"))
    await receive(replica, apply_change(start, {DB: text}, H3, 0))
    replica.handle_mesh_event(NetworkJoined(frozenset()))
    await receive(replica, NETWORK)
    assert (replica.manifests(), replica.local) == ({DB: text}, LocalPolicies())


@pytest.mark.parametrize(
    ("summary", "expected"),
    [((0, b"", True), True), ((0, b"", False), False), ((1, b"other", True), False), ((1, b"own", True), True)],
)
def test_a_join_waits_only_for_another_set(summary: tuple[int, bytes, bool], expected: bool) -> None:
    assert has_nothing_to_adopt(b"own", {"h2": ReplicaSummary(*summary), "old": None}) is expected


@pytest.fixture
async def replica(tmp_path: Path) -> PolicySetController:
    """Return a host that has kept its policy, which h2 has replaced."""
    made = make_replica(tmp_path, make_service("h1"))
    await made.change({DB: "postgres"})
    await receive(made, apply_change(made.policies, {DB: "redis"}, H2, 0))
    assert made.local.replaced == (ReplacedPolicy(DB, True, "postgres"),)
    made.resolve_replaced(ReplacementDecision(kept=frozenset({0})))
    return made


@pytest.mark.parametrize(
    ("author", "text", "is_kept"), [(H2, "postgres", False), (H3, "postgres", True), (H2, "x", True), (H2, None, True)]
)
async def test_only_a_rollback_removes_a_local_policy_remotely(
    replica: PolicySetController, author: Author, text: str | None, is_kept: bool
) -> None:
    await receive(replica, apply_change(replica.policies, {DB: text}, author, 0))
    assert replica.local == LocalPolicies({DB: "postgres"} if is_kept else {})


@pytest.mark.parametrize("change", [{DB: "new", f"local:{DB}": None}, {f"local:{DB}": None}, {DB: None, ALL: "new"}])
async def test_a_rollback_restores_removed_policies(
    replica: PolicySetController, change: dict[str, str | None]
) -> None:
    before = replica.manifests()
    await replica.change(change)
    assert (replica.policies.version, {name: replica.manifests().get(name) for name in change}) == (3, change)
    await replica.change(plan_set_rollback(build_set_records(before, change), replica.manifests())[0])
    assert replica.manifests() == before


@pytest.mark.parametrize("is_state_lost", [False, True])
async def test_local_policies_outlast_a_restart(tmp_path: Path, is_state_lost: bool) -> None:
    saved = Replica(NETWORK, True, LocalPolicies({DB: "own"}, (ReplacedPolicy(ALL, True, "old"),), is_joining=True))
    await ReplicaStorage(store := MemoryStore(), tmp_path / "sock", is_outdated=False).save(saved)
    storage = ReplicaStorage(MemoryStore() if is_state_lost else store, tmp_path / "sock", is_outdated=is_state_lost)
    assert await storage.load() == saved
