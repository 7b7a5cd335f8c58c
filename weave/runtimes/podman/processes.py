"""Find the processes of rootful Podman, and through them Podman's databases. Blocking.

Podman has no daemon, and passes no storage options to a plugin. But `podman` runs while it sets up a network, and a
conmon runs for each container. Their arguments, open files and configuration name the storage directories. All paths
start with /proc/PID/root, so they also work for a router in a container.
"""

import os
import tomllib
from base64 import b64encode
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from weave.system.linux.procfs import PROC, list_pids, read_process_file
from weave.system.text_files import read_file

SQLITE_FILE = "db.sql"
BOLT_FILE = "bolt_state.db"
DEFAULT_DIRECTORIES = ("/var/lib/containers/storage", "/run/containers/storage", "/run/libpod")
"""The defaults of `STORAGE_OPTIONS`. With `--transient-store`, the database is in one of the last two."""
STORAGE_OPTIONS = ("--root", "--runroot", "--tmpdir")
CONFIG_DIRECTORIES = ("etc/containers", "usr/share/containers", "root/.config/containers")
CONFIG_PATTERNS = ("storage.conf", "containers.conf", "containers.conf.d/*.conf")
CONFIG_VARIABLES = ("CONTAINERS_STORAGE_CONF", "CONTAINERS_CONF", "CONTAINERS_CONF_OVERRIDE")
CONFIG_KEYS = (("storage", "graphroot"), ("storage", "runroot"), ("engine", "static_dir"), ("engine", "tmp_dir"))
MAX_CONFIG_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class PodmanProcess:
    """A `podman` or a conmon."""

    directory: Path
    """The process's directory in /proc."""
    options: dict[str, str]
    """The value after each argument. A conmon also has the options of the `podman` that cleans up after it."""

    def resolve(self, path: str) -> Path:
        """Return the path at which the router finds a file of this process."""
        return self.directory / ("root" if path.startswith("/") else "cwd") / path.lstrip("/")


def list_podman_processes(proc: Path = PROC) -> Iterator[PodmanProcess]:
    """Yield the Podman processes, highest PID first. Omit those of other users and of containers, which could lie."""
    for pid in reversed(list_pids(proc)):
        with suppress(OSError):  # the process has exited
            name = read_process_file(pid, "comm", proc)
            if b"podman" not in name and b"conmon" not in name:
                continue
            directory = proc / str(pid)
            if _is_host_root(directory, proc):
                argv = [arg for arg in _read_strings(directory / "cmdline") if arg != "--exit-command-arg"]
                joined = dict(arg.split("=", 1) for arg in argv if "=" in arg)
                yield PodmanProcess(directory, joined | dict(pairwise(argv)))


def find_databases(proc: Path = PROC) -> Iterator[Path]:
    """Yield each database file that a running Podman may use, once."""
    seen = set[tuple[int, int]]()
    for process in list_podman_processes(proc):
        for path in _list_database_paths(process):
            try:
                status = path.stat()
            except OSError:
                continue
            if (status.st_dev, status.st_ino) not in seen:
                seen.add((status.st_dev, status.st_ino))
                yield path


def find_image_config(image_id: str, proc: Path = PROC) -> Path | None:
    """Return the file with an image's OCI configuration. Podman names the file after its digest, in base64."""
    name = "=" + b64encode(f"sha256:{image_id}".encode()).decode()
    for process in list_podman_processes(proc):
        with suppress(OSError):  # the process has exited
            for directory in _list_storage_directories(process):
                if path := next(process.resolve(directory).glob(f"*-images/{image_id}/{name}"), None):
                    return path
    return None


def _is_host_root(directory: Path, proc: Path) -> bool:
    """Return whether a process has the real user id 0, and is in the router's PID namespace."""
    is_root = b"\nUid:\t0\t" in (directory / "status").read_bytes()
    return is_root and (directory / "ns/pid").readlink() == (proc / "self/ns/pid").readlink()


def _read_strings(path: Path) -> list[str]:
    return os.fsdecode(path.read_bytes()).split("\0")


def _list_database_paths(process: PodmanProcess) -> Iterator[Path]:
    with suppress(OSError):  # the process has exited
        for directory in _list_storage_directories(process):
            for name in (SQLITE_FILE, f"libpod/{BOLT_FILE}", BOLT_FILE, f"libpod/{SQLITE_FILE}"):
                yield process.resolve(directory) / name


def _list_storage_directories(process: PodmanProcess) -> Iterator[str]:
    yield from (process.options[option] for option in STORAGE_OPTIONS if option in process.options)
    yield from DEFAULT_DIRECTORIES
    for descriptor in (process.directory / "fd").iterdir():
        with suppress(OSError):  # the file has been closed
            if (target := descriptor.readlink()).name == SQLITE_FILE:
                yield str(target.parent)
    for path in _list_config_files(process):
        yield from _read_configured_directories(path)


def _list_config_files(process: PodmanProcess) -> Iterator[Path]:
    for variable in _read_strings(process.directory / "environ"):
        name, _, value = variable.partition("=")
        if name in CONFIG_VARIABLES:
            yield process.resolve(value)
    for directory in CONFIG_DIRECTORIES:
        for pattern in CONFIG_PATTERNS:
            yield from sorted((process.directory / "root" / directory).glob(pattern))


def _read_configured_directories(path: Path) -> Iterator[str]:
    try:
        config = tomllib.loads(read_file(path, MAX_CONFIG_BYTES).decode())
    except OSError, ValueError:  # Podman cannot use such a file either
        return
    for section, key in CONFIG_KEYS:
        if isinstance(table := config.get(section), dict) and isinstance(directory := table.get(key), str):
            yield directory
