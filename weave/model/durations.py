"""Parse the durations of all options, labels and API arguments: a whole number, and optionally a unit."""

import sys

from weave.errors import LocalError

SECONDS_BY_UNIT = {"s": 1, "m": 60, "h": 3600, "d": 86400}


def parse_duration(text: str, subject: str, *, minimum_s: int = 1, maximum_s: int = sys.maxsize) -> int:
    """Return the seconds of a duration such as `90`, `30s`, `5m`, `1h` or `3d`.

    Raise `LocalError`, which names `subject`, if the duration is malformed or out of range.
    """
    number, unit = text.strip().lower(), "s"
    if number[-1:] in SECONDS_BY_UNIT:
        number, unit = number[:-1], number[-1]
    try:
        seconds = int(number) * SECONDS_BY_UNIT[unit]
    except ValueError:
        raise LocalError(
            f"{subject} {text[:40]!r} is not a valid duration; write a whole number and one unit: 30s, 5m, 1h or 3d"
        ) from None
    if seconds < minimum_s:
        raise LocalError(f"{subject} {text[:40]!r} is too short; the minimum is {_format_limit(minimum_s)}")
    if seconds > maximum_s:
        raise LocalError(f"{subject} {text[:40]!r} is too long; the maximum is {_format_limit(maximum_s)}")
    return seconds


def _format_limit(seconds: int) -> str:
    """Format a duration in the largest unit that is exact."""
    unit = next((unit for unit in "dhm" if seconds and seconds % SECONDS_BY_UNIT[unit] == 0), "s")
    return f"{seconds // SECONDS_BY_UNIT[unit]}{unit}"
