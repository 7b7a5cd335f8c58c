"""A container keeps its Compose project, and gains none, when a rebuild deletes its image."""

from typing import Any

import pytest

from store.memory import MemoryStore
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.features.runtimes.docker.engine import NoSuchObject
from weave.features.runtimes.docker.events import ContainerEvent
from weave.features.runtimes.docker.images import TABLE, LabelOriginRecord
from weave.features.runtimes.docker.inventory import DockerInventory
from weave.model.labels import COMPOSE_IMAGE, COMPOSE_PROJECT, COMPOSE_SERVICE, Labels

BUILT = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}
LABELS = BUILT | {COMPOSE_IMAGE: "sha256:manifest"}


class Engine:
    def __init__(self, image: Labels | None, name: str = "frontend") -> None:
        self.image = image
        self.entries = [{"Id": "c1", "Names": [f"/{name}"], "ImageID": "sha256:index", "Created": 1, "Labels": LABELS}]

    async def call(self, *_segments: str, **_options: object) -> object:
        return self.entries

    async def inspect(self, *_segments: str) -> object:
        if self.image is None:
            raise NoSuchObject("index")
        return {"Config": {"Labels": self.image}}


async def start_router(engine: Any, store: MemoryStore, inventory: RuntimeInventory | None = None) -> DockerInventory:
    origins = LabelOriginRecord(engine, store)
    await origins.load()
    return DockerInventory(engine, inventory or RuntimeInventory(), origins, lambda: True, tuple)


async def has_project(engine: Engine, store: MemoryStore) -> bool:
    await start_router(engine, store, inventory := RuntimeInventory())
    [details] = await inventory.list_details()
    return details.has_own_compose_labels


async def notify(docker: DockerInventory, action: str, *, is_missed: bool) -> None:
    await (docker.resync_label_origins() if is_missed else docker.track_label_origin(ContainerEvent(action, "c1")))


@pytest.mark.parametrize("is_missed", [False, True])
@pytest.mark.parametrize(("image", "expected"), [(BUILT, True), (LABELS, False)])
async def test_the_result_lasts_as_long_as_the_container(image: Labels, expected: bool, is_missed: bool) -> None:
    engine, store = Engine(image), MemoryStore()
    await notify(await start_router(engine, store), "create", is_missed=is_missed)
    engine.image = None
    assert await has_project(engine, store) is expected
    engine.entries = []
    await notify(await start_router(engine, store), "destroy", is_missed=is_missed)
    assert not await store.read(TABLE)


@pytest.mark.parametrize(("name", "expected"), [("shop-web-1", True), ("blog-web-1", False), ("shop-web-x", False)])
async def test_without_an_image_or_a_result_only_the_name_confirms_the_project(name: str, expected: bool) -> None:
    assert await has_project(Engine(None, name), MemoryStore()) is expected
