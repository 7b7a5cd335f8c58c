"""An in-memory store for tests, with the guarantees of the SQLite store and with simulated crashes.

`MemoryDisk` is synchronous, for the simulator. `MemoryStore` offers the `Store` interface on top of it. As on a real
disk, change sets become durable in the order in which they were written, so a crash loses only the most recent change
sets.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING

from store.advice import DatabaseFile
from store.changes import Change, Put
from store.errors import StoreFailed
from store.limits import check_changes, check_table_name

if TYPE_CHECKING:
    import trio


class MemoryDisk:
    """A simulated disk: durable tables, plus the unsynced change sets that a crash may lose."""

    def __init__(self) -> None:
        self._tables: dict[str, dict[bytes, bytes]] = {}
        self._unsynced_commits: list[tuple[Change, ...]] = []
        self._failure_reason: str | None = None

    @property
    def unsynced_count(self) -> int:
        """Count the change sets that a crash would lose."""
        return len(self._unsynced_commits)

    def read(self, table: str) -> dict[bytes, bytes]:
        """Return all durable rows of the table, sorted by key."""
        check_table_name(table)
        return dict(sorted(self._tables.get(table, {}).items()))

    def write(self, changes: Sequence[Change]) -> None:
        """Write a change set; it becomes durable and visible with the next `sync`."""
        check_changes(changes)
        self._raise_if_failed()
        self._unsynced_commits.append(tuple(changes))

    def sync(self) -> None:
        """Make all written change sets durable."""
        self._raise_if_failed()
        self._sync_oldest_commits(len(self._unsynced_commits))

    def crash(self, keep: int = 0) -> None:
        """Simulate a crash and restart: keep only the first `keep` unsynced change sets, and clear any disk failure."""
        self._sync_oldest_commits(keep)
        self._unsynced_commits.clear()
        self._failure_reason = None

    def fail(self, reason: str) -> None:
        """Lose all unsynced change sets and fail every further write and sync, as a broken disk does."""
        self._failure_reason = reason
        self._unsynced_commits.clear()

    def _sync_oldest_commits(self, count: int) -> None:
        for changes in self._unsynced_commits[:count]:
            for change in changes:
                self._apply_change(change)
        del self._unsynced_commits[:count]

    def _apply_change(self, change: Change) -> None:
        rows = self._tables.setdefault(change.table, {})
        if isinstance(change, Put):
            rows[change.key] = change.value
        else:
            rows.pop(change.key, None)

    def _raise_if_failed(self) -> None:
        if self._failure_reason is not None:
            raise self.build_io_error(self._failure_reason)

    @staticmethod
    def build_io_error(reason: str) -> StoreFailed:
        """Return the error for a failed disk."""
        return DatabaseFile("memory").io_error(reason)


@dataclass(slots=True)
class _CommitWaiter:
    done: trio.Event
    failure_reason: str | None = None


class MemoryStore:
    """A `Store` on a `MemoryDisk`; without `auto_sync`, commits wait until the test calls `sync`."""

    def __init__(self, disk: MemoryDisk | None = None, *, auto_sync: bool = True) -> None:
        self.disk = disk or MemoryDisk()
        self.auto_sync = auto_sync
        self._waiters: list[_CommitWaiter] = []

    async def read(self, table: str) -> dict[bytes, bytes]:
        """Return all committed rows of the table."""
        import trio

        rows = self.disk.read(table)
        await trio.lowlevel.checkpoint()
        return rows

    async def commit(self, changes: Sequence[Change]) -> None:
        """Store the changes and wait until they are synced; raise `StoreFailed` if a crash comes first."""
        import trio

        await trio.lowlevel.checkpoint_if_cancelled()
        self.disk.write(changes)
        if self.auto_sync:
            self.sync()
            await trio.lowlevel.cancel_shielded_checkpoint()
            return
        waiter = _CommitWaiter(trio.Event())
        self._waiters.append(waiter)
        await waiter.done.wait()
        if waiter.failure_reason is not None:
            raise MemoryDisk.build_io_error(waiter.failure_reason)

    def sync(self) -> None:
        """Make all pending commits durable and wake the tasks that wait for them."""
        self.disk.sync()
        self._wake_waiters(None)

    def crash(self, keep: int = 0) -> None:
        """Simulate a crash. Every waiting `commit` call fails, although the first `keep` of them are stored."""
        self.disk.crash(keep)
        self._wake_waiters("the machine crashed")

    def fail(self, reason: str) -> None:
        """Fail all waiting and all further commits."""
        self.disk.fail(reason)
        self._wake_waiters(reason)

    def _wake_waiters(self, failure: str | None) -> None:
        waiting = self._waiters
        self._waiters = []
        for waiter in waiting:
            waiter.failure_reason = failure
            waiter.done.set()
