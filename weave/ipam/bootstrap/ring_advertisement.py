"""Publishes this peer's ring id, its approximate free space, and the initial allocation of the ring.

The free address count is rounded to a power of two, and is published at most every `HINT_INTERVAL_S`. Only a few peers
publish the initial allocation, because that gossip entry is large in a large network.
"""

from math import inf

from weave.ipam.bootstrap.bootstrap import RingBootstrap
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.encoding.codec import encode_initial_allocation
from weave.ipam.encoding.entries import GossipKeyCodec, encode_free_space
from weave.ipam.limits import HINT_INTERVAL_S, SEED_HOLDOFF_S
from weave.ipam.outbox import PendingEffects
from weave.ipam.space import AddressPool


class RingAdvertiser:
    """Gossips this peer's approximate free address count and, if necessary, the ring's initial allocation."""

    def __init__(
        self,
        initial: InitialAllocation,
        keys: GossipKeyCodec,
        bootstrap: RingBootstrap,
        space: AddressPool,
        outbox: PendingEffects,
    ) -> None:
        self._initial_allocation = initial
        self._encoded_initial_allocation = encode_initial_allocation(initial)
        self._key_codec = keys
        self._bootstrap = bootstrap
        self._address_pool = space
        self._outbox = outbox
        self._next_free_space_hint_at = -inf
        self._publish_holdoff_until = inf
        self._is_in_publish_holdoff = True

    def start(self, now: float) -> None:
        """Start the timer that delays gossiping the ring's initial allocation, so that other peers can do so first."""
        self._publish_holdoff_until = now + SEED_HOLDOFF_S

    def publish(self, now: float) -> None:
        """Gossip the ring's initial allocation and this peer's approximate free address count, whichever are due."""
        self._publish_initial_allocation(now)
        if now >= self._next_free_space_hint_at and not self._is_free_space_published():
            self._next_free_space_hint_at = now + HINT_INTERVAL_S
            self._outbox.publish(self._key_codec.hint, self._free_space_hint())

    def next_publish_at(self) -> float:
        """Return the time at which `publish` must next be called."""
        wait_until = self._publish_holdoff_until if self._is_in_publish_holdoff else inf
        return min(wait_until, inf if self._is_free_space_published() else self._next_free_space_hint_at)

    def _publish_initial_allocation(self, now: float) -> None:
        is_published = self._key_codec.initial in self._outbox.published_entries
        self._is_in_publish_holdoff = self._is_in_publish_holdoff and now < self._publish_holdoff_until
        if self._bootstrap.should_publish_initial_allocation(
            self._initial_allocation, is_published=is_published, in_holdoff=self._is_in_publish_holdoff
        ):
            self._outbox.publish(self._key_codec.initial, self._encoded_initial_allocation)
        elif is_published:
            self._outbox.publish(self._key_codec.initial, None)

    def _free_space_hint(self) -> bytes:
        return encode_free_space(self._initial_allocation.ring_id, self._address_pool.free_space.size.bit_length())

    def _is_free_space_published(self) -> bool:
        return self._free_space_hint() == self._outbox.published_entries.get(self._key_codec.hint)
