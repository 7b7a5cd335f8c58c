"""Choose between the direct path to a peer and the path through a relay. No I/O.

    direct -> relayed   the direct path stays clearly worse, or is down (handshakes then find the relay)
    relayed -> direct   the direct path is nearly as good for a hold-down time, which grows if the path flaps

Both paths are measured simultaneously by pairs of equal probes, called *trials*. A trial counts against a path if only
that path lost its probe. If both probes were lost, a peer was busy or the whole network failed. Hysteresis between the
thresholds for leaving and for returning keeps a path from flapping. Loss takes precedence over latency. This module
only evaluates the paths; the module `trials` determines which of the two peers switches the path.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from enum import IntEnum
from itertools import batched

from weave.net.sleeve import limits

NEVER = float("-inf")
FAR = float("inf")


class PathKind(IntEnum):
    """One of the two paths to a peer: direct, or through a relay."""

    DIRECT = 0
    RELAYED = 1


@dataclass(frozen=True, slots=True)
class PathQuality:
    """Recent measurements of one path."""

    loss_ratio: float
    rtt_s: float | None
    """The lowest round trip. Higher samples include queueing, also behind local traffic."""


class _ProbePair:
    """Two path-quality probes that are sent simultaneously, one on each path."""

    __slots__ = ("rtts_by_path", "sent_at")

    def __init__(self, now: float) -> None:
        self.sent_at = now
        self.rtts_by_path: list[float | None] = [None, None]


def _lost_only_on_path_predicate(path: PathKind) -> Callable[[tuple[float | None, float | None]], bool]:
    """Return a predicate on two simultaneous probes, one per path: true if only the probe on `path` was lost."""
    return lambda pair: pair[path] is None and pair[1 - path] is not None


class DirectOrRelaySelector:
    """Compares the direct and the relayed path to one peer, and tracks which path is active."""

    __slots__ = (
        "_holddown_s",
        "_holddown_until",
        "_is_failing_over_to_relay",
        "_last_probe_at",
        "_last_probe_sequence",
        "_pending_pairs",
        "_relay_round_robin_index",
        "_returned_to_direct_at",
        "_rtt_samples",
        "_samples_needed_for_failback",
        "is_relayed",
        "relay_name",
    )

    def __init__(self) -> None:
        self.relay_name = ""
        """The relay peer, whether in use or only being measured; empty until a relay is chosen."""
        self.is_relayed = False
        """Whether the path through the relay is in use."""
        self._rtt_samples: deque[tuple[float | None, float | None]] = deque(maxlen=limits.TRIALS_KEPT)
        self._pending_pairs: dict[int, _ProbePair] = {}
        self._last_probe_sequence = 0
        self._last_probe_at = NEVER
        self._relay_round_robin_index = 0
        """The number of relays tried so far, for choosing the next one round-robin."""
        self._is_failing_over_to_relay = False
        """Whether traffic is switching to the relay because the direct path is degraded."""
        self._samples_needed_for_failback = limits.FOUND_TRIALS
        self._holddown_s = 0.0
        self._holddown_until = NEVER
        self._returned_to_direct_at = NEVER

    # -- events --------------------------------------------------------------------------------------------------

    def set_relay(self, relay: str | None, now: float) -> None:
        """Record that the peer is now reached through this relay, or directly (None)."""
        self._clear_samples()
        if relay is None:
            self._returned_to_direct_at = now
            self.is_relayed = self._is_failing_over_to_relay = False
            return
        if not self.is_relayed:
            if self._is_failing_over_to_relay:
                was_left_soon = now - self._returned_to_direct_at < limits.STEADY_S
                longer_s = 2 * self._holddown_s if was_left_soon else 0.0
                self._holddown_s = max(limits.HOLDDOWN_S, min(longer_s, limits.HOLDDOWN_MAX_S))
            self._samples_needed_for_failback = (
                limits.RETURN_TRIALS if self._is_failing_over_to_relay else limits.FOUND_TRIALS
            )
            self._holddown_until = now + (self._holddown_s if self._is_failing_over_to_relay else 0.0)
        self.is_relayed = True
        self.relay_name = relay
        self._is_failing_over_to_relay = False

    def choose_relay(self, relays: list[str], now: float) -> None:
        """Select the relay to compare with the direct path. An unusable relay is replaced."""
        if self.is_relayed:
            return
        if not relays:
            self.relay_name = ""
            self._clear_samples()
        elif self.relay_name not in relays:
            self.relay_name = relays[0]
            self._clear_samples()
        elif self._is_relay_unusable():
            self._relay_round_robin_index += 1
            self.relay_name = relays[self._relay_round_robin_index % len(relays)]
            self._clear_samples()
            self._last_probe_at = now + limits.RELAY_RETRY_S

    def start_probe_pair(self, now: float) -> int:
        """Start a pair of path-quality probes, one on each path, and return the pair's sequence number."""
        self._last_probe_sequence = self._last_probe_sequence + 1 & limits.LARGEST_PAIR
        self._last_probe_at = now
        self._pending_pairs[self._last_probe_sequence] = _ProbePair(now)
        return self._last_probe_sequence

    def record_reply(self, number: int, path: PathKind, now: float) -> None:
        """Record the reply to a path-quality probe; ignore a reply after the timeout."""
        pair = self._pending_pairs.get(number)
        if pair is None or now - pair.sent_at > limits.TRIAL_TIMEOUT_S:
            return
        if pair.rtts_by_path[path] is None:
            pair.rtts_by_path[path] = max(now - pair.sent_at, 1e-6)
        if pair.rtts_by_path[1 - path] is not None:
            self._finish_probe_pair(number)

    def expire_probes(self, now: float) -> None:
        """Count unanswered path-quality probes as lost once they time out."""
        for number in [
            number for number, pair in self._pending_pairs.items() if now - pair.sent_at > limits.TRIAL_TIMEOUT_S
        ]:
            self._finish_probe_pair(number)

    # -- queries --------------------------------------------------------------------------------------------------

    @property
    def is_relayed_with_few_samples(self) -> bool:
        """Return whether the peer is relayed and there are too few probe results to compare the two paths."""
        return self.is_relayed and len(self._rtt_samples) < limits.TRIALS_ENOUGH

    def needs_fast_probes(self, now: float, *, is_suspect: bool) -> bool:
        """Return whether to probe at the fast interval, because a path switch may be imminent."""
        if self.is_relayed:
            return self._is_direct_path_improving() and (
                now >= self._holddown_until or self._count_losses(PathKind.RELAYED) > limits.RETURN_LOST
            )
        return (
            is_suspect
            or any(direct is None for direct, _ in self._rtt_samples)
            or self._is_direct_much_slower(limits.TRIALS_FEW)
        )

    def next_probe_at(self, interval_s: float) -> float:
        """Return the time at which the next pair of path-quality probes is due, given the probe interval."""
        return self._last_probe_at + interval_s

    def should_switch_path(self, now: float) -> bool:
        """Return whether to switch from the direct path to the relayed path, or back."""
        if self.is_relayed:
            return self._is_lossier_than_other_path(PathKind.RELAYED) or (
                now >= self._holddown_until and self._has_direct_path_recovered()
            )
        is_bad = self._should_switch_to_relay()
        self._is_failing_over_to_relay = self._is_failing_over_to_relay or is_bad
        return is_bad

    def quality_of(self, path: PathKind) -> PathQuality | None:
        """Return the recent measurements of a path; None while there are too few."""
        if len(self._rtt_samples) < limits.TRIALS_ENOUGH:
            return None
        return PathQuality(self._count_losses(path) / len(self._rtt_samples), self._min_rtt_s(path, limits.TRIALS_KEPT))

    # -- the rules ------------------------------------------------------------------------------------------------

    def _should_switch_to_relay(self) -> bool:
        """Return whether the direct path is significantly and persistently worse than the relayed path."""
        if self._is_lossier_than_other_path(PathKind.DIRECT):
            return True
        return (
            len(self._rtt_samples) == limits.TRIALS_KEPT
            and self._is_direct_much_slower(limits.TRIALS_KEPT)
            and self._count_losses_only_on_path(PathKind.RELAYED)
            <= self._count_losses_only_on_path(PathKind.DIRECT) + limits.RETURN_LOST
        )

    def _is_lossier_than_other_path(self, path: PathKind) -> bool:
        """Return whether a path has significantly and persistently higher loss than the other path."""
        lost = self._count_losses_only_on_path(path)
        other = self._count_losses_only_on_path(PathKind(1 - path))
        return (
            lost >= limits.LEAVE_LOST + limits.LEAVE_LOST_TIMES * other
            and self._count_lossy_windows(path) >= limits.LEAVE_SPANS
        )

    def _has_direct_path_recovered(self) -> bool:
        """Return whether the direct path is about as good as the relayed path."""
        if len(self._rtt_samples) < self._samples_needed_for_failback:
            return False
        latest = list(self._rtt_samples)[-self._samples_needed_for_failback :]
        direct, through = (sum(map(_lost_only_on_path_predicate(path), latest)) for path in PathKind)
        spare = limits.RETURN_LOST if self._samples_needed_for_failback == limits.RETURN_TRIALS else 0
        return direct <= through + spare and self._is_direct_rtt_acceptable(self._samples_needed_for_failback)

    def _is_relay_unusable(self) -> bool:
        """Return whether to try another relay."""
        count = len(self._rtt_samples)
        through = self._count_losses(PathKind.RELAYED)
        if count >= limits.TRIALS_ENOUGH and 2 * through >= count and through >= self._count_losses(PathKind.DIRECT):
            return True
        is_degraded = self._count_losses(PathKind.DIRECT) or self._is_direct_much_slower(limits.TRIALS_FEW)
        return count == limits.TRIALS_KEPT and bool(is_degraded) and through > limits.RETURN_LOST

    def _count_lossy_windows(self, path: PathKind) -> int:
        latest = map(_lost_only_on_path_predicate(path), reversed(self._rtt_samples))
        return sum(any(window) for window in batched(latest, limits.TRIALS_SPAN))

    def _is_direct_path_improving(self) -> bool:
        """Return whether the direct path is improving, so that more probes could justify a failback."""
        enough = limits.TRIALS_FEW if self._samples_needed_for_failback == limits.RETURN_TRIALS else 1
        few = list(self._rtt_samples)[-enough:]
        return (
            len(few) == enough
            and all(direct is not None for direct, _ in few)
            and (
                self._is_direct_rtt_acceptable(limits.TRIALS_FEW)
                or self._count_losses(PathKind.RELAYED) > limits.RETURN_LOST
            )
        )

    def _is_direct_much_slower(self, count: int) -> bool:
        """Return whether the direct path was much slower than the relayed path in their last `count` probes."""
        direct_s, through_s = (self._min_rtt_s(path, count) for path in PathKind)
        return (
            direct_s is not None
            and through_s is not None
            and direct_s > limits.LEAVE_RTT_TIMES * through_s + limits.LEAVE_RTT_S
        )

    def _is_direct_rtt_acceptable(self, count: int) -> bool:
        """Return whether the direct path was about as fast as the relayed path in their last `count` probes."""
        direct_s, through_s = (self._min_rtt_s(path, count) for path in PathKind)
        return direct_s is not None and (
            through_s is None or direct_s <= limits.RETURN_RTT_TIMES * through_s + limits.RETURN_RTT_S
        )

    def _count_losses(self, path: PathKind) -> int:
        return sum(pair[path] is None for pair in self._rtt_samples)

    def _count_losses_only_on_path(self, path: PathKind) -> int:
        return sum(map(_lost_only_on_path_predicate(path), self._rtt_samples))

    def _min_rtt_s(self, path: PathKind, count: int) -> float | None:
        """Return a path's lowest RTT in its last `count` probes; None if all those probes were lost."""
        return min((rtt for pair in list(self._rtt_samples)[-count:] if (rtt := pair[path]) is not None), default=None)

    def _finish_probe_pair(self, number: int) -> None:
        direct, through = self._pending_pairs.pop(number).rtts_by_path
        self._rtt_samples.append((direct, through))

    def _clear_samples(self) -> None:
        self._rtt_samples.clear()
        self._pending_pairs.clear()
