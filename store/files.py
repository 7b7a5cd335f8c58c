"""The files of a database: creation, permissions and the lock.

A new database is written under a temporary name, synced to disk, and then renamed. So an empty database file always
indicates damage.

A process locks a separate lock file before it opens the database. The database file cannot serve as the lock file,
because closing a second descriptor for it would drop SQLite's own locks. The kernel releases the lock when the process
exits or crashes.
"""

import fcntl
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from store.advice import DatabaseFile
from store.errors import StoreLocked
from store.schema import APPLICATION_ID

FILE_MODE = 0o600
DIRECTORY_MODE = 0o700
HEADER_BYTES = 100
MAGIC = b"SQLite format 3\0"
_FORMAT_FIELD = slice(18, 20)
_FORMATS = frozenset({b"\1\1", b"\2\2"})
"""The valid file format versions: rollback journal and WAL. SQLite refuses to write to any other format."""
_APPLICATION_ID_FIELD = slice(68, 72)
_ZEROS = 1 << 16
_SIDE_FILES = ("", "-wal", "-shm", "-journal")


def make_private_directory(directory: Path) -> None:
    """Create the directory with owner-only access, and any missing parents. An existing directory is left unchanged."""
    missing = [place for place in (directory, *directory.parents) if not place.exists()]
    for place in reversed(missing):
        place.mkdir(exist_ok=True)
        if place == directory:
            place.chmod(DIRECTORY_MODE)
        sync_directory(place.parent)


def acquire_lock(file: DatabaseFile) -> int:
    """Lock the database and return the lock's file descriptor; raise `StoreLocked` if it is already locked."""
    lock = os.open(file.path + ".lock", os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, FILE_MODE)
    try:
        _lock_or_refuse(lock, file)
        os.ftruncate(lock, 0)
        os.pwrite(lock, f"{os.getpid()}\n".encode(), 0)
    except BaseException:
        os.close(lock)
        raise
    return lock


def ensure_database(file: DatabaseFile, initialize: Callable[[str], None]) -> None:
    """Create the database if it is missing. The callback `initialize` initialises the new, empty file.

    An existing file is synced to disk, because an operator may have just copied it into place, and SQLite syncs only
    its own writes. Without this sync, a power cut could leave an empty file and lose acknowledged commits.
    """
    if os.path.lexists(file.path):
        _fsync_path(file.path, os.O_RDONLY)
        with suppress(FileNotFoundError):
            _fsync_path(file.wal_path, os.O_RDONLY)
        sync_directory(Path(file.path).parent)
        return
    if os.path.lexists(file.wal_path):
        raise file.orphaned_wal_error()
    temporary = file.path + ".new"
    for suffix in _SIDE_FILES:
        Path(temporary + suffix).unlink(missing_ok=True)
    os.close(os.open(temporary, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, FILE_MODE))
    initialize(temporary)
    if os.path.lexists(temporary + "-wal"):
        raise file.io_error("cannot create the database: the write was incomplete")
    _fsync_path(temporary, os.O_RDWR)
    Path(temporary).rename(file.path)
    sync_directory(Path(file.path).parent)


def check_header(file: DatabaseFile) -> None:
    """Raise a `StoreError` unless the file has a weave database header; call this before SQLite opens the file."""
    with Path(file.path).open("rb") as stream:
        header = stream.read(HEADER_BYTES)
    if len(header) < HEADER_BYTES:
        raise file.corrupt_error(f"it has only {len(header)} bytes" if header else "it is empty")
    if not header.startswith(MAGIC):
        raise file.corrupt_error("it is not an SQLite database")
    if header[_FORMAT_FIELD] not in _FORMATS:
        raise file.corrupt_error("its SQLite header specifies an unknown file format")
    application_id = int.from_bytes(header[_APPLICATION_ID_FIELD], "big")
    if application_id != APPLICATION_ID:
        raise file.wrong_application_error(application_id)


def restrict_permissions(file: DatabaseFile) -> None:
    """Make the database and its write-ahead log accessible only to their owner, because both contain secrets."""
    Path(file.path).chmod(FILE_MODE)
    with suppress(FileNotFoundError):
        Path(file.wal_path).chmod(FILE_MODE)


def preallocate(path: str, size: int) -> None:
    """Pad a file with zeros to the given size. On failure, such as a full disk, leave the file unchanged."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CLOEXEC)
    try:
        before = os.fstat(descriptor).st_size
        try:
            for at in range(before, size, _ZEROS):
                os.pwrite(descriptor, bytes(min(_ZEROS, size - at)), at)
            os.fdatasync(descriptor)
        except OSError:
            os.ftruncate(descriptor, before)
            raise
    finally:
        os.close(descriptor)


def sync_directory(directory: Path) -> None:
    """Sync the directory, so that created and renamed files survive a power cut."""
    _fsync_path(str(directory), os.O_RDONLY | os.O_DIRECTORY)


def _lock_or_refuse(lock: int, file: DatabaseFile) -> None:
    try:
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as exc:
        raise _locked_error(lock, file) from exc


def _locked_error(lock: int, file: DatabaseFile) -> StoreLocked:
    owner = os.pread(lock, 20, 0).strip()
    return file.locked_error(f"process {int(owner)}" if owner.isdigit() else "another process")


def _fsync_path(path: str, flags: int) -> None:
    descriptor = os.open(path, flags | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
