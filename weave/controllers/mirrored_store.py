"""Mirror small tables of the state file in the runtime directory, so that their rows outlast the loss of that file.

Use the mirror for rows whose absence would open the network, such as an isolated subnet or a revocation. After the
state file was restored or deleted, the mirrored rows are added to it. Otherwise the state file takes precedence,
because an earlier release may have changed the file during a rollback.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path

from store import Store
from store.changes import Change, Put
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.schema import BYTES, row_of


class MirroredStore:
    """A `Store` that keeps a runtime copy of each row. Each table must be read before it is changed."""

    def __init__(self, store: Store, control_socket: Path, *, is_outdated: bool) -> None:
        """`is_outdated` means that the state file is new or a backup."""
        self._store = store
        self._control_socket = control_socket
        self._is_state_file_outdated = is_outdated

    async def read(self, table: str) -> dict[bytes, bytes]:
        """Return all rows of the table, and make the state file and the mirror equal."""
        copies = self._mirror_for_table(table)
        if self._is_state_file_outdated and (mirrored := copies.read()):
            await self._store.commit(mirrored)
        rows = await self._store.read(table)
        copies.retain_only(rows)
        for key, value in rows.items():
            copies.write(key, Put(table, key, value))
        return rows

    async def commit(self, changes: Sequence[Change]) -> None:
        """Store all changes or none, and then mirror them."""
        await self._store.commit(changes)
        for change in changes:
            if isinstance(change, Put):
                self._mirror_for_table(change.table).write(change.key, change)
            else:
                self._mirror_for_table(change.table).delete(change.key)

    def _mirror_for_table(self, table: str) -> RuntimeTable[Put]:
        copy = row_of(partial(Put, table), key=BYTES, value=BYTES)
        return RuntimeTable(self._control_socket, RuntimeDirectory.TABLES, table, encode=copy.pack, decode=copy.unpack)
