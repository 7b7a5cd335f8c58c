"""Cache a value that is slow to build, such as the status report, which `weave check` needs dozens of times."""

from collections.abc import Callable

import trio

MAX_AGE_S = 0.5


class CachedResult[T]:
    """Reuses the result of a function for `MAX_AGE_S`."""

    def __init__(self, build: Callable[[], T]) -> None:
        self._compute_result = build
        self._timestamp_and_result: tuple[float, T] | None = None

    def __call__(self) -> T:
        """Return a recent result, which the caller must not change."""
        if self._timestamp_and_result is None or trio.current_time() - self._timestamp_and_result[0] > MAX_AGE_S:
            self._timestamp_and_result = trio.current_time(), self._compute_result()
        return self._timestamp_and_result[1]

    def invalidate(self, max_age_s: float = 0.0) -> None:
        """Discard the cached result unless it is newer than `max_age_s`, so that the next call builds a new one."""
        if self._timestamp_and_result and trio.current_time() - self._timestamp_and_result[0] >= max_age_s:
            self._timestamp_and_result = None
