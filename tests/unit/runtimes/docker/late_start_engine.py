"""A fake Docker engine with containers that have failed to start."""

import os
from typing import Any

from weave.errors import EnvironmentFailure


class Engine:
    """Docker with one container that does not run."""

    def __init__(self, policy: str, error: str, network: str) -> None:
        self.container = {
            "Id": "c1",
            "Name": "/web",
            "HostConfig": {"RestartPolicy": {"Name": policy}},
            "State": {"Error": error},
            "NetworkSettings": {"Networks": {network: {}}},
        }
        self.state = "exited"
        self.started = 0
        self.daemon_pid = os.getpid()
        self.data_root = "/nonexistent"

    async def inspect(self, *_segments: str, **_options: object) -> dict[str, Any]:
        return self.container

    async def call(self, method: str, *segments: str, **_options: object) -> object:
        if segments == ("networks",):
            return [{"Id": "n1", "Name": "mesh", "Driver": "weave"}]
        if segments == ("info",):
            return {"DockerRootDir": self.data_root}
        if method == "POST":
            assert segments == ("containers", "c1", "start")
            self.started += 1
            raise EnvironmentFailure("a refusal is logged")
        return [{**self.container, "State": self.state}]
