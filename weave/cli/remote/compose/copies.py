"""Read the files that a host gets from the operator's machine, and pack them with the host's Compose file."""

import hashlib
import io
import json
import os
import stat
import tarfile
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from copy import copy
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from weave.cli.remote.compose import host_file
from weave.cli.remote.compose.host_file import FileUse, LocalPath
from weave.cli.remote.compose.project import Model, Project, unescape
from weave.cli.remote.compose.settings_files import list_settings_files
from weave.cli.remote.compose.source import Source
from weave.errors import LocalError
from weave.system.text_files import read_file

MAX_BYTES = 256 << 20
MAX_FILES = 50_000
"""The limits on the copies of a project, which are kept in memory. Larger content belongs into an image."""

Entry = tuple[tarfile.TarInfo, bytes]
"""A file, directory or symbolic link with its content. Its name is relative to the copy, and empty for the copy."""


@dataclass(frozen=True, slots=True)
class Bundle:
    """What one host gets."""

    model: Model
    copies: Mapping[str, Sequence[Entry]] = field(repr=False)
    """The entries of each copy, by digest."""
    copied_sources: Mapping[str, Set[str]]
    """The names of the entries that each copied source has on the operator's machine."""
    kept: Sequence[tuple[FileUse, LocalPath]]
    """The mounts that keep their paths on the host."""
    withheld: Sequence[str]
    """The files of copied directories that are left out, because they may have secrets of other hosts."""

    def pack(self, texts: Mapping[str, str], present_digests: Collection[str]) -> bytes:
        """Return a tar archive with the copies that the host lacks in `files/`, and then some text files."""
        buffer = io.BytesIO()
        with tarfile.open(fileobj=buffer, mode="w") as archive:
            for digest in sorted(self.copies.keys() - set(present_digests)):
                for header, content in self.copies[digest]:
                    renamed = copy(header)
                    renamed.name = f"files/{digest}{header.name}"
                    archive.addfile(renamed, io.BytesIO(content))
            for name, text in texts.items():
                archive.addfile(_file_header(name, text.encode(), 0o600), io.BytesIO(text.encode()))
        return buffer.getvalue()


class Bundler:
    """Builds the bundles of a project. It reads each file once, so that all hosts get the same content."""

    def __init__(self, source: Source, project: Project) -> None:
        self._project = project
        self._source = source
        sources = {use.source for use in host_file.list_file_uses(project, project.services)}
        self._paths = {name: self._inspect(name) for name in sources | host_file.list_writable_sources(project)}
        self._copied_sources = host_file.select_copied_sources(project, source.directory, self._paths)
        self._entries_by_source: dict[str, list[Entry]] = {}
        self._bytes_read = 0
        self._files_read = 0

    def build(self, host: str) -> Bundle:
        """Return the Compose file and the copies of a host."""
        services = self._project.placement[host]
        uses = list(host_file.list_file_uses(self._project, services))
        sources = sorted({use.source for use in uses if not use.is_writable} & self._copied_sources)
        has_directory = any(self._paths[name].is_directory for name in sources)
        private = self._list_private_files(services) if has_directory else set()
        copies: dict[str, Sequence[Entry]] = {}
        digests, variable_digests, withheld = {}, {}, []
        for name in sources:
            root = self._paths[name].resolved
            inside = {f"/{path.relative_to(root)}" for path in private if root in path.parents}
            entries = [entry for entry in self._read_source(name) if entry[0].name not in inside]
            withheld += [name + header.name for header, _ in self._read_source(name) if header.name in inside]
            digests[name] = _digest(entries)
            copies[digests[name]] = entries
        for name, value in self._source.read_variables(self._list_variables(services)).items():
            entries = [(_file_header("", value.encode(), 0o444), value.encode())]
            variable_digests[name] = _digest(entries)
            copies[variable_digests[name]] = entries
        model = host_file.build_host_file(self._project, host, digests, variable_digests)
        kept = [(use, self._paths[use.source]) for use in uses if use.is_writable or use.source not in sources]
        entry_names = {name: {header.name for header, _ in self._read_source(name)} for name in sources}
        return Bundle(model, copies, entry_names, kept, withheld)

    def _inspect(self, source: str) -> LocalPath:
        path = os.path.normpath(self._source.directory / os.path.expanduser(source))
        return LocalPath(Path(path), Path(os.path.realpath(path)), os.path.isfile(path), os.path.isdir(path))

    def _list_variables(self, services: Collection[str]) -> set[str]:
        return {
            definition["environment"]
            for service in services
            for _, _, definition in host_file.list_configs_and_secrets(self._project, service)
            if "environment" in definition
        }

    def _list_private_files(self, services: Collection[str]) -> set[Path]:
        """Return the files that may have secrets of services that a host does not run."""
        if len(services) == len(self._project.services):
            return set()
        own = {use.source for use in host_file.list_file_uses(self._project, services) if not use.is_bind_mount}
        definitions = self._project.model.get("secrets", {}).values()
        secrets = {unescape(definition["file"]) for definition in definitions if "file" in definition}
        return self._settings_files | {Path(self._inspect(name).resolved) for name in secrets - own}

    @cached_property
    def _settings_files(self) -> set[Path]:
        return list_settings_files(self._source)

    def _read_source(self, source: str) -> list[Entry]:
        if source not in self._entries_by_source:
            try:
                self._entries_by_source[source] = list(self._walk(Path(self._paths[source].resolved), ""))
            except OSError as exc:
                raise LocalError(f"cannot copy {exc.filename or source}: {exc.strerror}") from exc
        return self._entries_by_source[source]

    def _walk(self, path: Path, name: str) -> Iterator[Entry]:
        """Yield the entries of a tree as a bind mount shows them: with their owners, and without following links."""
        status = path.lstat()
        is_file = stat.S_ISREG(status.st_mode)
        self._files_read += 1
        self._bytes_read += status.st_size if is_file else 0
        if self._files_read > MAX_FILES or self._bytes_read > MAX_BYTES:
            raise LocalError(
                f"cannot copy {path}: the read-only mounts exceed {MAX_FILES} files or {MAX_BYTES >> 20} MiB; put the "
                "content into an image, or mount a path outside the project's directory"
            )
        content = read_file(path, MAX_BYTES) if is_file else b""
        header = _file_header(name, content, status.st_mode & 0o777)
        header.uid, header.gid, header.mtime = status.st_uid, status.st_gid, int(status.st_mtime)
        if stat.S_ISLNK(status.st_mode):
            header.type, header.linkname = tarfile.SYMTYPE, os.readlink(path)
        elif stat.S_ISDIR(status.st_mode):
            header.type = tarfile.DIRTYPE
        elif not is_file:
            raise LocalError(f"cannot copy {path}: it is a socket, a pipe or a device")
        yield header, content
        for child in sorted(os.listdir(path)) if header.isdir() else ():
            if child != ".weave":  # the operator's machine may be one of the hosts
                yield from self._walk(path / child, f"{name}/{child}")


def _file_header(name: str, content: bytes, mode: int) -> tarfile.TarInfo:
    header = tarfile.TarInfo(name)
    header.size, header.mode = len(content), mode
    return header


def _digest(entries: Sequence[Entry]) -> str:
    """Return the name of a copy. It omits the timestamps, so that a fresh checkout recreates no service."""
    digest = hashlib.sha256()
    for header, content in entries:
        fields = [header.name, header.type.decode(), header.mode, header.uid, header.gid, header.linkname, header.size]
        digest.update(json.dumps(fields).encode())
        digest.update(content)
    return digest.hexdigest()[:32]
