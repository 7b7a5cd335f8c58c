"""The size limits of the store, and the validation of change sets.

The limits keep a faulty caller from filling the disk or the memory. They are far above what a router writes.
"""

from collections.abc import Sequence

from store.changes import Change, Delete, Put
from store.errors import ChangeRefused

MAX_TABLE_NAME_BYTES = 64
"""The maximum length of a table name. Names are printable ASCII, so that a dump is readable."""
MAX_KEY_BYTES = 1024
"""The maximum length of a key. SQLite would store longer keys in chains of overflow pages."""
MAX_VALUE_BYTES = 1 << 20
"""The maximum length of a value; equal to the maximum size of a mesh message."""
MAX_CHANGES = 1 << 16
"""The maximum number of changes in one change set. The first start on a busy host needs a tenth of this."""
MAX_CHANGE_SET_BYTES = 1 << 25
"""The maximum total size of the keys and values in one change set."""
MAX_WAITING = 256
"""The maximum number of requests in the queue of the database thread. Further callers block until there is room."""


def check_changes(changes: Sequence[Change]) -> None:
    """Raise `ChangeRefused` if a change is malformed, or if `changes` exceeds the limit on count or total size."""
    if len(changes) > MAX_CHANGES:
        raise _change_refused_error(
            f"the change set has {len(changes)} changes, which is over the limit of {MAX_CHANGES}"
        )
    total = sum(_validated_change_size(change) for change in changes)
    if total > MAX_CHANGE_SET_BYTES:
        raise _change_refused_error(f"{total} bytes in one change set are over the limit of {MAX_CHANGE_SET_BYTES}")


def check_table_name(table: str) -> None:
    """Raise `ChangeRefused` unless `table` is a valid table name."""
    if not isinstance(table, str) or not table.isascii() or not table.isprintable():
        raise _change_refused_error("invalid table name: use printable ASCII characters")
    if not 0 < len(table) <= MAX_TABLE_NAME_BYTES:
        raise _change_refused_error(f"invalid table name: expected 1 to {MAX_TABLE_NAME_BYTES} bytes, not {len(table)}")


def _validated_change_size(change: Change) -> int:
    if not isinstance(change, Put | Delete):
        raise _change_refused_error(f"invalid change: expected a Put or a Delete, not {type(change).__name__}")
    check_table_name(change.table)
    size = _validated_size("key", change.key, MAX_KEY_BYTES)
    return size + (_validated_size("value", change.value, MAX_VALUE_BYTES) if isinstance(change, Put) else 0)


def _validated_size(subject: str, value: bytes, max_bytes: int) -> int:
    if not isinstance(value, bytes):
        raise _change_refused_error(f"invalid {subject}: the type must be bytes, not {type(value).__name__}")
    if len(value) > max_bytes:
        raise _change_refused_error(f"a {subject} of {len(value)} bytes is over the limit of {max_bytes}")
    return len(value)


def _change_refused_error(problem: str) -> ChangeRefused:
    return ChangeRefused(f"The change set was not stored: {problem}", "This is a bug in the program; please report it")
