"""Find containers by reading the state files of their runtimes, without calling the runtime's API.

    containerd   /run/containerd/io.containerd.runtime.v2.task/NAMESPACE/ID/init.pid
    nerdctl      /var/lib/nerdctl/ADDRESS/names/NAMESPACE/NAME contains the containerd ID
    Podman       /run/runc/ID/state.json or /run/crun/ID/status, depending on the OCI runtime

An ID may be abbreviated to twelve characters, as these runtimes display it.
"""

import json
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from weave.errors import LocalError

CONTAINERD_TASKS = Path("/run/containerd/io.containerd.runtime.v2.task")
NERDCTL_NAMES = Path("/var/lib/nerdctl")
OCI_STATES = ((Path("/run/runc"), "state.json", "init_process_pid"), (Path("/run/crun"), "status", "pid"))
MIN_ID_CHARACTERS = 12
MAX_FILE_BYTES = 1 << 20


@dataclass(frozen=True, slots=True)
class ResolvedContainer:
    """The container that a command-line argument refers to."""

    owner_id: str
    netns: str | None
    """The path of the container's network namespace; None if the namespace does not exist or is unknown."""
    fqdn: str | None = None
    """The container's host name, possibly without a domain."""
    hosts_file: str | None = None
    """The host path of the container's /etc/hosts; None for a bare network namespace."""
    labels: Mapping[str, str] = field(default_factory=dict, repr=False)
    """The labels that Docker or Podman reports."""


def find_container_in_state_files(argument: str) -> ResolvedContainer | None:
    """Return the container with this name or id, None if no runtime has a file for it."""
    if not argument.replace("-", "").replace("_", "").replace(".", "").isalnum():
        return None
    owner_id = _nerdctl_name_to_id(argument) or argument
    pids = dict((*_find_containerd_processes(owner_id), *_find_oci_processes(owner_id)))
    if len(pids) > 1:
        raise LocalError(f"{argument} is ambiguous: it matches {' and '.join(sorted(pids))}; use the full ID")
    for target, process in pids.items():
        return ResolvedContainer(target, f"/proc/{process}/ns/net")
    return None


def _nerdctl_name_to_id(name: str) -> str | None:
    for path in sorted(NERDCTL_NAMES.glob(f"*/names/*/{name}")):
        return _read_state_file(path).strip() or None
    return None


def _find_containerd_processes(owner_id: str) -> Iterator[tuple[str, int]]:
    for directory in _find_state_directories(CONTAINERD_TASKS, "*/", owner_id):
        process = _read_state_file(directory / "init.pid").strip()
        if process.isdecimal():
            yield directory.name, int(process)


def _find_oci_processes(owner_id: str) -> Iterator[tuple[str, int]]:
    for place, file, key in OCI_STATES:
        for directory in _find_state_directories(place, "", owner_id):
            try:
                process = json.loads(_read_state_file(directory / file)).get(key)
            except ValueError, RecursionError, AttributeError:
                continue
            if isinstance(process, int) and process > 0:
                yield directory.name, process


def _find_state_directories(directory: Path, parent_pattern: str, owner_id: str) -> list[Path]:
    """Return the state directories of the containers whose ID is, or starts with, `owner_id`.

    `directory` is a runtime's state directory. `parent_pattern` is a glob for the directories between `directory` and
    the ID.
    """
    pattern = f"{parent_pattern}{owner_id}*" if len(owner_id) >= MIN_ID_CHARACTERS else f"{parent_pattern}{owner_id}"
    return sorted(path for path in directory.glob(pattern) if path.is_dir())


def _read_state_file(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return file.read(MAX_FILE_BYTES).decode("utf-8", "replace")
    except OSError:
        return ""
