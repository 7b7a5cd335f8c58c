"""Read policies from a directory of YAML and JSON files, for hosts without Kubernetes.

The files are polled twice a second and parsed when they change; `debounce` decides when a change takes effect. If a
file is unusable at start-up, the last accepted version stays in force. Without such a version, the source does not
sync, because omitting a policy would allow traffic that it denies.
"""

import logging
import os
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.npc.policy.parsing.fields import ManifestError
from weave.npc.source.accepted_files import AcceptedFilesRecord
from weave.npc.source.debounce import DirectoryDebouncer, DirectoryScan, DirectoryState, ManifestFile
from weave.npc.source.files import NEEDED_KINDS, FileContents, ParsedManifest, merge_file_contents, read_objects
from weave.npc.source.required_files import RequiredFilesRecord
from weave.npc.source.store import (
    Deliver,
    ObjectChanged,
    ObjectKey,
    ObjectRemoved,
    SourceChange,
    SourceHealth,
    SourceSynced,
)
from weave.npc.source.tree import list_directory
from weave.system.text_files import StatSignature, is_open_for_writing, read_file, stat_signature

log = logging.getLogger("weave.npc")

POLL_INTERVAL_S = 0.5
MAX_FILES = 10_000
MAX_FILE_BYTES = 4 << 20
"""The size limit of a manifest file; larger than the largest object that the API server accepts (1.5 MiB)."""


class NoDirectorySource:
    """The policy source of a host without a policy directory."""

    directory = None

    async def run(self, deliver: Deliver) -> None:
        """Report that there is no object; never returns."""
        deliver([SourceSynced(), SourceHealth(is_healthy=True, message="no policy directory")])
        await trio.sleep_forever()

    def reload_files(self, paths: Sequence[str]) -> list[SourceChange]:  # noqa: ARG002
        """Return no changes, because this source reads no files."""
        return []


@dataclass(slots=True)
class DirectorySource:
    """The policy source that polls a directory tree of manifests."""

    directory: Path
    record: RequiredFilesRecord | None = None
    """Without a record, a file that was emptied before the start counts as a placeholder."""
    accepted: AcceptedFilesRecord | None = None
    may_be_missing: bool = False
    """A missing directory counts as empty, unless it had policies."""
    _files: dict[str, tuple[StatSignature, ManifestFile]] = field(default_factory=dict)
    _debouncer: DirectoryDebouncer = field(default_factory=DirectoryDebouncer)
    _names_before_change: Set[str] | None = None
    """The files of all types that existed at the last poll without a pending change."""
    _last_delivered_objects: dict[ObjectKey, ParsedManifest] = field(default_factory=dict)
    _health: SourceHealth | None = None
    _is_synced: bool = False

    def __post_init__(self) -> None:
        if self.accepted is not None and self.accepted.directory == self.directory:
            self._debouncer.restore_accepted_files(self.accepted.files)

    async def run(self, deliver: Deliver) -> None:
        """Report all objects, then every change; never returns."""
        while True:
            changes = self.poll(trio.current_time())
            if changes:
                deliver(changes)
            await trio.sleep(POLL_INTERVAL_S)

    def reload_files(self, paths: Sequence[str]) -> list[SourceChange]:
        """Return the changes of these files without a debounce."""
        return self.poll(trio.current_time(), paths)

    def poll(self, now: float, committed_paths: Sequence[str] = ()) -> list[SourceChange]:
        """Return the changes that take effect. `committed_paths` are resolved paths that skip the debounce."""
        try:
            required = frozenset[str]() if self.record is None or self._is_synced else self.record.load()
            if not self._is_synced:
                self._debouncer.restore_required_files(required)
            scan, names = self._scan(has_policies=bool(required or self._last_delivered_objects))
        except EnvironmentFailure as exc:
            self._debouncer.restart_debounce()
            return self._fall_back_to_accepted() + self._update_health(SourceHealth(is_healthy=False, message=str(exc)))
        committed = {
            name
            for name in (*self._debouncer.applied_files, *scan.files)
            if committed_paths and os.path.realpath(self.directory / name) in committed_paths
        }
        state = self._debouncer.update(scan, now, committed)
        if state.contents is not None and not state.is_pending:
            self._names_before_change = names
        if state.contents is not None and self.accepted is not None:
            self.accepted.save(self.directory, self._debouncer.applied_files)
        if state.contents is not None and self.record is not None:
            self.record.save(state.required_files)
        changes = [] if state.contents is None else self._diff_objects(state.contents.objects)
        return changes + self._update_health(self._describe_health(scan, state))

    def _fall_back_to_accepted(self) -> list[SourceChange]:
        """Return the objects that the previous process has accepted, if this process has never read the directory."""
        if self._is_synced or self.accepted is None or self.accepted.directory != self.directory:
            return []
        return self._diff_objects(merge_file_contents(self.accepted.files).objects)

    def _describe_health(self, scan: DirectoryScan, state: DirectoryState) -> SourceHealth:
        contents = state.contents or FileContents()
        broken = [f"{name}: {error}" for name, error in state.rejected_files.items()]
        broken += [fault for identity, fault in contents.faults.items() if identity.kind in NEEDED_KINDS]
        broken += [fault for fault in state.blocking_faults if fault not in broken]
        skipped = {name: f"cannot be read: {error}" for name, error in scan.unreadable_directories.items()}
        skipped |= dict.fromkeys(state.open_files, "is open for writing; changes wait until it is closed")
        notes = [f"{name} {reason}" for name, reason in skipped.items()]
        notes += [record.write_error for record in (self.record, self.accepted) if record and record.write_error]
        empty = [
            f"{name} is empty; restore or delete it"
            for name, file in scan.files.items()
            if file.contents.is_empty and name not in skipped and name not in state.rejected_files
        ]
        if state.contents is None:
            message = f"fix these files to start enforcing: {'; '.join(broken + notes)}"
        else:
            message = (
                "; ".join(broken) or f"{len(contents.objects)} objects in {len(scan.files)} files of {self.directory}"
            )
        return SourceHealth(
            is_healthy=state.contents is not None and not broken,
            message=message,
            parse_errors=(
                *((ObjectKey("file", "", name), error) for name, error in state.rejected_files.items()),
                *contents.faults.items(),
                *((ObjectKey("files", "", "in general"), note) for note in (*contents.warnings, *notes)),
            ),
            held_removals=tuple(state.held_removals),
            skipped_paths=(*notes, *empty),
            overridden_policies=tuple(map(str, state.overrides)),
            conflicting_files=tuple(state.conflicts),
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

    def _update_health(self, state: SourceHealth) -> list[SourceChange]:
        if state == self._health:
            return []
        if self._health is None or state.message != self._health.message:
            level = logging.INFO if state.is_healthy else logging.WARNING
            log.log(level, "policy directory", extra=fields(state=state.message))
        for override in state.overridden_policies:
            if self._health is None or override not in self._health.overridden_policies:
                log.warning("a policy is overridden", extra=fields(reason=override))
        self._health = state
        return [state]

    def _scan(self, *, has_policies: bool) -> tuple[DirectoryScan, Set[str]]:
        """Read the directory; also return the names of its files of all types."""
        if self.may_be_missing and not has_policies and not os.path.lexists(self.directory):
            return DirectoryScan({}), frozenset()
        if not os.path.isdir(self.directory):  # Path.is_dir raises PermissionError
            raise EnvironmentFailure(f"{self.directory} is not a directory; create it, or use another --policy-dir")
        listing = list_directory(self.directory)
        if len(listing.manifests) > MAX_FILES:
            raise EnvironmentFailure(f"{self.directory} has more than {MAX_FILES} files, which is the limit")
        self._files = {name: self._read_if_changed(name) for name in listing.manifests}
        names = {*listing.manifests, *listing.other_files}
        new = [] if self._names_before_change is None else sorted(names - self._names_before_change)
        new = [name for name in new if not name.endswith(".swp")]  # Vim keeps its swap file open
        scan = DirectoryScan(
            {name: file for name, (_, file) in self._files.items()},
            listing.unreadable_directories,
            {name: stat_signature(self.directory / name) for name in new},
            [name for name in new if is_open_for_writing(self.directory / name)],
        )
        return scan, names

    def _read_if_changed(self, name: str) -> tuple[StatSignature, ManifestFile]:
        """Return a file and its stat signature. The signature is empty if the next poll must read the file again."""
        path = self.directory / name
        signature = stat_signature(path)
        if signature and name in self._files and self._files[name][0] == signature:
            return self._files[name]
        is_being_written = is_open_for_writing(path)
        contents, error = FileContents(), ""
        try:
            contents = read_objects(read_file(path, MAX_FILE_BYTES), is_json=path.suffix.lower() == ".json")
        except OSError as exc:
            signature, error = (), exc.strerror or str(exc)
        except ManifestError as exc:
            error = str(exc)
        is_being_written |= bool(signature) and signature != stat_signature(path)
        return () if is_being_written else signature, ManifestFile(contents, error, is_being_written)
