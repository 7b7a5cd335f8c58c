"""List the running containers of rootful Podman for `weave check` and `weave trace`. Blocking.

Each running container has a conmon, whose arguments have the container's id.
"""

import json
from contextlib import suppress
from pathlib import Path

from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.model.containers.image_labels import find_inherited_namespace_keys, list_namespace_keys
from weave.model.containers.labels import Labels
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.runtimes.podman.database import ContainerCreation, PodmanContainer, read_containers
from weave.runtimes.podman.identity import is_container_id
from weave.runtimes.podman.processes import MAX_CONFIG_BYTES, find_databases, find_image_config, list_podman_processes
from weave.system.linux.procfs import PROC
from weave.system.shared_readings import read_once
from weave.system.text_files import read_file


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
            inherited_namespace_keys=find_inherited_keys(container, proc),
        )
        for container_id, container in sorted(containers.items())
        if container.networking.netns_owner not in pods
    ]


def find_inherited_keys(container: PodmanContainer, proc: Path, *, is_certain: bool = False) -> tuple[str, ...]:
    """Return the keys of the namespace labels that come from the image of a container, or of a pod's container.

    An unreadable image may have all labels of the container. They count unless the result must be certain.
    """
    if not container.is_pod:
        return _compare_with_image(container.labels, container.creation, proc, is_certain=is_certain)
    keys = (
        key
        for member in container.members
        for key in _compare_with_image(member.labels, member.creation, proc, is_certain=is_certain)
        if key not in (container.pod_labels or {}) and member.labels[key] == container.labels.get(key)
    )
    return tuple(dict.fromkeys(keys))


def _compare_with_image(
    labels: Labels, creation: ContainerCreation, proc: Path, *, is_certain: bool
) -> tuple[str, ...]:
    is_from_compose = creation.has_own_compose_labels
    if not creation.image_id or not list_namespace_keys(labels, is_from_compose=is_from_compose):
        return ()
    image_labels = {} if is_certain else labels
    with suppress(OSError, ValueError, TypeError, AttributeError, RecursionError):
        if path := find_image_config(creation.image_id, proc):
            config = json.loads(read_file(path, MAX_CONFIG_BYTES)).get("config") or {}
            image_labels = dict(config.get("Labels") or {})
    return find_inherited_namespace_keys(labels, image_labels, is_from_compose=is_from_compose)


@read_once
def _list_running_ids(proc: Path) -> set[str]:
    """Return the containers of the Podman that runs in the router's network namespace."""
    running = set()
    for process in list_podman_processes(proc):
        container_id = process.options.get("-c", "")
        with suppress(OSError):  # the process has exited
            if is_container_id(container_id) and (process.directory / "ns/net").samefile(proc / "self/ns/net"):
                running.add(container_id)
    return running
