"""Read, write and remove files on the node; writing is atomic and durable."""

import os
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.system import text_files

MAX_FILE_BYTES = 64 << 20
"""The largest file that the agent reads is the executable of the CNI plugin."""
EXECUTABLE = 0o755
READABLE = 0o644


def write_file(path: Path, content: bytes, mode: int) -> None:
    """Write a file atomically, so that a crash leaves either the old content or the new content."""
    try:
        path.parent.mkdir(parents=True, exist_ok=True)
        # The name is hidden from programs that watch the directory, and differs between concurrent writers.
        temporary = path.with_name(f".{path.name}.{os.urandom(4).hex()}")
        text_files.write_and_rename(temporary, path, [content], mode, sync=True)
        text_files.sync_directory(path.parent)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot write {path}: {exc.strerror}; check that the directory is mounted and the disk is not full"
        ) from exc


def write_if_changed(path: Path, content: bytes, mode: int) -> None:
    """Write a file atomically, unless it has this content already."""
    if read_file(path) != content:
        write_file(path, content, mode)


def read_file(path: Path) -> bytes | None:
    """Return the content of a file, None if it does not exist."""
    try:
        return text_files.read_file(path, MAX_FILE_BYTES)
    except FileNotFoundError, NotADirectoryError:
        return None
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read {path}: {exc.strerror}") from exc


def remove_file(path: Path) -> None:
    """Remove a file, if it exists."""
    try:
        path.unlink(missing_ok=True)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot remove {path}: {exc.strerror}") from exc
