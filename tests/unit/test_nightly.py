"""The rotation of the nightly parts over a week."""

from runpy import run_path

import pytest

from tests.programs import PROJECT

NIGHTLY = run_path(str(PROJECT / "scripts/nightly.py"))
MAX_NIGHT_MINUTES = 8 * 60


def test_every_part_runs_within_a_week() -> None:
    assert {name for day in NIGHTLY["DAYS"] for name in NIGHTLY["parts_of_day"](day)} == set(NIGHTLY["PARTS"])


@pytest.mark.parametrize("day", NIGHTLY["DAYS"])
def test_a_night_takes_at_most_eight_hours(day: str) -> None:
    assert sum(NIGHTLY["PARTS"][name]["minutes"] for name in NIGHTLY["parts_of_day"](day)) <= MAX_NIGHT_MINUTES
