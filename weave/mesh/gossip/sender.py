"""Sends messages on connections: control messages immediately, gossip in batches of limited size.

While a connection is congested, gossip waits in its outbox, where a newer entry replaces an older one. Unicast messages
wait in a queue of limited length.
"""

from collections import Counter
from collections.abc import Iterable
from math import inf

from weave.mesh import limits
from weave.mesh.connections import MeshConnection
from weave.mesh.effects import Effect, SendOnConnection
from weave.mesh.gossip.replication import Gossip
from weave.mesh.messages import GossipDelta, Message, Unicast, size_of


class GossipSender:
    """Batches the outgoing messages of each connection, and turns them into `SendOnConnection` effects."""

    def __init__(self, gossip: Gossip, effects: list[Effect]) -> None:
        self._gossip = gossip
        self._effects = effects
        self.sent_bytes: Counter[str] = Counter()
        """The bytes of gossip by channel, before encryption."""
        self._connections_to_flush: dict[int, MeshConnection] = {}
        """The connections whose outbox may contain entries."""
        self.next_flush_at = inf
        """When to send the queued gossip; infinity if none is queued."""

    def send(self, connection: MeshConnection, message: Message) -> None:
        """Send a message immediately."""
        self._effects.append(SendOnConnection(connection.connection_id, message))

    def send_all(self, connection: MeshConnection, messages: Iterable[Message]) -> None:
        """Send several messages immediately."""
        for message in messages:
            self.send(connection, message)

    def send_or_queue_unicast(self, connection: MeshConnection, message: Unicast) -> bool:
        """Send a unicast message, or queue it while the connection is congested; return False if the queue is full."""
        if not connection.is_congested:
            self.send(connection, message)
        elif len(connection.queued_unicasts) < limits.MAX_UNICASTS_HELD:
            connection.queued_unicasts.append(message)
        else:
            return False
        return True

    def send_queued_unicasts(self, connection: MeshConnection) -> None:
        """Send the queued unicast messages when the connection is no longer congested."""
        while connection.queued_unicasts:
            self.send(connection, connection.queued_unicasts.popleft())

    def schedule_flush(self, connections: Iterable[MeshConnection], now: float) -> None:
        """Schedule the queued gossip of these connections to be sent by the next `flush_all`."""
        for connection in connections:
            self._connections_to_flush[connection.connection_id] = connection
        self.next_flush_at = min(self.next_flush_at, now + limits.FLUSH_DELAY_S)

    def forget_connection(self, connection: MeshConnection) -> None:
        """Discard the send state of a closed connection."""
        self._connections_to_flush.pop(connection.connection_id, None)

    def flush_all(self, now: float) -> None:
        """Send a batch on every connection with queued gossip; schedule the next flush if more is queued."""
        waiting = self._connections_to_flush
        self._connections_to_flush = {}
        for connection_id, connection in waiting.items():
            if self._flush(connection):
                self._connections_to_flush[connection_id] = connection
        self.next_flush_at = now + limits.FLUSH_DELAY_S if self._connections_to_flush else inf

    def flush_now(self, connection: MeshConnection, now: float) -> None:
        """Send a batch of queued gossip on this connection immediately; schedule the next flush if more is queued."""
        if connection.outbox and self._flush(connection):
            self.schedule_flush([connection], now)

    def _flush(self, connection: MeshConnection) -> bool:
        """Send the next batch of gossip unless the connection is congested; return whether more can be sent."""
        if connection.is_congested or not connection.is_established:
            return False
        gossip = self._gossip
        deltas = connection.outbox.drain(
            gossip.root_hash_of, gossip.pinned_keys.identity_of, limits.MAX_DELTAS_PER_FLUSH
        )
        for delta in deltas:
            self._count_sent_bytes(delta)
            self.send(connection, delta)
        return bool(connection.outbox)

    def _count_sent_bytes(self, delta: GossipDelta) -> None:
        self.sent_bytes[delta.channel] += size_of(delta)
