"""Derive a backend's state from the results of its health checks. No I/O.

    starting  --- one success --->  up  --- two failures in a row --->  down
                                    ^                                    |
                                    '------- two successes in a row -----'

A result that contradicts the state is rechecked early. So a failed backend is down within one check
interval + `RECHECK_S` + two check timeouts.
"""

from dataclasses import dataclass
from math import floor, inf

from weave.api.traffic.services import CHECK_INTERVAL_S
from weave.traffic.services.gossip import BackendState

RECHECK_S = 0.5
"""The delay after a result that contradicts the state. For a starting backend, it backs off to the interval."""
THRESHOLD = 2
"""The number of consecutive results that change the state, except for the first success."""


@dataclass(slots=True)
class BackendHealth:
    """The health state of one backend."""

    next_check_at: float
    """When the next check is due."""
    interval_s: float = CHECK_INTERVAL_S
    state: BackendState = BackendState.STARTING
    down_reason: str = ""
    """Why the last check failed; empty while the backend is up."""
    checked_at: float = -inf
    _consecutive_result_count: int = 0
    """The number of consecutive results that contradict the state, or of failures of a starting backend."""

    @property
    def has_been_checked(self) -> bool:
        """Return whether a check has a result."""
        return self.checked_at > -inf

    def record_result(self, failure: str, now: float) -> None:
        """Record the result of a check. An empty `failure` is a success."""
        is_up = not failure
        is_starting = self.state == BackendState.STARTING
        self.checked_at = now
        is_expected = is_up == (self.state == BackendState.UP) and not is_starting
        self._consecutive_result_count = 0 if is_expected else self._consecutive_result_count + 1
        if (is_up and is_starting) or (not is_starting and self._consecutive_result_count >= THRESHOLD):
            self.state = BackendState.UP if is_up else BackendState.DOWN
            self._consecutive_result_count = 0
        self.down_reason = "" if self.state == BackendState.UP else failure or self.down_reason
        delay_s = min(self._consecutive_result_count * RECHECK_S, self.interval_s)
        # Regular checks share whole seconds, so that the router wakes once for all backends.
        self.next_check_at = now + delay_s if delay_s else floor(now + self.interval_s)
