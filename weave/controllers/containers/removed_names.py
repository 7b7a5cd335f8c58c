"""Tombstones for the DNS names that were removed on request, so that restoring a backup does not revive the names.

The tombstones are in the runtime directory, which is not part of a backup. They last until the host reboots.
"""

from collections.abc import Iterable
from pathlib import Path

from weave.controllers.containers.runtime_copies import ChecksummedFileStore

MAX_TOMBSTONES = 1024
"""Older tombstones are dropped. Each change rewrites all tombstones, which are 40 KiB at this limit."""
_FILE_KEY = b"tombstones"


class DnsNameTombstones:
    """The gossip keys of the most recently removed names."""

    def __init__(self, control_socket: Path) -> None:
        self._tmpfs_store = ChecksummedFileStore(control_socket, "removed-names")
        self.removed_record_keys = [
            bytes.fromhex(word) for value in self._tmpfs_store.read() for word in value.decode().split()
        ]

    def add(self, keys: Iterable[bytes]) -> None:
        """Record that these names were removed."""
        self._write([*dict.fromkeys([*self.removed_record_keys, *keys])][-MAX_TOMBSTONES:])

    def discard(self, key: bytes) -> None:
        """Record that a name was registered, possibly again."""
        if key in self.removed_record_keys:
            self._write([other for other in self.removed_record_keys if other != key])

    def wipe(self) -> None:
        """Delete the directory of the tombstones."""
        self._tmpfs_store.wipe()

    def _write(self, keys: list[bytes]) -> None:
        self.removed_record_keys = keys
        if keys:
            self._tmpfs_store.write(_FILE_KEY, " ".join(key.hex() for key in keys).encode())
        else:
            self._tmpfs_store.delete(_FILE_KEY)
