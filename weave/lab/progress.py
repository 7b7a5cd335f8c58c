"""Report the progress of a long operation on standard error.

On a terminal, one line is updated in place. Otherwise a line is printed every few seconds.
"""

import os
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

INTERVAL_S = 5.0
"""The interval between two lines without a terminal. A shorter operation prints nothing."""
_ERASE = "\r\033[K"


@contextmanager
def progress_display() -> Iterator[Callable[[str], None]]:
    """Provide a function that displays a progress message.

    On a terminal, the message is erased when the `with` block ends.
    """
    stream = sys.stderr
    is_terminal = stream.isatty() and os.environ.get("TERM") != "dumb"
    shown_at = time.monotonic()

    def show(text: str) -> None:
        nonlocal shown_at
        if is_terminal:
            stream.write(f"{_ERASE}{text}")
        elif time.monotonic() >= shown_at + INTERVAL_S:
            shown_at = time.monotonic()
            stream.write(f"{text}\n")
        stream.flush()

    try:
        yield show
    finally:
        if is_terminal:
            stream.write(_ERASE)
            stream.flush()
