"""Every decoder that faces a network or a file survives its seeds, every input that once broke it, and mutations."""

import pytest

from tests.fuzz.runner import load, run_all, target_names
from tests.schedule import sample

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("name", sample(target_names(), every=5))
def test_target_survives_hostile_input(name: str) -> None:
    run_all(load(name))
