"""Hold out-of-order frame batches until the missing batch is retransmitted or times out. No I/O.

Without this buffer, the containers' TCP connections would treat the late frames as lost and reduce their rate.

The held batches leave at a multiple of the pace at which they arrived. If they left at once, their ACKs would make TCP
send a whole window in one burst, which overflows a short queue.
"""

from dataclasses import dataclass
from math import inf

from weave.net.sleeve import limits


@dataclass(frozen=True, slots=True)
class WaitingBatch:
    """A decrypted frame batch in the reorder buffer."""

    plaintext: bytes
    timeout_at: float
    spacing_s: float
    """The time between the release of the previous batch and the release of this one."""


class ReorderBuffer:
    """The reorder buffer of one session."""

    __slots__ = (
        "_last_arrival_at",
        "_last_release_at",
        "_newest_counter",
        "_paced_until",
        "_queued_bytes",
        "gaps_skipped_up_to_counter",
        "waiting_batches",
    )

    def __init__(self) -> None:
        self.gaps_skipped_up_to_counter = -1
        """Missing frame batches up to this counter are no longer waited for."""
        self.waiting_batches: dict[int, WaitingBatch] = {}
        """The waiting frame batches by counter, in the order of their arrival."""
        self._queued_bytes = 0
        self._newest_counter = -1
        self._last_arrival_at = -inf
        self._last_release_at = -inf
        self._paced_until = inf
        """When the next batch in sequence is due; infinity if no batch waits only for its pace."""

    @property
    def next_release_at(self) -> float:
        """Return the time at which `pop_deliverable_batches` must be called next."""
        return min(self._paced_until, self._timeout_at())

    def add(self, counter: int, plaintext: bytes, now: float, rtt_s: float) -> None:
        """Buffer an out-of-order frame batch."""
        spacing_s = 0.0
        if counter > self._newest_counter:
            if self.waiting_batches:
                spacing_s = (now - self._last_arrival_at) / limits.RELEASE_SPEEDUP
            self._newest_counter = counter
            self._last_arrival_at = now
        hold_s = min(limits.HOLD_MAX_S, limits.HOLD_S + 1.5 * rtt_s)
        self.waiting_batches[counter] = WaitingBatch(plaintext, now + hold_s, spacing_s)
        self._queued_bytes += len(plaintext)

    def pop_deliverable_batches(self, oldest_missing: int | None, now: float) -> list[bytes]:
        """Return the frame batches that can now be delivered in sequence order. After a timeout, return all."""
        ready = sorted(self.waiting_batches)
        if now >= self._timeout_at() or self._queued_bytes > limits.HOLD_BYTES:
            self.gaps_skipped_up_to_counter = ready[-1]
            self._paced_until = inf
        else:
            ready = self._pace(
                [counter for counter in ready if oldest_missing is None or counter < oldest_missing], now
            )
        released = [self.waiting_batches.pop(counter).plaintext for counter in ready]
        self._queued_bytes -= sum(map(len, released))
        return released

    def _pace(self, counters: list[int], now: float) -> list[int]:
        """Return the first of these batches, as many as are due."""
        if self._paced_until == inf:
            self._last_release_at = now
        self._paced_until = inf
        for position, counter in enumerate(counters):
            due = self._last_release_at + self.waiting_batches[counter].spacing_s
            if due > now + limits.RELEASE_QUANTUM_S:
                self._paced_until = due
                return counters[:position]
            self._last_release_at = due
        return counters

    def _timeout_at(self) -> float:
        return next((batch.timeout_at for batch in self.waiting_batches.values()), inf)
