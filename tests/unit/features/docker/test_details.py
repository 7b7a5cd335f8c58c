"""The exposed ports of Docker's containers."""

from types import SimpleNamespace
from typing import Any

import pytest

from weave.features.docker.details import DockerContainerReader
from weave.features.docker.engine import NoSuchObject


class Engine:
    """Lists one container without ports, as Docker does for a container that has only weave interfaces."""

    def __init__(self, exposed: list[str] | None) -> None:
        self._exposed = exposed
        self.inspections = 0

    async def call(self, *_segments: str) -> list[dict[str, Any]]:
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
    engine = Engine(exposed)
    reader = DockerContainerReader(engine, SimpleNamespace(is_connected=True))  # type: ignore[arg-type]
    for _ in range(2):
        assert [details.exposed_ports for details in await reader.describe_containers()] == [ports]
    assert engine.inspections == (2 if exposed is None else 1)
