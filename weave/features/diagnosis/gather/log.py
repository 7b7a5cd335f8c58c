"""Find out why a router exited, from the tail of its log file or of the journal. Blocking."""

import re
import subprocess
from collections.abc import Iterable
from pathlib import Path

MAX_BYTES = 16 << 10
JOURNAL = ("journalctl", "--unit", "weave", "--lines", "40", "--output", "cat", "--no-pager", "--quiet")
FATAL_PREFIX = "weave router: "
"""The prefix of the fatal error that a router prints when it exits."""
_EVENT = re.compile(r'.* INFO |\{"time"|weave\.(?!service:)\w+: ')
"""Matches a log line of a running router, but not the lines that systemd adds about weave.service."""
DEADLINE_S = 3.0


def why_it_ended(files: Iterable[Path]) -> tuple[str, str]:
    """Return the exit reason from the newest log, and the name of that log. The reason is empty if there is none."""
    for path in sorted(filter(Path.is_file, files), key=lambda path: path.stat().st_mtime, reverse=True):
        try:
            with path.open("rb") as file:
                file.seek(max(0, path.stat().st_size - MAX_BYTES))
                return last_reason(file.read().decode(errors="replace")), str(path)
        except OSError:
            continue
    try:
        done = subprocess.run(JOURNAL, capture_output=True, text=True, errors="replace", timeout=DEADLINE_S,
                              check=False)
    except (OSError, subprocess.TimeoutExpired):
        return "", ""
    return last_reason(done.stdout), "journalctl -u weave"


def last_reason(text: str) -> str:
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
