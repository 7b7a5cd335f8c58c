"""A name that the local cluster has had recently does not fall back to other clusters."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from ipaddress import ip_address

import trio

from store import MemoryStore
from tests.unit.dns.support import ME, OTHER
from weave.controllers.disk import BackgroundStoreWriter
from weave.dns.records.entry import NameEntry
from weave.dns.records.record_store import RecordStore
from weave.features.clusters.local_names import REMEMBER_S, RESYNC_S, TABLE, LocalDnsNameHistory

REMOTE = [ip_address("10.40.0.1")]


def with_remote_db(*, has_fallback: bool = True) -> RecordStore:
    records = RecordStore(me=ME, cluster_name="west", has_fallback=has_fallback)
    records.joined.set_reachable_peers(frozenset({OTHER}))
    records.joined.put(OTHER, b"db", "east", NameEntry("db.weave.local.", REMOTE[0], "db"))
    return records


@asynccontextmanager
async def router(store: MemoryStore) -> AsyncIterator[RecordStore]:
    records, persister = with_remote_db(), BackgroundStoreWriter(store)
    component = LocalDnsNameHistory(records, store, persister).component
    await component.restore_state()
    async with trio.open_nursery() as nursery:
        for task in (*component.tasks, persister.reconciler.run):
            await nursery.start(task)
        yield records
        nursery.cancel_scope.cancel()


async def test_a_removed_name_does_not_fall_back_until_it_expires_even_after_a_restart(autojump_clock) -> None:
    store = MemoryStore()
    async with router(store) as records:
        assert records.addresses("db") == REMOTE
        key, value = records.add("local", "db", ip_address("10.32.0.1"))
        records.entries_changed([(ME, key, value)])
        await trio.sleep(1)
        records.entries_changed([(ME, key, None)])
        assert (records.addresses("db"), records.addresses("db.east")) == ([], REMOTE)
    async with router(store) as records:
        assert records.addresses("db") == []
        await trio.sleep(REMEMBER_S + 2 * RESYNC_S)
        assert (records.addresses("db"), await store.read(TABLE)) == (REMOTE, {})


def test_without_the_fallback_only_qualified_names_reach_other_clusters() -> None:
    records = with_remote_db(has_fallback=False)
    assert (records.addresses("db"), records.addresses("db.east")) == ([], REMOTE)
