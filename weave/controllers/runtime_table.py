"""`RuntimeTable`: typed copies of stored records, in the runtime directory next to the control socket.

The state file can be deleted, or replaced by an older backup, while containers keep running. The runtime directory is
not part of a backup, and lasts as long as the containers' interfaces do: until the host reboots. It therefore has the
current labels and names of every running container, whichever runtime attached the container.

A copy is either current or absent. A copy that cannot be updated is deleted, and an unreadable copy is ignored.
The directories and the encodings are a released format: another release reads them after an upgrade or a rollback.
"""

import logging
import shutil
from collections.abc import Callable, Iterable
from enum import StrEnum
from functools import partial
from hashlib import sha256
from pathlib import Path
from zlib import crc32

from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.system.text_files import write_unbuffered

log = logging.getLogger("weave.containers")

CHECKSUM_BYTES = 4
MAX_FILE_BYTES = 1 << 20
"""The part of a file that is read. A record with the most labels and addresses has 12 KiB, plus its DNS names."""


class RuntimeDirectory(StrEnum):
    """The directories of all runtime tables. `weave reset` deletes them."""

    ATTACHMENTS = "attachments"
    REMOVED_NAMES = "removed-names"
    DNS_ADDRESSES = "dns-addresses"
    ADDRESS_PROOFS = "address-proofs"
    SITES = "sites"
    """Has the Caddyfiles."""
    TABLES = "tables"
    """Has one subdirectory for each named table. New tables belong here."""


class RuntimeTable[T]:
    """A directory with one checksummed file for each key."""

    def __init__(
        self,
        control_socket: Path,
        directory: RuntimeDirectory,
        name: str = "",
        *,
        encode: Callable[[T], bytes],
        decode: Callable[[bytes], T],
    ) -> None:
        """`name` is the table's subdirectory. `decode` raises `WeaveError` or `ValueError` for an unknown format."""
        self.directory = control_socket.parent / directory / name
        self._encode = encode
        self._decode = decode

    def read(self) -> list[T]:
        """Return the values of all intact copies."""
        values = []
        for path in sorted(self.directory.glob("*")):
            try:
                values.append(self._decode(_read_file(path)))
            except (OSError, ValueError, WeaveError) as exc:
                log.warning("ignoring an unreadable runtime copy", extra=fields(file=path, reason=exc))
        return values

    def write(self, key: bytes, value: T) -> None:
        """Create or replace a copy, or delete it if the value's encoding is empty. A failed write is only logged."""
        if content := self._encode(value):
            try:
                _write_file(self.directory, _file_name(key), _checksum(content) + content)
            except OSError as exc:
                log.warning("cannot write a runtime copy", extra=fields(directory=self.directory, reason=exc))
            else:
                return
        self.delete(key)

    def delete(self, key: bytes) -> None:
        """Delete a copy, if it exists; raise `EnvironmentFailure` if an outdated copy stays."""
        _unlink(self._file_for_key(key))

    def retain_only(self, keys: Iterable[bytes]) -> None:
        """Delete the copies of all other keys."""
        for path in set(self.directory.glob("*")).difference(map(self._file_for_key, keys)):
            _unlink(path)

    def wipe(self) -> None:
        """Delete the table's directory, if it exists; raise `EnvironmentFailure` if a copy stays."""
        _remove_directory(self.directory)

    def _file_for_key(self, key: bytes) -> Path:
        return self.directory / _file_name(key)


def wipe_runtime_tables(control_socket: Path) -> None:
    """Delete all runtime tables; raise `EnvironmentFailure` if a copy stays."""
    for directory in RuntimeDirectory:
        _remove_directory(control_socket.parent / directory)


def _remove_directory(directory: Path) -> None:
    try:
        if directory.exists():
            shutil.rmtree(directory)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot delete {directory}: {exc.strerror}; make it writable") from exc


def _read_file(path: Path) -> bytes:
    with path.open("rb") as file:
        checksum = file.read(CHECKSUM_BYTES)
        content = file.read(MAX_FILE_BYTES)
    if not content or checksum != _checksum(content):
        raise ValueError("the file is damaged")
    return content


def _file_name(key: bytes) -> str:
    return sha256(key).hexdigest()


def _checksum(value: bytes) -> bytes:
    return crc32(value).to_bytes(CHECKSUM_BYTES)


def _write_file(directory: Path, name: str, content: bytes) -> None:
    """Write a file, and create its directory if that is missing."""
    write = partial(write_unbuffered, f"{directory}/{name}", content, 0o666)
    try:
        write()
    except FileNotFoundError:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        write()


def _unlink(path: Path) -> None:
    try:
        if path.exists():
            path.unlink()
    except OSError as exc:
        raise EnvironmentFailure(f"cannot delete {path}: {exc.strerror}; make its directory writable") from exc
