"""Mirrored rows outlast a restored or deleted state file, and never override an intact state file."""

from pathlib import Path

import pytest

from store import MemoryStore
from store.changes import Delete, Put
from weave.controllers.mirrored_store import MirroredStore
from weave.controllers.runtime_table import wipe_runtime_tables

TABLE = "router.networks"


@pytest.mark.parametrize(
    ("is_outdated", "expected"), [(True, {b"changed": b"new", b"added": b""}), (False, {b"changed": b"old"})]
)
async def test_the_mirror_repairs_only_an_outdated_state_file(
    tmp_path: Path, is_outdated: bool, expected: dict[bytes, bytes]
) -> None:
    socket = tmp_path / "weave.sock"
    mirrored = MirroredStore(MemoryStore(), socket, is_outdated=False)
    await mirrored.commit([Put(TABLE, b"changed", b"new"), Put(TABLE, b"added", b""), Put(TABLE, b"deleted", b"")])
    await mirrored.commit([Delete(TABLE, b"deleted")])
    other_file = MemoryStore()
    await other_file.commit([Put(TABLE, b"changed", b"old")])

    assert await MirroredStore(other_file, socket, is_outdated=is_outdated).read(TABLE) == expected
    assert await other_file.read(TABLE) == expected
    assert await MirroredStore(MemoryStore(), socket, is_outdated=True).read(TABLE) == expected


async def test_a_wipe_removes_the_mirror_of_every_table(tmp_path: Path) -> None:
    socket = tmp_path / "weave.sock"
    await MirroredStore(MemoryStore(), socket, is_outdated=False).commit([Put(TABLE, b"key", b"value")])
    for _ in range(2):
        wipe_runtime_tables(socket)
    assert list(tmp_path.iterdir()) == []
