"""Share the readings of the kernel's state between all tasks and threads of one check.

A check traces many paths, and each trace needs the host's interfaces and firewall. Inside `share_readings`, a function
with `read_once` runs once for each network namespace and set of arguments. A check never gets a reading that began
before the check did. Outside `share_readings`, every call reads the kernel.
"""

import os
import threading
import time
from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import wraps
from math import inf
from typing import cast

from weave.errors import WeaveError


@dataclass(slots=True)
class _Scope:
    started_at: float
    is_open: bool = True
    """A task that starts during a check inherits the scope, and may outlive the check."""


@dataclass(slots=True)
class _Reading:
    lock: threading.Lock = field(default_factory=threading.Lock)
    started_at: float = -inf
    result: object = None
    """The value or the `WeaveError`. An error is shared too, so that a timeout is waited for only once."""


_scope = ContextVar[_Scope | None]("shared readings", default=None)
_readings: dict[Hashable, _Reading] = {}


@contextmanager
def share_readings(max_age_s: float = 0.0) -> Iterator[None]:
    """Reuse the readings that begin from now on, and those of the last `max_age_s`."""
    scope = _Scope(time.monotonic() - max_age_s)
    token = _scope.set(scope)
    try:
        yield
    finally:
        scope.is_open = False
        _scope.reset(token)


def max_reading_age_s() -> float:
    """Return the age up to which the current check accepts a reading; 0 outside a check."""
    scope = _scope.get()
    return time.monotonic() - scope.started_at if scope and scope.is_open else 0.0


def invalidate_readings() -> None:
    """Make the current check read again, as after a repair."""
    if scope := _scope.get():
        scope.started_at = time.monotonic()


def free_readings() -> None:
    """Free the memory of all readings. A running check reads again."""
    _readings.clear()


def read_once[**P, T](read: Callable[P, T]) -> Callable[P, T]:
    """Share the result of a blocking function with hashable arguments. Callers must not change the result."""

    @wraps(read)
    def read_shared(*args: P.args, **kwargs: P.kwargs) -> T:
        scope = _scope.get()
        if scope is None or not scope.is_open:
            return read(*args, **kwargs)
        key = (read, os.stat("/proc/thread-self/ns/net").st_ino, args, *kwargs.items())
        reading = _readings.setdefault(key, _Reading())
        with reading.lock:
            if reading.started_at < scope.started_at:
                started_at = time.monotonic()
                try:
                    reading.result = read(*args, **kwargs)
                except WeaveError as exc:
                    reading.result = exc
                reading.started_at = started_at
            if isinstance(reading.result, WeaveError):
                raise reading.result
            return cast("T", reading.result)

    return read_shared
