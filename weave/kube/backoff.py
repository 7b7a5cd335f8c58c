"""Compute the backoff after failed requests to the API server. No I/O.

The delay grows with each failure. While the server is unreachable, the maximum delay is low. The delay resets when the
server responds again. HTTP 401 or 403 causes a long delay, unless the server may be starting: a starting server denies
requests only briefly.
"""

from typing import TYPE_CHECKING

from weave.kube import limits

if TYPE_CHECKING:
    from random import Random

SERVER_ERROR = 500


class ApiBackoff:
    """The backoff between the requests for one kind of object."""

    def __init__(self, rng: Random) -> None:
        self.server_may_be_starting = True
        """No watch has succeeded since this process started, or since the server failed or closed a watch early."""
        self._rng = rng
        self._next_delay_s = limits.FIRST_RETRY_S
        self._is_unreachable = False
        """The last request got no response."""

    def record_response(self) -> None:
        """Record a response; the first response after an outage resets the backoff."""
        if self._is_unreachable:
            self._next_delay_s = limits.FIRST_RETRY_S
        self._is_unreachable = False

    def record_failure(self, status: int | None) -> None:
        """Record a failure, with the HTTP status if there was a response."""
        if status is not None:
            self.record_response()
        self._is_unreachable = status is None
        self.server_may_be_starting |= status is None or status >= SERVER_ERROR

    def record_early_watch_close(self) -> None:
        """Record that a watch closed early, as happens when the API server shuts down."""
        self.server_may_be_starting = True

    def record_success(self) -> None:
        """Record a successful watch, and reset the backoff."""
        self._next_delay_s = limits.FIRST_RETRY_S
        self.server_may_be_starting = False

    def delay_after_failure(self, min_s: float = 0.0, max_s: float | None = None) -> float:
        """Return the seconds to wait before retrying a failed request, and increase the backoff."""
        longest = limits.MAX_UNREACHABLE_RETRY_S if self._is_unreachable else limits.MAX_RETRY_S
        delay = min(self._next_delay_s, longest if max_s is None else max_s) * self._rng.uniform(*limits.JITTER)
        self._next_delay_s = min(self._next_delay_s * limits.GROWTH, limits.MAX_RETRY_S)
        return max(delay, min_s)

    def delay_after_auth_failure(self) -> float:
        """Return the retry delay after HTTP 401 or 403. The delay is short if the API server may be starting."""
        if self.server_may_be_starting:
            return self.delay_after_failure()
        return limits.DENIED_RETRY_S * (1 + self._rng.random())

    def delay_after_missing_resource(self) -> float:
        """Return the delay before checking again whether the API server serves a missing resource kind."""
        if self.server_may_be_starting:
            return self.delay_after_failure(max_s=limits.ABSENT_RETRY_S)
        return limits.ABSENT_RETRY_S * self._rng.uniform(*limits.JITTER)
