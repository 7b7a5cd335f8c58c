"""A few seeds of the membership scenarios. The same scenarios must find each planted mistake."""

import pytest

from tests.sim.members import MEMBER_SCENARIOS
from tests.sim.world import InvariantBroken, World
from weave.controllers.address_space import IpamAddressSpace
from weave.ipam.core import IpamCore
from weave.mesh.members import admission
from weave.mesh.members.network_identity import Verdict
from weave.mesh.members.removal import RemovalList

pytestmark = pytest.mark.slow

PEERS = 3


@pytest.mark.parametrize("scenario", MEMBER_SCENARIOS)
@pytest.mark.parametrize("seeds", [range(1, 3), pytest.param(range(3, 21), marks=pytest.mark.exhaustive)], ids=str)
def test_networks_stay_whole_and_separate(scenario: str, seeds: range) -> None:
    for seed in seeds:
        MEMBER_SCENARIOS[scenario](World(seed), PEERS)


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("owner", "function", "result", "scenario"),
    [
        (IpamCore, "switch_ring", [], "rebuild"),
        (IpamAddressSpace, "owners", set(), "long-isolation"),
        (admission, "decide", Verdict.ADMIT, "reused-address"),
        (RemovalList, "features", {}, "removal"),
    ],
)
def test_a_planted_mistake_is_found(
    monkeypatch: pytest.MonkeyPatch, owner: object, function: str, result: object, scenario: str
) -> None:
    monkeypatch.setattr(owner, function, lambda *_args, **_kwargs: result)
    with pytest.raises(InvariantBroken):
        [MEMBER_SCENARIOS[scenario](World(seed), PEERS) for seed in range(1, 9)]
