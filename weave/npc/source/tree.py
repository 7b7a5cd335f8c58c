"""List the files of a policy directory, for `weave-npc` and for the offline `weave policy` commands.

Symlinks are followed, and each directory is listed once. Nothing that could hide a policy is skipped silently: a
dangling symlink with a manifest's name is listed as a manifest, so that reading it fails.
"""

import os
from collections import deque
from dataclasses import dataclass, field
from pathlib import Path

from weave.defaults import MANIFEST_SUFFIXES
from weave.errors import EnvironmentFailure
from weave.npc.source.files import path_order

MAX_ENTRIES = 1_000_000
"""The limit on files of all types. It ends the search if a symlink points to a huge tree."""
_EDITOR_LOCK_PREFIX = ".#"
"""Emacs locks a file with a dangling symlink that has this prefix."""


@dataclass(slots=True)
class DirectoryListing:
    """The files below a directory, by relative name."""

    manifests: list[str] = field(default_factory=list)
    other_files: list[str] = field(default_factory=list)
    unreadable_directories: dict[str, str] = field(default_factory=dict)
    """The subdirectories and the other symlinks that cannot be listed, with the reasons."""


def list_directory(root: Path) -> DirectoryListing:
    """List the files below `root`; raise `EnvironmentFailure` if `root` is unreadable or too large."""
    listing = DirectoryListing()
    resolved = Path(os.path.realpath(root))
    visited = set(resolved.parents)
    waiting = deque([""])
    while waiting:
        directory = waiting.popleft()
        target = Path(os.path.realpath(resolved / directory))
        if target in visited:
            continue
        visited.add(target)
        try:
            with os.scandir(target) as entries:
                for entry in sorted(entries, key=lambda entry: entry.name):
                    _add_entry(listing, waiting, entry, f"{directory}/{entry.name}".removeprefix("/"))
        except OSError as exc:
            if not directory:
                raise EnvironmentFailure(f"cannot read {root}: {exc.strerror}") from exc
            listing.unreadable_directories[directory] = exc.strerror or str(exc)
        if len(listing.manifests) + len(listing.other_files) + len(visited) > MAX_ENTRIES:
            raise EnvironmentFailure(f"{root} has more than {MAX_ENTRIES} entries, which is the limit")
    listing.manifests.sort(key=path_order)
    return listing


def _add_entry(listing: DirectoryListing, waiting: deque[str], entry: os.DirEntry[str], name: str) -> None:
    """Add a file to the listing, or queue a directory. Symlinks go last, so a directory keeps its real name."""
    is_manifest = name[name.rfind(".") :].lower() in MANIFEST_SUFFIXES
    if entry.is_symlink() and not os.path.exists(entry):  # Path.exists raises PermissionError
        if entry.name.startswith(_EDITOR_LOCK_PREFIX):
            return
        (listing.manifests if is_manifest else waiting).append(name)
    elif entry.is_dir(follow_symlinks=False):
        waiting.appendleft(name)
    elif entry.is_dir():
        waiting.append(name)
    elif entry.is_file():
        (listing.manifests if is_manifest else listing.other_files).append(name)
