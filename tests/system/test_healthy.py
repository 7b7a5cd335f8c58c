"""`weave check` finds nothing in a healthy network, from its first second on.

The matrix runs `weave check` in most kinds of network; these are the kinds that it lacks. `python -m
tests.system.healthy` checks all kinds, and checks again after ten minutes.
"""

import pytest

from tests.lab.world import LAB
from tests.system.healthy import false_alarms, healthy

pytestmark = [*LAB, pytest.mark.exhaustive]


@pytest.mark.parametrize("kind", ["password", "ipv6", "rmpeer"])
def test_a_healthy_network_is_ok_at_once(kind: str) -> None:
    with healthy(kind) as net:
        assert false_alarms(net, "h1") == []
