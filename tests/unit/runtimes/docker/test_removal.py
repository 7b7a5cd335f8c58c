"""`weave reset` removes Docker's weave networks, and disconnects containers only with `--force`."""

from types import SimpleNamespace
from typing import Any

import pytest

from tests.unit.runtimes.docker.cached import cache_of
from weave.api.errors import Conflict
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.removal import remove_networks


class FakeEngine:
    """A Docker daemon with the network `mesh`. It records changes, and fails requests with the given methods."""

    def __init__(self, *containers: str, failing: tuple[str, ...] = ()) -> None:
        self.containers = containers
        self.failing = failing
        self.changes: list[tuple[str, str, object]] = []

    async def call(self, method: str, *segments: str, body: object = None, **_options: object) -> object:
        if method in self.failing:
            raise EnvironmentFailure("refused")
        if method != "GET":
            self.changes.append((method, "/".join(segments), body))
            return None
        if segments == ("networks",):
            return [{"Id": "n1", "Name": "mesh"}]
        return [
            {"Id": name, "Names": [f"/{name}"], "NetworkSettings": {"Networks": {"mesh": {}}}}
            for name in self.containers
        ]


async def remove(engine: Any, *, force: bool, known: tuple[str, ...] = ("mesh",)) -> list[str]:
    registry: Any = SimpleNamespace(docker_network_names=lambda: known)
    return await remove_networks(DockerDaemon(engine), cache_of(engine), registry, force=force)


async def test_an_unused_network_is_removed() -> None:
    engine = FakeEngine()
    assert await remove(engine, force=False) == ["removed the Docker network mesh"]
    assert engine.changes == [("DELETE", "networks/n1", None)]


async def test_a_network_in_use_is_kept() -> None:
    engine = FakeEngine("web", "db")
    with pytest.raises(Conflict, match=r"still use these Docker networks: mesh \(db web\)"):
        await remove(engine, force=False)
    assert engine.changes == []


async def test_force_disconnects_the_containers_first() -> None:
    engine = FakeEngine("web")
    assert await remove(engine, force=True) == ["removed the Docker network mesh, and disconnected web"]
    assert engine.changes == [
        ("POST", "networks/mesh/disconnect", {"Container": "web", "Force": True}),
        ("DELETE", "networks/n1", None),
    ]


async def test_a_failed_removal_names_the_network() -> None:
    with pytest.raises(EnvironmentFailure, match="cannot remove the Docker network mesh: refused"):
        await remove(FakeEngine(failing=("DELETE",)), force=True)


async def test_an_unresponsive_docker_blocks_the_reset_only_if_it_has_weave_networks() -> None:
    engine = FakeEngine(failing=("GET",))
    assert await remove(engine, force=False, known=()) == []
    with pytest.raises(Conflict, match="keeps the weave networks mesh; start Docker, or use --force"):
        await remove(engine, force=False)
    [message] = await remove(engine, force=True)
    assert message.endswith("remove them with `docker network rm`")
