"""A /proc with Podman's processes, and a SQLite database with the tables that weave reads."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

DEFAULT_DATABASE = "var/lib/containers/storage/db.sql"


def add_process(proc: Path, pid: int, *argv: str, uid: int = 0, pid_namespace: str = "pid:[1]") -> Path:
    """Add a process, and return its root directory."""
    directory = proc / str(pid)
    for name in ("ns", "fd", "root"):
        (directory / name).mkdir(parents=True)
    (directory / "comm").write_text(f"{Path(argv[0]).name}\n")
    (directory / "cmdline").write_text("\0".join((*argv, "")))
    (directory / "environ").write_text("")
    (directory / "status").write_text(f"Name:\tx\nUid:\t{uid}\t0\t0\t0\n")
    (directory / "ns/pid").symlink_to(pid_namespace)
    if not (proc / "self").exists():
        (proc / "self/ns").mkdir(parents=True)
        (proc / "self/ns/pid").symlink_to("pid:[1]")
    return directory / "root"


def store_config(database: Path, config_id: str, *, table: str = "ContainerConfig", **config: object) -> None:
    """Add or replace the configuration of a container or a pod."""
    database.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(database)) as connection, connection:
        connection.execute("PRAGMA synchronous = OFF")
        connection.execute(f"CREATE TABLE IF NOT EXISTS {table} (ID TEXT PRIMARY KEY, PodID TEXT, JSON TEXT)")
        row = (config_id, config.get("pod"), json.dumps({"name": "web", **config}).encode())
        connection.execute(f"REPLACE INTO {table} VALUES (?, ?, ?)", row)
