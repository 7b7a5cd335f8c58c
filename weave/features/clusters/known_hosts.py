"""The hosts of the joined clusters, including those of unreachable clusters, and their rows in the state file. No I/O.

The mesh forgets an unreachable host after 30 minutes, or when the router restarts. A revocation must still know the
hosts of a site that is offline. So a host stays in this table for as long as its whole cluster is unreachable.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field

from store.changes import Change, Delete, Put
from weave.features.clusters.gossip import decode_cluster
from weave.model.clusters import Cluster
from weave.model.names import PeerName
from weave.wire import expect_bytes, expect_map, expect_str, pack, unpack

TABLE = "router.cluster_hosts"


@dataclass(frozen=True, slots=True)
class JoinedClusterHost:
    """A host of another cluster."""

    cluster: Cluster
    nickname: str
    public_keys: bytes = field(repr=False)
    """The host's encoded public keys."""

    def encode(self) -> bytes:
        """Encode the host for the state file."""
        return pack({"c": str(self.cluster), "i": self.public_keys, "n": self.nickname})

    @classmethod
    def decode(cls, row: bytes) -> "JoinedClusterHost":
        """Decode a row of the state file; raise `WireError` if the row is invalid."""
        body = expect_map(unpack(row), "a host")
        return cls(
            decode_cluster(body.get("c")),
            expect_str(body.get("n"), "a nickname"),
            expect_bytes(body.get("i"), "an identity"),
        )


def merge_hosts(
    stored: Mapping[PeerName, JoinedClusterHost],
    current: Mapping[PeerName, JoinedClusterHost],
    unreachable: Collection[Cluster],
) -> dict[PeerName, JoinedClusterHost]:
    """Return the hosts that the mesh knows (`current`), and the stored hosts of the unreachable clusters."""
    return {**{peer: host for peer, host in stored.items() if host.cluster in unreachable}, **current}


def diff_host_rows(
    before: Mapping[PeerName, JoinedClusterHost], after: Mapping[PeerName, JoinedClusterHost]
) -> list[Change]:
    """Return the state file writes that turn the hosts `before` into the hosts `after`."""
    return [
        *(Delete(TABLE, peer.encode()) for peer in sorted(before.keys() - after.keys())),
        *(Put(TABLE, peer.encode(), host.encode()) for peer, host in sorted(after.items()) if before.get(peer) != host),
    ]
