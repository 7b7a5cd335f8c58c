"""The hosts that `weave rmpeer` has removed.

The router on which the command ran lists the peer in its peer record. It stores the
list, so that a host that was down learns of the removal later. A listed peer counts as removed while it is unreachable
and owns no address space. If the peer returns, the router takes it off the list.

    table mesh_removed    key: peer name(6)    value: a sequence number(8)
"""

from collections.abc import Collection, Iterable, Mapping

from store.changes import Change, Delete, Put
from weave.mesh import limits
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes
from weave.wire import Plain

TABLE = "mesh_removed"
FEATURE = "removed"
_SEQUENCE_BYTES = 8


class RemovalList:
    """The peers that were removed through this router."""

    def __init__(self, rows: Mapping[bytes, bytes]) -> None:
        self._sequence_by_peer = {
            peer_name_from_bytes(key): int.from_bytes(value)
            for key, value in rows.items()
            if len(key) == PEER_NAME_BYTES
        }

    def features(self) -> dict[str, Plain]:
        """Return the list as a field of the peer record; no field if the list is empty."""
        names: list[Plain] = [peer_name_to_bytes(name) for name in sorted(self._sequence_by_peer)]
        return {FEATURE: names} if names else {}

    def add(self, peer: PeerName) -> list[Change]:
        """List a peer, and drop the oldest peers beyond the limit; return the state file changes."""
        sequence = self._sequence_by_peer[peer] = 1 + max(self._sequence_by_peer.values(), default=0)
        oldest = sorted(self._sequence_by_peer, key=self._sequence_by_peer.__getitem__)[: -limits.MAX_REMOVED]
        return [Put(TABLE, peer_name_to_bytes(peer), sequence.to_bytes(_SEQUENCE_BYTES)), *self.discard(oldest)]

    def discard(self, peers: Collection[PeerName]) -> list[Change]:
        """Take these peers off the list; return the state file changes."""
        listed = sorted(peer for peer in self._sequence_by_peer if peer in peers)
        for peer in listed:
            del self._sequence_by_peer[peer]
        return [Delete(TABLE, peer_name_to_bytes(peer)) for peer in listed]


def listed_peers(features_of_peers: Iterable[Mapping[str, object]]) -> set[PeerName]:
    """Return the peers that any of these peer records lists as removed. Skip invalid items."""
    lists = (features.get(FEATURE) for features in features_of_peers)
    return {
        peer_name_from_bytes(name)
        for names in lists
        if isinstance(names, list | tuple)
        for name in names[: limits.MAX_REMOVED]
        if isinstance(name, bytes) and len(name) == PEER_NAME_BYTES
    }
