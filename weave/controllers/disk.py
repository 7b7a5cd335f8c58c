"""Write the state file: `WriteErrorTrackingStore` reports errors, `BackgroundStoreWriter` writes in the background.

A full or read-only disk fails only the requests that write. Running containers keep their network.
"""

import logging
from collections.abc import Sequence
from itertools import islice

from store import Store, StoreFailed, StoreFull
from store.changes import Change
from weave.errors import CannotStore, DiskFull
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.router")
MAX_BATCH = 1024
MAX_BACKOFF_S = 2.0
"""Queued rows are lost in a crash, so they are written soon after the disk has space again."""


class BackgroundStoreWriter:
    """Writes gossip entries to the state file in the background.

    The queue keeps only the latest change of each row, so its size is bounded by the number of gossip entries. Rows
    that are still queued at shutdown are lost, and are received from other peers again after the restart.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._queue: dict[tuple[str, bytes], Change] = {}
        self.reconciler = Reconciler(
            "persister", self._flush, impact="gossip entries are not stored", max_backoff_s=MAX_BACKOFF_S
        )

    def enqueue(self, changes: Sequence[Change]) -> None:
        """Queue rows for the next background write to the state file."""
        self._queue.update(((change.table, change.key), change) for change in changes)
        self.reconciler.trigger()

    async def _flush(self) -> None:
        while self._queue:
            batch = dict(islice(self._queue.items(), MAX_BATCH))
            await self._store.commit(list(batch.values()))
            for row, change in batch.items():
                if self._queue[row] is change:
                    del self._queue[row]


class WriteErrorTrackingStore:
    """A `Store` that reports whether it can write to its disk."""

    def __init__(self, store: Store) -> None:
        self.write_errors: list[str] = []
        """The last write error; empty after a successful write."""
        self._store = store

    async def read(self, table: str) -> dict[bytes, bytes]:
        """Return all committed rows of the table."""
        return await self._store.read(table)

    async def commit(self, changes: Sequence[Change]) -> None:
        """Store all changes or none; raise `CannotStore` if the disk does not accept them."""
        try:
            await self._store.commit(changes)
        except StoreFailed as exc:
            if not self.write_errors:
                log.error("cannot write the state file", extra=fields(reason=exc))  # noqa: TRY400 - not a bug
            self.write_errors = [str(exc)]
            kind = DiskFull if isinstance(exc, StoreFull) else CannotStore
            raise kind(str(exc)) from exc
        if self.write_errors:
            log.info("the state file is writable again")
            self.write_errors = []
