"""Find the Compose files and the environment files of a project, which have the secrets of all services.

Compose's output names none of these files, so this module follows `include` and `extends` itself.
"""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from weave.deployer.compose.files.dialect import find_values, list_strings
from weave.deployer.compose.files.source import EnvFiles, Source, load_documents


@dataclass(frozen=True, slots=True)
class _ComposeFile:
    path: Path
    directory: Path
    """The base of the file's relative paths."""
    includes: tuple[EnvFiles, ...]
    """The includes through which Compose reaches the file, which decide its variables."""


class SettingsFiles(NamedTuple):
    """The files of a project, without symbolic links."""

    compose: set[Path]
    environment: set[Path]


def list_settings_files(source: Source) -> SettingsFiles:
    """Return the files that Compose reads to render a project."""
    paths, visited = set(source.env_files), set()
    pending = [_ComposeFile(path, source.directory, ()) for path in source.files]
    while pending:
        file = pending.pop()
        key = (file.path.resolve(), file.directory.resolve(), frozenset(file.includes))  # a set, so that cycles end
        if key in visited or not file.path.is_file():  # an `include` may be a URL
            continue
        visited.add(key)
        paths.add(file.directory / ".env")
        for document in load_documents(file.path):
            paths.update(_locate(source, file, find_values(document, "env_file")))
            pending += _list_extended_files(source, file, document)
            pending += _list_included_files(source, file, document)
    return SettingsFiles({path for path, _, _ in visited}, {path.resolve() for path in paths})


def _list_extended_files(source: Source, parent: _ComposeFile, document: object) -> list[_ComposeFile]:
    paths = _locate(source, parent, find_values(find_values(document, "extends"), "file"))
    return [_ComposeFile(path, path.parent, parent.includes) for path in paths]


def _list_included_files(source: Source, parent: _ComposeFile, document: object) -> Iterator[_ComposeFile]:
    entries = document.get("include") if isinstance(document, dict) else None
    for entry in entries or ():
        options = entry if isinstance(entry, dict) else {"path": entry}
        paths = _locate(source, parent, options.get("path"))
        default_directory = [first.parent for first in paths[:1]]
        for directory in _locate(source, parent, options.get("project_directory")) or default_directory:
            env_files = _locate(source, parent, options.get("env_file")) or [directory / ".env"]
            includes = (*parent.includes, tuple(path.resolve() for path in env_files if path.is_file()))
            yield from (_ComposeFile(path, directory, includes) for path in paths)


def _locate(source: Source, file: _ComposeFile, node: object) -> list[Path]:
    """Return the paths that the strings of a YAML node name."""
    return [
        file.directory / os.path.expanduser(name)
        for name in source.interpolate(list(list_strings(node)), file.includes)
    ]
