"""What `weave compose` stores on a host, as far as the router reads it too. No I/O."""

import re
from collections.abc import Mapping
from typing import Any

from weave.model.containers.labels import Labels

PROJECTS = "/srv/weave"
"""Has a directory for each new project, and a symbolic link to the directory of each adopted project."""
LEASE_S = 20
"""Longer than the pause between two steps. A deployment that was killed blocks others for this time."""
_CONFIG_FILES = "com.docker.compose.project.config_files"
_COMPOSE_FILE = re.compile(r"/\.weave/(?:releases/(\d+)/)?compose\.json$")


def is_deployed(labels: Labels) -> bool:
    """Return whether Compose has created a container from a file of `weave compose`."""
    return _COMPOSE_FILE.search(labels.get(_CONFIG_FILES, "")) is not None


def release_of(labels: Labels) -> int | None:
    """Return the number of the release that has created a container, if the container has it."""
    match = _COMPOSE_FILE.search(labels.get(_CONFIG_FILES, ""))
    return int(match[1]) if match and match[1] else None


def scale_of(service: Mapping[str, Any]) -> int:
    """Return the number of a service's containers."""
    return int(service.get("scale", service.get("deploy", {}).get("replicas", 1)))


def count_required_containers(compose_file: Mapping[str, Any]) -> dict[str, int]:
    """Return the scale of each service that must have containers. Those of a job or an inactive profile may be gone."""
    services = compose_file["services"]
    jobs = {
        name
        for service in services.values()
        for name, edge in service.get("depends_on", {}).items()
        if edge.get("condition") == "service_completed_successfully"
    }
    return {
        name: scale_of(service)
        for name, service in services.items()
        if name not in jobs and not service.get("profiles")
    }
