"""Reserve disk space, so that the router can write its state at the next start even if the disk is full.

A placeholder file beside the state file occupies the space. At each start, the router shrinks that file, and later
grows it again if the disk has room.
"""

import os
from pathlib import Path

STEP_BYTES = 256 * 1024
"""More than the state file's log grows during a start."""
MAX_BYTES = 4 * STEP_BYTES
"""Enough for some starts on a disk that stays full."""


def release_disk_reserve(database: Path) -> None:
    """Release part of the reserved disk space, so that the router can write during start-up."""
    try:
        with _reserve_file_path(database).open("r+b") as file:
            file.truncate(max(0, os.fstat(file.fileno()).st_size - STEP_BYTES))
    except OSError:  # it is the first start, or the disk is read-only, which the store reports
        return


def allocate_disk_reserve(database: Path) -> None:
    """Grow the placeholder file, which reserves disk space for the state file, to `MAX_BYTES` if the disk has room."""
    try:
        with _reserve_file_path(database).open("ab") as file:
            os.posix_fallocate(file.fileno(), 0, MAX_BYTES)
    except OSError:  # a full disk is reported when the router has something to store
        return


def _reserve_file_path(database: Path) -> Path:
    return Path(f"{database}.reserve")
