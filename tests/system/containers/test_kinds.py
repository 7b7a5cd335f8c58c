"""Every kind of Docker container. `make test-runtimes` has Podman, and `make test-system` all setups and events."""

import pytest

from tests.lab.world import LAB
from tests.system.containers.matrix import Event, Runtime, Setup
from tests.system.containers.plan import Scenario
from tests.system.containers.runner import run

TIMEOUT_S = 1200
"""A lab whose cells fail waits for the deadline after each event."""
MARKS = [*LAB, pytest.mark.needs("dockerd", "docker", "runc", "haproxy", "conntrack"), pytest.mark.timeout(TIMEOUT_S)]

pytestmark = [*MARKS, pytest.mark.exhaustive]


def assert_passes(scenario: Scenario) -> None:
    verdict = run(scenario)
    if verdict.failures:
        pytest.fail(verdict.describe_failures(scenario.replay_command), pytrace=False)


def test_policy_governs_every_packet_of_a_docker_container() -> None:
    events = (Event.KILL_ROUTER, Event.KILL_NPC, Event.FLUSH, Event.RESTART_RUNTIME, Event.REBOOT)
    assert_passes(Scenario(Setup(Runtime.DOCKER), events))
