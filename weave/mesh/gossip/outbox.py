"""The gossip send queue of one connection. Its size is bounded, because it keeps only the latest entry per key.

A slow link therefore carries each changed key once, however often the key changed. Entries are sent in batches of
limited size. A peer's floor entry, which deletes its older entries, is sent after its other entries, so that no key
disappears temporarily at the receiver.
"""

from collections.abc import Callable, Collection, Iterable

from weave.mesh import limits
from weave.mesh.gossip.entries import MIN_VERSION_KEY, GossipEntry
from weave.mesh.messages import GossipDelta, GossipEntryBatch
from weave.model.names import PeerName

IdentityOf = Callable[[PeerName], bytes | None]


class Outbox:
    """The entries that are queued for one connection."""

    def __init__(self) -> None:
        self._queued_entries: dict[str, dict[tuple[PeerName, bytes], GossipEntry]] = {}
        self._channels_to_send_root_hash: set[str] = set()

    def __bool__(self) -> bool:
        return bool(self._queued_entries or self._channels_to_send_root_hash)

    def __len__(self) -> int:
        return sum(map(len, self._queued_entries.values()))

    def add(self, channel: str, entries: Iterable[GossipEntry]) -> None:
        """Queue entries; each replaces a queued entry with the same key."""
        waiting = self._queued_entries.setdefault(channel, {})
        for entry in entries:
            waiting[entry.owner, entry.key] = entry

    def end_anti_entropy_reply(self, channel: str) -> None:
        """Mark the end of an anti-entropy reply. The last message of the reply then carries the local root hash."""
        self._channels_to_send_root_hash.add(channel)

    def drain(
        self, root_hash_of: Callable[[str], int], identity_of: IdentityOf, max_messages: int
    ) -> list[GossipDelta]:
        """Dequeue gossip entries, and return them in at most `max_messages` delta messages."""
        deltas: list[GossipDelta] = []
        for channel in sorted(self._queued_entries.keys() | self._channels_to_send_root_hash):
            waiting = self._queued_entries.pop(channel, {})
            chunks = _split_into_chunks(_sort_entries(waiting.values()))
            room = max_messages - len(deltas)
            for chunk in chunks[room:]:
                self.add(channel, chunk)
            deltas += [GossipDelta(channel, _group_by_owner(chunk, identity_of)) for chunk in chunks[:room]]
            if channel in self._channels_to_send_root_hash and len(chunks) < room:
                self._channels_to_send_root_hash.discard(channel)
                deltas.append(GossipDelta(channel, (), root_hash_of(channel)))
        return deltas


def _sort_entries(entries: Collection[GossipEntry]) -> list[GossipEntry]:
    """Sort entries by owner and version. Each owner's floor (minimum valid version) comes last."""
    if len(entries) < 2:
        return list(entries)
    return sorted(entries, key=lambda entry: (entry.owner, entry.key == MIN_VERSION_KEY, entry.version))


def _split_into_chunks(entries: list[GossipEntry]) -> list[list[GossipEntry]]:
    chunks: list[list[GossipEntry]] = []
    room = 0
    for entry in entries:
        if entry.size_bytes > room or not chunks:
            chunks.append([])
            room = limits.MAX_DELTA_BYTES
        elif entry.owner != chunks[-1][-1].owner:
            room -= limits.MAX_IDENTITY_BYTES // 2
        room -= entry.size_bytes
        chunks[-1].append(entry)
    return chunks


def _group_by_owner(entries: list[GossipEntry], identity_of: IdentityOf) -> tuple[GossipEntryBatch, ...]:
    """Group sorted gossip entries by the peer that wrote them. Skip peers that have since left the mesh."""
    by_owner: dict[PeerName, list[GossipEntry]] = {}
    for entry in entries:
        by_owner.setdefault(entry.owner, []).append(entry)
    groups = []
    for owner, owned in by_owner.items():
        identity = identity_of(owner)
        if identity is not None:
            groups.append(GossipEntryBatch(owner, identity, tuple(owned)))
    return tuple(groups)
