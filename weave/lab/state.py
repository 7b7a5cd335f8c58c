"""Store the state of a lab: its hosts, routers, containers and network partitions.

The state is a JSON file in `/run/weave-lab/<lab>/`, replaced atomically. A lock ensures that only one command changes
a lab at a time. `weave lab down` does not rely on this file, but removes everything that it finds in the kernel.
"""

import fcntl
import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field
from itertools import count, pairwise
from pathlib import Path

from weave.errors import EnvironmentFailure, LocalError
from weave.system.text_files import replace_file

LABS_DIR = Path("/run/weave-lab")
RESERVATIONS_DIR = Path("/run/lock")


@dataclass(slots=True)
class LabProcess:
    """A process that the lab started, identified by PID and start time because PIDs are reused."""

    pid: int
    started: int

    @property
    def alive(self) -> bool:
        """Return whether the process is still running and is not a zombie."""
        return start_time(self.pid) == self.started

    @property
    def has_exited(self) -> bool:
        """Return whether all threads of the process have exited. Even a zombie keeps its sockets open until then."""
        try:
            return not self.alive and len(os.listdir(f"/proc/{self.pid}/task")) <= 1
        except OSError:
            return True


@dataclass(slots=True)
class LabHost:
    """One lab host: its index (which determines its underlay IP and MAC), its router and its containers."""

    number: int
    options: list[str]
    router: LabProcess | None = None
    containers: list[str] = field(default_factory=list)
    policy_dir: str | None = None
    """The directory that the host's policy controller reads; None if the lab started no controller."""

    @property
    def cluster(self) -> str:
        """Return the router's `--cluster-name`; empty if it has none."""
        words = [word for option in self.options for word in option.split("=", 1)]
        return dict(pairwise(words)).get("--cluster-name", "")


@dataclass(slots=True)
class LabState:
    """The state of a lab."""

    name: str
    hosts: dict[str, LabHost] = field(default_factory=dict)
    cuts: list[tuple[str, str]] = field(default_factory=list)

    def peers_of(self, name: str) -> list[LabHost]:
        """Return the hosts in a router's peer list: all other hosts, except those with another `--cluster-name`."""
        own = self.hosts[name].cluster
        return [
            other
            for key, other in sorted(self.hosts.items())
            if key != name and (not own or other.cluster in ("", own))
        ]


def start_time(pid: int) -> int | None:
    """Return the start time of a process in clock ticks since boot (proc(5), field 22); None if it is not running."""
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except OSError:
        return None
    after_name = text.rpartition(")")[2].split()
    return None if after_name[0] in "ZX" else int(after_name[19])


def list_labs() -> list[str]:
    """Return the names of the labs that have a directory."""
    return sorted(entry.name for entry in LABS_DIR.iterdir()) if LABS_DIR.is_dir() else []


def lab_directory(lab: str) -> Path:
    """Return the directory of a lab."""
    return LABS_DIR / lab


def make_directory(path: Path) -> None:
    """Create a directory. Retry if another lab removes the shared parent directory at the same time."""
    while True:
        with suppress(FileNotFoundError):
            path.mkdir(parents=True, exist_ok=True)
            return


@contextmanager
def reserve_name(name: str) -> Iterator[str]:
    """Reserve a lab name during the `with` block: `name` if it is free, otherwise `name-2`, `name-3` and so on."""
    for number in count(1):
        candidate = name if number == 1 else f"{name}-{number}"
        with _flock(_lab_reservation_file(candidate), wait=False) as is_acquired:
            if is_acquired:
                yield candidate
                return


def is_lab_name_reserved(name: str) -> bool:
    """Return whether a process has reserved this name for a temporary lab."""
    with _flock(_lab_reservation_file(name), wait=False) as is_acquired:
        return not is_acquired


def _lab_reservation_file(name: str) -> Path:
    return RESERVATIONS_DIR / f"weave-lab-{name}"


@contextmanager
def lock_state(lab: str) -> Iterator[LabState]:
    """Lock a lab and provide its state. Changes are stored when the block ends, even after an error."""
    with _flock(lab_directory(lab) / "lock"):
        state = load(lab)
        try:
            yield state
        finally:
            if lab_directory(lab).is_dir():
                _save(state)


@contextmanager
def _flock(path: Path, *, wait: bool = True) -> Iterator[bool]:
    """Lock a file during the `with` block, and yield whether the lock was acquired."""
    try:
        make_directory(path.parent)
        handle = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except PermissionError as exc:
        raise EnvironmentFailure(
            "you have no lab of this name; create it with `weave lab up`, or use sudo for a lab that root created"
        ) from exc
    try:
        fcntl.flock(handle, fcntl.LOCK_EX if wait else fcntl.LOCK_EX | fcntl.LOCK_NB)
        is_acquired = True
    except BlockingIOError:
        is_acquired = False
    try:
        yield is_acquired
    finally:
        os.close(handle)


def load(lab: str) -> LabState:
    """Return the saved state of a lab, or an empty state if none is saved."""
    path = lab_directory(lab) / "lab.json"
    if not path.exists():
        return LabState(lab)
    try:
        body = json.loads(path.read_text(encoding="utf-8"))
        hosts = {
            name: LabHost(
                host["number"],
                host["options"],
                LabProcess(**host["router"]) if host["router"] else None,
                host["containers"],
                host.get("policy_dir"),
            )
            for name, host in body["hosts"].items()
        }
        return LabState(body["name"], hosts, [(a, b) for a, b in body["cuts"]])
    except (ValueError, KeyError, TypeError) as exc:
        raise LocalError(f"{path} is damaged ({exc}); remove the lab with `weave lab down`") from exc


def _save(state: LabState) -> None:
    replace_file(lab_directory(state.name) / "lab.json", [json.dumps(asdict(state), indent=1)], 0o644)
