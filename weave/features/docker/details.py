"""Describe Docker's running containers for `RuntimeInventory`."""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, cast

from weave.defaults import MAX_PORT
from weave.features.docker.engine import (
    DockerApiClient,
    NoSuchObject,
    container_name_in_list,
    netns_owner_in_list,
    translate_parse_errors,
)
from weave.features.docker.events import DockerEventWatcher
from weave.features.docker.images import ImageLabelReader
from weave.runtime_containers import ContainerDetails, Health

_HEALTH_BY_SUFFIX = {"(health: starting)": Health.STARTING, "(unhealthy)": Health.UNHEALTHY}
"""The list of containers has their health only as the end of their status text."""
_FIRST_PORT = re.compile(r"[0-9]{1,5}")
"""Matches the start of an exposed port, which Docker stores as written: `80`, `80/tcp` or `80-90/tcp`."""


class DockerContainerReader:
    """Lists the containers, and finds out whether their Compose labels merely come from their image."""

    def __init__(self, engine: DockerApiClient, watcher: DockerEventWatcher) -> None:
        self._engine = engine
        self._watcher = watcher
        self._images = ImageLabelReader(engine)
        self._inspected_ports: dict[str, frozenset[int]] = {}

    async def describe_containers(self) -> list[ContainerDetails]:
        """Return the running containers. A request to a stopped Docker would start it through socket activation."""
        if not self._watcher.is_connected:
            return []
        entries = cast("list[Mapping[str, Any]]", await self._engine.call("GET", "containers", "json"))
        with translate_parse_errors("the list of containers"):
            self._images.retain(entries)
            ids = {entry["Id"] for entry in entries}
            self._inspected_ports = {key: ports for key, ports in self._inspected_ports.items() if key in ids}
            return [
                _parse_details(
                    entry,
                    await self._read_exposed_ports(entry),
                    has_own_labels=await self._images.has_own_compose_labels(entry),
                )
                for entry in entries
            ]

    async def _read_exposed_ports(self, entry: Mapping[str, Any]) -> frozenset[int]:
        """Return a container's exposed ports. The list omits them unless the container is on a Docker bridge."""
        if entry.get("Ports"):
            return frozenset(int(port["PrivatePort"]) for port in entry["Ports"])
        container = entry["Id"]
        if container not in self._inspected_ports:
            with suppress(NoSuchObject):
                description = await self._engine.inspect("containers", container, "json")
                exposed = (description.get("Config") or {}).get("ExposedPorts") or ()
                numbers = (int(number[0]) for port in exposed if (number := _FIRST_PORT.match(port)))
                self._inspected_ports[container] = frozenset(port for port in numbers if 0 < port <= MAX_PORT)
        return self._inspected_ports.get(container, frozenset())


def _parse_details(
    entry: Mapping[str, Any], exposed_ports: frozenset[int], *, has_own_labels: bool
) -> ContainerDetails:
    status = str(entry.get("Status"))
    health = next((health for end, health in _HEALTH_BY_SUFFIX.items() if status.endswith(end)), Health.HEALTHY)
    return ContainerDetails(
        container_id=str(entry["Id"]),
        name=container_name_in_list(entry),
        labels=entry.get("Labels") or {},
        has_own_compose_labels=has_own_labels,
        created_at=int(entry["Created"]),
        exposed_ports=exposed_ports,
        health=Health.UNHEALTHY if entry.get("State") == "restarting" else health,
        netns_owner=netns_owner_in_list(entry),
    )
