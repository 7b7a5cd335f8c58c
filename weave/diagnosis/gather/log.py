"""Find out why a router exited, from the tail of its log file or of the journal. Blocking."""

import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from weave.system.readings import run_command

MAX_BYTES = 16 << 10
JOURNAL = ("journalctl", "--unit", "weave", "--lines", "40", "--output", "cat", "--no-pager", "--quiet")
FATAL_PREFIX = "weave router: "
"""The prefix of the fatal error that a router prints when it exits."""
_EVENT = re.compile(r'.* INFO |\{"time"|weave\.(?!service:)\w+: ')
"""Matches a log line of a running router, but not the lines that systemd adds about weave.service."""
DEADLINE_S = 3.0


def find_exit_reason(files: Iterable[Path]) -> tuple[str, str]:
    """Return the exit reason from the newest log, and the name of that log. The reason is empty if there is none."""
    for path in sorted(filter(Path.is_file, files), key=lambda path: path.stat().st_mtime, reverse=True):
        with suppress(OSError):
            return parse_fatal_error(read_tail(path, MAX_BYTES)), str(path)
    return parse_fatal_error(run_command(*JOURNAL, timeout_s=DEADLINE_S)), "journalctl -u weave"


def read_tail(path: Path, size: int) -> str:
    """Return the last `size` bytes of a file as text. Raises `OSError`."""
    with path.open("rb") as file:
        file.seek(max(0, path.stat().st_size - size))
        return file.read(size).decode(errors="replace")


def parse_fatal_error(text: str) -> str:
    """Return the fatal error at the end of a log; empty after a clean shutdown. No I/O."""
    lines = [line for line in text.splitlines() if line.strip()]
    for number, line in reversed(list(enumerate(lines))[-12:]):
        if line.startswith(FATAL_PREFIX):
            return line.removeprefix(FATAL_PREFIX)
        if _EVENT.match(line):
            return ""
        if number == len(lines) - 1 and "Traceback" in text and not line.startswith(" "):
            return line
    return ""
