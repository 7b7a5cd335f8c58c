"""Decide when a policy change is rolled back, and what must be restored. No I/O.

A change ends when the client confirms it, when the client exits without confirming it, or when its deadline passes. The
journal on disk outlives the router, so a crash cannot make a change permanent.
"""

import json
from base64 import b64decode, b64encode
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

FORMAT = 1
RENEW_S = 5.0
"""The time within which the client must poll again, even across a restart of the router."""
LOST = "`weave policy apply` exited without confirming the change"
LATE = "the change was not confirmed in time"


@dataclass(slots=True)
class PolicyChangeLease:
    """The lease of an unconfirmed change, which the client renews by polling. Times are on the monotonic clock."""

    confirmation_deadline: float
    renewal_deadline: float
    """The time at which the client counts as disconnected unless it polls again."""
    open_long_poll_count: int = 0
    """The number of the client's open long polls."""
    is_client_disconnected: bool = False
    """The client closed a connection during a long poll, as happens when its process dies."""

    @property
    def rollback_deadline(self) -> float:
        """Return the time at which the change must be rolled back."""
        return (
            self.confirmation_deadline
            if self.open_long_poll_count and not self.is_client_disconnected
            else min(self.confirmation_deadline, self.renewal_deadline)
        )

    def rollback_reason(self, now: float) -> str:
        """Return why an unconfirmed policy change must be rolled back now; empty if its lease is still valid."""
        if now < self.rollback_deadline:
            return ""
        return LATE if now >= self.confirmation_deadline else LOST

    def record_long_poll_start(self) -> None:
        """Record that the client has started a long poll for the outcome of the policy change."""
        self.open_long_poll_count += 1

    def record_long_poll_end(self, now: float, *, is_broken: bool) -> None:
        """Record the end of a long poll. `is_broken` means that the client closed the connection."""
        self.open_long_poll_count -= 1
        if not self.is_client_disconnected:
            self.renewal_deadline = now if is_broken else now + RENEW_S
        self.is_client_disconnected |= is_broken


@dataclass(frozen=True, slots=True)
class PolicyUndoRecord:
    """The content that a policy change wrote to one file or Kubernetes object."""

    path: str
    previous_content: bytes | None
    """The previous content; None if the file or object did not exist."""
    written_content: bytes | None = None
    """The content that the change wrote; None while it is unknown whether the write happened."""


class RollbackAction(Enum):
    """The action that rolls back one file or object."""

    NOTHING = auto()
    """No rollback is needed: the file or object already has its previous content."""
    WRITE = auto()
    REMOVE = auto()
    LEAVE = auto()
    """Another writer has changed the content since, so it is not restored."""


def choose_rollback_action(written: PolicyUndoRecord, current: bytes | None) -> RollbackAction:
    """Return how to roll back a policy file or object, given its `current` content."""
    if current == written.previous_content:
        return RollbackAction.NOTHING
    if written.written_content is not None and current != written.written_content:
        return RollbackAction.LEAVE
    return RollbackAction.REMOVE if written.previous_content is None else RollbackAction.WRITE


def build_set_records(current: Mapping[str, str], objects: Mapping[str, str | None]) -> list[PolicyUndoRecord]:
    """Return the undo records for writing `objects` to the policy set. A removal writes empty content."""
    return [
        PolicyUndoRecord(name, _encode_text(current.get(name)), (text or "").encode()) for name, text in objects.items()
    ]


def plan_set_rollback(
    records: Sequence[PolicyUndoRecord], current: Mapping[str, str]
) -> tuple[dict[str, str | None], list[str]]:
    """Return the change that rolls the policy set back, and the objects that another writer has changed since."""
    change: dict[str, str | None] = {}
    skipped = []
    for record in records:
        missing = None if record.previous_content is None else b""
        action = choose_rollback_action(record, _encode_text(current.get(record.path)) or missing)
        if action is RollbackAction.LEAVE:
            skipped.append(record.path)
        elif action is not RollbackAction.NOTHING:
            change[record.path] = None if record.previous_content is None else record.previous_content.decode()
    return change, skipped


def _encode_text(text: str | None) -> bytes | None:
    return None if text is None else text.encode()


# The journal


@dataclass(frozen=True, slots=True)
class RollbackJournal:
    """The state that must survive a router crash so that a change can be rolled back."""

    change_id: str
    """Identifies the change."""
    confirmation_deadline: float
    """The deadline for the confirmation, in Unix time."""
    undo_records: Sequence[PolicyUndoRecord]
    kubernetes_credentials: Mapping[str, str] | None = field(default=None, repr=False)
    """The Kubernetes credentials, as in `PolicyChange`."""
    set_records: Sequence[PolicyUndoRecord] = ()
    """The changed objects of the network's policy set. Each path is the name of an object."""
    removed_files: Sequence[PolicyUndoRecord] = ()
    """The policy files that those objects replace."""


def encode_journal(journal: RollbackJournal) -> str:
    """Return a journal as JSON."""
    return json.dumps(
        {
            "format": FORMAT,
            "name": journal.change_id,
            "deadline": journal.confirmation_deadline,
            "written": _encode_records(journal.undo_records),
            "set": _encode_records(journal.set_records),
            "removed": _encode_records(journal.removed_files),
            "access": journal.kubernetes_credentials,
        }
    )


def decode_journal(text: str) -> RollbackJournal:
    """Return a saved journal; raise `ValueError` if it is invalid. 4.0.0 stores local policies under `local`."""
    try:
        document = json.loads(text)
        if document["format"] != FORMAT:
            raise ValueError(f"rollback journal format {document['format']!r} is not supported")
        return RollbackJournal(
            str(document["name"]),
            float(document["deadline"]),
            _decode_records(document["written"]),
            document["access"],
            _decode_records([*document.get("set", ()), *document.get("local", ())]) or (),
            _decode_records(document.get("removed", ())) or (),
        )
    except (KeyError, TypeError, AttributeError, RecursionError) as exc:
        raise ValueError(f"a field of the rollback journal is missing or has the wrong type: {exc!r}") from exc


def _encode_records(records: Sequence[PolicyUndoRecord]) -> list[list[str | None]]:
    return [
        [record.path, _encode_base64(record.previous_content), _encode_base64(record.written_content)]
        for record in records
    ]


def _decode_records(rows: Iterable[tuple[str, str | None, str | None]]) -> list[PolicyUndoRecord]:
    return [PolicyUndoRecord(str(path), _decode_base64(before), _decode_base64(after)) for path, before, after in rows]


def _encode_base64(content: bytes | None) -> str | None:
    return None if content is None else b64encode(content).decode()


def _decode_base64(text: str | None) -> bytes | None:
    return None if text is None else b64decode(text, validate=True)


# Objects of Kubernetes

_SERVER_FIELDS = frozenset({"uid", "resourceVersion", "generation", "creationTimestamp", "managedFields", "selfLink"})
"""Fields of the metadata that the API server sets."""


def canonical_json(manifest: Mapping[str, object]) -> bytes:
    """Return the canonical JSON of a Kubernetes object, without its status and server-managed metadata."""
    metadata = manifest.get("metadata")
    authored = (
        {key: value for key, value in metadata.items() if key not in _SERVER_FIELDS}
        if isinstance(metadata, dict)
        else {}
    )
    kept = {key: value for key, value in manifest.items() if key != "status"}
    return json.dumps({**kept, "metadata": authored}, sort_keys=True, separators=(",", ":")).encode()


def merge_labels_and_annotations(manifest: Mapping[str, object], current: Mapping[str, object]) -> Mapping[str, object]:
    """Return a manifest plus the labels and annotations that other tools added to the current object."""
    old = current.get("metadata")
    new = manifest.get("metadata")
    if not isinstance(old, dict) or not isinstance(new, dict):
        return manifest
    merged = {
        key: {**(old.get(key) or {}), **(new.get(key) or {})}
        for key in ("labels", "annotations")
        if old.get(key) or new.get(key)
    }
    return {**manifest, "metadata": {**new, **merged}}
