"""Read the results of Podman's health checks. Blocking.

Podman has no daemon, and reports no health status to a plugin. It writes each container's status to `healthcheck.log`,
in a directory that depends on Podman's storage options. The arguments of the container's conmon name that directory.
"""

import json
from collections.abc import Collection, Iterator
from pathlib import Path

from weave.model.containers.runtime_containers import Health
from weave.runtimes.podman.processes import list_podman_processes
from weave.system.linux.procfs import PROC
from weave.system.text_files import read_file

MAX_LOG_BYTES = 1 << 20
MAX_SEARCHES = 30
"""How often the processes are searched for a container's conmon, which starts after the network is set up."""


class HealthLogReader:
    """Finds and reads the health logs of running containers."""

    def __init__(self, proc: Path = PROC) -> None:
        self._proc_directory = proc
        self._log_paths: dict[str, Path] = {}
        self._conmon_lookup_attempts: dict[str, int] = {}
        """The number of searches for each container's conmon."""

    def read_health(self, containers: Collection[str]) -> dict[str, Health]:
        """Return the health of those `containers` that have a readable log."""
        self._log_paths = {
            container: path
            for container, path in self._log_paths.items()
            if container in containers and path.parent.is_dir()  # a restarted container has a new conmon
        }
        self._conmon_lookup_attempts = {
            container: self._conmon_lookup_attempts.get(container, 0) + 1
            for container in containers
            if container not in self._log_paths
        }
        if any(count <= MAX_SEARCHES for count in self._conmon_lookup_attempts.values()):
            self._log_paths |= {container: path for container, path in self._list_logs() if container in containers}
        return {container: health for container, path in self._log_paths.items() if (health := _read_log(path))}

    def _list_logs(self) -> Iterator[tuple[str, Path]]:
        """Yield the container id and the health log of each conmon that runs as root."""
        for process in list_podman_processes(self._proc_directory):
            if {"-c", "-p"} <= process.options.keys():
                pid_file = process.resolve(process.options["-p"])  # DIRECTORY/userdata/pidfile
                yield process.options["-c"], pid_file.parent.parent / "healthcheck.log"


def _read_log(log_file: Path) -> Health | None:
    try:
        status = json.loads(read_file(log_file, MAX_LOG_BYTES))
    except OSError, ValueError, RecursionError:  # no health check, or Podman is rewriting the file
        return None
    return Health.__members__.get(str(status.get("Status")).upper()) if isinstance(status, dict) else None
