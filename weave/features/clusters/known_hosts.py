"""The hosts of the joined clusters, including those of unreachable clusters, and their rows in the state file. No I/O.

The mesh forgets an unreachable host after 30 minutes, or when the router restarts. A revocation must still know the
hosts of a site that is offline. So a host stays in this table for as long as its whole cluster is unreachable.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.features.clusters.gossip import decode_cluster
from weave.model.clusters import Cluster
from weave.model.names import PeerName
from weave.schema import BYTES, TEXT, Key, Record

TABLE = "router.cluster_hosts"


@dataclass(frozen=True, slots=True)
class JoinedClusterHost:
    """A host of another cluster."""

    cluster: Cluster
    nickname: str
    public_keys: bytes = field(repr=False)
    """The host's encoded public keys."""


_HOST = Record(
    JoinedClusterHost,
    cluster=Key("c", TEXT.convert(decode_cluster, str)),
    public_keys=Key("i", BYTES),
    nickname=Key("n", TEXT),
)
HOSTS: StoredTable[PeerName, JoinedClusterHost] = StoredTable(
    TABLE, TEXT_KEY, _HOST.pack, _HOST.unpack, InvalidRow.SKIP
)
"""A revocation does not send the new password to the host of a skipped row."""


def merge_hosts(
    stored: Mapping[PeerName, JoinedClusterHost],
    current: Mapping[PeerName, JoinedClusterHost],
    unreachable: Collection[Cluster],
) -> dict[PeerName, JoinedClusterHost]:
    """Return the hosts that the mesh knows (`current`), and the stored hosts of the unreachable clusters."""
    return {**{peer: host for peer, host in stored.items() if host.cluster in unreachable}, **current}
