"""Scan the processes in /proc. Blocking.

A scan builds its paths as strings, because pathlib interns every component of a path. An interned string for each PID
makes Python enlarge its table of interned strings by megabytes.
"""

import os
from pathlib import Path

PROC = Path("/proc")


def list_pids(proc: Path = PROC) -> list[int]:
    """Return the PIDs of all processes, in ascending order."""
    return sorted(int(name) for name in os.listdir(proc) if name.isdecimal())


def read_process_file(pid: int, name: str, proc: Path = PROC) -> bytes:
    """Return the file /proc/PID/NAME; raise `OSError` if the process has exited."""
    with open(f"{proc}/{pid}/{name}", "rb") as file:
        return file.read()
