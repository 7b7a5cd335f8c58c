"""Collects the side effects (database writes, gossip updates, messages, answers) of one allocator event.

All database writes of an event are combined into one `Persist` effect, which is executed first. So nothing is
published, sent or answered before the changes that it depends on are durable.
"""

from collections.abc import Iterable

from store.changes import Change
from weave.ipam.blocks import AllocationRange
from weave.ipam.effects import Effect, Outcome, Persist, Publish, RequestCompleted, SendTo
from weave.ipam.encoding import messages
from weave.model.names import PeerName


class PendingEffects:
    """Queues the side effects of the current IPAM event, and tracks the gossip entries that this peer has published."""

    def __init__(self, address_range: AllocationRange) -> None:
        self.published_entries: dict[bytes, bytes] = {}
        """The local entries in the gossip channel, including those whose effects have not been executed yet."""
        self._address_range = address_range
        self._store_changes: list[Change] = []
        self._effects: list[Effect] = []

    def persist(self, changes: Iterable[Change]) -> None:
        """Queue database changes. They are stored before any other effect of the current event is executed."""
        self._store_changes.extend(changes)

    def publish(self, key: bytes, value: bytes | None) -> None:
        """Queue an update of this peer's gossip entry `key`; None withdraws it. An unchanged value is skipped."""
        if self.published_entries.get(key) == value:
            return
        if value is None:
            del self.published_entries[key]
        else:
            self.published_entries[key] = value
        self._effects.append(Publish(key, value))

    def record_published_entry(self, key: bytes, value: bytes | None) -> None:
        """Record a gossip entry that the local peer has already published, possibly before a restart.

        A `value` of None means that the entry has been withdrawn.
        """
        if value is None:
            self.published_entries.pop(key, None)
        else:
            self.published_entries[key] = value

    def send(self, peer: PeerName, ring_id: bytes, message: messages.Message) -> None:
        """Queue a unicast IPAM message to a peer."""
        self._effects.append(SendTo(peer, messages.encode(self._address_range, ring_id, message)))

    def queue_request_result(self, request: int, outcome: Outcome) -> None:
        """Queue the result of a local IPAM request for its caller."""
        self._effects.append(RequestCompleted(request, outcome))

    def drain(self) -> list[Effect]:
        """Return and clear the queued effects. Database writes come first."""
        effects = self._effects
        if self._store_changes:
            effects = [Persist(tuple(self._store_changes)), *effects]
        self._store_changes = []
        self._effects = []
        return effects
