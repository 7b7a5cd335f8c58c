"""Read and write the cluster's membership record in its ConfigMap, by compare-and-swap."""

from dataclasses import dataclass

from weave.errors import EnvironmentFailure, RemoteError
from weave.kube.client import KubeClient
from weave.kube.config_map import SingleKeyConfigMap
from weave.kube.node.record.membership import ClusterMembershipRecord, decode_record, encode_record

NAME = "weave-net"
KEY = "cluster"


@dataclass(frozen=True, slots=True)
class VersionedMembershipRecord:
    """The cluster's membership record, with its ConfigMap's resource version for the next compare-and-swap."""

    record: ClusterMembershipRecord | None
    """None if the ConfigMap contains no record."""
    version: str
    """Empty if the ConfigMap does not exist."""


class ClusterRecordStore:
    """Reads and writes the cluster's membership record in its ConfigMap."""

    def __init__(self, client: KubeClient, namespace: str) -> None:
        self._config_map = SingleKeyConfigMap(client, namespace, NAME, KEY)

    async def read(self) -> VersionedMembershipRecord:
        """Return the cluster's current membership record, with its ConfigMap's resource version."""
        stored = await self._config_map.read()
        try:
            return VersionedMembershipRecord(
                decode_record(stored.content) if stored.content else None, stored.resource_version
            )
        except RemoteError as exc:
            raise EnvironmentFailure(f"cannot read the ConfigMap {self._config_map.namespaced_name}: {exc}") from exc

    async def write(self, record: ClusterMembershipRecord, version: str) -> bool:
        """Write the membership record if the ConfigMap still has this resource version; return False on a conflict."""
        return await self._config_map.write(encode_record(record), version)
