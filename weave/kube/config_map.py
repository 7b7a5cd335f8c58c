"""Read and write one key of a ConfigMap that all nodes share, using compare-and-swap."""

from dataclasses import dataclass

from weave.kube.client import KubeClient
from weave.kube.failure import CONFLICT, NOT_FOUND, ApiFailure
from weave.kube.resource import CONFIG_MAPS, as_mapping, as_text, resource_version_of


@dataclass(frozen=True, slots=True)
class ConfigMapValue:
    """The value of a ConfigMap key, and the resource version that is needed to replace the value."""

    content: str
    """Empty if the key is not set."""
    resource_version: str
    """Empty if the ConfigMap does not exist."""


class SingleKeyConfigMap:
    """Reads and writes the only key of a ConfigMap."""

    def __init__(self, client: KubeClient, namespace: str, name: str, key: str) -> None:
        self.namespaced_name = f"{namespace}/{name}"
        self._client = client
        self._metadata: dict[str, object] = {"name": name, "namespace": namespace}
        self._collection_path = CONFIG_MAPS.path(namespace)
        self._api_path = CONFIG_MAPS.path(namespace, name)
        self._key = key

    async def read(self) -> ConfigMapValue:
        """Return the current value of the ConfigMap key, with its resource version."""
        value = await self._client.get_or_none(self._api_path)
        if value is None:
            return ConfigMapValue("", "")
        return ConfigMapValue(as_text(as_mapping(value.get("data")).get(self._key)), resource_version_of(value))

    async def write(self, content: str, version: str) -> bool:
        """Set the ConfigMap's only key to `content`; return False if the resource version is no longer `version`."""
        value: dict[str, object] = {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": self._metadata,
            "data": {self._key: content},
        }
        try:
            if version:
                value["metadata"] = {**self._metadata, "resourceVersion": version}
                await self._client.replace(self._api_path, value)
            else:
                await self._client.create(self._collection_path, value)
        except ApiFailure as failure:
            if failure.status == CONFLICT or (failure.status == NOT_FOUND and version):
                return False
            raise
        return True
