"""Schedule retransmission requests (NACKs) for missing frame batches. No I/O.

A batch counts as missing if a newer batch was authenticated first, or if the newest batch stays incomplete. The first
NACK is sent after a short delay, in case the batch was only reordered. At most two more NACKs follow, one round trip
apart. Only authenticated batches trigger NACKs, so forged fragments cannot cause a flood of NACKs.
"""

from dataclasses import dataclass

from weave.net.sleeve import limits
from weave.net.sleeve.protocol.reassembly import Reassembly
from weave.net.sleeve.protocol.replay import ReplayWindow
from weave.net.sleeve.protocol.wire import MissingUnit, missing_unit_bytes


@dataclass(slots=True)
class Gap:
    """A missing frame batch: when it was noticed, and when to request it next."""

    noticed: float
    due: float
    requests: int = 0


class Recovery:
    """Track the missing frame batches of one session."""

    def __init__(self, seen: ReplayWindow, reassembly: Reassembly) -> None:
        self.requests = 0
        """Number of frame batches requested."""
        self.lost = 0
        """The number of frame batches that were not recovered."""
        self._seen = seen
        self._reassembly = reassembly
        self.gaps: dict[int, Gap] = {}
        """The missing frame batches, by counter."""

    @property
    def is_idle(self) -> bool:
        """Return whether no frame batch is waiting for retransmission."""
        return not self.gaps and not self._reassembly.partial

    def oldest_above(self, counter: int) -> int | None:
        """Return the lowest missing sequence number above `counter`, or None."""
        return min((gap for gap in self.gaps if gap > counter), default=None)

    def arrived(self, counter: int, before: int, now: float) -> None:
        """Record the arrival of the authenticated frame batch `counter`, and mark the skipped batches as missing.

        `before` is the highest sequence number received until then.
        """
        if self.gaps:
            self.gaps.pop(counter, None)
        if counter <= before + 1:
            return
        first = max(before + 1, counter - limits.MAX_MISSING)
        self.lost += first - (before + 1)
        due = now + limits.NACK_DELAY_S
        for missing in range(first, counter):
            self.gaps[missing] = Gap(now, due)
        while len(self.gaps) > limits.MAX_MISSING:
            self._abandon(next(iter(self.gaps)))

    def note_forged(self, counter: int, now: float) -> None:
        """Record a complete frame batch that did not authenticate because it contained a forged fragment."""
        if counter < self._seen.highest:
            self.gaps.setdefault(counter, Gap(now, now))

    def due(self, now: float, rtt_s: float) -> list[MissingUnit]:
        """Return the missing frame batches to request now, at most as many as fit into one NACK message."""
        for counter, unit in self._reassembly.partial.items():
            if counter not in self.gaps and now >= unit.started_at + limits.NACK_TAIL_S:
                self.gaps[counter] = Gap(now, now)
        requested: list[MissingUnit] = []
        room = limits.MAX_NACK_BYTES
        for counter, gap in list(self.gaps.items()):
            if gap.due > now:
                continue
            if gap.requests >= limits.NACKS or now - gap.noticed > limits.NACK_TIMEOUT_S:
                self._abandon(counter)
                continue
            partial = self._reassembly.partial.get(counter)
            request = MissingUnit(counter, 0 if partial is None else partial.missing)
            room -= missing_unit_bytes(request)
            if room < 0:
                break
            gap.requests += 1
            gap.due = now + 1.5 * rtt_s + gap.requests * limits.NACK_TAIL_S
            requested.append(request)
        self.requests += len(requested)
        return requested

    def deadline(self) -> float:
        """Return the time at which the next retransmission request is due."""
        due = min((gap.due for gap in self.gaps.values()), default=float("inf"))
        for counter, unit in self._reassembly.partial.items():
            if counter not in self.gaps:
                due = min(due, unit.started_at + limits.NACK_TAIL_S)
        return due

    def _abandon(self, counter: int) -> None:
        del self.gaps[counter]
        self._reassembly.forget(counter)
        self.lost += 1
