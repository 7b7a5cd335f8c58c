"""Tombstones for the DNS names that were removed on request, so that restoring a backup does not revive the names.

The tombstones are in the runtime directory, which is not part of a backup. They last until the host reboots.
"""

from collections.abc import Iterable
from pathlib import Path

from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable

MAX_TOMBSTONES = 1024
"""Older tombstones are dropped. Each change rewrites all tombstones, which are 40 KiB at this limit."""
_FILE_KEY = b"tombstones"


class DnsNameTombstones:
    """The gossip keys of the most recently removed names."""

    def __init__(self, control_socket: Path) -> None:
        self._copies = RuntimeTable[list[bytes]](
            control_socket,
            RuntimeDirectory.REMOVED_NAMES,
            encode=lambda keys: " ".join(key.hex() for key in keys).encode(),
            decode=lambda text: [*map(bytes.fromhex, text.decode().split())],
        )
        self.removed_record_keys = [key for keys in self._copies.read() for key in keys]

    def add(self, keys: Iterable[bytes]) -> None:
        """Record that these names were removed."""
        self._write([*dict.fromkeys([*self.removed_record_keys, *keys])][-MAX_TOMBSTONES:])

    def discard(self, key: bytes) -> None:
        """Record that a name was registered, possibly again."""
        if key in self.removed_record_keys:
            self._write([other for other in self.removed_record_keys if other != key])

    def _write(self, keys: list[bytes]) -> None:
        self.removed_record_keys = keys
        self._copies.write(_FILE_KEY, keys)
