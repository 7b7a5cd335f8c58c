"""The replicated gossip channels of this peer: publishes, receives, merges and forwards entries.

Entries are written locally or received in a batch (a delta). Received entries are verified one by one, then merged.
New entries are queued for the next hops, reported to the listeners and, in durable channels, stored. An invalid entry
is counted and skipped; the other entries of the delta are not affected. The caller selects next hops (`NextHops`).
"""

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from store.changes import Change
from weave.errors import LocalError, RemoteError
from weave.mesh import limits
from weave.mesh.connections import MeshConnection
from weave.mesh.gossip import rows
from weave.mesh.gossip.anti_entropy import AntiEntropy, ChannelReplica
from weave.mesh.gossip.author import EntryWriteResult, LocalEntryWriter
from weave.mesh.gossip.channel import GossipChannel, live_keys
from weave.mesh.gossip.entries import (
    MIN_VERSION_KEY,
    ChannelChange,
    GossipEntry,
    SignatureVerifier,
    Signer,
    entry_bytes_to_sign,
)
from weave.mesh.gossip.own_versions import LocalVersionTracker
from weave.mesh.messages import GossipDelta, GossipEntryBatch, Message
from weave.mesh.peers import LocalPeer, MeshConfig
from weave.mesh.routing import topology
from weave.mesh.views import ChannelView
from weave.model.names import PeerName

BAD_SIGNATURE = "bad signature"
UNKNOWN_CHANNEL = "unknown channel"
MALFORMED_ENTRY = "malformed entry"

NextHops = Callable[[PeerName, int | None, float], Iterable[MeshConnection]]
"""Returns the connections on which to forward entries, given their owner, the ingress connection and the time."""
DUPLICATE_NAME = "duplicate name"
WRONG_NAME = "name does not belong to the key"
BAD_IDENTITY = "undecodable identity"
TOO_MANY = "too many peers"


class PinnedPeerKeys:
    """Pins each peer name to the first public key seen for that name (trust on first use).

    A name is a hash of only 48 bits, so an attacker can find another key with the same name. Entries of another
    identity with that name are refused as long as the pin exists.
    """

    def __init__(self, verifier: SignatureVerifier) -> None:
        self._verifier = verifier
        self._pinned_keys: dict[PeerName, bytes] = {}

    def identity_of(self, name: PeerName) -> bytes | None:
        """Return the identity (public key) that is pinned for a peer name."""
        return self._pinned_keys.get(name)

    def pin(self, name: PeerName, identity: bytes) -> str:
        """Pin a peer name to an identity (public key); return the rejection reason, or an empty string on success."""
        rejection = self.rejection_reason(name, identity)
        if not rejection:
            self._pinned_keys[name] = identity
        return rejection

    def rejection_reason(self, name: PeerName, identity: bytes) -> str:
        """Return why a peer name cannot be pinned to this identity (public key); an empty string if it can."""
        pinned = self._pinned_keys.get(name)
        if pinned is not None:
            return "" if pinned == identity else DUPLICATE_NAME
        try:
            derived = self._verifier.name_of(identity)
        except RemoteError:
            return BAD_IDENTITY
        if derived != name:
            return WRONG_NAME
        if len(self._pinned_keys) >= limits.MAX_OWNERS:
            return TOO_MANY
        return ""

    def pinned_peers(self) -> set[PeerName]:
        """Return the peer names that are pinned to a public key."""
        return set(self._pinned_keys)

    def forget(self, name: PeerName) -> None:
        """Remove the public key pinned to a peer name. The next key seen for that name will be pinned instead."""
        self._pinned_keys.pop(name, None)


@dataclass(slots=True)
class GossipReceiveResult:
    """The result of merging received gossip entries: changes for the listeners, and rows for the state file."""

    channel_changes: list[ChannelChange] = field(default_factory=list)
    store_changes: list[Change] = field(default_factory=list)
    has_new_entries: bool = False
    unknown_self_originated_entries: list[GossipEntry] = field(default_factory=list)
    """Entries under the local key that are newer than the state file and that this process did not write."""
    is_from_clone: bool = False
    """Whether only a clone of this peer can have written the foreign entries."""


@dataclass(slots=True)
class EntryRemovalResult:
    """The result of removing a peer's gossip entries: changes for the listeners by channel, and state file rows."""

    changes_by_channel: dict[str, tuple[ChannelChange, ...]] = field(default_factory=dict)
    store_changes: list[Change] = field(default_factory=list)


class Gossip:
    """All gossip channels of this peer."""

    def __init__(
        self,
        local_peer: LocalPeer,
        signer: Signer,
        verifier: SignatureVerifier,
        config: MeshConfig,
        restored: rows.Tables,
    ) -> None:
        self.rejection_counts: Counter[str] = Counter()
        self.pinned_keys = PinnedPeerKeys(verifier)
        self.replicas: dict[str, ChannelReplica] = {}
        self.anti_entropy: dict[str, AntiEntropy] = {}
        self.entry_writers: dict[str, LocalEntryWriter] = {}
        self.own_versions = LocalVersionTracker(local_peer.incarnation)
        self._local_peer = local_peer.name
        self._verifier = verifier
        self.negotiated_channels = config.negotiated_channels
        self._decoders_by_channel = {**config.decoders_by_channel, topology.CHANNEL: topology.decode_entry}
        self._peers_with_stored_identity: set[PeerName] = set()
        self.pinned_keys.pin(local_peer.name, local_peer.identity)
        for name in sorted({topology.CHANNEL, *config.channels, *config.negotiated_channels}):
            replica = ChannelReplica(GossipChannel(name, durable=name in config.durable_channels))
            self.replicas[name] = replica
            self.anti_entropy[name] = AntiEntropy(replica)
        self._restore(restored)
        for name, replica in self.replicas.items():
            self.entry_writers[name] = LocalEntryWriter(
                local_peer.name, replica.channel, signer, local_peer.incarnation
            )

    def channel(self, name: str) -> GossipChannel:
        """Return a channel; raise `LocalError` if there is none of this name."""
        replica = self.replicas.get(name)
        if replica is None:
            raise LocalError(f"there is no gossip channel {name!r}; it should be one of {', '.join(self.replicas)}")
        return replica.channel

    def check_publishable(self, name: str, key: bytes, value: bytes | None) -> None:
        """Raise `LocalError` if this entry cannot be published now."""
        self.channel(name)
        self.entry_writers[name].check_publishable(key, value)
        decode = self._decoders_by_channel.get(name)
        if decode is None or value is None:
            return
        try:
            decode(key, value)
        except RemoteError as exc:
            raise LocalError(f"other hosts would reject this change (gossip channel {name}): {exc}") from exc

    def publish(self, name: str, key: bytes, value: bytes | None, next_hops: NextHops, now: float) -> list[Change]:
        """Write a gossip entry of this peer and queue it for the neighbours; return the state file rows to store."""
        self.check_publishable(name, key, value)
        return self._queue_own_entries(name, self.entry_writers[name].write(key, value), next_hops, now)

    def delete_stale_entries(self, next_hops: NextHops, now: float) -> None:
        """Delete the entries of this peer's previous processes, except in persisted channels and the topology."""
        for name, replica in self.replicas.items():
            if not replica.channel.is_durable and name != topology.CHANNEL:
                self._queue_own_entries(name, self.entry_writers[name].delete_stale_entries(), next_hops, now)

    def bump_incarnation(self, next_hops: NextHops, now: float) -> bool:
        """Raise the incarnation number and republish this peer's entries, to supersede those of another process.

        Do nothing and return False if no other process has used a higher version with this peer's key.
        """
        if not self.own_versions.bump_incarnation(now):
            return False
        for name, author in self.entry_writers.items():
            author.bump_incarnation(self.own_versions.first_version)
            if not self.replicas[name].channel.is_durable:
                self._queue_own_entries(name, author.purge_tombstones(), next_hops, now)
        return True

    def withdraw_ephemeral_entries(self, next_hops: NextHops, now: float) -> None:
        """Delete this peer's entries in non-persisted channels, except its list of connections, which routing needs."""
        for name, replica in self.replicas.items():
            held = replica.channel.entries_of(self._local_peer)
            if replica.channel.is_durable or held is None:
                continue
            for key in sorted(live_keys(held)):
                if (name, key) != (topology.CHANNEL, topology.LINKS_KEY):
                    self._queue_own_entries(name, self.entry_writers[name].write(key, None), next_hops, now)

    def receive(self, connection_id: int, delta: GossipDelta, next_hops: NextHops, now: float) -> GossipReceiveResult:
        """Merge received gossip entries, and queue the new entries for forwarding."""
        received = GossipReceiveResult()
        self._count_rejection(MALFORMED_ENTRY, delta.malformed_entry_count)
        replica = self.replicas.get(delta.channel)
        if replica is None:
            self._count_rejection(UNKNOWN_CHANNEL)
            return received
        for group in delta.batches:
            self._receive_entry_batch(replica, connection_id, group, received, next_hops, now)
        if received.has_new_entries:
            replica.last_merged_at = now
        return received

    def compare_root_hashes(
        self, connection: MeshConnection, is_first: bool, is_quiet: bool, now: float
    ) -> list[Message]:
        """Compare a heartbeat's root hashes with the local hashes; return the messages that start anti-entropy.

        `is_first` marks the first heartbeat on the connection. `is_quiet` means that no peer joined or left recently.
        """
        messages: list[Message] = []
        for name, anti_entropy in self.anti_entropy.items():
            if not self._has_channel(connection, name):
                continue
            if is_first:
                messages += anti_entropy.start_first_exchange(connection, now)
            else:
                messages += anti_entropy.compare_root_hashes(connection, now, is_quiet=is_quiet)
        return messages

    def drop_connection(self, connection_id: int) -> None:
        """Discard the anti-entropy exchanges of a closed connection."""
        for anti_entropy in self.anti_entropy.values():
            anti_entropy.forget_connection(connection_id)

    def channels(self) -> list[tuple[str, GossipChannel]]:
        """Return all channels with their names, sorted."""
        return [(name, replica.channel) for name, replica in self.replicas.items()]

    def channel_counters(self, sent_bytes: Counter[str]) -> list[ChannelView]:
        """Return the counters of all channels."""
        return [
            ChannelView(
                channel=name,
                owner_count=len(replica.channel.entries_by_owner),
                entry_count=replica.channel.entry_count,
                merged_entry_count=replica.merge_count,
                sent_bytes=sent_bytes[name],
                root_hash=f"{replica.channel.root_hash:016x}",
            )
            for name, replica in self.replicas.items()
        ]

    def remove_ephemeral_entries(self, owner: PeerName) -> EntryRemovalResult:
        """Remove a peer's entries from all channels that are not persisted."""
        return self._remove_owner(owner, durable=False)

    def purge_departed_peer(self, owner: PeerName) -> EntryRemovalResult:
        """Remove a departed peer's entries from the durable channels."""
        return self._remove_owner(owner, durable=True)

    def _remove_owner(self, owner: PeerName, *, durable: bool) -> EntryRemovalResult:
        """Remove a peer's entries from one kind of channel. Unpin its identity if it has no other entries."""
        removed = EntryRemovalResult()
        has_other_entries = False
        for name, channel in self.channels():
            held = channel.entries_of(owner)
            if held is None:
                continue
            if channel.is_durable != durable:
                has_other_entries = True
                continue
            if durable:
                removed.store_changes += [rows.delete_entry_row(name, owner, key) for key in sorted(held.entries)]
            if changes := channel.forget_peer(owner):
                removed.changes_by_channel[name] = changes
        if not has_other_entries:
            self.pinned_keys.forget(owner)
        if owner in self._peers_with_stored_identity and (durable or not has_other_entries):
            self._peers_with_stored_identity.remove(owner)
            removed.store_changes.append(rows.delete_identity_row(owner))
        return removed

    def set_replicated_owners(self, reachable: frozenset[PeerName], departed: frozenset[PeerName]) -> None:
        """Set the peers whose entries are hashed and offered; see `Channel.set_replicated_owners`."""
        for replica in self.replicas.values():
            replica.channel.set_replicated_owners(reachable, departed)

    def peers_with_withdrawn_record(self) -> set[PeerName]:
        """Return the peers that have withdrawn their description, as `weave reset` does."""
        return {
            owner
            for owner, held in self.channel(topology.CHANNEL).entries_by_owner.items()
            if topology.PEER_KEY in held.entries and held.entries[topology.PEER_KEY].value is None
        }

    def peers_with_expirable_state(self) -> set[PeerName]:
        """Return the peers about which this peer keeps state that can expire.

        Entries in channels that are not persisted can expire. A peer's pinned public key can expire too, unless the
        peer has entries in a persisted channel.
        """
        durable: set[PeerName] = set()
        volatile: set[PeerName] = set()
        for replica in self.replicas.values():
            owners = durable if replica.channel.is_durable else volatile
            owners.update(replica.channel.entries_by_owner)
        return volatile | (self.pinned_keys.pinned_peers() - durable)

    def root_hashes(self) -> tuple[tuple[str, int], ...]:
        """Return the root hashes of all non-empty channels, for a heartbeat."""
        named = ((name, replica.channel.root_hash) for name, replica in self.replicas.items())
        return tuple((name, root) for name, root in named if root)

    def root_hash_of(self, name: str) -> int:
        """Return the root hash of one channel."""
        return self.replicas[name].channel.root_hash

    def _receive_entry_batch(
        self,
        replica: ChannelReplica,
        connection_id: int,
        group: GossipEntryBatch,
        received: GossipReceiveResult,
        next_hops: NextHops,
        now: float,
    ) -> None:
        channel = replica.channel
        fresh = [entry for entry in group.entries if channel.is_newer_than_replica(entry)]
        if not fresh:
            return
        rejection = self.pinned_keys.rejection_reason(group.owner, group.owner_identity)
        if rejection:
            self._count_rejection(rejection, len(fresh))
            return
        fresh = [
            entry
            for entry in fresh
            if entry.owner == group.owner and self._verify_signature(channel.name, group, entry)
        ]
        if not fresh:
            return
        self.pinned_keys.pin(group.owner, group.owner_identity)
        if group.owner == self._local_peer:
            fresh = self._handle_received_own_entries(replica, fresh, received, now)
        merged = self._merge(replica, fresh, received)
        if merged:
            received.has_new_entries = True
            replica.merge_count += len(merged)
            for connection in next_hops(group.owner, connection_id, now):
                if self._has_channel(connection, channel.name):
                    connection.outbox.add(channel.name, merged)

    def _has_channel(self, connection: MeshConnection, name: str) -> bool:
        return name not in self.negotiated_channels or name in connection.remote.features

    def _handle_received_own_entries(
        self, replica: ChannelReplica, fresh: list[GossipEntry], received: GossipReceiveResult, now: float
    ) -> list[GossipEntry]:
        """Process entries that a previous process or a clone signed with the local key; return the entries to merge.

        A durable (persisted) channel merges the entries. In any other channel, this peer overwrites or deletes them.
        """
        own = self.own_versions
        top = max(entry.version for entry in fresh)
        if replica.channel.is_durable:
            self.entry_writers[replica.channel.name].advance_version_past(top)
        if own.is_unknown_own_version(top):
            received.unknown_self_originated_entries += fresh
            received.is_from_clone |= own.record_unknown_own_version(top, now)
        received.has_new_entries = True
        return fresh if replica.channel.is_durable else []

    def _merge(
        self, replica: ChannelReplica, fresh: list[GossipEntry], received: GossipReceiveResult
    ) -> list[GossipEntry]:
        channel = replica.channel
        if len(fresh) > 1:
            fresh.sort(key=lambda entry: (entry.key == MIN_VERSION_KEY, entry.version))
        kept = []
        for entry in fresh:
            merged = channel.put(entry)
            if merged.rejection_reason:
                self._count_rejection(merged.rejection_reason)
            if not merged.is_entry_accepted:
                continue
            kept.append(entry)
            received.channel_changes.extend(merged.changes)
            if channel.is_durable:
                received.store_changes.extend(
                    self._entries_to_rows(channel.name, entry.owner, [entry], merged.keys_below_min_version)
                )
        return kept

    def _queue_own_entries(self, name: str, written: EntryWriteResult, next_hops: NextHops, now: float) -> list[Change]:
        """Queue this peer's newly written gossip entries for its neighbours; return the database rows to store."""
        if not written.entries:
            return []
        replica = self.replicas[name]
        replica.merge_count += len(written.entries)
        replica.last_merged_at = now
        for connection in next_hops(self._local_peer, None, now):
            if self._has_channel(connection, name):
                connection.outbox.add(name, written.entries)
        return (
            self._entries_to_rows(name, self._local_peer, written.entries, written.keys_below_min_version)
            if replica.channel.is_durable
            else []
        )

    def _entries_to_rows(
        self, name: str, owner: PeerName, entries: Iterable[GossipEntry], dropped: tuple[bytes, ...]
    ) -> list[Change]:
        changes: list[Change] = []
        if owner not in self._peers_with_stored_identity:
            self._peers_with_stored_identity.add(owner)
            changes.append(rows.identity_row(owner, self.pinned_keys.identity_of(owner) or b""))
        changes.extend(rows.delete_entry_row(name, owner, key) for key in dropped)
        changes.extend(rows.entry_row(name, entry) for entry in entries)
        return changes

    def _verify_signature(self, channel: str, group: GossipEntryBatch, entry: GossipEntry) -> bool:
        data = entry_bytes_to_sign(channel, entry.owner, entry.key, entry.version, entry.value)
        if self._verifier.verify(group.owner_identity, entry.signature, data):
            return True
        self._count_rejection(BAD_SIGNATURE)
        return False

    def _restore(self, restored: Mapping[str, Mapping[bytes, bytes]]) -> None:
        identities, entries = rows.read(restored)
        for owner, identity in identities:
            rejection = self.pinned_keys.pin(owner, identity)
            self._count_rejection(rejection, 1 if rejection else 0)
            self._peers_with_stored_identity.add(owner)
        for name, entry in entries:
            replica = self.replicas.get(name)
            if (
                replica is not None
                and replica.channel.is_durable
                and self.pinned_keys.identity_of(entry.owner) is not None
            ):
                replica.channel.put(entry)

    def _count_rejection(self, reason: str, number: int = 1) -> None:
        if number:
            self.rejection_counts[reason] += number
