"""Replicated state: each peer's entries by key, and the last-writer-wins (LWW) rule that merges them. No I/O.

A peer writes only its own gossip entries. To change a key of an `LwwMap`, it writes an entry with a higher version than
every other entry for that key. A deletion is a tombstone: an entry without a value.

    h1  shop version 1, 10.32.0.9                             `weave service add` on h1
    h2                             shop version 2, tombstone  `weave service rm` on h2
    h1  (withdrawn)                                           h1 sees that its entry is superseded
    h2                             (withdrawn)                h2 sees that no older entry is left

Both sides of a partition may write the same version. A value then wins over a tombstone, and the lowest peer name wins
among values. `weave.controllers.replicated` connects these tables to the mesh and to the state file.
"""

from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass
from functools import reduce
from typing import Any

from weave.model.names import PeerName
from weave.schema import Codec, Key, Record, integer
from weave.wire import MAX_INTEGER


@dataclass(frozen=True, slots=True)
class ChannelCodec[K, V]:
    """The wire format of a gossip channel. The decoders validate, and raise `WireError` for an invalid entry."""

    channel: str
    encode_key: Callable[[K], bytes]
    decode_key: Callable[[bytes], K]
    encode: Callable[[V], bytes]
    decode: Callable[[K, bytes], V]


@dataclass(frozen=True, slots=True)
class VersionedValue[V]:
    """One peer's entry for a key of an `LwwMap`."""

    version: int
    value: V | None = None
    """None is a tombstone."""


def versioned(key: str, codec: Codec[Any], max_version: int = MAX_INTEGER) -> Record[VersionedValue[Any]]:
    """Declare the entry {"v": version, KEY: value}. A tombstone lacks the key."""
    return Record(VersionedValue, version=Key("v", integer(1, max_version)), value=Key(key, codec, omits_default=True))


type Write[V] = tuple[PeerName, VersionedValue[V]]


def merge_writes[V](first: Write[V], second: Write[V]) -> Write[V]:
    """Return the write that wins under last-writer-wins. The merge is commutative, associative and idempotent."""
    return min(first, second, key=lambda write: (-write[1].version, write[1].value is None, write[0]))


class PerPeerMap[K, V]:
    """Stores the value that each peer publishes for each key."""

    def __init__(self) -> None:
        self._entries: dict[K, dict[PeerName, V]] = {}

    def set(self, peer: PeerName, key: K, value: V | None) -> bool:
        """Set a peer's entry, or remove it with None; return whether the table changed."""
        if self.entries_by_peer(key).get(peer) == value:
            return False
        if value is not None:
            self._entries.setdefault(key, {})[peer] = value
        elif len(self._entries[key]) > 1:
            del self._entries[key][peer]
        else:
            del self._entries[key]
        return True

    def entries_by_peer(self, key: K) -> Mapping[PeerName, V]:
        """Return the entries for a key, by peer."""
        return self._entries.get(key, {})

    def all_keys(self) -> Collection[K]:
        """Return the keys for which any peer has an entry."""
        return self._entries.keys()

    def published_by(self, peer: PeerName) -> dict[K, V]:
        """Return the entries of one peer, as a map from key to value."""
        return {key: entries[peer] for key, entries in self._entries.items() if peer in entries}


class LwwMap[K, V](PerPeerMap[K, VersionedValue[V]]):
    """A map that any peer may change. Peers with the same entries compute the same values."""

    def __init__(self, is_conflict: Callable[[V, V], bool] = lambda _winner, _loser: False) -> None:
        """Report the loser of two concurrent writes as a conflict if `is_conflict(winner, loser)` is true."""
        super().__init__()
        self._do_values_conflict = is_conflict

    def winning_write(self, key: K) -> Write[V] | None:
        """Return the entry for a key that wins under last-writer-wins, and the peer that wrote it."""
        entries = self.entries_by_peer(key)
        return reduce(merge_writes, entries.items()) if entries else None

    def get(self, key: K) -> V | None:
        """Return the value of a key; None if the key is unknown or deleted."""
        winner = self.winning_write(key)
        return None if winner is None else winner[1].value

    def live_values(self) -> dict[K, V]:
        """Return the values of all keys that are not deleted."""
        return {key: value for key in self.all_keys() if (value := self.get(key)) is not None}

    def next_version(self, key: K) -> int:
        """Return a version that supersedes all known entries for a key."""
        return 1 + max((entry.version for entry in self.entries_by_peer(key).values()), default=0)

    def highest_version_values(self, key: K) -> dict[PeerName, V | None]:
        """Return a key's values with the highest version, sorted by peer. Several values indicate concurrent writes."""
        entries = self.entries_by_peer(key)
        version = self.next_version(key) - 1
        return {peer: entries[peer].value for peer in sorted(entries) if entries[peer].version == version}

    def conflicting_values(self, key: K) -> dict[PeerName, V]:
        """Return, by peer, the values that lost a concurrent write and conflict with the winning value."""
        winner = self.get(key)
        return {
            peer: value
            for peer, value in self.highest_version_values(key).items()
            if winner is not None and value is not None and self._do_values_conflict(winner, value)
        }

    def is_obsolete(self, key: K, peer: PeerName) -> bool:
        """Return whether a peer's entry is superseded or is an unneeded tombstone, and so can be deleted."""
        entries = self.entries_by_peer(key)
        winner = self.winning_write(key)
        if peer not in entries or winner is None:
            return False
        if winner[0] != peer:
            return peer not in self.conflicting_values(key)
        return entries[peer].value is None and len(entries) == 1
