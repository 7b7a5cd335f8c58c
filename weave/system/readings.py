"""Read the output of a command, or a file of the kernel, either of which a host may lack. Blocking."""

import subprocess
from pathlib import Path

from weave.errors import EnvironmentFailure

THREAD_NET = Path("/proc/thread-self/net")
COMMAND_TIMEOUT_S = 3.0
"""The timeout for commands such as `nft list ruleset`. Listing 10,000 rules takes half a second."""


class CommandTimeout(EnvironmentFailure):
    """A command whose output is needed did not finish in time."""


def run_command(*command: str, timeout_s: float = COMMAND_TIMEOUT_S, must_finish: bool = False) -> str:
    """Return the output of a command; empty if the command is not installed or fails.

    With `must_finish`, a timeout raises `CommandTimeout`, so that missing output cannot pass for a clean result.
    """
    try:
        done = subprocess.run(command, capture_output=True, text=True, errors="replace", timeout=timeout_s, check=False)
    except subprocess.TimeoutExpired as exc:
        if must_finish:
            raise CommandTimeout(f"`{command[0]}` did not finish in {timeout_s:g} s") from exc
        return ""
    except OSError:
        return ""
    return done.stdout if done.returncode == 0 else ""


def read_text(path: Path) -> str:
    """Return the text of a file without surrounding whitespace; empty if the file cannot be read."""
    try:
        content = path.read_bytes()  # text mode needs twice the system calls, and a check reads hundreds of files
    except OSError:
        return ""
    return content.decode(errors="replace").replace("\r\n", "\n").strip()
