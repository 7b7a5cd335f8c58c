"""The policy set, as one replicated value. No I/O.

A change of several objects must take effect as a whole, so hosts exchange whole sets, and join them. The set is a map
of multi-value registers with one version vector (Almeida, Shoker and Baquero: "Delta State Replicated Data Types"). The
vector distinguishes an edit that has been replaced from an edit that has not been received:

    h1   db by h1, change 1     vector {h1: 1}
    h2   db by h2, change 1     vector {h1: 1, h2: 1}    h2 had seen the edit of h1, so the join drops that edit
    h3   db by h3, change 1     vector {h1: 1, h3: 1}    partitioned from h2, so the join keeps both edits

All hosts enforce the same one of two concurrent edits, and report the other until the object is edited again.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from hashlib import blake2b

from weave.api.policy_set import check_set_size

MAX_TOMBSTONES = 1024
"""How many removals are kept. A tombstone only serves to report a removal that has lost against an edit."""
DIGEST_BYTES = 8


@dataclass(frozen=True, slots=True)
class Author:
    """The router process that makes a change."""

    writer: int
    """A random number for each process, so that a restored state file cannot make a host reuse a serial number."""
    host: str


@dataclass(frozen=True, slots=True)
class Edit:
    """One change of one object."""

    author: Author
    serial: int
    """The number of the change among the changes of its writer."""
    version: int
    """The version of the set that the change produced."""
    time: int
    """Unix time. It is only displayed."""
    manifest: str | None
    """None is a tombstone."""


@dataclass(frozen=True, slots=True)
class PolicySet:
    """All objects, with their last edits."""

    serials: Mapping[int, int] = field(default_factory=dict)
    """The version vector: the number of changes by writer."""
    edits: Mapping[str, tuple[Edit, ...]] = field(default_factory=dict)
    """The concurrent edits of each object. The first edit is in force."""

    @property
    def version(self) -> int:
        """Return the number of changes that the set contains."""
        return sum(self.serials.values())

    @property
    def digest(self) -> bytes:
        """Return a hash that is equal for two sets that contain the same changes."""
        return blake2b(repr(sorted(self.serials.items())).encode(), digest_size=DIGEST_BYTES).digest()

    @property
    def is_empty(self) -> bool:
        """Return whether the set has no object."""
        return all(edits[0].manifest is None for edits in self.edits.values())

    def manifests(self) -> dict[str, str]:
        """Return the objects that are in force, by name."""
        return {name: text for name, edits in self.edits.items() if (text := edits[0].manifest) is not None}

    def lost_edits(self, name: str) -> list[Edit]:
        """Return the concurrent edits of an object that differ from the edit in force."""
        edits = self.edits.get(name, ())
        return [edit for edit in edits[1:] if edit.manifest != edits[0].manifest]

    def has_change(self, writer: int, serial: int) -> bool:
        """Return whether the set contains a change, even if a later change has replaced its edits."""
        return self.serials.get(writer, 0) >= serial


def merge(first: PolicySet, second: PolicySet) -> PolicySet:
    """Return the join of two sets. The merge is commutative, associative and idempotent."""
    edits = {}
    for name in sorted(first.edits.keys() | second.edits.keys()):
        if kept := {*_surviving_edits(name, first, second), *_surviving_edits(name, second, first)}:
            edits[name] = tuple(sorted(kept, key=rank_edit))
    writers = sorted(first.serials.keys() | second.serials.keys())
    return PolicySet(
        {writer: max(first.serials.get(writer, 0), second.serials.get(writer, 0)) for writer in writers}, edits
    )


def _surviving_edits(name: str, source: PolicySet, other: PolicySet) -> Iterable[Edit]:
    return (
        edit
        for edit in source.edits.get(name, ())
        if edit in other.edits.get(name, ()) or not other.has_change(edit.author.writer, edit.serial)
    )


def rank_edit(edit: Edit) -> tuple[bool, int, int]:
    """Return the sort key of concurrent edits. A policy wins over its removal, because a removal may open traffic."""
    return edit.manifest is None, -edit.version, edit.author.writer


def apply_change(current: PolicySet, manifests: Mapping[str, str | None], author: Author, time: int) -> PolicySet:
    """Return the set after one change; None removes an object. Raise `LocalError` if the set would be too large.

    A change without an effect returns `current`.
    """
    before = current.manifests()
    serial = current.serials.get(author.writer, 0) + 1
    changed = {
        name: (Edit(author, serial, current.version + 1, time, manifest),)
        for name, manifest in manifests.items()
        if manifest != before.get(name) or current.lost_edits(name)
    }
    if not changed:
        return current
    result = PolicySet({**current.serials, author.writer: serial}, _drop_old_tombstones({**current.edits, **changed}))
    if any(manifest is not None for manifest in manifests.values()):
        check_set_size(result.manifests())
    return result


def increment_version(current: PolicySet, author: Author) -> PolicySet:
    """Return the set after a change without edits, whose version shows when a local policy is in force."""
    return PolicySet({**current.serials, author.writer: current.serials.get(author.writer, 0) + 1}, current.edits)


def _drop_old_tombstones(edits: Mapping[str, tuple[Edit, ...]]) -> dict[str, tuple[Edit, ...]]:
    tombstones = sorted((edit.version, name) for name, (edit, *_) in edits.items() if edit.manifest is None)
    dropped = {name for _, name in tombstones[:-MAX_TOMBSTONES]}
    return {name: edits[name] for name in sorted(edits.keys() - dropped)}
