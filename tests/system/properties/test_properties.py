"""One seed of each property. `python -m tests.system.properties` runs more seeds."""

import pytest

from tests.lab.world import LAB
from tests.system.properties import independence, restart

TIMEOUT_S = 900
RESTART_SEED, HISTORY_SEED = 6, 1

pytestmark = [*LAB, pytest.mark.needs("haproxy", "conntrack"), pytest.mark.timeout(TIMEOUT_S)]


@pytest.mark.xdist_group("restart-equivalence")
def test_a_disruption_opens_nothing_and_splits_nothing() -> None:
    restart.check(restart.plan(RESTART_SEED))


@pytest.mark.exhaustive
@pytest.mark.xdist_group("history-independence")
def test_the_kernel_state_does_not_depend_on_the_history() -> None:
    independence.check(independence.plan(HISTORY_SEED))
