"""Define the database schema. Configure connections. Create, check and upgrade databases.

`application_id` marks the file as weave's, and `user_version` is its schema version. A migration is one transaction, so
a crash leaves either the old schema or the new one. The module works with any SQLite binding, so the tests run the same
statements on a simulated disk.

The write-ahead log (WAL) uses synchronous=FULL, because NORMAL lost acknowledged commits in simulated power cuts. With
one exclusive connection, SQLite keeps the WAL index in memory and avoids its WAL-reset bug (fixed in 3.51.3), which
needs two connections. Memory mapping is off, because a stray write to mapped memory would
damage the file.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from store.advice import DatabaseFile

APPLICATION_ID = 0x57454156
"""`WEAV`, at offset 68 of the file: identifies weave's databases, also to the `file` command."""
PAGE_BYTES = 4096
LOG_BYTES = 1000 * (PAGE_BYTES + 24) + 32 + (64 << 10)
"""The size of the write-ahead log at a checkpoint: 1,000 pages with their headers, plus room for the last commit."""
FIRST_STRICT_SQLITE = (3, 37)
"""An older SQLite, as in RHEL 9, gets tables without STRICT. The engine verifies the types of each row anyway."""
BUSY_TIMEOUT_MS = 0
"""SQLite's busy timeout: fail immediately if another process has locked the database."""

type Row = tuple[object, ...]


class Connection(Protocol):
    """The methods of a database connection that the store uses; the connection must be in autocommit mode."""

    @property
    def in_transaction(self) -> bool:
        """Return whether a transaction is open."""

    def execute(self, sql: str, parameters: Sequence[str | int | bytes | None] = ..., /) -> Iterable[Row]:
        """Run one statement and return its rows."""

    def close(self) -> None:
        """Close the database connection."""


@dataclass(frozen=True, slots=True)
class Migration:
    """A migration from one schema version to the next."""

    apply: Callable[[Connection], None]
    expected_schema_sql: frozenset[str]
    """The CREATE statements of all tables after this step, as SQLite stores them."""


ENTRY_TABLE = (
    "CREATE TABLE entry (tab TEXT NOT NULL, key BLOB NOT NULL, value BLOB NOT NULL, checksum INTEGER NOT NULL,"
    " PRIMARY KEY (tab, key)) STRICT, WITHOUT ROWID"
)
SEAL_TABLE = (
    "CREATE TABLE seal (one INTEGER NOT NULL PRIMARY KEY CHECK (one = 1), entries INTEGER NOT NULL,"
    " digest INTEGER NOT NULL) STRICT, WITHOUT ROWID"
)


def _without_strict(table: str) -> str:
    return table.replace(" STRICT,", "")


def _create_initial_schema(connection: Connection) -> None:
    """Create the tables `entry` (the rows) and `seal` (the row count and the sum of the row checksums)."""
    version = tuple(map(int, str(_query_scalar(connection, "SELECT sqlite_version()")).split(".")))
    for table in (ENTRY_TABLE, SEAL_TABLE):
        connection.execute(table if version >= FIRST_STRICT_SQLITE else _without_strict(table))
    connection.execute("INSERT INTO seal (one, entries, digest) VALUES (1, 0, 0)")


MIGRATIONS: tuple[Migration, ...] = (Migration(_create_initial_schema, frozenset({ENTRY_TABLE, SEAL_TABLE})),)
"""Step n upgrades schema n to n + 1. Append new steps; never change an old one."""


def apply_pragmas(connection: Connection) -> None:
    """Apply a connection's PRAGMAs. The locking mode comes first, because SQLite needs it before any read."""
    for setting in (
        "locking_mode = EXCLUSIVE",
        f"busy_timeout = {BUSY_TIMEOUT_MS}",
        "mmap_size = 0",
        "synchronous = FULL",
        "trusted_schema = OFF",
        "cell_size_check = ON",
        "foreign_keys = ON",
        "temp_store = MEMORY",
    ):
        list(connection.execute(f"PRAGMA {setting}"))


def enable_wal(connection: Connection, file: DatabaseFile) -> None:
    """Switch the database to write-ahead logging."""
    mode = _query_scalar(connection, "PRAGMA journal_mode = WAL")
    if mode != "wal":
        raise file.io_error(f"its file system does not support write-ahead logging (SQLite chose {mode})")


def create_database(connection: Connection, file: DatabaseFile, migrations: Sequence[Migration] = MIGRATIONS) -> None:
    """Create a database of the newest schema in an empty file."""
    list(connection.execute(f"PRAGMA page_size = {PAGE_BYTES}"))
    enable_wal(connection, file)
    connection.execute("BEGIN IMMEDIATE")
    connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
    _apply_migrations(connection, 0, migrations)
    connection.execute("COMMIT")


def verify_and_upgrade(
    connection: Connection, file: DatabaseFile, migrations: Sequence[Migration] = MIGRATIONS
) -> None:
    """Check that the file is weave's, intact and of a supported version, and upgrade it to the newest schema."""
    application_id = _query_integer(connection, "PRAGMA application_id")
    if application_id != APPLICATION_ID:
        raise file.wrong_application_error(application_id)
    version = _query_integer(connection, "PRAGMA user_version")
    if version > len(migrations):
        raise file.too_new_error(version, len(migrations))
    if version < 1:
        raise file.corrupt_error(f"its schema version {version} is invalid: versions start at 1")
    _check_tables(connection, file, migrations[version - 1])
    _check_page_integrity(connection, file)
    enable_wal(connection, file)
    if version < len(migrations):
        _upgrade_schema(connection, file, version, migrations)
    _check_writable(connection)


def _check_writable(connection: Connection) -> None:
    """Check that the file is writable by starting a write transaction; SQLite opens read-only files without error."""
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("ROLLBACK")


def _upgrade_schema(connection: Connection, file: DatabaseFile, version: int, migrations: Sequence[Migration]) -> None:
    """Upgrade the file to the newest schema in one transaction."""
    connection.execute("BEGIN IMMEDIATE")
    _apply_migrations(connection, version, migrations)
    _check_tables(connection, file, migrations[-1])
    connection.execute("COMMIT")


def _apply_migrations(connection: Connection, version: int, migrations: Sequence[Migration]) -> None:
    for step in migrations[version:]:
        step.apply(connection)
    connection.execute(f"PRAGMA user_version = {len(migrations)}")


def _check_tables(connection: Connection, file: DatabaseFile, migration: Migration) -> None:
    """Raise `StoreCorrupt` unless the file has exactly the tables that this migration defines."""
    actual = [row[0] for row in connection.execute("SELECT CAST(sql AS BLOB) FROM sqlite_schema")]
    schemas = (migration.expected_schema_sql, map(_without_strict, migration.expected_schema_sql))
    if sorted(map(repr, actual)) not in [sorted(repr(sql.encode()) for sql in tables) for tables in schemas]:
        raise file.corrupt_error("its tables do not match the expected schema")


def _check_page_integrity(connection: Connection, file: DatabaseFile) -> None:
    verdict = _query_scalar(connection, "PRAGMA quick_check(1)")
    if verdict != "ok":
        raise file.corrupt_error(" ".join(str(verdict).split()))


def _query_scalar(connection: Connection, sql: str) -> object:
    """Return the first column of a query's first row."""
    rows = list(connection.execute(sql))
    return rows[0][0] if rows else None


def _query_integer(connection: Connection, sql: str) -> int:
    value = _query_scalar(connection, sql)
    assert isinstance(value, int), f"{sql} is an integer in every version of SQLite"
    return value
