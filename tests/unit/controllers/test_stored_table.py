"""A table never stores a row that it could not read, and declares what an invalid row means."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from pathlib import Path

import pytest

from store import Delete, MemoryStore, Put, Store
from weave.controllers.containers.records import read_attachments
from weave.controllers.networks.registry import NETWORKS
from weave.controllers.stored_table import INTERFACE_KEY, TEXT_KEY, InvalidRow, StoredTable
from weave.errors import LocalError
from weave.features.policy.policy_set.hold.storage import LagStorage
from weave.features.policy.policy_set.storage import ReplicaStorage
from weave.features.revocation.controller import RECORD_KEY, RECORDS
from weave.runtimes.docker.connectivity.records import ConnectivityRecords
from weave.schema import PORT

PORTS = StoredTable("ports", TEXT_KEY, PORT.pack, PORT.unpack, InvalidRow.SKIP)
INVALID_ROWS = [Put("ports", b"bad", b"\xc1"), Put("ports", b"\xff", PORT.pack(1))]


async def store_with(*rows: Put) -> MemoryStore:
    store = MemoryStore()
    await store.commit(rows)
    return store


async def test_values_are_read_in_the_order_of_their_keys() -> None:
    table = replace(PORTS, key_format=INTERFACE_KEY)
    store = await store_with(table.put(("b", "eth0"), 2), table.put(("a", "eth1"), 1))
    assert await store.read("ports") == {b"a\0eth1": b"\x01", b"b\0eth0": b"\x02"}
    assert [*(await table.read(store)).items()] == [(("a", "eth1"), 1), (("b", "eth0"), 2)]


@pytest.mark.parametrize(("key", "port"), [("web", 65536), ("\ud800", 80)])
def test_a_row_that_could_not_be_read_is_refused(key: str, port: int) -> None:
    with pytest.raises(LocalError, match="cannot store a row of ports"):
        PORTS.put(key, port)


@pytest.mark.parametrize("row", INVALID_ROWS)
async def test_a_skipped_row_is_logged(row: Put, caplog: pytest.LogCaptureFixture) -> None:
    assert await PORTS.read(await store_with(row, PORTS.put("web", 80))) == {"web": 80}
    assert caplog.messages == ["ignoring an invalid row in the state file"]


@pytest.mark.parametrize("row", INVALID_ROWS)
async def test_a_table_that_fails_closed_raises(row: Put) -> None:
    with pytest.raises(LocalError, match="a row of ports in the state file is damaged"):
        await replace(PORTS, on_invalid=InvalidRow.FAIL).read(await store_with(row))


async def test_get_decodes_only_its_row() -> None:
    table, store = replace(PORTS, on_invalid=InvalidRow.FAIL), await store_with(*INVALID_ROWS, PORTS.put("web", 80))
    assert (await table.get(store, "web"), await table.get(store, "ssh")) == (80, None)


def test_a_diff_has_only_the_changed_rows() -> None:
    changes = PORTS.diff({"kept": 1, "changed": 2, "removed": 3}, {"kept": 1, "changed": 4, "added": 5})
    assert changes == [Delete("ports", b"removed"), Put("ports", b"changed", b"\x04"), Put("ports", b"added", b"\x05")]


def load_policies(store: Store, directory: Path) -> Awaitable[object]:
    return ReplicaStorage(store, directory / "weave.sock", is_outdated=False).load()


@pytest.mark.parametrize(
    ("table", "key", "load"),
    [
        ("router.policy", b"set", load_policies),
        ("router.policy", b"local", load_policies),
        ("router.policy_lag", b"set12345678", lambda store, _: LagStorage(store).load()),
        ("router.policy_lag", b"peer02:00:00:00:00:01", lambda store, _: LagStorage(store).load()),
        ("router.containers", b"c0ffee\0ethwe", lambda store, _: read_attachments(store)),
        ("router.networks", b"id", lambda store, _: NETWORKS.read(store)),
        ("router.docker.networks", b"id", lambda store, _: ConnectivityRecords(store).load()),
        ("router.docker.endpoints", b"id", lambda store, _: ConnectivityRecords(store).load()),
        ("router.revocation", RECORD_KEY, lambda store, _: RECORDS.get(store, RECORD_KEY)),
    ],
)
async def test_policies_isolation_and_revocations_fail_closed(
    table: str, key: bytes, load: Callable[[Store, Path], Awaitable[object]], tmp_path: Path
) -> None:
    with pytest.raises(LocalError, match=f"{table} in the state file is damaged"):
        await load(await store_with(Put(table, key, b"\xc1")), tmp_path)
