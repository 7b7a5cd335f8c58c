"""Encodes the entries of durable gossip channels as rows of the persistent store.

The entries of other peers are stored too. So the entries of a dead peer survive a restart of all other peers.

    table mesh_entry       key: channel 0x00 owner(6) key       value: msgpack [version, value, signature]
    table mesh_identity    key: owner(6)                        value: the encoded public identity

A row that cannot be decoded was written by a newer version, or by a bug. It is skipped; gossip restores the entry.
"""

from collections.abc import Iterator, Mapping

from store.changes import Delete, Put
from weave import wire
from weave.errors import RemoteError
from weave.mesh.dialing import stored_peers
from weave.mesh.gossip.entries import GossipEntry
from weave.mesh.members import removal
from weave.mesh.messages import decode_entry
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes

ENTRY_TABLE = "mesh_entry"
IDENTITY_TABLE = "mesh_identity"
TABLES = (ENTRY_TABLE, IDENTITY_TABLE, stored_peers.TABLE, removal.TABLE)

type Tables = Mapping[str, Mapping[bytes, bytes]]


def entry_row(channel: str, entry: GossipEntry) -> Put:
    """Return the database write that stores a gossip entry."""
    value = wire.pack([entry.version, entry.value, entry.signature])
    return Put(ENTRY_TABLE, _row_key(channel, entry.owner, entry.key), value)


def delete_entry_row(channel: str, owner: PeerName, key: bytes) -> Delete:
    """Return the database write that deletes a stored gossip entry."""
    return Delete(ENTRY_TABLE, _row_key(channel, owner, key))


def identity_row(owner: PeerName, identity: bytes) -> Put:
    """Return the database write that stores a peer's identity."""
    return Put(IDENTITY_TABLE, peer_name_to_bytes(owner), identity)


def delete_identity_row(owner: PeerName) -> Delete:
    """Return the database write that deletes a peer's identity."""
    return Delete(IDENTITY_TABLE, peer_name_to_bytes(owner))


def read(tables: Tables) -> tuple[list[tuple[PeerName, bytes]], list[tuple[str, GossipEntry]]]:
    """Decode the state file's mesh tables into peers' public keys and (channel, gossip entry) pairs."""
    identities = [
        (peer_name_from_bytes(key), value)
        for key, value in sorted(tables.get(IDENTITY_TABLE, {}).items())
        if len(key) == PEER_NAME_BYTES
    ]
    return identities, list(_read_entries(tables.get(ENTRY_TABLE, {})))


def _read_entries(stored: Mapping[bytes, bytes]) -> Iterator[tuple[str, GossipEntry]]:
    for key, value in sorted(stored.items()):
        channel, _, rest = key.partition(b"\0")
        try:
            owner = peer_name_from_bytes(rest[:PEER_NAME_BYTES])
            fields = wire.expect_list(wire.unpack(value), "stored entry")
            yield channel.decode(errors="replace"), decode_entry(owner, [rest[PEER_NAME_BYTES:], *fields])
        except RemoteError:
            continue


def _row_key(channel: str, owner: PeerName, key: bytes) -> bytes:
    return channel.encode() + b"\0" + peer_name_to_bytes(owner) + key
