"""Read the files that the hosts get from the operator's machine, and build each host's release.

A read-only source in the project's directory becomes an immutable *copy*, unless the host has that path already, as in
an adopted project. Then the path stays the mount, and each of the operator's files is sent as a writable file is.
"""

import hashlib
import io
import json
import os
import stat
import tarfile
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from copy import copy
from functools import cached_property
from pathlib import Path

from weave.deployer.compose.data.data_guard import is_host_path
from weave.deployer.compose.files import host_file
from weave.deployer.compose.files.dialect import format_model
from weave.deployer.compose.files.host_file import COPIES, FileUse, LocalPath, VariableFile
from weave.deployer.compose.files.settings_files import SettingsFiles, list_settings_files
from weave.deployer.compose.files.source import Source
from weave.deployer.compose.images.pins import without_pins
from weave.deployer.compose.project import Project, unescape
from weave.deployer.compose.release import LINK, Release, ServiceFacts, WritableFile, as_path
from weave.deployer.compose.state import Attributes, HostState
from weave.errors import LocalError
from weave.system.text_files import read_file

MAX_BYTES = 256 << 20
MAX_FILES = 50_000
"""The limits on the copies of a project, which are kept in memory. Larger content belongs into an image."""
MAX_WRITABLE_FILE_BYTES = 16 << 20
"""A larger writable file is a service's data, such as an SQLite database, and is never sent."""
_OMITTED_NAMES = (".git", ".weave")
"""Git's configuration may have a token. The operator's machine may be one of the hosts."""
_PLACEHOLDERS = frozenset((".gitkeep", ".gitignore", ".keep", ".keepme", ".placeholder", ".empty", ".DS_Store"))

Entry = tuple[tarfile.TarInfo, bytes]
"""A file, directory or symbolic link with its content. Its name is relative to the copy, and empty for the copy."""


class Bundler:
    """Builds the releases of a project. It reads each file once, so that all hosts get the same content."""

    def __init__(self, source: Source, project: Project) -> None:
        self._project = project
        self._source = source
        sources = {use.source for use in host_file.list_file_uses(project.model, project.services)}
        self.paths = {name: self._inspect(name) for name in sources | host_file.list_writable_sources(project)}
        self.copies: dict[str, Sequence[Entry]] = {}
        """The entries of each copy of the built releases, by digest."""
        self.notes: dict[str, list[str]] = {}
        """What each host's copies have other than the operator's files."""
        self._copied_sources = host_file.select_copied_sources(project, source.directory, self.paths)
        self._entries_by_source: dict[str, list[Entry]] = {}
        self._bytes_read = 0
        self._files_read = 0

    def build(self, host: str, active: Collection[str], state: HostState | None) -> Release:
        """Return a host's release. Without a state, return a draft that names each path which the host may have."""
        model, services = self._project.model, self._project.placement[host]
        attributes = state.attributes if state else {}
        self.notes[host] = []
        slots_by_source = defaultdict(list)
        for use in filter(self._is_copied, host_file.list_file_uses(model, services)):
            slots_by_source[use.source].append(use.key)
        paths: dict[str | VariableFile, str] = {}
        sent: dict[str, dict[str, WritableFile]] = {}
        for name, slots in sorted(slots_by_source.items()):
            own = self._select_entries(host, name)
            entries = [_keep_attributes(entry, slots, attributes) for entry in own]
            digest = self._add_copy(entries)
            if path := self._find_host_path(name, state):
                paths[name], sent[name] = path, _list_sent_files(path, digest, entries)
                continue
            paths[name] = f"./{COPIES}/{digest}"
            if any(kept.mode != local.mode for (kept, _), (local, _) in zip(entries, own, strict=True)):
                self.notes[host].append(f"the unchanged files of {name} keep their modes")
        files = list(host_file.list_variable_files(model, services))
        values = self._source.read_variables({file.variable for file in files})
        for file in files:
            content = values[file.variable].encode()
            header = _file_header("", content, file.mode)
            header.uid, header.gid = file.uid, file.gid
            paths[file] = f"./{COPIES}/{self._add_copy([(header, content)])}"
        facts = {name: self._collect_facts(name, attributes, sent) for name in services}
        return Release(host_file.build_host_file(self._project, host, active, paths), facts)

    def _find_host_path(self, source: str, state: HostState | None) -> str:
        """Return the host's own path for a source, if that stays the mount. The source may be `${PWD}/conf`."""
        local, directory = self.paths[source], self._source.directory
        inside = local.absolute if local.absolute.is_relative_to(directory) else local.resolved
        path = as_path(f"./{inside.relative_to(directory)}")
        if state is None:
            return path
        return path if is_host_path(path, state) and state.resolve(as_path(source)) not in state.record.copied else ""

    def _collect_facts(
        self, service: str, attributes: Mapping[str, Attributes], sent: Mapping[str, Mapping[str, WritableFile]]
    ) -> ServiceFacts:
        """Return a service's facts. `sent` has the files of each read-only source that stays the host's path."""
        uses = list(host_file.list_file_uses(self._project.model, [service]))
        files = {use.source: self._add_writable_file(use, attributes) for use in uses if self._is_sent(use)}
        for use in uses:
            files |= sent.get(use.source, {})
        return ServiceFacts(
            depends_on=self._project.services[service].get("depends_on", {}),
            copied={use.slot: use.source for use in uses if self._is_copied(use) and use.source not in sent},
            files=files,
        )

    def _is_copied(self, use: FileUse) -> bool:
        return not use.is_writable and use.source in self._copied_sources

    def _is_sent(self, use: FileUse) -> bool:
        path = self.paths[use.source]
        is_own_file = path.is_file and path.resolved.is_relative_to(self._source.directory)
        if not use.is_writable or not is_own_file or use.source.startswith(("/", "~")):
            return False
        return os.access(path.resolved, os.R_OK) and os.path.getsize(path.resolved) <= MAX_WRITABLE_FILE_BYTES

    def _add_writable_file(self, use: FileUse, attributes: Mapping[str, Attributes]) -> WritableFile:
        header, content = _keep_attributes(self._read_source(use.source)[0], [use.key], attributes)
        return WritableFile(digest=self._add_copy([(header, content)]), sha256=hashlib.sha256(content).hexdigest())

    def _add_copy(self, entries: Sequence[Entry]) -> str:
        digest = _digest(entries)
        self.copies[digest] = entries
        return digest

    def _select_entries(self, host: str, source: str) -> list[Entry]:
        """Return a source without the Compose files in it; raise `LocalError` if it has secrets of other hosts."""
        entries = self._read_source(source)
        if not self.paths[source].is_directory:
            return entries
        root = Path(self.paths[source].resolved)
        omitted, private = (
            {f"/{path.relative_to(root)}" for path in paths if path.is_relative_to(root)}
            for paths in (self._settings_files.compose, self._list_private_files(host))
        )
        if names := [f"{source}{header.name}" for header, _ in entries if header.name in private]:
            raise LocalError(
                f"{host} mounts {source}, and would get {', '.join(names)}, which may have secrets of other hosts. "
                f"Nothing was changed; mount only a subdirectory, or move such a file out of {source}. To give "
                f"{host} a file all the same, mount that file by its name too"
            )
        return [entry for entry in entries if entry[0].name not in omitted]

    def _inspect(self, source: str) -> LocalPath:
        path = os.path.normpath(self._source.directory / os.path.expanduser(source))
        is_directory = os.path.isdir(path)
        resolved = Path(os.path.realpath(path))
        return LocalPath(Path(path), resolved, os.path.isfile(path), is_directory, is_directory and _has_files(path))

    def _list_private_files(self, host: str) -> set[Path]:
        """Return the files that may have secrets of services which only other hosts run."""
        services = self._project.placement[host]
        if all(set(others) <= set(services) for others in self._project.placement.values()):
            return set()
        own = {self.paths[use.source].resolved for use in host_file.list_file_uses(self._project.model, services)}
        definitions = self._project.model.get("secrets", {}).values()
        secrets = (unescape(definition["file"]) for definition in definitions if "file" in definition)
        return (self._settings_files.environment | {Path(self._inspect(name).resolved) for name in secrets}) - own

    @cached_property
    def _settings_files(self) -> SettingsFiles:
        return list_settings_files(self._source)

    def _read_source(self, source: str) -> list[Entry]:
        if source not in self._entries_by_source:
            try:
                self._entries_by_source[source] = list(self._walk(Path(self.paths[source].resolved), ""))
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
            if child not in _OMITTED_NAMES:
                yield from self._walk(path / child, f"{name}/{child}")


def pack_release(release: Release, copies: Mapping[str, Sequence[Entry]]) -> bytes:
    """Return a tar archive with some copies in `files/`, and then a release."""
    texts = {
        "release/compose.json": format_model(release.model),
        "release/manifest.json": json.dumps({"facts": release.facts, "hosts": release.hosts}),
        "release/unpinned.yaml": format_model(without_pins(release)),
    }
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for digest, entries in sorted(copies.items()):
            for header, content in entries:
                renamed = copy(header)
                renamed.name = f"files/{digest}{header.name}"
                archive.addfile(renamed, io.BytesIO(content))
        for name, text in texts.items():
            archive.addfile(_file_header(name, text.encode(), 0o600), io.BytesIO(text.encode()))
    return buffer.getvalue()


def _list_sent_files(path: str, digest: str, entries: Sequence[Entry]) -> dict[str, WritableFile]:
    """Return the files and the links of a copy, by their paths on a host."""
    return {
        path + header.name: WritableFile(
            digest=digest + header.name,
            sha256=LINK + header.linkname if header.issym() else hashlib.sha256(content).hexdigest(),
        )
        for header, content in entries
        if not header.isdir()
    }


def _has_files(directory: str) -> bool:
    """Return whether a directory has more than placeholders. An unreadable one may, as a database's does."""
    errors: list[OSError] = []
    return any(set(files) - _PLACEHOLDERS for _, _, files in os.walk(directory, onerror=errors.append)) or bool(errors)


def _keep_attributes(entry: Entry, slots: Sequence[str], attributes: Mapping[str, Attributes]) -> Entry:
    """Give an entry the owner and the mode that it has on the host, unless its content has changed."""
    header, content = entry
    sha256 = hashlib.sha256(content).hexdigest() if header.isfile() else ""
    for slot in slots:
        kept = attributes.get(slot + header.name)
        if kept is not None and kept.sha256 == sha256:
            header = copy(header)
            header.uid, header.gid, header.mode = kept.uid, kept.gid, kept.mode
            break
    return header, content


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
