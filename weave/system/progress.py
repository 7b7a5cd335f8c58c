"""Show on standard error that slow work is still running.

A terminal gets one live line for each host, which is erased afterwards. A pipe, such as the log of a CI job, gets the
same lines at intervals. Several threads may show progress at once.
"""

import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

import click
from rich.console import Console
from rich.filesize import decimal
from rich.live import Live
from rich.text import Text

TERMINAL_INTERVAL_S = 1.0
"""Work that ends sooner shows no progress."""
PIPE_INTERVAL_S = 8.0
"""Keeps the silence below 10 s on a busy machine."""


@dataclass(eq=False, slots=True)
class Activity:
    """Work that is under way."""

    description: str
    host: str
    started_at: float = field(default_factory=time.monotonic)
    size_bytes: int = 0
    bytes_per_s: float = 0.0

    def count(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks of a transfer, and count their bytes."""
        for chunk in chunks:
            self.size_bytes += len(chunk)
            yield chunk
            self.bytes_per_s = self.size_bytes / (time.monotonic() - self.started_at)

    def describe(self, now: float) -> str:
        """Return the line of this activity, such as `home: send shop-web: 60.0 MB, 15.0 MB/s, 4 s`."""
        progress = f"{now - self.started_at:.0f} s"
        if self.size_bytes:
            progress = f"{decimal(self.size_bytes)}, {decimal(round(self.bytes_per_s))}/s, {progress}"
        return ": ".join(filter(None, (self.host, self.description, progress)))


class _Display:
    """The current activities. A thread shows them from the start of the first to the end of the last."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._activities: tuple[Activity, ...] = ()
        self._finished = threading.Event()
        self._thread: threading.Thread | None = None

    def add(self, activity: Activity, show: Callable[[threading.Event, Callable[[], str]], None]) -> None:
        with self._lock:
            self._activities += (activity,)
            if self._thread is None:
                self._finished.clear()
                self._thread = threading.Thread(target=show, args=(self._finished, self._render))
                self._thread.start()

    def remove(self, activity: Activity) -> None:
        with self._lock:
            self._activities = tuple(other for other in self._activities if other is not activity)
            if not self._activities and self._thread is not None:
                self._finished.set()
                self._thread.join()
                self._thread = None

    def _render(self) -> str:
        """Return a line for each host: that of its transfer, or else of its oldest activity."""
        by_host: dict[str, Activity] = {}
        for activity in self._activities:
            if activity.host not in by_host or activity.size_bytes:
                by_host[activity.host] = activity
        now = time.monotonic()
        return "\n".join(by_host[host].describe(now) for host in sorted(by_host))


_display = _Display()


@contextmanager
def show_progress(
    description: str, *, host: str = "", on_terminal: bool = True, in_pipe: bool = True
) -> Iterator[Activity]:
    """Show an activity during the `with` block."""
    activity = Activity(description, host)
    is_terminal = sys.stdout.isatty() and sys.stderr.isatty()
    if on_terminal if is_terminal else in_pipe:
        _display.add(activity, _show_on_terminal if is_terminal else _show_in_pipe)
    try:
        yield activity
    finally:
        _display.remove(activity)


def _show_on_terminal(finished: threading.Event, render: Callable[[], str]) -> None:
    """Draw live lines. In the meantime, rich prints the command's other output above them."""
    if finished.wait(TERMINAL_INTERVAL_S):
        return
    with Live(console=Console(stderr=True), auto_refresh=False, transient=True) as live:
        while not finished.is_set():
            live.update(Text(render()), refresh=True)
            finished.wait(TERMINAL_INTERVAL_S)


def _show_in_pipe(finished: threading.Event, render: Callable[[], str]) -> None:
    while not finished.wait(PIPE_INTERVAL_S):
        click.echo(render(), err=True)
