"""Docker's containers in the runtime inventory."""

from typing import Any

import pytest

from store.memory import MemoryStore
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.features.runtimes.docker.engine import NoSuchObject
from weave.features.runtimes.docker.events import HEALTH_STATUS, ContainerEvent
from weave.features.runtimes.docker.images import LabelOriginRecord
from weave.features.runtimes.docker.inventory import DockerInventory


class Engine:
    """Lists one container without ports, as Docker does for a container that has only weave interfaces."""

    def __init__(self, exposed: list[str] | None) -> None:
        self._exposed = exposed
        self.inspections = 0

    async def call(self, *_segments: str, **_options: object) -> list[dict[str, Any]]:
        return [{"Id": "c1", "Names": ["/web"], "ImageID": "i1", "Created": 1, "Ports": []}]

    async def inspect(self, *_segments: str) -> dict[str, Any]:
        self.inspections += 1
        if self._exposed is None:
            raise NoSuchObject("c1")
        return {"Config": {"ExposedPorts": {port: {} for port in self._exposed}}}


@pytest.mark.parametrize(
    ("exposed", "ports"),
    [(["80/tcp", "443"], {80, 443}), (["8000-8010/tcp"], {8000}), (["http", "0", "99999"], set()), (None, set())],
)
async def test_ports_that_the_list_omits_are_inspected_once(exposed: list[str] | None, ports: set[int]) -> None:
    engine: Any = Engine(exposed)
    inventory = RuntimeInventory()
    DockerInventory(engine, inventory, LabelOriginRecord(engine, MemoryStore()), lambda: True, tuple)
    for _ in range(2):
        assert [details.exposed_ports for details in await inventory.list_details()] == [ports]
    assert engine.inspections == (2 if exposed is None else 1)


async def test_a_stopped_docker_has_no_containers() -> None:
    engine: Any = Engine([])
    inventory = RuntimeInventory()
    DockerInventory(engine, inventory, LabelOriginRecord(engine, MemoryStore()), lambda: False, tuple)
    assert not await inventory.list_containers(includes_stopped=True)
    assert not await inventory.list_details()


@pytest.mark.parametrize(
    ("action", "container", "unhealthy"), [(HEALTH_STATUS, "c1", "c1"), ("start", "c0", "c1"), ("start", "c2", "c0")]
)
async def test_a_change_of_health_replaces_only_dockers_containers(action: str, container: str, unhealthy: str) -> None:
    engine: Any = Engine([])
    inventory = RuntimeInventory()
    inventory.set_unhealthy_containers("docker", frozenset({"c0"}))
    inventory.set_unhealthy_containers("podman", frozenset({"p1"}))
    await DockerInventory(
        engine, inventory, LabelOriginRecord(engine, MemoryStore()), lambda: True, tuple
    ).handle_event(ContainerEvent(action, container))
    assert inventory.unhealthy_containers == {unhealthy, "p1"}
