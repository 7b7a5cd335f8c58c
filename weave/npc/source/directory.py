"""Read policies from a directory of YAML and JSON files, for hosts without Kubernetes.

The files are polled twice a second and parsed when they change. A file that becomes unreadable keeps its previous
objects, and the source's state reports the error. At start-up the source does not sync while a file that could contain
a policy is unreadable, because omitting a policy would allow traffic that it denies. Errors in other files do not block
the sync.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.npc.policy.fields import ManifestError
from weave.npc.source.files import (
    IGNORED,
    NEEDED_KINDS,
    SUFFIXES,
    FileContents,
    ParsedManifest,
    merge_file_contents,
    read_objects,
)
from weave.npc.source.store import (
    Deliver,
    ObjectChanged,
    ObjectKey,
    ObjectRemoved,
    SourceChange,
    SourceHealth,
    SourceSynced,
)
from weave.system.text_files import read_file

log = logging.getLogger("weave.npc")

POLL_INTERVAL_S = 0.5
MAX_FILES = 10_000
MAX_FILE_BYTES = 4 << 20
"""The size limit of a manifest file; larger than the largest object that the API server accepts (1.5 MiB)."""

Stamp = tuple[int, int, int]


@dataclass(slots=True)
class _ParsedFile:
    """The last parsed state of one file."""

    stat_signature: Stamp
    contents: FileContents = field(default_factory=FileContents)
    error: str = ""
    """The error, if the file is unreadable and could contain a policy."""


@dataclass(slots=True)
class DirectorySource:
    """The policy source that polls a directory tree of manifests."""

    directory: Path
    _files: dict[Path, _ParsedFile] = field(default_factory=dict)
    _last_delivered_objects: dict[ObjectKey, ParsedManifest] = field(default_factory=dict)
    _health: SourceHealth | None = None
    _is_synced: bool = False

    async def run(self, deliver: Deliver) -> None:
        """Report all objects, then every change; never returns."""
        while True:
            changes = self.poll()
            if changes:
                deliver(changes)
            await trio.sleep(POLL_INTERVAL_S)

    def poll(self) -> list[SourceChange]:
        """Return the changes since the last poll."""
        try:
            self._read_changed_files()
        except EnvironmentFailure as exc:
            return self._update_health(SourceHealth(is_healthy=False, message=str(exc)))
        merged = merge_file_contents(
            {self._display_name(path): file.contents for path, file in sorted(self._files.items())}
        )
        refused = [
            (ObjectKey("file", "", self._display_name(path)), file.error)
            for path, file in sorted(self._files.items())
            if file.error
        ]
        unread = (
            *refused,
            *merged.faults.items(),
            *((ObjectKey("files", "", "in general"), note) for note in merged.warnings),
        )
        broken = [f"{identity.name}: {problem}" for identity, problem in refused]
        if broken and not self._is_synced:
            return self._update_health(
                SourceHealth(
                    is_healthy=False,
                    message=f"fix these files to start enforcing: {'; '.join(broken)}",
                    parse_errors=unread,
                )
            )
        broken += [fault for identity, fault in merged.faults.items() if identity.kind in NEEDED_KINDS]
        changes = self._diff_objects(merged.objects)
        well = f"{len(merged.objects)} objects in {len(self._files)} files of {self.directory}"
        return changes + self._update_health(
            SourceHealth(is_healthy=not broken, message="; ".join(broken) or well, parse_errors=unread)
        )

    def _diff_objects(self, objects: Mapping[ObjectKey, ParsedManifest]) -> list[SourceChange]:
        """Return the objects that were added, changed or removed since the last poll."""
        changes: list[SourceChange] = [
            ObjectChanged(identity, file_object.raw_manifest, file_object.value)
            for identity, file_object in objects.items()
            if self._last_delivered_objects.get(identity) != file_object
        ]
        changes += [ObjectRemoved(identity) for identity in self._last_delivered_objects if identity not in objects]
        self._last_delivered_objects = dict(objects)
        if not self._is_synced:
            self._is_synced = True
            changes.append(SourceSynced())
        return changes

    def _display_name(self, path: Path) -> str:
        return str(path.relative_to(self.directory))

    def _update_health(self, state: SourceHealth) -> list[SourceChange]:
        if state == self._health:
            return []
        self._health = state
        log.log(
            logging.INFO if state.is_healthy else logging.WARNING, "policy directory", extra=fields(state=state.message)
        )
        return [state]

    def _read_changed_files(self) -> None:
        stamps = self._stat_files()
        for deleted in self._files.keys() - stamps.keys():
            del self._files[deleted]
        for path, stamp in stamps.items():
            known = self._files.get(path)
            if known is None or known.stat_signature != stamp:
                self._files[path] = _parse_file(path, stamp, known)

    def _stat_files(self) -> dict[Path, Stamp]:
        try:
            if not self.directory.is_dir():
                raise EnvironmentFailure(f"{self.directory} is not a directory; create it, or use another --policy-dir")
            stamps: dict[Path, Stamp] = {}
            for path in self.directory.rglob("*"):
                if path.suffix.lower() in SUFFIXES and path.is_file():
                    status = path.stat()
                    stamps[path] = (status.st_mtime_ns, status.st_size, status.st_ino)
                if len(stamps) > MAX_FILES:
                    raise EnvironmentFailure(f"{self.directory} has more than {MAX_FILES} files, which is the limit")
        except OSError as exc:
            raise EnvironmentFailure(f"cannot read {exc.filename}: {exc.strerror}") from exc
        return stamps


def _parse_file(path: Path, stamp: Stamp, known: _ParsedFile | None) -> _ParsedFile:
    """Parse a file; if an object has become invalid, keep its last valid version."""
    before = FileContents() if known is None else known.contents
    try:
        contents = read_objects(read_file(path, MAX_FILE_BYTES), is_json=path.suffix.lower() == ".json")
    except OSError as exc:
        return _ParsedFile(stamp, before, exc.strerror or str(exc))
    except ManifestError as exc:
        return _ParsedFile(stamp, before, str(exc))
    unreadable = next((fault for identity, fault in contents.faults.items() if identity.kind in ("file", IGNORED)), "")
    if unreadable and before.objects:
        return _ParsedFile(stamp, before, unreadable)
    kept = {identity: before.objects[identity] for identity in contents.faults if identity in before.objects}
    return _ParsedFile(stamp, replace(contents, objects={**contents.objects, **kept}))
