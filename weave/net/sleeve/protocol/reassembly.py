"""Reassemble encrypted frame batches from their fragments. No I/O.

A fragment cannot be authenticated until its whole batch is complete. So this module limits how far ahead a sequence
number may be, the number of incomplete batches, and their memory. A forged fragment corrupts only the batch with its
sequence number, and the receiver requests that batch again.
"""

from dataclasses import dataclass

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.replay import ReplayWindow


@dataclass(slots=True)
class PartialBatch:
    """A frame batch with missing fragments."""

    fragment_count: int
    last_fragment_at: float
    fragments: list[bytes | None]
    received_bytes: int = 0
    missing_mask: int = 0
    """A bit mask of the missing fragments."""
    ecn_mark: int = 0
    """The bitwise OR of the fragments' ECN marks."""


class BatchReassembler:
    """Reassembles a session's frame batches. A full buffer drops the batch with the lowest sequence number."""

    def __init__(self, replay_window: ReplayWindow) -> None:
        self.partial_batches: dict[int, PartialBatch] = {}
        self.dropped_fragments_and_batches = 0
        """Fragments and frame batches that were discarded."""
        self.peer_reported_batch_count = 0
        """The number of frame batches that the peer reports having sent; lower counters are valid."""
        self._replay_window = replay_window
        self._queued_bytes = 0

    def add(self, counter: int, total: int, index: int, fragment: bytes, now: float, ecn_mark: int = 0) -> bytes | None:
        """Add a fragment; return the encrypted frame batch once it is complete."""
        batch = self.partial_batches.get(counter)
        if batch is None:
            if not self._is_fragment_acceptable(counter, total):
                self.dropped_fragments_and_batches += 1
                return None
            batch = self.partial_batches[counter] = PartialBatch(
                total, now, [None] * total, missing_mask=(1 << total) - 1
            )
        if total != batch.fragment_count or index >= total or not batch.missing_mask >> index & 1:
            self.dropped_fragments_and_batches += 1
            return None
        batch.fragments[index] = fragment
        batch.last_fragment_at = now
        batch.ecn_mark |= ecn_mark
        batch.missing_mask ^= 1 << index
        batch.received_bytes += len(fragment)
        self._queued_bytes += len(fragment)
        if batch.received_bytes > limits.MAX_BATCH:
            self.drop(counter)
            self.dropped_fragments_and_batches += 1
            return None
        if not batch.missing_mask:
            self.drop(counter)
            return b"".join(piece for piece in batch.fragments if piece is not None)
        self._evict_oldest()
        return None

    def ecn_mark_of(self, counter: int) -> int:
        """Return the ECN mark of the fragments that have arrived for an incomplete frame batch."""
        batch = self.partial_batches.get(counter)
        return 0 if batch is None else batch.ecn_mark

    def drop(self, counter: int) -> None:
        """Drop an incomplete frame batch."""
        batch = self.partial_batches.pop(counter, None)
        if batch is not None:
            self._queued_bytes -= batch.received_bytes

    def _is_fragment_acceptable(self, counter: int, total: int) -> bool:
        return (
            0 < total <= limits.MAX_FRAGMENTS
            and counter <= max(self._replay_window.highest_counter, self.peer_reported_batch_count) + limits.MAX_AHEAD
            and self._replay_window.is_new(counter)
        )

    def _evict_oldest(self) -> None:
        while len(self.partial_batches) > limits.MAX_PARTIAL or self._queued_bytes > limits.MAX_PARTIAL_BYTES:
            self.dropped_fragments_and_batches += 1
            self.drop(min(self.partial_batches))
