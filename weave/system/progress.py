"""Show on a terminal that a slow command is still running."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager

import click

INTERVAL_S = 1.0
"""A command that ends sooner shows no progress."""


@contextmanager
def show_progress(activity: str) -> Iterator[None]:
    """Count the seconds of an activity on standard error, and erase that line afterwards. Scripts get nothing."""
    if not (sys.stdout.isatty() and sys.stderr.isatty()):
        yield
        return
    finished = threading.Event()
    counter = threading.Thread(target=_count_seconds, args=(activity, finished))
    counter.start()
    try:
        yield
    finally:
        finished.set()
        counter.join()


def _count_seconds(activity: str, finished: threading.Event) -> None:
    seconds, line = 0.0, ""
    while not finished.wait(INTERVAL_S):
        seconds += INTERVAL_S
        line = f"{activity}: {seconds:.0f} s"
        click.echo(f"\r{line}", err=True, nl=False)
    if line:
        click.echo(f"\r{' ' * len(line)}\r", err=True, nl=False)
