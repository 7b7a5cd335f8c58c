"""Run a `ContainerCache` on a fake Docker engine."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from weave.runtimes.docker.client.daemon import DockerDaemon
from weave.runtimes.docker.client.events import ContainerEvent
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.failures import DockerFailures

SETTLE_S = 1.0


def cache_of(engine: Any) -> ContainerCache:
    """Return a cache that gets no events, and so lists the containers at each read."""
    return ContainerCache(DockerDaemon(engine))


def failures_of(daemon: DockerDaemon, *arguments: Any, projects: Path = Path("/nonexistent")) -> DockerFailures:
    """Return the source of findings for a daemon."""
    return DockerFailures(daemon, ContainerCache(daemon), *arguments, projects=projects)


@asynccontextmanager
async def watching(cache: ContainerCache) -> AsyncIterator[None]:
    """Connect a cache to Docker's events during the block. The test needs `autojump_clock`."""
    async with trio.open_nursery() as nursery:
        await nursery.start(cache.run)
        cache.handle_connected()
        await trio.sleep(SETTLE_S)
        yield
        nursery.cancel_scope.cancel()


async def send(cache: ContainerCache, action: str, container: str) -> None:
    """Deliver an event, and wait for its effects."""
    cache.handle_event(ContainerEvent(action, container))
    await trio.sleep(SETTLE_S)
