"""The system test with every kind of Podman container."""

import pytest

from tests.lab.world import LAB
from tests.system.containers.matrix import Event, Runtime, Setup
from tests.system.containers.plan import Scenario
from tests.system.containers.runner import run

TIMEOUT_S = 1200
"""A lab whose cells fail waits for the deadline after each event."""

pytestmark = [
    *LAB,
    pytest.mark.needs("dockerd", "docker", "runc", "haproxy", "conntrack"),
    pytest.mark.timeout(TIMEOUT_S),
]


def test_policy_governs_every_packet_of_a_podman_container() -> None:
    scenario = Scenario(Setup(Runtime.PODMAN, is_exposed=True), (Event.KILL_ROUTER,))
    verdict = run(scenario)
    if verdict.failures:
        pytest.fail(verdict.describe_failures(scenario.replay_command), pytrace=False)
