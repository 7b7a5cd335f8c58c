"""List the running containers of rootful Podman for `weave check` and `weave trace`. Blocking.

Each running container has a conmon, whose arguments have the container's id.
"""

from contextlib import suppress
from pathlib import Path

from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.features.podman.database import PodmanContainer, read_containers
from weave.features.podman.identity import is_container_id
from weave.features.podman.processes import find_databases, list_podman_processes
from weave.runtime_containers import RuntimeContainer
from weave.system.procfs import PROC


def list_podman_containers(proc: Path = PROC) -> list[RuntimeContainer]:
    """Return the running containers; raise `EnvironmentFailure` if a database is unreadable. A pod is one container."""
    running = _list_running_ids(proc)
    containers: dict[str, PodmanContainer] = {}
    for path in find_databases(proc) if running else ():
        containers |= read_containers(path, running - containers.keys())
        if running <= containers.keys():
            break
    pods = {container_id for container_id, container in containers.items() if container.is_pod}
    return [
        RuntimeContainer(
            container_id,
            container.name,
            labels_for_policy_selectors(container.labels),
            container.networking,
            pod_labels=container.pod_labels and labels_for_policy_selectors(container.pod_labels),
        )
        for container_id, container in sorted(containers.items())
        if container.networking.netns_owner not in pods
    ]


def _list_running_ids(proc: Path) -> set[str]:
    """Return the containers of the Podman that runs in the router's network namespace."""
    running = set()
    for process in list_podman_processes(proc):
        container_id = process.options.get("-c", "")
        with suppress(OSError):  # the process has exited
            if is_container_id(container_id) and (process.directory / "ns/net").samefile(proc / "self/ns/net"):
                running.add(container_id)
    return running
