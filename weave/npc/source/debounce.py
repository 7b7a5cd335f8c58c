"""Decide when the contents of a policy directory take effect. No I/O.

One poll may catch a deployment half done, and any part of a deployment can allow traffic that the whole denies: a
deleted file whose successor has not arrived, a truncated rule, an allow rule without its deny rule. So:

* All changes take effect together, once the directory has been unchanged for a debounce and no file is being written.
* A rejected file keeps its previous version. It may be the successor of any other file, so no object is removed while
  a file is rejected. Additions and edits still take effect, because they may revoke access.
* A file that gives an object a second, different definition is rejected, unless it overrides only allow rules.
* At start-up, the previous versions are those that the previous process has accepted. Without them, nothing takes
  effect while a file is rejected, or while policies depend on an invalid object. A file that was required before the
  restart is rejected if it has lost its contents.
* A rollback to a rejected or empty file restores the version that was in force with that file, if there was one.
* A directory that keeps changing is treated like one with a rejected file, after `MAX_DELAY_S`.
"""

from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace

from weave.npc.source.dependencies import (
    Conflict,
    Definition,
    find_blocking_faults,
    find_duplicates,
    find_required_files,
)
from weave.npc.source.files import IGNORED, NEEDED_KINDS, FileContents, merge_file_contents, path_order
from weave.npc.source.store import ObjectKey

DEBOUNCE_S = 0.5
"""The debounce of additions and edits: two consecutive polls must agree."""
REMOVAL_DEBOUNCE_S = 1.5
"""The debounce of a change that removes an object. It covers the gap between a deletion and the next transfer."""
MAX_DELAY_S = 30.0
"""The longest that a changing directory delays additions and edits, and that an empty open file delays the start."""
_RETAINED = ""
"""The pseudo-file of the objects whose removal is held back. It sorts first, so every real file overrides it."""


@dataclass(frozen=True, slots=True)
class ManifestFile:
    """One manifest file, as a poll read it."""

    contents: FileContents = field(default_factory=FileContents)
    error: str = ""
    """The error, if the file is unreadable and could contain a policy."""
    is_being_written: bool = False


@dataclass(frozen=True, slots=True)
class DirectoryScan:
    """The result of one poll. All names are relative to the policy directory."""

    files: Mapping[str, ManifestFile]
    unreadable_directories: Mapping[str, str] = field(default_factory=dict)
    """The subdirectories and symlinks that cannot be listed, with the reasons."""
    new_files: Mapping[str, object] = field(default_factory=dict)
    """The stat signatures of the files of any type that appeared with the pending change, such as temporary files."""
    open_new_files: Sequence[str] = ()
    """The `new_files` that are open for writing."""


@dataclass(frozen=True, slots=True)
class DirectoryState:
    """The objects to enforce after a poll, and what keeps them from matching the directory."""

    contents: FileContents | None
    """None until the directory has been loaded for the first time."""
    rejected_files: Mapping[str, str]
    open_files: Sequence[str] = ()
    held_removals: Sequence[ObjectKey] = ()
    is_pending: bool = False
    """A change waits for the debounce."""
    blocking_faults: Sequence[str] = ()
    """The errors of the invalid objects that policies depend on."""
    overrides: Sequence[Conflict] = ()
    required_files: Set[str] = frozenset()
    """The files in force whose loss could allow traffic."""
    conflicts: Sequence[str] = ()
    """The reasons of the `rejected_files` that contradict another file."""


@dataclass(frozen=True, slots=True)
class _ValidatedScan:
    """A poll's files after validation, before the debounce."""

    desired: dict[str, FileContents]
    """The files to enforce, with the previous version of each unusable file."""
    rejected: Mapping[str, str]
    open_files: Sequence[str]
    blocking_faults: Sequence[str]
    overrides: Sequence[Conflict]
    conflicts: Sequence[str]

    @property
    def allows_removals(self) -> bool:
        """Return whether a missing object was deleted, and cannot have moved to an unusable manifest."""
        return not (self.rejected or self.blocking_faults or _has_invalid_objects(self.desired))


@dataclass(slots=True)
class DirectoryDebouncer:
    """Turns the polls of a policy directory into the objects to enforce."""

    _required_before_restart: Set[str] = frozenset()
    _accepted_before_restart: Mapping[str, FileContents] | None = None
    _applied: dict[str, FileContents] | None = None
    _last_activity: object = None
    _changed_at: float = 0.0
    _pending_since: float | None = None
    _settled: tuple[DirectoryScan, DirectoryState] | None = None
    """The last poll and its result, if time alone cannot change that result."""
    _unusable: dict[str, tuple[ManifestFile, FileContents]] = field(default_factory=dict)
    """The rejected, invalid or empty files of the last poll, each with the version in force."""
    _replaced: dict[str, tuple[ManifestFile, FileContents]] = field(default_factory=dict)
    """The last entry in `_unusable` of each file that a usable file has replaced."""

    @property
    def applied_files(self) -> Mapping[str, FileContents]:
        """Return the objects in force, by file name."""
        return self._applied or {}

    def restore_accepted_files(self, files: Mapping[str, FileContents]) -> None:
        """Set the last `applied_files` of the previous process, which stay in force if the directory is unusable."""
        self._accepted_before_restart = files

    def restore_required_files(self, names: Set[str]) -> None:
        """Set the last `DirectoryState.required_files` of the previous process, which the first load must find."""
        self._required_before_restart = names

    def restart_debounce(self) -> None:
        """Record a poll that could not read the directory."""
        self._last_activity = None

    def update(self, scan: DirectoryScan, now: float, committed: Set[str] = frozenset()) -> DirectoryState:
        """Process a poll. The writer of the `committed` files has declared them complete, so they skip the debounce."""
        if self._settled is not None and self._settled[0] == scan and not committed:
            return self._settled[1]
        self._restore_rolled_back_files(scan, committed)
        state = self._apply_scan(scan, now, committed)
        self._record_unusable_files(scan, state)
        is_settled = state.contents is not None and not state.is_pending and not state.held_removals
        self._settled = (scan, state) if is_settled else None
        return state

    def _restore_rolled_back_files(self, scan: DirectoryScan, committed: Set[str]) -> None:
        """Restore the earlier version of each committed file that is again the unusable file that it had replaced."""
        for name in sorted(self._replaced.keys() & committed):
            file, contents = self._replaced[name]
            if self._applied is not None and scan.files.get(name) == file:
                self._applied[name] = contents
                del self._replaced[name]

    def _record_unusable_files(self, scan: DirectoryScan, state: DirectoryState) -> None:
        unusable = {
            name: (file, (self._applied or {}).get(name, FileContents()))
            for name, file in scan.files.items()
            if name in state.rejected_files or file.contents.faults or not file.contents.objects
        }
        replaced = self._replaced | {name: entry for name, entry in self._unusable.items() if name not in unusable}
        self._replaced = {name: entry for name, entry in replaced.items() if name in scan.files}
        self._unusable = unusable

    def _apply_scan(self, scan: DirectoryScan, now: float, committed: Set[str]) -> DirectoryState:
        previous = (self._accepted_before_restart or {}) if self._applied is None else self._applied
        in_force = {*_objects_by_file(previous), *(self._required_before_restart if self._applied is None else ())}
        validated = _validate_scan(scan, previous, in_force)
        self._record_activity(scan, now, validated.open_files)
        if self._pending_since is None:
            self._pending_since = now
        is_overdue = now - self._pending_since >= MAX_DELAY_S
        if self._applied is None:
            if self._can_start(scan, validated, is_overdue=is_overdue):
                self._applied = validated.desired
            elif self._accepted_before_restart is not None and self._required_before_restart <= previous.keys():
                self._applied = dict(previous)
                is_overdue = not validated.open_files  # edits of the other files may revoke access
            else:
                return DirectoryState(
                    None,
                    validated.rejected,
                    validated.open_files,
                    blocking_faults=validated.blocking_faults,
                    conflicts=validated.conflicts,
                )
        files = {name: contents for name, contents in self._applied.items() if name not in committed}
        files |= {name: validated.desired[name] for name in committed if name in validated.desired}
        return self._debounce(files, validated, now, is_overdue=is_overdue)

    def _can_start(self, scan: DirectoryScan, validated: _ValidatedScan, *, is_overdue: bool) -> bool:
        """Return whether the directory is complete enough for the first load."""
        if self._accepted_before_restart and not validated.allows_removals:
            return False
        if validated.rejected or validated.blocking_faults or self._required_before_restart & set(validated.open_files):
            return False
        if any(_may_define_objects(scan.files[name]) for name in validated.open_files if name in scan.files):
            return False
        return is_overdue or not validated.open_files

    def _debounce(
        self, files: Mapping[str, FileContents], validated: _ValidatedScan, now: float, *, is_overdue: bool
    ) -> DirectoryState:
        """Replace the `files` in force with the desired files, as far as the debounce allows."""
        desired = validated.desired
        removed = _find_removed_objects(files, desired)
        debounce_s = REMOVAL_DEBOUNCE_S if removed.objects else DEBOUNCE_S
        is_settled = not validated.open_files and now - self._changed_at >= debounce_s
        if is_settled and validated.allows_removals:
            files, removed = desired, FileContents()
        elif is_settled or is_overdue:
            files = {_RETAINED: removed, **desired}
        self._applied = {name: files[name] for name in sorted(files, key=path_order)}
        is_pending = not is_settled and _objects_by_file(files) != _objects_by_file(desired)
        if not is_pending:
            self._pending_since = None
        return DirectoryState(
            replace(merge_file_contents(desired), objects=merge_file_contents(self._applied).objects),
            validated.rejected,
            validated.open_files,
            sorted(removed.objects, key=str),
            is_pending,
            validated.blocking_faults,
            validated.overrides,
            find_required_files(self._applied) - {_RETAINED},
            validated.conflicts,
        )

    def _record_activity(self, scan: DirectoryScan, now: float, open_files: Sequence[str]) -> None:
        """Restart the debounce if the directory has changed. Changes of existing unrelated files do not count."""
        relevant = {name: file for name, file in scan.files.items() if _may_define_objects(file)}
        activity = (relevant, scan.unreadable_directories, scan.new_files, open_files)
        if activity != self._last_activity:
            self._last_activity = activity
            self._changed_at = now


def _validate_scan(scan: DirectoryScan, previous: Mapping[str, FileContents], in_force: Set[str]) -> _ValidatedScan:
    """Validate a poll. `in_force` names the files that had objects, even if a restart has lost their contents."""
    rejected = dict(sorted(_find_rejected_files(scan, in_force)))
    conflicts: set[str] = set()
    while True:
        desired = _desired_files(scan, previous, rejected)
        duplicates = find_duplicates(desired)
        conflicting = _find_conflicting_files(duplicates.conflicts, previous, rejected)
        if not conflicting:
            break
        conflicts.update(conflicting.values())
        rejected |= conflicting  # the previous version of a rejected file may cause another conflict
    open_files = _find_open_files(scan, in_force)
    faults = find_blocking_faults(desired)
    return _ValidatedScan(desired, rejected, open_files, faults, duplicates.overrides, sorted(conflicts))


def _may_define_objects(file: ManifestFile) -> bool:
    return bool(file.error or file.contents.objects)


def _objects_by_file(files: Mapping[str, FileContents]) -> Mapping[str, object]:
    return {name: contents.objects for name, contents in files.items() if contents.objects}


def _has_invalid_objects(files: Mapping[str, FileContents]) -> bool:
    return any(key.kind in NEEDED_KINDS for contents in files.values() for key in contents.faults)


def _find_open_files(scan: DirectoryScan, in_force: Set[str]) -> list[str]:
    """Return the files that are being written, except existing unrelated files such as a log."""
    manifests = {
        name
        for name, file in scan.files.items()
        if file.is_being_written and (_may_define_objects(file) or file.contents.is_empty or name in in_force)
    }
    return sorted({*manifests, *scan.open_new_files})


def _find_rejected_files(scan: DirectoryScan, in_force: Set[str]) -> Iterator[tuple[str, str]]:
    """Yield the files that keep their previous version because of an error, with the reasons."""
    for name, file in scan.files.items():
        if file.is_being_written:
            continue
        reason = file.error or (_describe_lost_contents(file.contents) if name in in_force else "")
        if reason:
            yield name, reason
    for directory, reason in scan.unreadable_directories.items():
        for name in in_force:
            if name.startswith(f"{directory}/"):
                yield name, f"cannot read {directory}: {reason}"


def _find_conflicting_files(
    conflicts: Sequence[Conflict], previous: Mapping[str, FileContents], rejected: Mapping[str, str]
) -> dict[str, str]:
    """Return the additional files to reject, with the reasons. The file of the definition in force stays editable."""
    conflicting = {}
    for conflict in conflicts:
        definitions = (conflict.first, conflict.second)
        changed = [definition for definition in definitions if not _is_applied(definition, previous)]
        for definition in changed or definitions:
            if definition.file not in rejected:
                conflicting[definition.file] = str(conflict)
    return conflicting


def _is_applied(definition: Definition, applied: Mapping[str, FileContents]) -> bool:
    manifest = applied.get(definition.file, FileContents()).objects.get(definition.key)
    return manifest is not None and manifest.value == definition.value


def _describe_lost_contents(contents: FileContents) -> str:
    """Return why these contents cannot replace a file that defined objects; empty if they can."""
    advice = "restore the file, or delete it to remove its objects"
    if contents.is_empty:
        return f"the file has become empty; {advice}"
    if contents.is_unrelated:
        return f"the file no longer contains a Kubernetes object; {advice}"
    return next((fault for key, fault in contents.faults.items() if key.kind in ("file", IGNORED)), "")


def _desired_files(
    scan: DirectoryScan, previous: Mapping[str, FileContents], rejected: Mapping[str, str]
) -> dict[str, FileContents]:
    """Return the directory's files, with the previous version of each unusable file and of each invalid object."""
    desired = {}
    for name in sorted({*scan.files, *rejected}, key=path_order):
        before = previous.get(name, FileContents())
        if name in rejected or scan.files[name].is_being_written:
            desired[name] = before
            continue
        contents = scan.files[name].contents
        kept = {key: before.objects[key] for key in contents.faults if key in before.objects}
        desired[name] = replace(contents, objects={**contents.objects, **kept}) if kept else contents
    return desired


def _find_removed_objects(applied: Mapping[str, FileContents], desired: Mapping[str, FileContents]) -> FileContents:
    remaining = {key for contents in desired.values() for key in contents.objects}
    return FileContents(
        {
            key: manifest
            for name in sorted(applied, key=path_order)
            for key, manifest in applied[name].objects.items()
            if key not in remaining
        }
    )
