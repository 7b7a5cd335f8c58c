"""Persists the addresses of discovered neighbours, so that a restarted router finds them without a configured peer.

    table mesh_peer       key: peer name(6)       value: msgpack [`ip:port`, ...], the address used last comes first

A row that cannot be decoded is deleted with the next update.
"""

from collections.abc import Mapping

from store.changes import Change, Delete, Put
from weave import wire
from weave.errors import RemoteError
from weave.mesh.dialing.dial_address import normalize_gossiped_address
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes

TABLE = "mesh_peer"

type PeerAddresses = Mapping[PeerName, tuple[str, ...]]


class StoredPeers:
    """The rows of the table `mesh_peer`."""

    def __init__(self, rows: Mapping[bytes, bytes]) -> None:
        self.addresses_by_peer: dict[PeerName, tuple[str, ...]] = {}
        self._invalid_row_keys: list[bytes] = []
        for key, value in sorted(rows.items()):
            try:
                name = peer_name_from_bytes(wire.expect_bytes(key, "peer name", size=PEER_NAME_BYTES))
                self.addresses_by_peer[name] = _decode(value)
            except RemoteError:
                self._invalid_row_keys.append(key)

    def update(self, addresses: PeerAddresses) -> list[Change]:
        """Replace the stored peers; return the state file changes."""
        removed = [
            *self._invalid_row_keys,
            *(peer_name_to_bytes(name) for name in self.addresses_by_peer if name not in addresses),
        ]
        changes: list[Change] = [Delete(TABLE, key) for key in removed]
        changes += [
            Put(TABLE, peer_name_to_bytes(name), wire.pack(list(keys)))
            for name, keys in addresses.items()
            if self.addresses_by_peer.get(name) != keys
        ]
        self.addresses_by_peer = dict(addresses)
        self._invalid_row_keys = []
        return changes


def _decode(value: bytes) -> tuple[str, ...]:
    texts = wire.expect_list(wire.unpack(value), "peer addresses")
    keys = (normalize_gossiped_address(wire.expect_str(text, "peer address")) for text in texts)
    return tuple(key for key in keys if key is not None)
