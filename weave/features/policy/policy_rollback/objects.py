"""Read and write policies in the Kubernetes API server, with the credentials of the user who applies them.

This module imports an HTTP library, so the router imports it only when it is needed.
"""

import json
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

from weave.errors import LocalError
from weave.features.policy.policy_rollback.core import canonical_json, merge_labels_and_annotations
from weave.kube.client import KubeClient, open_client
from weave.kube.config import ApiConfig
from weave.kube.failure import NOT_FOUND, ApiFailure
from weave.kube.resource import metadata, resource_version_of

USER_AGENT = "weave-router"


@asynccontextmanager
async def open_kubernetes_backend(access: Mapping[str, str]) -> AsyncIterator[KubernetesPolicyBackend]:
    """Connect to an API server. `access` has the fields of `ApiConfig`."""
    try:
        config = ApiConfig(**{"authority": None, **access})  # type: ignore[arg-type]
    except TypeError as exc:
        raise LocalError(f"the credentials for the API server have invalid fields: {exc}") from exc
    async with open_client(config, USER_AGENT) as client:
        yield KubernetesPolicyBackend(client)


class KubernetesPolicyBackend:
    """Stores policies as Kubernetes objects, by API path. Contents exclude the fields that the server manages."""

    def __init__(self, client: KubeClient) -> None:
        self._client = client

    async def read(self, path: str) -> bytes | None:
        """Return the content of the Kubernetes object at the API path `path`."""
        current = await self._get_object(path)
        return None if current is None else canonical_json(current)

    async def merge_existing_metadata(self, path: str, content: bytes) -> bytes:
        """Return the manifest `content`, plus the labels and annotations that other tools added to the object."""
        current = await self._get_object(path)
        return (
            content if current is None else canonical_json(merge_labels_and_annotations(json.loads(content), current))
        )

    async def write(self, path: str, content: bytes) -> bytes:
        """Create or replace the Kubernetes object at the API path `path`."""
        manifest = json.loads(content)
        current = await self._get_object(path)
        if current is None:
            return canonical_json(await self._client.create(path.rpartition("/")[0], manifest))
        versioned = {**metadata(manifest), "resourceVersion": resource_version_of(current)}
        return canonical_json(await self._client.replace(path, {**manifest, "metadata": versioned}))

    async def remove(self, path: str) -> None:
        """Delete the Kubernetes object at the API path `path`."""
        if await self._get_object(path) is not None:
            await self._client.delete(path)

    async def _get_object(self, path: str) -> Mapping[str, object] | None:
        try:
            return await self._client.get(path)
        except ApiFailure as exc:
            if exc.status == NOT_FOUND:
                return None
            raise
