"""Write this peer's entries and tombstones in one gossip channel.

Every write gets the next version from a counter. The counter's upper bits hold the incarnation number, which increases
with each router start. So no version is used twice, and this process's entries always replace those of previous
processes. A minimum valid version (the floor) deletes the remaining entries of previous processes.

A peer may receive entries that are signed with its own key, but have versions above its counter (`own_versions`). In a
durable channel, the peer adopts such entries. In other channels, it republishes its own entries with higher versions.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from weave.errors import LocalError
from weave.mesh import limits
from weave.mesh.gossip.channel import GossipChannel, live_keys
from weave.mesh.gossip.entries import (
    INCARNATION_SHIFT,
    MIN_VERSION_KEY,
    SIGNATURE_BYTES,
    GossipEntry,
    Signer,
    size_of,
    write_entry,
)
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class EntryWriteResult:
    """The result of writing one of this peer's gossip entries: the entries to send, and the keys that were removed."""

    entries: Sequence[GossipEntry] = ()
    """The entries to send to other peers; a floor comes last."""
    keys_below_min_version: tuple[bytes, ...] = ()
    """The keys that a raised floor removed."""


class LocalEntryWriter:
    """Write the entries of this peer in one channel."""

    def __init__(self, local_peer: PeerName, channel: GossipChannel, signer: Signer, incarnation: int) -> None:
        self._local_peer = local_peer
        self._channel = channel
        self._signer = signer
        self._first_version = incarnation << INCARNATION_SHIFT
        held = channel.entries_of(local_peer)
        self._last_version = max(self._first_version, held.max_version if held else 0)

    def write(self, key: bytes, value: bytes | None) -> EntryWriteResult:
        """Set a key, or delete the key if the value is None. An unchanged value is not written.

        Raise `LocalError` if other peers would refuse the entry.
        """
        self.check_publishable(key, value)
        held = self._channel.entries_of(self._local_peer)
        old = held.entries.get(key) if held else None
        if (old.value if old else None) == value:
            return EntryWriteResult()
        self._last_version += 1
        written = self._sign_and_store(key, self._last_version, value)
        held = self._channel.entries_of(self._local_peer)
        assert held is not None
        is_crowded = len(held.entries) > limits.MAX_ENTRIES_PER_OWNER - limits.MIN_TOMBSTONES
        if held.tombstone_count > limits.MIN_TOMBSTONES and (
            held.tombstone_count > held.live_entry_count or is_crowded
        ):
            return self.purge_tombstones()
        return EntryWriteResult([written])

    def sign_without_publishing(self, key: bytes, value: bytes | None) -> GossipEntry:
        """Return a signed entry with a unique version, without publishing the entry."""
        self.check_publishable(key, value)
        self._last_version += 1
        return write_entry(self._channel.name, self._local_peer, key, self._last_version, value, self._signer)

    def check_publishable(self, key: bytes, value: bytes | None) -> None:
        """Raise `LocalError` if other peers would refuse the entry."""
        if not 0 < len(key) <= limits.MAX_KEY_BYTES:
            raise LocalError(f"a gossip key must have 1 to {limits.MAX_KEY_BYTES} bytes, but has {len(key)}")
        if value is None:
            return
        if len(value) > limits.MAX_VALUE_BYTES:
            raise LocalError(f"a gossip value is limited to {limits.MAX_VALUE_BYTES} bytes, but has {len(value)}")
        held = self._channel.entries_of(self._local_peer)
        if held and not held.has_capacity_for(key, size_of(key, value, SIGNATURE_BYTES)):
            raise LocalError(
                f"this host has reached its limit in the gossip channel {self._channel.name} "
                f"({held.live_entry_count} entries); remove some entries first"
            )

    def delete_stale_entries(self) -> EntryWriteResult:
        """Delete the gossip entries of previous router processes by raising the minimum valid version."""
        held = self._channel.entries_of(self._local_peer)
        if held is not None and held.min_version >= self._first_version:
            return EntryWriteResult()
        return self._publish_min_version([], self._first_version)

    def purge_tombstones(self) -> EntryWriteResult:
        """Garbage-collect this peer's tombstones in the channel.

        Republish this peer's live entries with new versions. Then publish a floor entry, which deletes all of this
        peer's older entries.
        """
        held = self._channel.entries_of(self._local_peer)
        values = [(key, held.entries[key].value) for key in sorted(live_keys(held))] if held else []
        min_version_version = self._last_version + 1
        self._last_version += 1 + len(values)
        fresh = [
            self._sign_and_store(key, min_version_version + n, value) for n, (key, value) in enumerate(values, start=1)
        ]
        return self._publish_min_version(fresh, min_version_version)

    def advance_version_past(self, version: int) -> None:
        """Make this peer's next gossip entry get a version higher than `version`."""
        self._last_version = max(self._last_version, version)

    def bump_incarnation(self, first_version: int) -> None:
        """Raise the incarnation number, to supersede entries that another process wrote with this peer's key."""
        self._first_version = first_version
        self.advance_version_past(first_version)

    def _sign_and_store(self, key: bytes, version: int, value: bytes | None) -> GossipEntry:
        entry = write_entry(self._channel.name, self._local_peer, key, version, value, self._signer)
        merged = self._channel.put(entry)
        assert merged.is_entry_accepted, "local versions only grow"
        return entry

    def _publish_min_version(self, fresh: Sequence[GossipEntry], version: int) -> EntryWriteResult:
        """Publish a new minimum valid version, which deletes this peer's older gossip entries."""
        min_version = write_entry(self._channel.name, self._local_peer, MIN_VERSION_KEY, version, b"", self._signer)
        return EntryWriteResult([*fresh, min_version], self._channel.put(min_version).keys_below_min_version)
