"""Schedule the probes of one target, a tunnel or the LAN, and derive a verdict from the answers. No I/O.

The verdict counts probes, not seconds. So a stall of this process makes no target silent.
"""

from weave.controllers.presence import limits


class Liveness:
    """Whether one target answers probes."""

    def __init__(self, now: float, *, is_alive: bool | None = None) -> None:
        self.is_alive = is_alive
        """None until the first answer, or until `FIRST_PROBES` probes are lost."""
        self.next_probe_at = now
        self._unanswered_count = 0

    def record_answer(self, now: float, interval_s: float) -> None:
        """Record an answer, and schedule the next probe at the next multiple of `interval_s`."""
        self.is_alive = True
        self._unanswered_count = 0
        self.next_probe_at = _next_multiple(now, interval_s)

    def take_probe(self, now: float, silent_interval_s: float) -> bool:
        """Return whether to send a probe now. A silent target is probed at multiples of `silent_interval_s`."""
        if now < self.next_probe_at:
            return False
        if self._unanswered_count >= (limits.FIRST_PROBES if self.is_alive is None else limits.LOST_PROBES):
            self.is_alive = False
        self._unanswered_count += 1
        interval_s = silent_interval_s if self.is_alive is False else limits.PROBE_SLOT_S
        self.next_probe_at = _next_multiple(now, interval_s)
        return True


def _next_multiple(now: float, interval_s: float) -> float:
    """Return a multiple of the interval, so that all targets share a wake-up. An answer gets at least half a slot."""
    return ((now + limits.PROBE_SLOT_S / 2) // interval_s + 1) * interval_s
