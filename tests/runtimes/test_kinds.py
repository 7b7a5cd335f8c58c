"""The system test with every kind of Podman container."""

from tests.system.containers.matrix import Event, Runtime, Setup
from tests.system.containers.plan import Scenario
from tests.system.containers.test_kinds import MARKS, assert_passes

pytestmark = MARKS


def test_policy_governs_every_packet_of_a_podman_container() -> None:
    assert_passes(Scenario(Setup(Runtime.PODMAN, is_exposed=True), (Event.KILL_ROUTER,)))
