"""RTT, packet loss and path MTU, measured with probes and handshakes. No I/O."""

from math import inf

from weave.net.sleeve import limits


class ProbeStats:
    """The smoothed RTT and packet loss of one path."""

    __slots__ = (
        "_loss_ratio_at_last_reply",
        "consecutive_losses",
        "latest_rtt_s",
        "loss_ratio",
        "pending_probe_sent_at",
        "rtt_s",
    )

    def __init__(self) -> None:
        self.rtt_s: float | None = None
        self.latest_rtt_s = 0.0
        """The latest RTT sample from a probe or a handshake; the only estimate before the first echo."""
        self.loss_ratio = 0.0
        """The fraction of unanswered probes, as a moving average that excludes past outages."""
        self.consecutive_losses = 0
        self._loss_ratio_at_last_reply = 0.0
        """The loss as of the last echo."""
        self.pending_probe_sent_at: dict[int, float] = {}
        """When each unanswered probe was sent, by its number."""

    def record_sent(self, number: int, now: float) -> None:
        """Record a probe that is being sent; count earlier probes that timed out as lost."""
        timeout_s = self.reply_timeout_s()
        for other, at in list(self.pending_probe_sent_at.items()):
            if now - at > timeout_s:
                del self.pending_probe_sent_at[other]
                self._add_loss_sample(1.0)
                self.consecutive_losses += 1
        self.pending_probe_sent_at[number] = now

    def record_reply(self, number: int, now: float) -> float | None:
        """Record an echo reply, and return its RTT; return None if the probe has timed out."""
        at = self.pending_probe_sent_at.pop(number, None)
        if at is None:
            return None
        self.reset_after_outage()
        self._add_loss_sample(0.0)
        self._loss_ratio_at_last_reply = self.loss_ratio
        sample = self.latest_rtt_s = max(now - at, 1e-6)
        self.rtt_s = sample if self.rtt_s is None else self.rtt_s + limits.RTT_WEIGHT * (sample - self.rtt_s)
        return sample

    def reset_after_outage(self) -> None:
        """Reset the loss tracking, because the path is responding again."""
        if self.consecutive_losses >= limits.PROBES_LOST:
            self.loss_ratio = self._loss_ratio_at_last_reply
        self.consecutive_losses = 0

    def reply_timeout_s(self) -> float:
        """Return how long to wait for an echo."""
        return max(limits.PROBE_UNANSWERED_S * 0.9, 3 * (self.latest_rtt_s if self.rtt_s is None else self.rtt_s))

    def _add_loss_sample(self, lost: float) -> None:
        self.loss_ratio += limits.LOSS_WEIGHT * (lost - self.loss_ratio)


class PathMtuSearch:
    """Path MTU discovery by padded probes; falls back to a safe size when the current size stops working.

    On a relayed path, each size is reduced by the length of the relay header. Datagrams then have the same size on the
    wire on the direct and the relayed path, so the same receive buffers fit both.

    The current size is verified often only while the link sends enough to fill a datagram. Such a link notices a
    smaller path MTU within about 5 s.
    """

    __slots__ = (
        "_all_probe_sizes",
        "_in_use_until",
        "_initial_datagram_size",
        "_is_verified",
        "_next_probe_at",
        "_padded_probe_sent_at",
        "_pending_probe_sizes",
        "_sent_bytes",
        "consecutive_losses",
        "datagram_size",
        "max_datagram_size",
    )

    def __init__(self, max_payload: int, overhead: int = 0) -> None:
        self._all_probe_sizes = tuple(size - overhead for size in limits.SIZES)
        self._initial_datagram_size = limits.FIRST_SIZE - overhead
        self.max_datagram_size = max_payload - overhead
        """The largest size that the local interface can send."""
        self.datagram_size = min(self._initial_datagram_size, self.max_datagram_size)
        self.consecutive_losses = 0
        self._pending_probe_sizes: list[int] = []
        self._next_probe_at = 0.0
        self._sent_bytes = 0
        self._in_use_until = 0.0
        self._padded_probe_sent_at = -inf
        self._is_verified = False
        """Whether the last padded probe was answered. A rekey discards a pending probe without counting a loss."""

    def record_traffic(self, sent_bytes: int, now: float) -> None:
        """Record the total bytes of frames sent to the peer. Call this before each liveness probe."""
        if sent_bytes - self._sent_bytes >= self._all_probe_sizes[0]:
            self._in_use_until = now + limits.BUSY_FOR_S
        self._sent_bytes = sent_bytes

    @property
    def is_size_suspect(self) -> bool:
        """Return whether full-size probes were lost, but too few to reduce the size."""
        return 0 < self.consecutive_losses < limits.SIZE_PROBES_LOST

    def take_padded_probe(self, now: float) -> bool:
        """Return whether to pad the liveness probe that is being sent."""
        is_overdue = now >= self._padded_probe_sent_at + limits.SIZE_RETRY_UNUSED_S
        if self._is_verified and not is_overdue and now >= self._in_use_until:
            return False
        self._is_verified = False
        self._padded_probe_sent_at = now
        return True

    def sizes_to_probe(self, now: float) -> list[int]:
        """Return the datagram sizes to probe now. Each size is probed twice, and again in the next search."""
        if now < self._next_probe_at:
            return []
        retry_s = limits.SIZE_RETRY_S if now < self._in_use_until else limits.SIZE_RETRY_UNUSED_S
        if not self._pending_probe_sizes:
            larger = [size for size in self._all_probe_sizes if self.datagram_size < size <= self.max_datagram_size]
            self._pending_probe_sizes = larger * 2
            if not larger:
                self._next_probe_at = now + retry_s
                return []
        half = len(self._pending_probe_sizes) // 2 or 1
        tried = self._pending_probe_sizes[:half]
        self._pending_probe_sizes = self._pending_probe_sizes[half:]
        self._next_probe_at = now + (limits.SIZE_REPEAT_S if self._pending_probe_sizes else retry_s)
        return tried

    def next_probe_at(self) -> float:
        """Return the time of the next path MTU probe."""
        return self._next_probe_at

    def record_success(self, size: int) -> bool:
        """Record a successful path MTU probe of this size; return whether the datagram size was raised."""
        if size >= self.datagram_size:
            self._is_verified = True
            self.consecutive_losses = 0
        if self.datagram_size < size <= self.max_datagram_size:
            self.datagram_size = size
            return True
        return False

    def record_loss(self, now: float) -> bool:
        """Record a lost full-size probe (possible MTU black hole); return whether the datagram size was reduced."""
        self.consecutive_losses += 1
        if self.consecutive_losses < limits.SIZE_PROBES_LOST:
            return False
        return self.fall_back_to_smaller_size(now)

    def fall_back_to_smaller_size(self, now: float) -> bool:
        """Fall back to the next smaller safe datagram size; return False if there is no smaller size."""
        floor = (
            self._initial_datagram_size
            if self.datagram_size > self._initial_datagram_size
            else self._all_probe_sizes[0]
        )
        if floor >= self.datagram_size:
            return False
        self.datagram_size = floor
        self.consecutive_losses = 0
        self._pending_probe_sizes = []
        self._next_probe_at = now
        return True
