"""What a router remembers of itself, and of the hosts that a person named."""

import shutil
from copy import deepcopy
from pathlib import Path

import pytest
import trio

from store import MemoryStore
from store.changes import Put
from weave.controllers.peer_state import (
    SEED_KEY,
    SELF_TABLE,
    LocalPeerState,
    StateFileOrigin,
    incarnation_store_write,
    load_local_peer_state,
    persist_dial_targets,
    record_stop,
)
from weave.errors import LocalError

PORT = 6783


@pytest.mark.parametrize(
    ("stored", "added", "dropped", "replace", "left"),
    [
        (["192.0.2.7:6783"], [], ["192.0.2.7"], False, []),
        (["192.0.2.7"], [], ["192.0.2.7:6783"], False, []),
        (["[2001:db8::7]:6783"], [], ["2001:db8:0::7"], False, []),
        (["H1 "], [], ["h1:6783"], False, []),
        (["192.0.2.7:6784"], [], ["192.0.2.7"], False, ["192.0.2.7:6784"]),
        (["192.0.2.7:6783", "h1"], ["192.0.2.7"], [], True, ["192.0.2.7"]),
        (["192.0.2.7:6783", "h1"], [], [], True, []),
        (["192.0.2.7"], ["[192.0.2.7]:6783", "h1"], [], False, ["[192.0.2.7]:6783", "h1"]),
    ],
)
def test_a_target_is_remembered_once_however_it_is_written(
    stored: list[str], added: list[str], dropped: list[str], replace: bool, left: list[str]
) -> None:
    async def scenario() -> tuple[str, ...]:
        store = MemoryStore()
        await persist_dial_targets(store, stored, (), port=PORT)
        await persist_dial_targets(store, added, dropped, port=PORT, replace=replace)
        return (await load_local_peer_state(store)).dial_targets

    assert list(trio.run(scenario)) == left


@pytest.mark.parametrize("replace", [False, True])
def test_resending_the_stored_targets_writes_nothing(replace: bool) -> None:
    async def scenario() -> None:
        store = MemoryStore()
        await persist_dial_targets(store, ["192.0.2.7", "h1"], (), port=PORT)
        store.disk.fail("any write fails")
        await persist_dial_targets(store, ["h1", "192.0.2.7"], (), port=PORT, replace=replace)

    trio.run(scenario)


# --- copied state files ---------------------------------------------------------------------------------------------


def started(store: MemoryStore, database: Path) -> LocalPeerState:
    async def scenario() -> LocalPeerState:
        return await load_local_peer_state(store, database)

    return trio.run(scenario)


def test_restored_backup_is_recognised_once_and_continues_above_what_it_missed(tmp_path: Path) -> None:
    store, database = MemoryStore(), tmp_path / "weave.db"
    assert [started(store, database).origin for _ in range(2)] == [StateFileOrigin.NEW, StateFileOrigin.PREVIOUS_START]
    backup = MemoryStore(deepcopy(store.disk))
    started(store, database)
    started(store, database)
    restored = started(backup, database)
    assert (restored.origin, restored.incarnation) == (StateFileOrigin.RESTORED_OR_COPIED, 5)
    assert started(backup, database).origin is StateFileOrigin.PREVIOUS_START


def test_copy_from_the_last_run_is_recognised_once(tmp_path: Path) -> None:
    store, database = MemoryStore(), tmp_path / "weave.db"
    trio.run(record_stop, store, database, started(store, database))
    state = started(store, database)
    assert state.origin is StateFileOrigin.PREVIOUS_START
    backup = MemoryStore(deepcopy(store.disk))
    trio.run(record_stop, store, database, state)
    assert started(backup, database).origin is StateFileOrigin.RESTORED_OR_COPIED
    assert started(backup, database).origin is StateFileOrigin.PREVIOUS_START


def test_copy_on_another_host_is_recognised(tmp_path: Path) -> None:
    store = MemoryStore()
    started(store, tmp_path / "weave.db")
    assert (
        started(MemoryStore(deepcopy(store.disk)), tmp_path / "other.db").origin is StateFileOrigin.RESTORED_OR_COPIED
    )
    third = tmp_path / "third.db"
    started(MemoryStore(), third)
    copy = started(MemoryStore(deepcopy(store.disk)), third)
    assert copy.origin is StateFileOrigin.RESTORED_OR_COPIED, "the marker is that of another peer"


def test_state_file_of_a_version_that_noted_nothing_is_no_copy(tmp_path: Path) -> None:
    async def scenario() -> MemoryStore:
        store = MemoryStore()
        await load_local_peer_state(store)
        await store.commit([incarnation_store_write(7)])
        return store

    store = trio.run(scenario)
    assert started(store, tmp_path / "weave.db").origin is StateFileOrigin.PREVIOUS_START
    assert started(store, tmp_path / "weave.db").incarnation == 9


def test_disk_that_takes_no_note_keeps_the_router_from_nothing(tmp_path: Path) -> None:
    store = MemoryStore()
    assert started(store, tmp_path / "missing" / "weave.db").incarnation == 1
    (tmp_path / "weave.db.start").write_bytes(b"\xff" * 100)
    assert started(store, tmp_path / "weave.db").incarnation == 2
    shutil.rmtree(tmp_path)
    assert started(store, tmp_path / "weave.db").incarnation == 3


@pytest.mark.parametrize("first", ["", "the bridge weave"])
async def test_only_evidence_at_the_first_start_counts(first: str) -> None:
    store = MemoryStore()
    await load_local_peer_state(store, evidence=first)
    assert (await load_local_peer_state(store, evidence="the router's own bridge")).state_file_loss_evidence == first


async def test_a_damaged_identity_is_not_replaced() -> None:
    store = MemoryStore()
    await store.commit([Put(SELF_TABLE, SEED_KEY, b"short")])
    with pytest.raises(LocalError, match="the identity in the state file is damaged"):
        await load_local_peer_state(store)
    assert await store.read(SELF_TABLE) == {SEED_KEY: b"short"}
