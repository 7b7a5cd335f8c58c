"""Nothing is left of containers that came and went, nor of the endpoints of other hosts.

`python -m tests.system.churn` runs more cycles.
"""

import pytest

from tests.lab.world import LAB
from tests.system.churn import churn

pytestmark = [*LAB, pytest.mark.exhaustive]


def test_nothing_is_left_of_containers_that_came_and_went() -> None:
    churn(cycles=40, endpoints=1000)
