"""Supply Docker's containers and their health to `RuntimeInventory`."""

import json
import re
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any, cast

from weave.api.sites import PROVIDER_URL, SITE_LABEL, is_traefik_enabled
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.defaults import MAX_PORT
from weave.errors import EnvironmentFailure
from weave.features.runtimes.docker.engine import (
    DockerApiClient,
    NoSuchObject,
    container_name_in_list,
    list_container_ids,
    netns_owner_in_list,
    translate_parse_errors,
)
from weave.features.runtimes.docker.events import HEALTH_STATUS, ContainerEvent
from weave.features.runtimes.docker.hairpin import is_userland_proxy_disabled, run_iptables
from weave.features.runtimes.docker.images import LabelOriginRecord
from weave.model.addresses import ip_address
from weave.model.runtime_containers import (
    ContainerDetails,
    ContainerNetworking,
    Health,
    PublishedPort,
    RuntimeContainer,
)

_HEALTH_BY_SUFFIX = {"(health: starting)": Health.STARTING, "(unhealthy)": Health.UNHEALTHY}
"""The list of containers has their health only as the end of their status text."""
_FIRST_PORT = re.compile(r"[0-9]{1,5}")
"""Matches the start of an exposed port, which Docker stores as written: `80`, `80/tcp` or `80-90/tcp`."""


class DockerInventory:
    """Lists Docker's containers on demand, and reports the unhealthy containers after each change of a status."""

    def __init__(
        self,
        engine: DockerApiClient,
        inventory: RuntimeInventory,
        label_origins: LabelOriginRecord,
        is_connected: Callable[[], bool],
        weave_networks: Callable[[], Collection[str]],
    ) -> None:
        self._engine = engine
        self._inventory = inventory
        self._is_connected = is_connected
        self._list_weave_networks = weave_networks
        self._label_origins = label_origins
        self._inspected_ports: dict[str, frozenset[int]] = {}
        inventory.container_sources.subscribe(self._list_containers)
        inventory.detail_sources.subscribe(self._list_details)

    async def handle_event(self, event: ContainerEvent) -> None:
        """Resync if a health status has changed. Docker resets the status of a container that it starts again."""
        if event.action == HEALTH_STATUS or event.container in self._inventory.unhealthy_containers:
            await self.resync_health()

    async def track_label_origin(self, event: ContainerEvent) -> None:
        """Compare a new container with its image, which may be deleted before any feature needs the result."""
        if event.action == "create":
            await self._record_label_origins({"id": [event.container]})
        elif event.action == "destroy":
            await self._label_origins.forget([event.container])

    async def resync_label_origins(self) -> None:
        """Catch up with the containers whose events were missed."""
        recorded = set(self._label_origins.containers)
        await self._label_origins.forget(recorded - await self._record_label_origins({}))

    async def _record_label_origins(self, filters: Mapping[str, list[str]]) -> set[str]:
        """Record the containers that match, and return their ids."""
        entries: Any = await self._engine.call(
            "GET", "containers", "json", query={"all": "1", "filters": json.dumps(filters)}
        )
        with translate_parse_errors("the list of containers"):
            for entry in entries:
                await self._label_origins.find_origin(entry)
            return {entry["Id"] for entry in entries}

    async def resync_health(self) -> None:
        """Replace the set of unhealthy containers."""
        unhealthy = await list_container_ids(self._engine, health="unhealthy")
        self._inventory.set_unhealthy_containers("docker", frozenset(unhealthy))

    async def _list_containers(self) -> list[RuntimeContainer]:
        networks = self._list_weave_networks()
        entries = await self._list_entries({"all": "1"})
        has_proxy = bool(entries) and await _has_userland_proxy()
        containers = []
        with translate_parse_errors("the list of containers"):
            for entry in entries:
                container = parse_container(entry, networks, has_userland_proxy=has_proxy)
                origin = await self._label_origins.find_origin(entry)
                keys = origin.inherited_namespace_keys if container.is_running else ()
                containers.append(replace(container, inherited_namespace_keys=keys))
        return containers

    async def _list_details(self) -> list[ContainerDetails]:
        entries = await self._list_entries()
        with translate_parse_errors("the list of containers"):
            return [
                _parse_details(
                    entry,
                    await self._read_exposed_ports(entry),
                    has_own_labels=(await self._label_origins.find_origin(entry)).is_from_compose,
                )
                for entry in entries
            ]

    async def _list_entries(self, query: Mapping[str, str] | None = None) -> list[Mapping[str, Any]]:
        """Return Docker's list of containers, and drop the cached data of all other containers."""
        if not self._is_connected():
            return []
        entries = cast("list[Mapping[str, Any]]", await self._engine.call("GET", "containers", "json", query=query))
        with translate_parse_errors("the list of containers"):
            ids = {entry["Id"] for entry in entries}
        self._inspected_ports = {key: ports for key, ports in self._inspected_ports.items() if key in ids}
        return entries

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


def _is_web_port(port: Mapping[str, Any]) -> bool:
    return port.get("PublicPort") in (80, 443) and not str(port.get("IP")).startswith(("127.", "::1"))


def _parse_details(
    entry: Mapping[str, Any], exposed_ports: frozenset[int], *, has_own_labels: bool
) -> ContainerDetails:
    status = str(entry.get("Status"))
    health = next((health for end, health in _HEALTH_BY_SUFFIX.items() if status.endswith(end)), Health.HEALTHY)
    is_restarting = entry.get("State") == "restarting"
    return ContainerDetails(
        container_id=str(entry["Id"]),
        name=container_name_in_list(entry),
        labels=entry.get("Labels") or {},
        has_own_compose_labels=has_own_labels,
        created_at=int(entry["Created"]),
        exposed_ports=exposed_ports,
        lacks_web_ports=not any(map(_is_web_port, entry.get("Ports") or ())),
        health=Health.UNHEALTHY if is_restarting else health,
        is_restarting=is_restarting,
        polls_provider=PROVIDER_URL in str(entry.get("Command")),
        addresses=tuple(
            ip_address(network[key])
            for network in ((entry.get("NetworkSettings") or {}).get("Networks") or {}).values()
            for key in ("IPAddress", "GlobalIPv6Address")
            if network.get(key)
        ),
        netns_owner=netns_owner_in_list(entry),
    )


async def _has_userland_proxy() -> bool:
    try:
        return not is_userland_proxy_disabled(await run_iptables("-t nat -S OUTPUT"))
    except EnvironmentFailure:  # without iptables, only the proxy can publish a port
        return True


def parse_container(
    entry: Mapping[str, Any], weave_networks: Collection[str] = (), *, has_userland_proxy: bool
) -> RuntimeContainer:
    """Parse an entry of the response to `GET /containers/json`."""
    networks = (entry.get("NetworkSettings") or {}).get("Networks") or {}
    ports = tuple(
        PublishedPort(
            str(port["Type"]),
            ip_address(port["IP"]) if port.get("IP") else None,
            int(port["PublicPort"]),
            int(port["PrivatePort"]),
        )
        for port in entry.get("Ports") or ()
        if port.get("PublicPort")
    )
    networking = ContainerNetworking(
        uses_host_network="host" in networks,
        network_names=tuple(sorted(networks.keys() - {"host", "none"})),
        netns_owner=netns_owner_in_list(entry),
        published_ports=ports,
        has_userland_proxy=has_userland_proxy,
        uses_weave_driver=not networks.keys().isdisjoint(weave_networks),
    )
    labels = entry.get("Labels") or {}
    is_running = entry.get("State", "running") in ("running", "paused")
    return RuntimeContainer(
        str(entry["Id"]),
        container_name_in_list(entry),
        labels_for_policy_selectors(labels),
        networking,
        is_running,
        str(entry.get("Status", "")),
        has_site_labels=SITE_LABEL in labels or is_traefik_enabled(labels),
    )
