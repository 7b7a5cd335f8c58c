"""Notice policy files in this host's policy directory, without polling (inotify(7))."""

import ctypes
import os
from collections.abc import Callable
from pathlib import Path

import trio

from weave.defaults import MANIFEST_SUFFIXES

_IN_MOVED_FROM = 0x40
_IN_MOVED_TO = 0x80
_IN_CREATE = 0x100
_IN_DELETE = 0x200
_EVENTS = _IN_MOVED_FROM | _IN_MOVED_TO | _IN_CREATE | _IN_DELETE
_READ_BYTES = 1 << 16
FALLBACK_POLL_S = 30.0
"""The interval of polls if the kernel's limit on inotify instances or watches is reached."""

_libc = ctypes.CDLL(None, use_errno=True)


def may_contain_policies(directory: Path) -> bool:
    """Return whether a directory has a manifest or a subdirectory, or cannot be read."""
    try:
        with os.scandir(directory) as entries:
            return any(entry.is_dir() or Path(entry.name).suffix.lower() in MANIFEST_SUFFIXES for entry in entries)
    except FileNotFoundError, NotADirectoryError:
        return False
    except OSError:
        return True


async def watch_directory(directory: Path, on_changed: Callable[[], None]) -> None:
    """Call `on_changed` when the directory or one of its entries appears or disappears; never returns."""
    descriptor = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    try:
        while True:
            is_watched = descriptor >= 0 and _add_watches(descriptor, directory)
            on_changed()
            if is_watched:
                await trio.lowlevel.wait_readable(descriptor)
                os.read(descriptor, _READ_BYTES)
            else:
                await trio.sleep(FALLBACK_POLL_S)
    finally:
        if descriptor >= 0:
            os.close(descriptor)


def _add_watches(descriptor: int, directory: Path) -> bool:
    """Watch the directory and its nearest existing ancestor; return whether the kernel has accepted the watches."""
    ancestor = next(parent for parent in directory.parents if os.path.isdir(parent))
    paths = [ancestor, directory] if os.path.isdir(directory) else [ancestor]
    return all(_libc.inotify_add_watch(descriptor, os.fsencode(path), _EVENTS) >= 0 for path in paths)
