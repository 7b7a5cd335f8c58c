"""examples/proxy deploys as it is, and `down` undoes it."""

import shutil

import pytest

from tests.programs import PROJECT
from tests.unit.deployer.conftest import NEEDS_HOSTS, World, write

pytestmark = NEEDS_HOSTS


@pytest.fixture(autouse=True)
def _example(world: World) -> None:
    world.add_host("vps", version="4.0.0")
    shutil.copy(PROJECT / "examples/proxy/compose.yaml", world.project)


def test_up_creates_the_network_and_declares_the_proxy_until_down(world: World) -> None:
    write(world.project / ".env", "PROXY_HOST=vps")
    assert "vps: declare the proxy edge/traefik" in world.weave("compose", "up", "--dry-run")
    assert "proxies" not in world.state("vps")
    world.weave("compose", "up")
    assert world.state("vps")["proxies"] == ["edge/traefik"]
    assert "network create --driver=weave --opt=subnet=own -- proxy" in "\n".join(world.take_events())
    assert "vps: no change" in world.weave("compose", "up")
    world.weave("compose", "down")
    assert world.state("vps")["proxies"] == []


def test_a_missing_host_is_named(world: World) -> None:
    assert "PROXY_HOST is missing a value: name the proxy's host" in world.weave("compose", "up", status=1)
