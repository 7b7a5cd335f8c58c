"""A full or read-only disk: the router says so, fails what needs it, and goes on."""

from collections.abc import Sequence
from pathlib import Path

import pytest
import trio
from trio.testing import MockClock

from store import MemoryStore
from store.advice import DatabaseFile
from store.changes import Change, Put
from weave.controllers.disk import MAX_BACKOFF_S, BackgroundStoreWriter, WriteErrorTrackingStore
from weave.errors import CannotStore, DiskFull
from weave.router import reserve

ROW = Put("t", b"key", b"value")


class FullStore(MemoryStore):
    is_full = True

    async def commit(self, changes: Sequence[Change]) -> None:
        if self.is_full:
            raise DatabaseFile("weave.db").disk_full_error()
        await super().commit(changes)


async def test_a_full_disk_is_reported_until_something_can_be_stored(autojump_clock: MockClock) -> None:
    store = FullStore()
    disk = WriteErrorTrackingStore(store)
    with pytest.raises(DiskFull, match="disk is full"):
        await disk.commit([ROW])
    assert ["disk is full" in warning for warning in disk.write_errors] == [True]
    store.is_full = False
    await disk.commit([ROW])
    assert disk.write_errors == []


async def test_a_disk_that_fails_is_reported_and_refuses_the_request_alone(autojump_clock: MockClock) -> None:
    class FailedStore(MemoryStore):
        async def commit(self, changes: Sequence[Change]) -> None:
            raise DatabaseFile("weave.db").io_error("attempt to write a readonly database")

    disk = WriteErrorTrackingStore(FailedStore())
    with pytest.raises(CannotStore, match="readonly database"):
        await disk.commit([ROW])
    assert ["is writable" in warning for warning in disk.write_errors] == [True]


def test_each_start_takes_a_part_of_the_reserve(tmp_path: Path) -> None:
    database, file = tmp_path / "weave.db", tmp_path / "weave.db.reserve"
    reserve.release_disk_reserve(database)
    assert not file.exists()
    reserve.allocate_disk_reserve(database)
    for left in (3, 2, 1, 0, 0):
        reserve.release_disk_reserve(database)
        assert file.stat().st_size == left * reserve.STEP_BYTES
    reserve.allocate_disk_reserve(database)
    assert file.stat().st_size == reserve.MAX_BYTES


async def test_background_writes_are_stored_when_disk_space_is_available(autojump_clock: MockClock) -> None:
    store = FullStore()
    persister = BackgroundStoreWriter(WriteErrorTrackingStore(store))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(persister.reconciler.run)
        persister.enqueue([ROW])
        await trio.sleep(10 * MAX_BACKOFF_S)
        store.is_full = False
        await trio.sleep(2 * MAX_BACKOFF_S)
        assert await store.read("t") == {b"key": b"value"}
        nursery.cancel_scope.cancel()
