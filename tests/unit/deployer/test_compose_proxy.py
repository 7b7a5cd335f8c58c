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


@pytest.mark.parametrize(("owners", "is_ended"), [(["blog/web", "edge/traefik"], True), (["edges/web"], False)])
def test_down_ends_the_services_of_the_project_s_labels(world: World, owners: list[str], is_ended: bool) -> None:
    write(world.project / ".env", "PROXY_HOST=vps")
    world.update("vps", services=[{"Name": "www", "Owners": owners, "Backends": []}, {"Name": "own", "Backends": []}])
    world.weave("compose", "up")
    world.weave("compose", "down", "--dry-run")
    assert not any("service rm" in event for event in world.take_events())
    world.weave("compose", "down")
    assert ("vps: weave service rm --project=edge" in world.take_events()) is is_ended


def test_a_missing_host_is_named(world: World) -> None:
    assert "PROXY_HOST is missing a value: name the proxy's host" in world.weave("compose", "up", status=1)
