"""Compare the labels of Docker's containers with those of their images."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Any

from weave.features.runtimes.docker.engine import DockerApiClient, NoSuchObject
from weave.image_labels import find_inherited_namespace_keys, has_own_compose_labels, list_namespace_keys
from weave.model.labels import COMPOSE_IMAGE, Labels, compose_service_of


class ImageLabelReader:
    """Inspects each image once, and only if needed. The methods take entries of `GET /containers/json`."""

    def __init__(self, engine: DockerApiClient) -> None:
        self._engine = engine
        self._labels_by_image: dict[str, Labels] = {}

    def retain(self, entries: Iterable[Mapping[str, Any]]) -> None:
        """Forget the images that none of these containers uses."""
        images = {entry.get("ImageID") for entry in entries}
        self._labels_by_image = {image: labels for image, labels in self._labels_by_image.items() if image in images}

    async def has_own_compose_labels(self, entry: Mapping[str, Any]) -> bool:
        """Return whether Compose has created a container."""
        labels = entry.get("Labels") or {}
        if compose_service_of(labels) is None:
            return False
        if labels.get(COMPOSE_IMAGE) == entry["ImageID"]:  # no image can contain its own digest
            return True
        return has_own_compose_labels(labels, await self._read_labels(entry))

    async def find_inherited_namespace_keys(self, entry: Mapping[str, Any]) -> tuple[str, ...]:
        """Return the keys of a container's namespace labels that come from its image."""
        labels = entry.get("Labels") or {}
        is_from_compose = await self.has_own_compose_labels(entry)
        if not list_namespace_keys(labels, is_from_compose=is_from_compose):
            return ()
        return find_inherited_namespace_keys(labels, await self._read_labels(entry), is_from_compose=is_from_compose)

    async def _read_labels(self, entry: Mapping[str, Any]) -> Labels:
        """Return the labels of a container's image. A deleted image may have had all labels of the container."""
        image = entry["ImageID"]
        if image not in self._labels_by_image:
            with suppress(NoSuchObject):
                description = await self._engine.inspect("images", image, "json")
                self._labels_by_image[image] = (description.get("Config") or {}).get("Labels") or {}
        return self._labels_by_image.get(image, dict(entry["Labels"]))
