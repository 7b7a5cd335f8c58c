"""One-sided TCP keep-alive: only the end that dialled a connection sends probes. No I/O.

Linux answers a keep-alive probe, but does not count it as activity, so normally both ends send probes. The end that
accepted the connection can instead poll the number of received TCP segments, which includes the probes.

Invariant: if the other end's probes are overdue, this end sends its own probes before the host counts as dead. So the
two ends need no agreement, and a TCP proxy, which forwards no probes, does not break the connection.
"""

from weave.mesh import limits


class KeepaliveMonitor:
    """Tracks when a connection last received a TCP segment, and decides when this end must send its own probes."""

    def __init__(self, segments: int, last_segment_at: float) -> None:
        """Start from the connection's count of received segments, and the time of the last one."""
        self.keepalive_idle_s = limits.ONE_SIDED_IDLE_S
        """The value that `TCP_KEEPIDLE` should have now."""
        self._received_segment_count = segments
        self._last_segment_at = last_segment_at

    def seconds_since_last_segment(self, segments: int, now: float) -> float:
        """Record the connection's count of received segments; return the longest silence that the counts allow."""
        if segments != self._received_segment_count:
            self._received_segment_count = segments
            self._last_segment_at = now
        silence_s = now - self._last_segment_at
        is_overdue = round(silence_s) >= limits.ONE_SIDED_OVERDUE_S  # the poll interval is 1 s, with jitter
        self.keepalive_idle_s = limits.ONE_SIDED_IDLE_S if is_overdue else round(limits.DEAD_AFTER_S)
        return silence_s + limits.ONE_SIDED_POLL_S  # the segment may have arrived right after the previous poll
