"""Read the state of processes and of the disk. Blocking."""

import os
import time
from contextlib import suppress
from pathlib import Path

from weave.diagnosis.facts import DiskFacts, ProcessFacts
from weave.system.linux.procfs import list_pids, read_process_file
from weave.system.readings import read_text
from weave.system.shared_readings import read_once

POLLS, INTERVAL_S = 10, 0.05
"""The number and interval of process state polls. A process counts as stuck only if every poll shows state D."""


def read_process_facts(pid: int) -> ProcessFacts:
    """Return a process's state. Report uninterruptible sleep (state D) only if several polls observe it."""
    try:
        state = read_process_state(pid)
        for _ in range(POLLS):
            if state != "D":
                break
            time.sleep(INTERVAL_S)
            state = read_process_state(pid)
        limits = Path(f"/proc/{pid}/limits").read_text().splitlines()
        limit = next(line.split()[3] for line in limits if line.startswith("Max open files"))
        return ProcessFacts(pid, state, len(os.listdir(f"/proc/{pid}/fd")), int(limit) if limit.isdecimal() else 0)
    except OSError, StopIteration, IndexError:
        return ProcessFacts(pid, "")


def read_process_state(pid: int) -> str:
    """Return the state letter of a process, such as `T`; raise `OSError` if the process has exited."""
    with open(f"/proc/{pid}/stat", encoding="utf-8") as file:  # `weave status` would import pathlib only for this
        return file.read().rpartition(")")[2].split()[0]


def read_cpu_times(pid: int) -> tuple[float, float]:
    """Return the run time and run queue delay of a process, in seconds; zeros if the kernel has no schedstat."""
    ran, waited, *_ = read_text(Path(f"/proc/{pid}/schedstat")).split() or ("0", "0")
    return int(ran) / 1e9, int(waited) / 1e9


@read_once
def find_process(*arguments: str) -> ProcessFacts | None:
    """Return the first process whose command line contains all these arguments."""
    for pid in list_pids():
        with suppress(OSError):
            command = read_process_file(pid, "cmdline").split(b"\0")
            if all(argument.encode() in command for argument in arguments):
                return read_process_facts(pid)
    return None


def read_disk_facts(path: Path) -> DiskFacts | None:
    """Return the free space of a file system; None if the path does not exist, or if it has no size, as ramfs."""
    try:
        usage = os.statvfs(path)
    except OSError:
        return None
    if not usage.f_blocks:
        return None
    return DiskFacts(str(path), usage.f_bavail * usage.f_frsize, bool(usage.f_flag & os.ST_RDONLY))
