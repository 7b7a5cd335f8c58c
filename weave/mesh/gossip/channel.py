"""One replica of a gossip channel: the entries of all peers, with hashes for comparing two replicas.

`put` merges a verified entry, updates the hashes, and returns only what was new. Merging is commutative, associative
and idempotent. In a durable (persisted) channel, the hashes cover the entries of all peers but the departed ones; in
other channels, only the entries of reachable peers. So if two replicas cover the same peers, their root hashes are
equal exactly when the entries of those peers are equal.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from weave.mesh import limits
from weave.mesh.gossip.entries import MIN_VERSION_KEY, ChannelChange, GossipEntry, supersedes
from weave.model.names import PeerName

EMPTY_ROOT = 0


@dataclass(slots=True)
class OwnerEntries:
    """The gossip entries of one peer in one channel. Versions up to and including `min_version` count as deleted."""

    entries: dict[bytes, GossipEntry] = field(default_factory=dict)
    min_version: int = 0
    max_version: int = 0
    """The highest entry version ever merged from this owner."""
    hash: int = 0
    tombstone_count: int = 0
    size_bytes: int = 0
    """The approximate number of bytes of all entries."""

    @property
    def live_entry_count(self) -> int:
        """Return the number of entries that are not tombstones."""
        return len(self.entries) - self.tombstone_count

    def has_capacity_for(self, key: bytes, size: int) -> bool:
        """Return whether storing an entry of this size under this key stays within the per-peer limits."""
        old = self.entries.get(key)
        if old is None and len(self.entries) >= limits.MAX_ENTRIES_PER_OWNER:
            return False
        growth = size - (old.size_bytes if old is not None else 0)
        return growth <= 0 or self.size_bytes + growth <= limits.MAX_BYTES_PER_OWNER


@dataclass(frozen=True, slots=True)
class OwnerSummary:
    """A 22-byte summary of one peer's gossip entries, for anti-entropy."""

    owner: PeerName
    max_version: int
    hash: int


@dataclass(frozen=True, slots=True)
class MergeResult:
    """The result of merging one entry into a channel."""

    is_entry_accepted: bool
    changes: tuple[ChannelChange, ...] = ()
    keys_below_min_version: tuple[bytes, ...] = ()
    """The keys that a raised floor removed."""
    rejection_reason: str = ""
    """The reason for rejecting the entry, or a note of a version conflict that the entry won."""


STALE = MergeResult(False)
_FULL = MergeResult(False, rejection_reason="too many entries")
_BAD_MIN_VERSION = MergeResult(False, rejection_reason="malformed floor")
_CONFLICT = "two contents of one version"


def digest_bucket_of(owner: PeerName) -> int:
    """Return the anti-entropy hash bucket of a peer, chosen by the evenly distributed last byte of the peer name."""
    return int(owner[-2:], 16) % limits.DIGEST_BUCKETS


class GossipChannel:
    """The local replica of one gossip channel."""

    def __init__(self, name: str, *, durable: bool = False) -> None:
        self.name = name
        self.is_durable = durable
        self.root_hash = EMPTY_ROOT
        self.bucket_hashes = [0] * limits.DIGEST_BUCKETS
        self.entries_by_owner: dict[PeerName, OwnerEntries] = {}
        self.entry_count = 0
        self._reachable_peers: frozenset[PeerName] = frozenset()
        self._departed_peers: frozenset[PeerName] = frozenset()

    def is_replicated(self, owner: PeerName) -> bool:
        """Return whether a peer's entries are gossiped and included in the root hash."""
        return owner not in self._departed_peers if self.is_durable else owner in self._reachable_peers

    def set_replicated_owners(
        self, reachable: frozenset[PeerName], departed: frozenset[PeerName] = frozenset()
    ) -> None:
        """Limit anti-entropy to the `reachable` peers or, in a durable channel, to all but the `departed` peers."""
        changed = self._departed_peers ^ departed if self.is_durable else self._reachable_peers ^ reachable
        self._reachable_peers = reachable
        self._departed_peers = departed
        for owner in changed:
            held = self.entries_by_owner.get(owner)
            if held is not None:
                self._xor_into_hashes(owner, held.hash)

    def may_send_entries_of(self, owner: PeerName) -> bool:
        """Return whether a neighbour that names this peer gets its entries. A departed peer's tombstones are served."""
        return self.is_durable or owner in self._reachable_peers

    def entries_of(self, owner: PeerName) -> OwnerEntries | None:
        """Return the gossip entries that a peer published, or None."""
        return self.entries_by_owner.get(owner)

    def is_newer_than_replica(self, entry: GossipEntry) -> bool:
        """Return whether an entry is newer than the replica's copy. Only new entries need a signature check."""
        held = self.entries_by_owner.get(entry.owner)
        if held is None:
            return True
        if entry.version <= held.min_version:
            return False
        old = held.entries.get(entry.key)
        return old is None or supersedes(entry, old)

    def put(self, entry: GossipEntry) -> MergeResult:
        """Merge one verified entry."""
        held = self.entries_by_owner.get(entry.owner)
        if held is None:
            held = self.entries_by_owner[entry.owner] = OwnerEntries()
        if entry.version <= held.min_version:
            return STALE
        if entry.key == MIN_VERSION_KEY:
            return self._raise_min_version(held, entry)
        old = held.entries.get(entry.key)
        if old is not None and not supersedes(entry, old):
            return STALE
        if not held.has_capacity_for(entry.key, entry.size_bytes):
            return _FULL
        self._replace_entry(held, old, entry)
        refused = _CONFLICT if old is not None and old.version == entry.version else ""
        if (old.value if old is not None else None) == entry.value:
            return MergeResult(True, rejection_reason=refused)
        return MergeResult(True, (ChannelChange(entry.owner, entry.key, entry.value),), rejection_reason=refused)

    def forget_peer(self, owner: PeerName) -> tuple[ChannelChange, ...]:
        """Remove all entries of a peer; return the deletions, so that listeners can be notified."""
        held = self.entries_by_owner.pop(owner, None)
        if held is None:
            return ()
        self._update_hashes_if_replicated(owner, held.hash)
        self.entry_count -= len(held.entries)
        return tuple(ChannelChange(owner, key, None) for key in sorted(live_keys(held)))

    def replicated_owners(self) -> Iterator[PeerName]:
        """Yield the peers whose gossip entries are included in the channel's root hash, which anti-entropy compares."""
        return filter(self.is_replicated, self.entries_by_owner)

    def summaries(self, buckets: int) -> list[OwnerSummary]:
        """Return a summary of each reachable peer's entries in the selected hash buckets, sorted by peer."""
        rows = []
        for owner in self.replicated_owners():
            if buckets >> digest_bucket_of(owner) & 1:
                held = self.entries_by_owner[owner]
                if held.entries:
                    rows.append(OwnerSummary(owner, held.max_version, held.hash))
        rows.sort(key=lambda row: row.owner)
        return rows

    def entries_after(self, owner: PeerName, version: int) -> list[GossipEntry]:
        """Return a peer's gossip entries that are newer than `version`, oldest first.

        The peer's floor entry, which deletes all its older entries, comes last. The receiver then gets the new value of
        a key before the old value is deleted, so the key never disappears.
        """
        held = self.entries_by_owner.get(owner)
        if held is None:
            return []
        fresh = [entry for entry in held.entries.values() if entry.version > version]
        fresh.sort(key=lambda entry: (entry.key == MIN_VERSION_KEY, entry.version))
        return fresh

    def live_entries_as_changes(self) -> Iterable[ChannelChange]:
        """Yield one change for each live gossip entry, to give a new listener the initial state. Skip tombstones."""
        for owner in sorted(self.entries_by_owner):
            held = self.entries_by_owner[owner]
            for key in sorted(live_keys(held)):
                yield ChannelChange(owner, key, held.entries[key].value)

    def _raise_min_version(self, owner_entries: OwnerEntries, entry: GossipEntry) -> MergeResult:
        """Apply a peer's new floor (minimum valid version), and remove its entries up to that version."""
        if entry.value != b"":
            return _BAD_MIN_VERSION
        dead = [
            old for old in owner_entries.entries.values() if old.version <= entry.version and old.key != MIN_VERSION_KEY
        ]
        for old in dead:
            self._remove_entry(owner_entries, old)
        self._replace_entry(owner_entries, owner_entries.entries.get(MIN_VERSION_KEY), entry)
        owner_entries.min_version = entry.version
        removed = sorted(old.key for old in dead if old.value is not None)
        changes = tuple(ChannelChange(entry.owner, key, None) for key in removed)
        return MergeResult(True, changes, tuple(sorted(old.key for old in dead)))

    def _replace_entry(self, owner_entries: OwnerEntries, old: GossipEntry | None, entry: GossipEntry) -> None:
        if old is not None:
            self._remove_entry(owner_entries, old)
        owner_entries.entries[entry.key] = entry
        owner_entries.max_version = max(owner_entries.max_version, entry.version)
        owner_entries.tombstone_count += entry.value is None
        owner_entries.size_bytes += entry.size_bytes
        owner_entries.hash ^= entry.digest
        self.entry_count += 1
        self._update_hashes_if_replicated(entry.owner, entry.digest)

    def _remove_entry(self, owner_entries: OwnerEntries, old: GossipEntry) -> None:
        del owner_entries.entries[old.key]
        owner_entries.tombstone_count -= old.value is None
        owner_entries.size_bytes -= old.size_bytes
        owner_entries.hash ^= old.digest
        self.entry_count -= 1
        self._update_hashes_if_replicated(old.owner, old.digest)

    def _update_hashes_if_replicated(self, owner: PeerName, digest: int) -> None:
        if self.is_replicated(owner):
            self._xor_into_hashes(owner, digest)

    def _xor_into_hashes(self, owner: PeerName, digest: int) -> None:
        self.root_hash ^= digest
        self.bucket_hashes[digest_bucket_of(owner)] ^= digest


def live_keys(owner_entries: OwnerEntries) -> list[bytes]:
    """Return the keys of one peer's gossip entries, unsorted.

    Deleted keys and the reserved `MIN_VERSION_KEY` are omitted.
    """
    return [key for key, entry in owner_entries.entries.items() if entry.value is not None and key != MIN_VERSION_KEY]
