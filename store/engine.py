"""Reads and writes rows, and verifies their integrity with checksums.

All SQL statements on rows are here. They are synchronous and need a connection that behaves like Python's sqlite3 in
autocommit mode. `store.sqlite` runs the statements on the real disk. The power-cut tests run them on a simulated disk.

SQLite checks the structure of its pages, not their contents. So each row carries a checksum, and the table `seal`
stores the row count and the sum of all checksums. Verifying these values at startup detects flipped bits, stale pages
and lost rows.

Invariant: when `commit` returns, its changes are durable. After one commit has failed, all later commits fail too. A
full disk is the exception: SQLite rolls that commit back safely, so later commits may succeed.
"""

import zlib
from collections.abc import Sequence
from itertools import batched

from store.advice import DatabaseFile
from store.changes import Change, Put
from store.errors import ChangeRefused
from store.limits import check_changes, check_table_name
from store.schema import Connection, Row

DIGEST_MASK = (1 << 62) - 1
"""The sum of checksums is kept modulo 2**62, so that it fits SQLite's signed integers."""

ROWS_PER_STATEMENT = 16
"""The maximum number of changes in one statement. Most commits fit into one, so the thread seldom waits for the GIL."""

_CHANGE_VIEW = (
    "CREATE TEMP VIEW change AS SELECT tab, key, value, checksum FROM entry",
    """CREATE TEMP TRIGGER apply_change INSTEAD OF INSERT ON change BEGIN
        UPDATE seal SET entries = entries - 1, digest = (digest - present.checksum) & ((1 << 62) - 1)
            FROM entry AS present WHERE present.tab = new.tab AND present.key = new.key;
        DELETE FROM entry WHERE tab = new.tab AND key = new.key;
        UPDATE seal SET entries = entries + 1, digest = (digest + new.checksum) & ((1 << 62) - 1)
            WHERE new.value IS NOT NULL;
        INSERT INTO entry (tab, key, value, checksum)
            SELECT new.tab, new.key, new.value, new.checksum WHERE new.value IS NOT NULL;
        END""",
)
"""A row inserted into this view replaces the row in `entry`, or removes it if the value is NULL, and updates the seal.
The view belongs to the connection and is not in the file.
"""

SQLITE_FULL = 13
"""The result code for a disk without space."""


def checksum(table: str, key: bytes, value: bytes) -> int:
    """Return the checksum of a row; it covers table, key and value."""
    place = zlib.crc32(f"{table}\0{len(key)}\0".encode() + key)
    return zlib.crc32(value, place)


class SqliteEngine:
    """The rows of one open database; call it only from the thread that owns the connection."""

    def __init__(self, connection: Connection, file: DatabaseFile) -> None:
        self._connection = connection
        self._file = file
        self._failure_reason: str | None = None
        for statement in _CHANGE_VIEW:
            connection.execute(statement)

    def verify_checksums(self) -> int:
        """Verify all rows and return the row count; raise `StoreCorrupt` on a checksum or count mismatch."""
        rows = self._connection.execute("SELECT tab, key, value, checksum FROM entry ORDER BY tab, key")
        count = 0
        digest = 0
        before = ("", b"")
        for table, key, _, total in map(self._verify_row, rows):
            if (table, key) <= before:
                raise self._file.corrupt_error("its rows are out of order")
            count = count + 1
            digest = (digest + total) & DIGEST_MASK
            before = (table, key)
        if list(self._connection.execute("SELECT entries, digest FROM seal")) != [(count, digest)]:
            raise self._file.corrupt_error("rows are missing or stale (the row count or total checksum differs)")
        return count

    def read(self, table: str) -> dict[bytes, bytes]:
        """Return all rows of the table, sorted by key."""
        check_table_name(table)
        sql = "SELECT tab, key, value, checksum FROM entry WHERE tab = ? ORDER BY key"
        return {key: value for _, key, value, _ in map(self._verify_row, self._connection.execute(sql, (table,)))}

    def commit(self, change_sets: Sequence[Sequence[Change]]) -> list[ChangeRefused | None]:
        """Store all change sets in one transaction; return for each change set its error, or None on success.

        A refused set changes nothing and does not affect the other sets. If the disk is full, all sets fail with
        `StoreFull`. If the disk fails, this and every later commit raises `StoreFailed`: the failed write may be partly
        on the disk, and a retry would hide that.
        """
        if self._failure_reason is not None:
            raise self._file.io_error(self._failure_reason)
        outcomes = [_validation_error(changes) for changes in change_sets]
        admitted = [group for group, error in zip(change_sets, outcomes, strict=True) if error is None]
        changes = [change for group in admitted for change in group]
        if not changes:
            return outcomes
        try:
            self._commit_transaction(changes)
        except Exception as exc:
            is_undone = self._roll_back(exc)
            if is_undone and _is_disk_full(exc):
                raise self._file.disk_full_error() from exc
            self._failure_reason = f"a commit failed ({type(exc).__name__}: {exc})"
            raise self._file.io_error(self._failure_reason) from exc
        return outcomes

    def checkpoint(self) -> None:
        """Copy the commits from the write-ahead log to the database file. After a failure, the log still has them."""
        if self._failure_reason is None:
            list(self._connection.execute("PRAGMA main.wal_checkpoint"))

    def close(self) -> None:
        """Checkpoint the write-ahead log and close the database."""
        self._connection.close()

    def _commit_transaction(self, changes: Sequence[Change]) -> None:
        if len(changes) <= ROWS_PER_STATEMENT:
            self._write_changes(changes)  # SQLite makes a transaction of each statement outside one
            return
        self._connection.execute("BEGIN IMMEDIATE")
        for batch in batched(changes, ROWS_PER_STATEMENT):
            self._write_changes(batch)
        self._connection.execute("COMMIT")

    def _write_changes(self, changes: Sequence[Change]) -> None:
        """Apply a batch of changes in order, with one SQL statement."""
        rows = ", ".join(["(?, ?, ?, ?)"] * len(changes))
        self._connection.execute(
            f"INSERT INTO change (tab, key, value, checksum) VALUES {rows}",  # noqa: S608
            [value for change in changes for value in _to_row(change)],
        )

    def _roll_back(self, cause: Exception) -> bool:
        """Roll back the failed transaction, so that reads see only committed rows; return whether that succeeded."""
        if not self._connection.in_transaction:  # SQLite has done so already
            return True
        try:
            self._connection.execute("ROLLBACK")
        except Exception as exc:  # noqa: BLE001 - the caller raises the first failure
            cause.add_note(f"the rollback failed too: {type(exc).__name__}: {exc}")
            return False
        return True

    def _verify_row(self, row: Row) -> tuple[str, bytes, bytes, int]:
        table, key, value, total = row
        if not (isinstance(table, str) and isinstance(key, bytes) and isinstance(value, bytes)):
            raise self._file.corrupt_error("a stored row contains a value of the wrong data type")
        if not isinstance(total, int) or total != checksum(table, key, value):
            raise self._file.corrupt_error(f"a row of table {table!r} was altered (its checksum differs)")
        return table, key, value, total


def _to_row(change: Change) -> tuple[str, bytes, bytes | None, int]:
    if not isinstance(change, Put):
        return change.table, change.key, None, 0
    return change.table, change.key, change.value, checksum(change.table, change.key, change.value)


def _is_disk_full(exc: Exception) -> bool:
    """Return whether an sqlite3 exception has the error code SQLITE_FULL (disk full)."""
    return getattr(exc, "sqlite_errorcode", None) == SQLITE_FULL


def _validation_error(changes: Sequence[Change]) -> ChangeRefused | None:
    try:
        check_changes(changes)
    except ChangeRefused as error:
        return error
    return None
