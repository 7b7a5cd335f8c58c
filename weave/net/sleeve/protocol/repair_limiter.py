"""Decide whether a lost frame batch is repaired, or whether the loss reaches the containers. No I/O.

A repair hides a loss from the containers' TCP. That helps if the loss is random. If a full queue caused the loss, TCP
must see it, or the sleeve starves every other flow in that queue. So two limits apply:

* The receiver sends a *delay probe* at each loss. RTTs well above the path's minimum show a queue, and stop the
  repairs until later losses come without that delay.
* A token bucket bounds the repairs to a share of the traffic, because a policer drops packets without any delay.

A delay probe is an ordinary probe whose sequence number is a timestamp, so peers of all releases answer it.
"""

from math import inf

from weave.net.sleeve import limits

DELAY_PROBE = 1 << 31
"""The bit that distinguishes the sequence number of a delay probe from that of a liveness probe."""
_TICKS_PER_S = 10_000


class CongestionDetector:
    """Tracks whether the losses on one path coincide with queueing delay."""

    def __init__(self) -> None:
        self.is_congested = False
        self._min_rtt_s = self._previous_min_rtt_s = inf
        """The lowest RTT of the current and of the previous window."""
        self._window_ends_at = -inf
        self._next_probe_at = -inf
        self._is_probe_needed = False
        self._contradicting_replies = 0
        """The number of the latest replies that disagree with `is_congested`."""

    def record_loss(self, now: float) -> None:
        """Record a loss, which needs a delay probe unless one was just sent."""
        self._is_probe_needed = now >= self._next_probe_at

    def take_probe(self, now: float) -> int | None:
        """Return the sequence number of the delay probe to send now; None if no probe is needed."""
        if not self._is_probe_needed:
            return None
        self._is_probe_needed = False
        self._next_probe_at = now + limits.DELAY_PROBE_INTERVAL_S
        return DELAY_PROBE | int(now * _TICKS_PER_S) % DELAY_PROBE

    def record_reply(self, sequence: int, now: float) -> None:
        """Record the reply to a delay probe."""
        rtt_s = (int(now * _TICKS_PER_S) - sequence) % DELAY_PROBE / _TICKS_PER_S
        has_queue = rtt_s > self._congested_above_s()
        self._contradicting_replies = 0 if has_queue == self.is_congested else self._contradicting_replies + 1
        if self._contradicting_replies >= (limits.HIGH_DELAYS_TO_STOP if has_queue else limits.LOW_DELAYS_TO_RESUME):
            self.is_congested = has_queue
            self._contradicting_replies = 0
        if has_queue:
            # During a long transfer the queue never drains, and must not become the new minimum.
            self._window_ends_at = max(self._window_ends_at, now + limits.CONGESTION_HOLD_S)
        self.record_rtt(rtt_s, now)

    def record_rtt(self, rtt_s: float, now: float) -> None:
        """Record the RTT of any probe, for the path's minimum."""
        if now >= self._window_ends_at:
            self._window_ends_at = now + limits.MIN_RTT_WINDOW_S
            self._previous_min_rtt_s = self._min_rtt_s
            self._min_rtt_s = inf
        self._min_rtt_s = min(self._min_rtt_s, rtt_s)

    def _congested_above_s(self) -> float:
        min_rtt_s = min(self._min_rtt_s, self._previous_min_rtt_s)
        delay_s = limits.QUEUE_DELAY_SHARE * min_rtt_s
        return min_rtt_s + min(max(delay_s, limits.QUEUE_DELAY_MIN_S), limits.QUEUE_DELAY_MAX_S)


class RepairLimiter:
    """Admits or declines the retransmission requests to one peer."""

    def __init__(self) -> None:
        self.congestion = CongestionDetector()
        self._tokens = limits.REPAIR_BURST
        """The number of datagrams that may be requested now; negative after a large request."""
        self._refilled_at = -inf
        self._received_bytes = 0

    def reset_path(self) -> None:
        """Discard the RTT measurements, because the peer has another address."""
        self.congestion = CongestionDetector()

    def refill(self, received_bytes: int, now: float) -> None:
        """Add the tokens for the time and the traffic since the last call. `received_bytes` is the peer's total."""
        datagrams = (received_bytes - self._received_bytes) / limits.FIRST_SIZE
        earned = limits.REPAIR_SHARE * datagrams + limits.REPAIRS_PER_S * (now - self._refilled_at)
        self._tokens = min(limits.REPAIR_BURST, self._tokens + earned)
        self._received_bytes = received_bytes
        self._refilled_at = now

    def admit(self, datagram_count: int, now: float) -> bool:
        """Record the loss of `datagram_count` datagrams of one frame batch; return whether to request them again."""
        self.congestion.record_loss(now)
        if self.congestion.is_congested or self._tokens < 1:
            return False
        self._tokens -= datagram_count
        return True
