"""One seed of each presence scenario; more by command: `python -m tests.sim --scenario presence --seeds 100`."""

import pytest

from tests.sim.presence import PRESENCE_SCENARIOS
from tests.sim.world import InvariantBroken, World
from weave.controllers.presence import limits
from weave.mesh.core import MeshCore
from weave.mesh.status import MeshStatus

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("scenario", PRESENCE_SCENARIOS)
@pytest.mark.parametrize("seed", [1, pytest.param(2, marks=pytest.mark.exhaustive)])
def test_scenario(scenario: str, seed: int) -> None:
    PRESENCE_SCENARIOS[scenario](World(seed), 4)


def test_a_verdict_without_probes_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "FIRST_PROBES", 0)
    with pytest.raises(InvariantBroken, match="has hidden the working hosts"):
        PRESENCE_SCENARIOS["presence-hub"](World(1), 4)


def test_a_served_container_of_the_previous_boot_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MeshCore, "schedule_stale_entry_sweep", lambda *_: None)
    monkeypatch.setattr(MeshStatus, "has_entries_before", lambda *_: False)
    with pytest.raises(InvariantBroken, match="serves the container of boot"):
        PRESENCE_SCENARIOS["presence-lan"](World(1), 4)
