"""Docker's containers in the runtime inventory."""

from typing import Any

import pytest
from trio.testing import MockClock

from store.memory import MemoryStore
from tests.unit.runtimes.docker.cached import cache_of, send, watching
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.model.containers.runtime_containers import Unready
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.containers.inventory import DockerInventory


class Engine:
    """Lists one container without ports, as Docker does for a container that has only weave interfaces."""

    def __init__(self, exposed: list[str] | None) -> None:
        self._exposed = exposed
        self.entry = {"Id": "c1", "Names": ["/web"], "State": "running", "Ports": []}
        self.inspections = 0

    async def call(self, *_segments: str, **_options: object) -> list[dict[str, Any]]:
        return [self.entry]

    async def inspect(self, *_segments: str, **_options: object) -> dict[str, Any]:
        self.inspections += 1
        if self._exposed is None:
            raise NoSuchObject("c1")
        return {"Id": "c1", "Name": "/web", "State": {}, "Config": {"ExposedPorts": dict.fromkeys(self._exposed)}}


def build(engine: Any, *, is_connected: bool = True) -> tuple[RuntimeInventory, ContainerCache]:
    inventory, cache = RuntimeInventory(), cache_of(engine)
    DockerInventory(cache, inventory, LabelOriginRecord(engine, cache, MemoryStore()), lambda: is_connected, tuple)
    return inventory, cache


@pytest.mark.parametrize(
    ("exposed", "ports"),
    [(["80/tcp", "443"], {80, 443}), (["8000-8010/tcp"], {8000}), (["http", "0", "99999"], set()), (None, set())],
)
async def test_ports_that_the_list_omits_are_inspected_once(exposed: list[str] | None, ports: set[int]) -> None:
    inventory, _ = build(engine := Engine(exposed))
    for _ in range(2):
        assert [details.exposed_ports for details in await inventory.list_details()] == [ports]
    assert engine.inspections == (2 if exposed is None else 1)


async def test_a_stopped_docker_has_no_containers() -> None:
    inventory, _ = build(Engine([]), is_connected=False)
    assert not await inventory.list_containers(includes_stopped=True)
    assert not await inventory.list_details()


@pytest.mark.parametrize(
    ("action", "state", "status", "reason"),
    [
        ("health_status", "running", "Up 2 minutes (unhealthy)", Unready.UNHEALTHY),
        ("pause", "paused", "Up 2 minutes (Paused)", Unready.PAUSED),
    ],
)
async def test_a_container_is_unready_while_docker_says_so(
    action: str, state: str, status: str, reason: Unready, autojump_clock: MockClock
) -> None:
    inventory, cache = build(engine := Engine([]))
    inventory.set_unready_containers("podman", {"p1": Unready.UNHEALTHY})
    async with watching(cache):
        engine.entry |= {"State": state, "Status": status}
        await send(cache, action, "c1")
        assert inventory.unready_containers == {"c1": reason, "p1": Unready.UNHEALTHY}
        engine.entry |= {"State": "running", "Status": "Up 1 second"}
        await send(cache, "start", "c1")
        assert inventory.unready_containers == {"p1": Unready.UNHEALTHY}
