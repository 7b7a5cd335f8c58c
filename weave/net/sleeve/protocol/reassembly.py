"""Reassemble encrypted frame batches from their fragments. No I/O.

A fragment cannot be authenticated until its whole batch is complete. So this module limits how far ahead a sequence
number may be, the number of incomplete batches, and their memory. A forged fragment corrupts only the batch with its
sequence number, and the receiver requests that batch again.
"""

from dataclasses import dataclass

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.replay import ReplayWindow


@dataclass(slots=True)
class Partial:
    """A frame batch with missing fragments."""

    total: int
    started_at: float
    pieces: list[bytes | None]
    length: int = 0
    missing: int = 0
    """A bit mask of the missing fragments."""


class Reassembly:
    """Reassembles a session's frame batches. A full buffer drops the batch with the lowest sequence number."""

    def __init__(self, seen: ReplayWindow) -> None:
        self.partial: dict[int, Partial] = {}
        self.dropped = 0
        """Fragments and frame batches that were discarded."""
        self.reach = 0
        """The number of frame batches that the peer reports having sent; lower counters are valid."""
        self._seen = seen
        self._held_bytes = 0

    def add(self, counter: int, total: int, index: int, piece: bytes, now: float) -> bytes | None:
        """Add a fragment; return the encrypted frame batch once it is complete."""
        unit = self.partial.get(counter)
        if unit is None:
            if not self._is_acceptable(counter, total):
                self.dropped += 1
                return None
            unit = self.partial[counter] = Partial(total, now, [None] * total, missing=(1 << total) - 1)
        if total != unit.total or index >= total or not unit.missing >> index & 1:
            self.dropped += 1
            return None
        unit.pieces[index] = piece
        unit.missing ^= 1 << index
        unit.length += len(piece)
        self._held_bytes += len(piece)
        if unit.length > limits.MAX_UNIT:
            self.forget(counter)
            self.dropped += 1
            return None
        if not unit.missing:
            self.forget(counter)
            return b"".join(piece for piece in unit.pieces if piece is not None)
        self._shrink()
        return None

    def forget(self, counter: int) -> None:
        """Drop an incomplete frame batch."""
        unit = self.partial.pop(counter, None)
        if unit is not None:
            self._held_bytes -= unit.length

    def _is_acceptable(self, counter: int, total: int) -> bool:
        return (
            0 < total <= limits.MAX_FRAGMENTS
            and counter <= max(self._seen.highest, self.reach) + limits.MAX_AHEAD
            and self._seen.is_new(counter)
        )

    def _shrink(self) -> None:
        while len(self.partial) > limits.MAX_PARTIAL or self._held_bytes > limits.MAX_PARTIAL_BYTES:
            self.dropped += 1
            self.forget(min(self.partial))
