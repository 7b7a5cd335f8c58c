"""`weave compose up` refuses a restriction that would not hold, and creates no container."""

import pytest

from tests.unit.deployer.conftest import NEEDS_HOSTS, PASSWORD, World, write

pytestmark = NEEDS_HOSTS
DB = "image: db, labels: {weave.allow: web}"


@pytest.mark.parametrize(
    ("service", "network", "reason"),
    [
        (f"{DB}, network_mode: host", "{}", "cannot enforce with network_mode: host"),
        (DB, "{driver: bridge}", "with only bridge networks"),
        (DB, "{driver: macvlan}", "in the macvlan network"),
        ("image: db, cap_add: [NET_ADMIN]", "{}", "can set rules for eth0"),
    ],
)
def test_a_restriction_outside_weave_is_refused(world: World, service: str, network: str, reason: str) -> None:
    world.add_host("vps", version="4.0.0")
    lines = ["name: shop", "x-weave: {hosts: {vps: [db]}}", f"services: {{db: {{{service}}}}}"]
    write(world.project / "compose.yaml", "\n".join([*lines, f"networks: {{default: {network}}}"]))
    assert reason in world.weave("compose", "up", stdin=PASSWORD, status=1)
    assert world.state("vps")["containers"] == []
