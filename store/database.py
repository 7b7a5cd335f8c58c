"""Open and verify a database file with sqlite3, and translate sqlite3 exceptions to `StoreError`.

Everything here is synchronous. A database must be used and closed on the thread that opened it.
"""

import os
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from store import files, schema
from store.advice import DatabaseFile
from store.changes import Change
from store.engine import SqliteEngine
from store.errors import ChangeRefused, StoreError
from store.limits import MAX_VALUE_BYTES
from store.schema import MIGRATIONS, Migration

OLDEST_SQLITE = (3, 34, 0)
"""The minimum SQLite version: that of RHEL 9, and the oldest that is tested."""
MAX_ROW_BYTES = 2 * MAX_VALUE_BYTES
"""SQLite's length limit for strings and blobs. Without the limit, a damaged length field could allocate gigabytes."""
_BUSY = frozenset({sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED})
_ENVIRONMENT = frozenset({
    sqlite3.SQLITE_PERM, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_READONLY, sqlite3.SQLITE_IOERR, sqlite3.SQLITE_FULL,
    sqlite3.SQLITE_CANTOPEN, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_NOLFS, sqlite3.SQLITE_AUTH,
})  # fmt: skip


class Database:
    """An open database file, with the lock that excludes other processes."""

    def __init__(self, file: DatabaseFile, migrations: Sequence[Migration] = MIGRATIONS) -> None:
        """Open the database, or create it if it is missing; raise a `StoreError` if it is corrupt or not weave's."""
        self._file = file
        with _translate_errors(file):
            files.make_private_directory(Path(file.path).parent)
            self._lock_fd = files.acquire_lock(file)
        try:
            with _translate_errors(file):
                self._engine, self.rows = _open_engine(file, migrations)
        except BaseException:
            os.close(self._lock_fd)
            raise

    def read(self, table: str) -> dict[bytes, bytes]:
        """Return every row of the table."""
        with _translate_errors(self._file):
            return self._engine.read(table)

    def commit(self, change_sets: Sequence[Sequence[Change]]) -> list[ChangeRefused | None]:
        """Store all change sets in one transaction; see `Engine.commit`."""
        return self._engine.commit(change_sets)

    def checkpoint(self) -> None:
        """Make the database file complete without its write-ahead log."""
        with _translate_errors(self._file):
            self._engine.checkpoint()

    def preallocate_wal(self) -> None:
        """Preallocate the write-ahead log to its steady-state size.

        A commit that grows the file must also sync file system metadata, which takes as long as the data sync.
        """
        with _translate_errors(self._file):
            files.preallocate(self._file.wal_path, schema.LOG_BYTES)

    def close(self) -> None:
        """Checkpoint the write-ahead log, close the database, and release the lock."""
        try:
            with _translate_errors(self._file):
                self._engine.close()
        finally:
            os.close(self._lock_fd)


def connect(path: str) -> sqlite3.Connection:
    """Open a connection in autocommit mode and configure it for the store; this writes nothing."""
    connection = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=True)
    with _close_on_failure(connection):
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MAX_ROW_BYTES)
        connection.setlimit(sqlite3.SQLITE_LIMIT_ATTACHED, 0)
        schema.apply_pragmas(connection)
    return connection


def _open_engine(file: DatabaseFile, migrations: Sequence[Migration]) -> tuple[SqliteEngine, int]:
    """Open or create the database and verify every row's checksum; return its `Engine` and the row count."""
    if sqlite3.sqlite_version_info < OLDEST_SQLITE:
        raise file.io_error(f"SQLite {sqlite3.sqlite_version} is too old; version 3.34 or newer is needed")
    files.ensure_database(file, lambda path: _initialize_database(path, file, migrations))
    files.check_header(file)
    files.restrict_permissions(file)
    connection = connect(file.path)
    with _close_on_failure(connection):
        schema.verify_and_upgrade(connection, file, migrations)
        engine = SqliteEngine(connection, file)
        return engine, engine.verify_checksums()


def _initialize_database(path: str, file: DatabaseFile, migrations: Sequence[Migration]) -> None:
    connection = connect(path)
    try:
        schema.create_database(connection, file, migrations)
    finally:
        connection.close()


@contextmanager
def _close_on_failure(connection: sqlite3.Connection) -> Iterator[None]:
    """Close the connection if the block fails, to release SQLite's file lock."""
    try:
        yield
    except BaseException:
        connection.close()
        raise


@contextmanager
def _translate_errors(file: DatabaseFile) -> Iterator[None]:
    """Translate errors of Python and SQLite into a `StoreError` about this file."""
    try:
        yield
    except sqlite3.Error as exc:
        raise _to_store_error(exc, file) from exc
    except UnicodeDecodeError as exc:  # sqlite3 decodes SQLite's error messages, which may quote damaged text
        raise file.corrupt_error("it contains text that is not valid UTF-8") from exc
    except OSError as exc:
        raise file.io_error(str(exc)) from exc
    except MemoryError as exc:
        raise file.io_error("out of memory") from exc


def _to_store_error(exc: sqlite3.Error, file: DatabaseFile) -> StoreError:
    exact = getattr(exc, "sqlite_errorcode", sqlite3.SQLITE_CORRUPT)
    # A short read means that the file was truncated, not that the disk failed.
    code = sqlite3.SQLITE_CORRUPT if exact == sqlite3.SQLITE_IOERR_SHORT_READ else exact & 0xFF
    if code in _BUSY:
        return file.locked_error("another program, perhaps a sqlite3 shell")
    detail = f"SQLite error: {exc} ({getattr(exc, 'sqlite_errorname', type(exc).__name__)})"
    return file.io_error(detail) if code in _ENVIRONMENT else file.corrupt_error(detail)
