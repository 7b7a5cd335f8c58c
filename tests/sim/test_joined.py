"""Joined clusters with partitions. The scenario must also find each planted mistake, or it proves nothing."""

import pytest

from tests.sim.joined import joined_clusters
from tests.sim.world import InvariantBroken, World
from weave.features.clusters.state import ClusterState

pytestmark = pytest.mark.slow
PEERS = 9


@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.exhaustive)])
def test_joined_clusters_give_no_address_twice(seed: int) -> None:
    summary = joined_clusters(World(seed), PEERS)
    assert all(summary.values()), summary


@pytest.mark.parametrize(
    ("method", "error"), [("check_local_mesh_peer", "own mesh|pending"), ("_find_conflict", "is held by")]
)
def test_a_router_that_refuses_no_cluster_is_found(monkeypatch: pytest.MonkeyPatch, method: str, error: str) -> None:
    monkeypatch.setattr(ClusterState, method, lambda *_: None)
    with pytest.raises(InvariantBroken, match=error):
        joined_clusters(World(1), PEERS)
