"""Schedule retransmission requests (NACKs) for missing frame batches. No I/O.

A batch counts as missing if a newer batch was authenticated first, or if the newest batch stays incomplete. The first
NACK is sent after a short delay, in case the batch was only reordered. At most two more NACKs follow, one round trip
apart. Only authenticated batches trigger NACKs, so forged fragments cannot cause a flood of NACKs.

`RepairLimiter` may decline a NACK. Later batches then do not wait for the missing batch, so TCP sees the loss at once.
"""

from dataclasses import dataclass

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.reassembly import BatchReassembler
from weave.net.sleeve.protocol.repair_limiter import RepairLimiter
from weave.net.sleeve.protocol.replay import ReplayWindow
from weave.net.sleeve.protocol.wire import MissingBatch, nack_entry_size


@dataclass(slots=True)
class SequenceGap:
    """A missing frame batch: when it was noticed, and when to request it next."""

    detected_at: float
    next_nack_at: float
    nack_count: int = 0


class LossRecovery:
    """Track the missing frame batches of one session."""

    def __init__(self, replay_window: ReplayWindow, reassembly: BatchReassembler, limiter: RepairLimiter) -> None:
        self.nacked_batch_count = 0
        """Number of frame batches requested."""
        self.lost_batch_count = 0
        """The number of frame batches that were not recovered."""
        self.declined_batch_count = 0
        """The number of frame batches that were not requested, because of congestion or the repair budget."""
        self._limiter = limiter
        self._declined_partial_batches: set[int] = set()
        """Incomplete frame batches that are not requested. They are kept, in case the rest is only late."""
        self._replay_window = replay_window
        self._reassembly = reassembly
        self.gaps: dict[int, SequenceGap] = {}
        """The missing frame batches, by counter."""

    @property
    def has_no_missing_batches(self) -> bool:
        """Return whether no frame batch is waiting for retransmission."""
        return not self.gaps and not self._reassembly.partial_batches

    def first_missing_counter_after(self, counter: int) -> int | None:
        """Return the lowest missing sequence number above `counter`, or None."""
        return min((gap for gap in self.gaps if gap > counter), default=None)

    def record_arrival(self, counter: int, previous_highest: int, now: float) -> None:
        """Record the arrival of the authenticated frame batch `counter`, and mark the skipped batches as missing.

        `previous_highest` is the highest sequence number received until then.
        """
        if self.gaps:
            self.gaps.pop(counter, None)
        if counter <= previous_highest + 1:
            return
        first = max(previous_highest + 1, counter - limits.MAX_MISSING)
        self.lost_batch_count += first - (previous_highest + 1)
        due = now + limits.NACK_DELAY_S
        for missing in range(first, counter):
            if missing not in self._declined_partial_batches:
                self.gaps[missing] = SequenceGap(now, due)
        while len(self.gaps) > limits.MAX_MISSING:
            self._abandon_batch(next(iter(self.gaps)))

    def record_auth_failure(self, counter: int, now: float) -> None:
        """Record a complete frame batch that did not authenticate because it contained a forged fragment."""
        if counter < self._replay_window.highest_counter:
            self.gaps.setdefault(counter, SequenceGap(now, now))

    def due_nacks(self, now: float, rtt_s: float) -> list[MissingBatch]:
        """Return the missing frame batches to request now, at most as many as fit into one NACK message."""
        self._expire_partial_batches(now)
        requested: list[MissingBatch] = []
        room = limits.MAX_NACK_BYTES
        for counter, gap in list(self.gaps.items()):
            if gap.next_nack_at > now:
                continue
            if gap.nack_count >= limits.NACKS or now - gap.detected_at > limits.NACK_TIMEOUT_S:
                self._abandon_batch(counter)
                continue
            partial = self._reassembly.partial_batches.get(counter)
            request = MissingBatch(counter, 0 if partial is None else partial.missing_mask)
            room -= nack_entry_size(request)
            if room < 0:
                break
            if not self._limiter.admit(request.missing_mask.bit_count() or 1, now):
                self._decline_batch(counter)
                continue
            gap.nack_count += 1
            gap.next_nack_at = now + 1.5 * rtt_s + gap.nack_count * limits.NACK_TAIL_S
            requested.append(request)
        self.nacked_batch_count += len(requested)
        return requested

    def next_nack_due_at(self) -> float:
        """Return the time at which the next retransmission request is due."""
        due = min((gap.next_nack_at for gap in self.gaps.values()), default=float("inf"))
        return min([due, *self._partial_batch_deadlines().values()])

    def _partial_batch_deadlines(self) -> dict[int, float]:
        """Return when each incomplete frame batch without a gap becomes a gap, or is dropped if it was declined."""
        return {
            counter: batch.last_fragment_at
            + (limits.NACK_TIMEOUT_S if counter in self._declined_partial_batches else limits.NACK_TAIL_S)
            for counter, batch in self._reassembly.partial_batches.items()
            if counter not in self.gaps
        }

    def _expire_partial_batches(self, now: float) -> None:
        self._declined_partial_batches.intersection_update(self._reassembly.partial_batches)
        for counter, deadline in self._partial_batch_deadlines().items():
            if now < deadline:
                continue
            if counter in self._declined_partial_batches:
                self._declined_partial_batches.remove(counter)
                self._reassembly.drop(counter)
                self.lost_batch_count += 1
            else:
                self.gaps[counter] = SequenceGap(now, now)

    def _decline_batch(self, counter: int) -> None:
        del self.gaps[counter]
        self.declined_batch_count += 1
        if counter in self._reassembly.partial_batches:
            self._declined_partial_batches.add(counter)
        else:
            self.lost_batch_count += 1

    def _abandon_batch(self, counter: int) -> None:
        del self.gaps[counter]
        self._reassembly.drop(counter)
        self.lost_batch_count += 1
