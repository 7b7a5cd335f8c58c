"""Implement `--watch`: refresh a command's output until the user presses ctrl-c."""

from collections.abc import Callable
from time import sleep

from rich.console import Console
from rich.live import Live
from rich.text import Text

from weave.errors import WeaveError

INTERVAL_S = 2.0


def watch_page(heading: str, page: Callable[[], str], console: Console | None = None) -> None:
    """Show the text from `page` every `INTERVAL_S`: full-screen on a terminal, otherwise appended to the output.

    If the router does not respond, show the error and retry.
    """
    console = console or Console()
    head = f"{heading}, every {INTERVAL_S:g} s; press ctrl-c to exit\n\n"
    try:
        if not console.is_terminal:
            while True:
                console.file.write(f"{_render_page_or_error(page)}\n")
                console.file.flush()
                sleep(INTERVAL_S)
        with Live(console=console, screen=True, auto_refresh=False) as live:
            while True:
                live.update(Text(head + _render_page_or_error(page)), refresh=True)
                sleep(INTERVAL_S)
    except KeyboardInterrupt:
        return


def _render_page_or_error(page: Callable[[], str]) -> str:
    try:
        return page()
    except WeaveError as exc:
        return f"weave: {exc}\n"
