"""A container keeps its Compose project, and gains none, when a rebuild deletes its image."""

from typing import Any

import pytest
from trio.testing import MockClock

from store.memory import MemoryStore
from tests.unit.runtimes.docker.cached import cache_of, send, watching
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.model.containers.labels import COMPOSE_IMAGE, COMPOSE_PROJECT, COMPOSE_SERVICE, Labels
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.images import TABLE, LabelOriginRecord
from weave.runtimes.docker.containers.inventory import DockerInventory

BUILT = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}
LABELS = BUILT | {COMPOSE_IMAGE: "sha256:manifest"}


class Engine:
    def __init__(self, image: Labels | None, name: str = "frontend") -> None:
        self.image = image
        self.entries = [
            {"Id": "c1", "Names": [f"/{name}"], "ImageID": "sha256:index", "State": "running", "Labels": LABELS}
        ]

    async def call(self, *_segments: str, **_options: object) -> object:
        return self.entries

    async def inspect(self, kind: str, *_segments: str, **_options: object) -> object:
        if kind == "containers" and self.entries:
            return {"Id": "c1", "Name": self.entries[0]["Names"][0], "State": {}}
        if self.image is None:
            raise NoSuchObject("index")
        return {"Config": {"Labels": self.image}}


async def start_router(engine: Any, store: MemoryStore, inventory: RuntimeInventory | None = None) -> ContainerCache:
    origins = LabelOriginRecord(engine, cache := cache_of(engine), store)
    await origins.load()
    DockerInventory(cache, inventory or RuntimeInventory(), origins, lambda: True, tuple)
    return cache


async def has_project(engine: Engine, store: MemoryStore) -> bool:
    await start_router(engine, store, inventory := RuntimeInventory())
    [details] = await inventory.list_details()
    return details.has_own_compose_labels


async def change(engine: Engine, store: MemoryStore, entries: list[Any], *, is_missed: bool) -> None:
    """Create or remove the container while the router runs, or before."""
    engine.entries = entries if is_missed else engine.entries
    async with watching(cache := await start_router(engine, store)):
        if not is_missed:
            engine.entries = entries
            await send(cache, "create" if entries else "destroy", "c1")


@pytest.mark.parametrize("is_missed", [False, True])
@pytest.mark.parametrize(("image", "expected"), [(BUILT, True), (LABELS, False)])
async def test_the_result_lasts_as_long_as_the_container(
    image: Labels, expected: bool, is_missed: bool, autojump_clock: MockClock
) -> None:
    engine, store = Engine(image), MemoryStore()
    entries, engine.entries = engine.entries, []
    await change(engine, store, entries, is_missed=is_missed)
    engine.image = None
    assert await has_project(engine, store) is expected
    await change(engine, store, [], is_missed=is_missed)
    assert not await store.read(TABLE)


@pytest.mark.parametrize(("name", "expected"), [("shop-web-1", True), ("blog-web-1", False), ("shop-web-x", False)])
async def test_without_an_image_or_a_result_only_the_name_confirms_the_project(name: str, expected: bool) -> None:
    assert await has_project(Engine(None, name), MemoryStore()) is expected
