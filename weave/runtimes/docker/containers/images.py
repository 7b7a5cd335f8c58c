"""Decide which labels of a Docker container come from its image, once for each container.

With the containerd image store, a rebuild deletes the image of a container that keeps running. So a result that
depends on the image is stored until the container is removed.
"""

import json
from typing import NamedTuple

from store import Store
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.model.containers.image_labels import (
    find_inherited_namespace_keys,
    has_compose_name,
    has_own_compose_labels,
    list_namespace_keys,
)
from weave.model.containers.labels import COMPOSE_IMAGE, Labels, compose_service_of
from weave.runtimes.docker.client.engine import DockerApiClient, JoiningContainer, NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.schema import FLAG, TEXT, list_of, row_of

TABLE = "router.docker.label_origins"


class LabelOrigin(NamedTuple):
    """The result of comparing a container's labels with those of its image."""

    is_from_compose: bool
    inherited_namespace_keys: tuple[str, ...] = ()


_ORIGIN = row_of(LabelOrigin, is_from_compose=FLAG, inherited_namespace_keys=list_of(TEXT))
ORIGINS = StoredTable[str, LabelOrigin](
    TABLE,
    TEXT_KEY,
    lambda origin: json.dumps(origin).encode(),
    lambda row: _ORIGIN.decode(json.loads(row), "a row"),
    InvalidRow.SKIP,
)
"""The image of a skipped row is inspected again."""


class LabelOriginRecord:
    """Inspects a container's image only if needed."""

    def __init__(self, engine: DockerApiClient, cache: ContainerCache, store: Store) -> None:
        self._engine = engine
        self._store = store
        self._origins: dict[str, LabelOrigin] = {}
        cache.on_created.subscribe(self._record)
        cache.on_removed.subscribe(self._forget)
        cache.stored_id_sources.subscribe(self._origins.keys)

    async def load(self) -> None:
        """Read the results of earlier router processes."""
        self._origins |= await ORIGINS.read(self._store)

    async def _record(self, container: DockerContainer) -> None:
        """Compare a new container with its image, which may be deleted before any feature needs the result."""
        await self.find_origin(container)

    async def _forget(self, container_id: str) -> None:
        if self._origins.pop(container_id, None):
            await self._store.commit([ORIGINS.delete(container_id)])

    async def omit_inherited(self, container: DockerContainer | JoiningContainer, labels: Labels) -> Labels:
        """Omit the namespace labels of the image. If the image is deleted, they count as the operator's."""
        await self.find_origin(container)
        known = self._origins.get(container.container_id, LabelOrigin(is_from_compose=False))
        return {key: value for key, value in labels.items() if key not in known.inherited_namespace_keys}

    async def find_origin(self, container: DockerContainer | JoiningContainer) -> LabelOrigin:
        """Return the result for a container."""
        container_id, labels = container.container_id, container.labels
        if container_id in self._origins:
            return self._origins[container_id]
        is_service = compose_service_of(labels) is not None
        is_from_compose = is_service and labels.get(COMPOSE_IMAGE) == container.image_id  # no image has its own digest
        if not list_namespace_keys(labels, is_from_compose=is_from_compose):
            return LabelOrigin(is_from_compose)
        image_labels = await self._read_image_labels(container.image_id)
        if image_labels is None:  # the image may have had all labels, but cannot have named the container
            is_from_compose = is_from_compose or has_compose_name(labels, container.name)
            return LabelOrigin(is_from_compose, tuple(list_namespace_keys(labels, is_from_compose=is_from_compose)))
        is_from_compose = is_service and has_own_compose_labels(labels, image_labels)
        keys = find_inherited_namespace_keys(labels, image_labels, is_from_compose=is_from_compose)
        origin = self._origins[container_id] = LabelOrigin(is_from_compose, keys)
        await self._store.commit([ORIGINS.put(container_id, origin)])
        return origin

    async def _read_image_labels(self, image: str) -> Labels | None:
        try:
            description = await self._engine.inspect("images", image, "json")
        except NoSuchObject:
            return None
        return dict((description.get("Config") or {}).get("Labels") or {})
