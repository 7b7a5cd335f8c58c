"""The labs of the default seed, one test for each lab."""

import pytest

from tests.lab.world import LAB
from tests.system.plan import DEFAULT_SEED, plan, replay_command
from tests.system.runner import run

TIMEOUT_S = 1200
"""A lab whose cells fail waits for the deadline of each."""
SCENARIOS = plan(DEFAULT_SEED)
LONGEST_FIRST = sorted(range(len(SCENARIOS)), key=lambda index: -len(SCENARIOS[index].events))
QUICK_LAB = 3
"""The only lab of `make test`. It takes the least CPU time, and has the sleeve, policy and a second cluster."""

pytestmark = [
    *LAB,
    pytest.mark.matrix,
    pytest.mark.timeout(TIMEOUT_S),
    # weave.lab starts the policy controllers as daemons, and kills them with the lab
    pytest.mark.filterwarnings(r"ignore:subprocess \d+ is still running:ResourceWarning"),
]


def marks_for_rank(rank: int) -> list[pytest.MarkDecorator]:
    group = pytest.mark.xdist_group(f"matrix-{rank}")
    return [group] if LONGEST_FIRST[rank] == QUICK_LAB else [group, pytest.mark.exhaustive]


@pytest.mark.parametrize(
    "index", [pytest.param(index, marks=marks_for_rank(rank)) for rank, index in enumerate(LONGEST_FIRST)]
)
def test_lab(index: int) -> None:
    verdict = run(SCENARIOS[index])
    if verdict.failures:
        pytest.fail(verdict.describe_failures(replay_command(DEFAULT_SEED, f"--lab {index}")), pytrace=False)
    if verdict.known:
        pytest.xfail(f"{verdict.known.total()} of {verdict.cells} cells: {'; '.join(sorted(verdict.known))}")
