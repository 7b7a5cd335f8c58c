"""The anti-replay window: like RFC 6479, but with a single large integer as the bitmap. No I/O.

Bit i of `_seen_bitmap` stands for the counter `_highest_marked_counter - i`. Check a counter before decrypting its
datagram. Mark the counter only after authentication, so that an attacker cannot move the window.
"""

import ctypes

from weave.net.sleeve.limits import REPLAY_WINDOW

_MASK = (1 << REPLAY_WINDOW) - 1


class BatchSequenceCounters(ctypes.Structure):
    """The send and receive counters of one session, in memory shared with `fast_path.c`."""

    _fields_ = [("next_to_send", ctypes.c_uint64), ("highest_received", ctypes.c_int64)]
    next_to_send: int
    """The counter of the next frame batch."""
    highest_received: int
    """The highest authenticated counter; -1 before the first."""


class ReplayWindow:
    """The anti-replay window for one direction of one session."""

    __slots__ = ("_highest_marked_counter", "_seen_bitmap", "_sequence_counters")

    def __init__(self, counters: BatchSequenceCounters | None = None) -> None:
        self._sequence_counters = BatchSequenceCounters(0, -1) if counters is None else counters
        self._seen_bitmap = 0
        self._highest_marked_counter = -1
        """The highest counter in `_seen_bitmap`.

        Only the fast path raises `highest_counter` beyond it, one frame batch at a time.
        """

    @property
    def highest_counter(self) -> int:
        """Return the highest authenticated counter; -1 before the first."""
        return self._sequence_counters.highest_received

    def is_new(self, counter: int) -> bool:
        """Return whether a counter is unseen and within the window."""
        age = self._sequence_counters.highest_received - counter
        if age < 0:
            return True
        if self._highest_marked_counter != self._sequence_counters.highest_received:
            self._sync_with_fast_path()
        return age < REPLAY_WINDOW and not self._seen_bitmap >> age & 1

    def mark_seen(self, counter: int) -> None:
        """Mark an authenticated counter as seen."""
        if self._highest_marked_counter != self._sequence_counters.highest_received:
            self._sync_with_fast_path()
        age = self._highest_marked_counter - counter
        if age >= 0:
            self._seen_bitmap |= 1 << age
            return
        self._seen_bitmap = (self._seen_bitmap << -age & _MASK) | 1 if -age < REPLAY_WINDOW else 1
        self._highest_marked_counter = self._sequence_counters.highest_received = counter

    def _sync_with_fast_path(self) -> None:
        """Advance the replay window past the frame batches that the C fast path has already decrypted."""
        count = min(self._sequence_counters.highest_received - self._highest_marked_counter, REPLAY_WINDOW)
        self._seen_bitmap = (self._seen_bitmap << count | (1 << count) - 1) & _MASK
        self._highest_marked_counter = self._sequence_counters.highest_received
