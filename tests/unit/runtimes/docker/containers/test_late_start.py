"""Containers that Docker could not start without a router are started when there is one."""

from typing import Any

import pytest
from trio.testing import MockClock

from tests.unit.runtimes.docker.cached import cache_of
from tests.unit.runtimes.docker.late_start_engine import Engine
from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.containers.late_start import start_failed_containers
from weave.runtimes.docker.driver.ipam import DEFERRED

NOT_FOUND = 'failed to set up container networking: plugin "weave" not found'


@pytest.mark.parametrize(
    ("policy", "error", "network", "is_started"),
    [
        ("always", NOT_FOUND, "mesh", True),
        ("unless-stopped", 'plugin "weaveworks/net-plugin:latest" not found', "mesh", True),
        ("always", 'Post "http://p/Join": dial unix /run/docker/plugins/weave.sock: connect: refused', "mesh", True),
        ("always", f"IpamDriver.RequestAddress: weave: {DEFERRED}", "mesh", True),
        ("no", NOT_FOUND, "mesh", False),
        ("always", "", "mesh", False),
        ("always", 'plugin "weaver" not found', "mesh", False),
        ("always", NOT_FOUND, "bridge", False),
    ],
)
async def test_only_what_lacked_a_router_is_started(
    policy: str, error: str, network: str, is_started: bool, autojump_clock: MockClock
) -> None:
    engine = Engine(policy, error, network)

    await start_failed_containers(DockerDaemon(engine), cache_of(engine))  # type: ignore[arg-type]
    assert engine.started == is_started


class EngineWithSidecars(Engine):
    """Docker with a deferred container, its sidecar, and a sidecar of that sidecar."""

    def __init__(self, error: str) -> None:
        super().__init__("always", error, "mesh")
        self.parents = {"outer": "inner", "inner": "app", "app": None}
        self.running: list[str] = []

    async def inspect(self, *segments: str, **_options: object) -> dict[str, Any]:
        return {**self.container, "State": {"Error": DEFERRED}} if segments[1] == "app" else self.container

    async def call(self, method: str, *segments: str, **_options: object) -> object:
        if segments == ("networks",):
            return await super().call(method, *segments)
        if method == "GET":
            return [{**self.container, "Id": name, "State": "exited"} for name in self.parents]
        if self.parents[segments[1]] not in (None, *self.running):
            raise EnvironmentFailure("the parent is not running")
        self.running.append(segments[1])
        return None


@pytest.mark.parametrize(
    "error",
    [
        "cannot join network of a non running container: 0a1b",
        "container 0a1b is not running",
        "can't join IPC of container 0a1b: container 0a1b is not running",
        "failed to join PID namespace: container 0a1b is not running",
        "failed to join IPC namespace: container 0a1b is not running",
    ],
)
async def test_sidecars_start_after_their_parents(error: str, autojump_clock: MockClock) -> None:
    engine = EngineWithSidecars(error)
    await start_failed_containers(DockerDaemon(engine), cache_of(engine))  # type: ignore[arg-type]
    assert engine.running == ["app", "inner", "outer"]
