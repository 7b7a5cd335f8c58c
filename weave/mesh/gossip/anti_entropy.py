"""Anti-entropy: when their root hashes differ, two peers compare per-owner summaries and exchange missing entries.

    initiator                          responder
    | -- Digest(bucket hashes) ------> |      (skipped while there are few owners)
    | <- SummaryList(differing) ------ |
    | -- Want, Delta..., Delta(root) > |
    | <- Delta..., Delta(root) ------- |

An owner is the peer that wrote an entry. For each owner, the peer with newer versions sends the entries that the other
lacks. If the highest versions match but the hashes differ, both peers send all entries of that owner. A
lost message only causes a timeout. The number of concurrent exchanges is limited. Exchanges that bring no new entries
back off exponentially, so that an entry which one peer rejects is not resent continuously.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from math import inf

from weave.mesh import limits
from weave.mesh.connections import MeshConnection
from weave.mesh.gossip.channel import GossipChannel, OwnerSummary, digest_bucket_of
from weave.mesh.messages import Digest, EntryRequest, Message, OwnerSummaryList
from weave.model.names import PeerName

ALL_BUCKETS = (1 << limits.DIGEST_BUCKETS) - 1

Wants = list[tuple[PeerName, int]]
"""Owners, each with the version above which this peer needs its entries."""


@dataclass(slots=True)
class InitiatedExchange:
    """An anti-entropy exchange that this peer initiated."""

    deadline: float
    merge_count_at_start: int
    """The number of merges in the channel when the exchange started."""
    round_count: int = 1
    has_sent_entries: bool = False
    """Whether the other peer lacked entries, so that its root changes after this exchange."""


@dataclass(slots=True)
class AntiEntropyBackoff:
    """The backoff that applies when anti-entropy exchanges on a connection return no new entries."""

    next_exchange_at: float
    delay_s: float


@dataclass(slots=True)
class ChannelReplica:
    """The local replica of a gossip channel, with its merge count and the time of the last merge."""

    channel: GossipChannel
    merge_count: int = 0
    last_merged_at: float = -limits.EXCHANGE_BACKOFF_MAX_S


class AntiEntropy:
    """Runs the anti-entropy exchanges of one gossip channel."""

    def __init__(self, replica: ChannelReplica) -> None:
        self._replica = replica
        self._channel = replica.channel
        self._initiated_exchanges: dict[int, InitiatedExchange] = {}
        self._inbound_exchange_deadlines: dict[int, float] = {}
        self._backoffs: dict[int, AntiEntropyBackoff] = {}
        self._first_exchange_queue: dict[int, MeshConnection] = {}
        """New connections whose first exchange has not started yet."""
        self._exchanges_deferred_since = inf
        """The time since which exchanges have been deferred because the channel keeps changing."""

    def compare_root_hashes(self, connection: MeshConnection, now: float, *, is_quiet: bool) -> list[Message]:
        """Compare the remote root hash with the local one; return the messages that start an exchange.

        `is_quiet` means that no peer joined or left recently. The exchange is deferred while the mesh or the channel is
        changing, because the root hashes are then expected to differ.
        """
        if connection.remote_root_hashes.get(self._channel.name, 0) == self._channel.root_hash:
            self._backoffs.pop(connection.connection_id, None)
            self._exchanges_deferred_since = inf
            return []
        if not is_quiet or now - self._replica.last_merged_at < limits.QUIET_BEFORE_EXCHANGE_S:
            self._exchanges_deferred_since = min(self._exchanges_deferred_since, now)
            if now - self._exchanges_deferred_since < limits.EXCHANGE_DEFERRED_S:
                return []
        started = self._start_exchange(connection, now)
        if started:
            self._exchanges_deferred_since = inf
        return started

    def start_first_exchange(self, connection: MeshConnection, now: float) -> list[Message]:
        """Start a new connection's first anti-entropy exchange if the root hashes differ.

        At the limit of concurrent exchanges, queue the exchange instead.
        """
        if connection.remote_root_hashes.get(self._channel.name, 0) == self._channel.root_hash:
            return []
        started = self._start_exchange(connection, now)
        if not started:
            self._first_exchange_queue[connection.connection_id] = connection
        return started

    @property
    def is_exchanging(self) -> bool:
        """Return whether an exchange that this peer needs is running or queued."""
        return bool(self._initiated_exchanges or self._first_exchange_queue)

    def forget_connection(self, connection_id: int) -> None:
        """Discard the anti-entropy state of a closed connection."""
        for memory in (
            self._initiated_exchanges,
            self._inbound_exchange_deadlines,
            self._backoffs,
            self._first_exchange_queue,
        ):
            memory.pop(connection_id, None)

    def on_message(
        self, connection: MeshConnection, message: Digest | OwnerSummaryList | EntryRequest, now: float
    ) -> list[Message]:
        """Process a message of an anti-entropy exchange and return the replies."""
        match message:
            case Digest():
                return self._on_digest(connection, message, now)
            case OwnerSummaryList():
                return self._on_summaries(connection, message, now)
            case EntryRequest():
                self._on_entry_request(connection, message)
                return []

    def _on_digest(self, connection: MeshConnection, message: Digest, now: float) -> list[Message]:
        """Answer a digest with a summary of each peer's entries in the hash buckets that differ."""
        if not self._admit_inbound_exchange(connection.connection_id, now):
            return []
        differing = 0
        for number, (local, remote) in enumerate(zip(self._channel.bucket_hashes, message.bucket_hashes, strict=True)):
            differing |= (local != remote) << number
        return [self._owner_summaries(differing)]

    def _on_summaries(self, connection: MeshConnection, message: OwnerSummaryList, now: float) -> list[Message]:
        """Queue the entries that the other peer lacks, and request those that this peer lacks."""
        exchange = self._initiated_exchanges.get(connection.connection_id)
        if exchange is None and not self._admit_inbound_exchange(connection.connection_id, now):
            return []
        wants, has_sent = self._compare_summaries(connection, message)
        connection.outbox.end_anti_entropy_reply(self._channel.name)
        if exchange is not None:
            exchange.deadline = now + limits.EXCHANGE_TIMEOUT_S
            exchange.has_sent_entries = exchange.has_sent_entries or has_sent
        return [EntryRequest(self._channel.name, tuple(wants))]

    def _on_entry_request(self, connection: MeshConnection, message: EntryRequest) -> None:
        """Queue the entries that the other peer requests."""
        for owner, above in message.known_versions:
            if self._channel.may_send_entries_of(owner):
                connection.outbox.add(self._channel.name, self._channel.entries_after(owner, above))
        connection.outbox.end_anti_entropy_reply(self._channel.name)
        exchange = self._initiated_exchanges.get(connection.connection_id)
        if exchange is not None and message.known_versions:
            exchange.has_sent_entries = True

    def on_delta_merged(
        self, connection: MeshConnection, root: int | None, now: float
    ) -> list[tuple[MeshConnection, Message]]:
        """Advance an anti-entropy exchange after a batch of entries was merged; return the next messages to send.

        `root` is the remote root hash, which only the last batch of a reply carries. If the local and remote root
        hashes still differ, the exchange is repeated or postponed.
        """
        exchange = self._initiated_exchanges.get(connection.connection_id)
        if exchange is not None:
            exchange.deadline = now + limits.EXCHANGE_TIMEOUT_S
        if root is None:
            return []
        self._inbound_exchange_deadlines.pop(connection.connection_id, None)
        if exchange is None:
            return self._start_next_queued_exchange(now)
        del self._initiated_exchanges[connection.connection_id]
        has_received = self._replica.merge_count > exchange.merge_count_at_start
        if root == self._channel.root_hash:
            self._backoffs.pop(connection.connection_id, None)
        elif not exchange.has_sent_entries and has_received and exchange.round_count < limits.MAX_EXCHANGE_ROUNDS:
            return [
                (connection, reply) for reply in self._start_exchange(connection, now, rounds=exchange.round_count + 1)
            ]
        elif not has_received:
            self._back_off(connection.connection_id, now)
        return self._start_next_queued_exchange(now)

    def _start_exchange(self, connection: MeshConnection, now: float, rounds: int = 1) -> list[Message]:
        self._expire_exchanges(now)
        connection_id = connection.connection_id
        if (
            connection_id in self._initiated_exchanges
            or connection_id in self._inbound_exchange_deadlines
            or len(self._initiated_exchanges) >= limits.MAX_EXCHANGES
        ):
            return []
        backoff = self._backoffs.get(connection_id)
        if backoff is not None and now < backoff.next_exchange_at:
            return []
        self._first_exchange_queue.pop(connection_id, None)
        self._initiated_exchanges[connection_id] = InitiatedExchange(
            now + limits.EXCHANGE_TIMEOUT_S, self._replica.merge_count, rounds
        )
        if len(self._channel.entries_by_owner) <= limits.PLAIN_SUMMARY_OWNERS:
            return [self._owner_summaries(ALL_BUCKETS)]
        return [Digest(self._channel.name, tuple(self._channel.bucket_hashes))]

    def _compare_summaries(self, connection: MeshConnection, message: OwnerSummaryList) -> tuple[Wants, bool]:
        """Compare the local and remote summaries of each peer's gossip entries; queue what the remote peer lacks.

        Return the entries to request, and whether the remote peer lacks any entries.
        """
        wants: Wants = []
        missing_remotely: list[tuple[PeerName, int]] = []
        for row in message.summaries:
            local_need, remote_need = self._versions_to_request_and_send(row)
            if local_need is not None:
                wants.append((row.owner, local_need))
            if remote_need is not None and self._channel.may_send_entries_of(row.owner):
                missing_remotely.append((row.owner, remote_need))
        listed = {row.owner for row in message.summaries}
        missing_remotely += [(owner, 0) for owner in self._owners_missing_from_summaries(message.bucket_mask, listed)]
        for owner, above in missing_remotely:
            connection.outbox.add(self._channel.name, self._channel.entries_after(owner, above))
        return wants, bool(missing_remotely)

    def _versions_to_request_and_send(self, row: OwnerSummary) -> tuple[int | None, int | None]:
        """Compare the local and remote summary of one peer's entries; return what to request and what to send."""
        held = self._channel.entries_of(row.owner)
        if held is None or not held.entries:
            return 0, None
        if held.hash == row.hash:
            return None, None
        if held.max_version == row.max_version:
            return 0, 0
        return (held.max_version, None) if held.max_version < row.max_version else (None, row.max_version)

    def _owners_missing_from_summaries(self, buckets: int, listed: set[PeerName]) -> Iterable[PeerName]:
        if not buckets:
            return []
        local = self._channel.replicated_owners()
        return sorted(owner for owner in local if owner not in listed and buckets >> digest_bucket_of(owner) & 1)

    def _owner_summaries(self, buckets: int) -> OwnerSummaryList:
        return OwnerSummaryList(self._channel.name, buckets, tuple(self._channel.summaries(buckets)))

    def _admit_inbound_exchange(self, connection_id: int, now: float) -> bool:
        """Return whether to answer a peer's anti-entropy request; False at the limit of concurrent exchanges."""
        self._expire_exchanges(now)
        if (
            connection_id not in self._inbound_exchange_deadlines
            and len(self._inbound_exchange_deadlines) >= limits.MAX_EXCHANGES_ANSWERED
        ):
            return False
        self._inbound_exchange_deadlines[connection_id] = now + limits.EXCHANGE_TIMEOUT_S
        return True

    def _expire_exchanges(self, now: float) -> None:
        for connection_id in [
            connection_id for connection_id, exchange in self._initiated_exchanges.items() if exchange.deadline <= now
        ]:
            del self._initiated_exchanges[connection_id]
        for connection_id in [
            connection_id for connection_id, deadline in self._inbound_exchange_deadlines.items() if deadline <= now
        ]:
            del self._inbound_exchange_deadlines[connection_id]

    def _back_off(self, connection_id: int, now: float) -> None:
        before = self._backoffs.get(connection_id)
        delay = limits.EXCHANGE_BACKOFF_S if before is None else min(2 * before.delay_s, limits.EXCHANGE_BACKOFF_MAX_S)
        self._backoffs[connection_id] = AntiEntropyBackoff(now + delay, delay)

    def _start_next_queued_exchange(self, now: float) -> list[tuple[MeshConnection, Message]]:
        """Start the next queued anti-entropy exchange. Skip connections that are already in sync."""
        while self._first_exchange_queue:
            connection = next(iter(self._first_exchange_queue.values()))
            if connection.remote_root_hashes.get(self._channel.name, 0) != self._channel.root_hash:
                return [(connection, reply) for reply in self._start_exchange(connection, now)]
            del self._first_exchange_queue[connection.connection_id]
        return []
