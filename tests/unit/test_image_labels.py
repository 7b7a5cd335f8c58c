"""weave finds the namespace labels that come from the image of a Docker or Podman container, and ignores them."""

import json
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from store.memory import MemoryStore
from tests.unit.runtimes.docker.cached import cache_of
from tests.unit.runtimes.podman.fake_podman import DEFAULT_DATABASE, add_process, store_config
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.model.containers.labels import (
    COMPOSE_IMAGE,
    COMPOSE_PROJECT,
    COMPOSE_SERVICE,
    NAMESPACE,
    POD_NAMESPACE,
    Labels,
)
from weave.runtimes.docker.client.engine import NoSuchObject
from weave.runtimes.docker.containers import inventory
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.driver.policy_labels import read_start_labels
from weave.runtimes.podman.inventory import list_podman_containers
from weave.runtimes.podman.labels import ContainerFinder

CONTAINER, IMAGE = "c" * 64, "1" * 64
BUILT = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "web"}
COMPOSE_2 = BUILT | {COMPOSE_IMAGE: f"sha256:{IMAGE}"}
pytestmark = pytest.mark.parametrize(
    ("image", "own", "expected"),
    [
        ({NAMESPACE: "dev"}, {}, (NAMESPACE,)),
        ({NAMESPACE: "dev"}, {NAMESPACE: "prod"}, ()),
        ({NAMESPACE: "dev"}, {NAMESPACE: ""}, ()),
        ({}, {NAMESPACE: "dev"}, ()),
        (None, {NAMESPACE: "dev"}, (NAMESPACE,)),
        (BUILT, {}, (COMPOSE_PROJECT,)),
        (BUILT, {"com.docker.compose.container-number": "1"}, ()),
        (BUILT | {POD_NAMESPACE: "dev"}, COMPOSE_2, (POD_NAMESPACE,)),
        (None, COMPOSE_2, ()),
    ],
)


class Engine:
    """A Docker with one container. An image without a label map has been deleted."""

    def __init__(self, image: Labels | None, own: Labels) -> None:
        self._image = image
        self._labels = {**(image or {}), **own}

    async def call(self, *_segments: str, **_options: object) -> object:
        return [{"Id": CONTAINER, "State": "running", "ImageID": f"sha256:{IMAGE}", "Labels": self._labels}]

    async def inspect(self, *_segments: str) -> object:
        if self._image is None:
            raise NoSuchObject(IMAGE)
        return {"Config": {"Labels": self._image or None}}


async def list_no_rules(_command: str) -> str:
    return ""


async def test_docker(
    image: Labels | None, own: Labels, expected: tuple[str, ...], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inventory, "run_iptables", list_no_rules)
    engine: Any = Engine(image, own)
    runtimes, cache = RuntimeInventory(), cache_of(engine)
    origins = LabelOriginRecord(engine, cache, MemoryStore())
    inventory.DockerInventory(cache, runtimes, origins, lambda: True, tuple)
    [container] = await runtimes.list_containers()
    assert container.inherited_namespace_keys == expected
    [listed] = await cache.read()
    started = await read_start_labels(engine, origins, listed, listed.labels)
    assert listed.labels.keys() - started.keys() == set(expected if image is not None else ())


def test_podman(image: Labels | None, own: Labels, expected: tuple[str, ...], tmp_path: Path) -> None:
    root = add_process(tmp_path, 7, "conmon", "-c", CONTAINER)
    (tmp_path / "self/ns/net").touch()
    (root.parent / "ns/net").symlink_to(tmp_path / "self/ns/net")
    store_config(root / DEFAULT_DATABASE, CONTAINER, labels={**(image or {}), **own}, rootfsImageID=IMAGE)
    if image is not None:
        (directory := root / "var/lib/containers/storage/overlay-images" / IMAGE).mkdir(parents=True)
        name = "=" + b64encode(f"sha256:{IMAGE}".encode()).decode()
        (directory / name).write_text(json.dumps({"config": {"Labels": image}}))
    [container] = list_podman_containers(tmp_path)
    assert container.inherited_namespace_keys == expected
    found = ContainerFinder(tmp_path).find([CONTAINER])[CONTAINER]
    assert container.labels.keys() - found.labels.keys() == set(expected if image is not None else ())
