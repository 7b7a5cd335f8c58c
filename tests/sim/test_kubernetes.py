"""Random histories of a Kubernetes cluster keep the invariants of `tests.sim.kubernetes`."""

from dataclasses import replace

import pytest

from tests.sim.kubernetes import Simulation
from tests.sim.world import InvariantBroken
from weave.ipam.status import IpamStatus
from weave.kube.node.record import join
from weave.kube.node.record.reclaim import IpRangeReclaimer

pytestmark = pytest.mark.slow
decide_join_step = join.decide_join_step


def run_seeds(seeds):
    for seed in seeds:
        Simulation(seed).run()


@pytest.mark.parametrize("seed", range(10))
def test_nodes_keep_their_pods(seed):
    Simulation(seed).run()


@pytest.mark.parametrize("first_seed", range(10, 200, 10))
def test_further_seeds(first_seed):
    run_seeds(range(first_seed, first_seed + 10))


def reset_when_absent(inputs):
    record = inputs.membership_record
    if inputs.saved_membership.ipam_seed_peers and inputs.local_peer not in record.members:
        return join.ResetRouterState("absent")
    return decide_join_step(inputs)


def accept_copies(inputs):
    return decide_join_step(replace(inputs, saved_membership=replace(inputs.saved_membership, node=inputs.node)))


@pytest.mark.parametrize(
    ("owner", "name", "mistake", "error"),
    [
        pytest.param(join, "decide_join_step", reset_when_absent, "is wiped", id="absence is removal"),
        pytest.param(join, "decide_join_step", accept_copies, "runs with the identity", id="clones join"),
        pytest.param(IpRangeReclaimer, "_find_orphans", lambda *_: [], "still own space|no pod", id="orphans stay"),
        pytest.param(IpRangeReclaimer, "_unconnected_nodes", lambda *_: [], "is held by", id="takeover in a partition"),
        pytest.param(IpamStatus, "needs_sync_reply", False, "is held by", id="the stored ring is trusted"),
    ],
)
def test_a_planted_mistake_is_found(owner, name, mistake, error, monkeypatch):
    monkeypatch.setattr(owner, name, mistake)
    with pytest.raises(InvariantBroken, match=error):
        run_seeds(range(20))
