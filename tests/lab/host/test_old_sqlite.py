"""The state file works with SQLite 3.34, which every Python of RHEL 9 uses."""

import subprocess
import sys
from pathlib import Path

from store import open_store
from tests.lab.releases import release
from tests.lab.world import LAB

pytestmark = LAB
WRITER = """
import ctypes, sys
ctypes.CDLL("libsqlite3.so.0")  # supplies only the unused functions that this Python links and the old library lacks
ctypes.CDLL(sys.argv[2], ctypes.RTLD_GLOBAL)
import sqlite3
from store import Delete, Put
from store.advice import DatabaseFile
from store.database import Database
for changes in [Put("t", b"a", b"1"), Put("t", b"b", b"1")], [Put("t", b"a", b"2"), Delete("t", b"b")]:
    database = Database(DatabaseFile(sys.argv[1]))
    database.commit([changes])
    database.checkpoint()
    database.close()
print(sqlite3.sqlite_version)
"""


def write_with_old_sqlite(path: Path) -> str:
    [library] = release("bullseye+sqlite").root.glob("usr/lib/*/libsqlite3.so.0")
    # With -E, `make coverage` does not measure the writer. Measuring would load the installed SQLite first.
    return subprocess.check_output([sys.executable, "-Ec", WRITER, path, library], text=True)


async def test_a_state_file_of_sqlite_3_34_outlasts_an_upgrade_of_sqlite(tmp_path: Path) -> None:
    assert write_with_old_sqlite(tmp_path / "weave.db").startswith("3.34.")
    async with open_store(tmp_path / "weave.db") as store:
        assert await store.read("t") == {b"a": b"2"}
