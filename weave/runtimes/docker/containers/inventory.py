"""Supply Docker's containers and their readiness to `RuntimeInventory`."""

from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import replace

import trio

from weave.api.traffic.sites import PROVIDER_URL, SITE_LABEL, is_traefik_enabled
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.errors import EnvironmentFailure
from weave.model.containers.runtime_containers import (
    ContainerDetails,
    ContainerNetworking,
    Health,
    PublishedPort,
    RuntimeContainer,
    Unready,
)
from weave.runtimes.docker.client.engine import DEADLINE_S, NoSuchObject
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import NOT_INSPECTED, DockerContainer
from weave.runtimes.docker.containers.images import LabelOriginRecord
from weave.runtimes.docker.hairpin import is_userland_proxy_disabled, run_iptables


class DockerInventory:
    """Converts the cached containers to the types that Docker and Podman share."""

    def __init__(
        self,
        cache: ContainerCache,
        inventory: RuntimeInventory,
        label_origins: LabelOriginRecord,
        is_connected: Callable[[], bool],
        weave_networks: Callable[[], Collection[str]],
    ) -> None:
        self._cache = cache
        self._inventory = inventory
        self._is_connected = is_connected
        self._list_weave_networks = weave_networks
        self._label_origins = label_origins
        self._has_userland_proxy: bool | None = None
        inventory.container_sources.subscribe(self._list_containers)
        inventory.detail_sources.subscribe(self._list_details)
        cache.on_changed.subscribe(self._forget_userland_proxy, self._report_readiness, inventory.on_changed)

    def _report_readiness(self) -> None:
        unready = {}
        for container in self._cache.containers.values():
            if container.state == "paused":
                unready[container.container_id] = Unready.PAUSED
            elif container.health is Health.UNHEALTHY:
                unready[container.container_id] = Unready.UNHEALTHY
        self._inventory.set_unready_containers("docker", unready)

    async def _list_containers(self) -> list[RuntimeContainer]:
        networks = self._list_weave_networks()
        cached = await self._cache.read() if self._is_connected() else ()
        has_proxy = bool(cached) and await self._read_has_userland_proxy()
        containers = []
        for container in cached:
            converted = to_runtime_container(container, networks, has_userland_proxy=has_proxy)
            converted = replace(converted, data_paths={path: self._cache.locate(path) for path in container.data_paths})
            if container.is_running:
                origin = await self._label_origins.find_origin(container)
                converted = replace(converted, inherited_namespace_keys=origin.inherited_namespace_keys)
            containers.append(converted)
        return containers

    async def _read_has_userland_proxy(self) -> bool:
        """Run iptables once after each change of the containers, because a check lists the containers many times."""
        if self._has_userland_proxy is None:
            try:
                self._has_userland_proxy = not is_userland_proxy_disabled(await run_iptables("-t nat -S OUTPUT"))
            except EnvironmentFailure:  # without iptables, only the proxy can publish a port
                return True
        return self._has_userland_proxy

    def _forget_userland_proxy(self) -> None:
        self._has_userland_proxy = None

    async def _list_details(self) -> list[ContainerDetails]:
        cached = await self._cache.read() if self._is_connected() else ()
        listed = [container for container in cached if container.is_running or container.state == "restarting"]
        return [await self._to_details(container) for container in listed]

    async def _to_details(self, container: DockerContainer) -> ContainerDetails:
        origin = await self._label_origins.find_origin(container)
        is_restarting = container.state == "restarting"
        return ContainerDetails(
            container_id=container.container_id,
            name=container.name,
            labels=container.labels,
            has_own_compose_labels=origin.is_from_compose,
            created_at=container.created_at,
            exposed_ports=await self._read_exposed_ports(container),
            lacks_web_ports=not any(map(_is_web_port, container.published_ports)),
            health=Health.UNHEALTHY if is_restarting else container.health,
            is_restarting=is_restarting,
            polls_provider=PROVIDER_URL in container.command,
            addresses=container.addresses,
            netns_owner=container.netns_owner,
        )

    async def _read_exposed_ports(self, container: DockerContainer) -> frozenset[int]:
        """Wait for a container's first inspection, so that a starting router publishes no site without its port."""
        if container.inspection is not NOT_INSPECTED:
            return container.inspection.exposed_ports
        with trio.move_on_after(DEADLINE_S):
            with suppress(NoSuchObject):
                return (await self._cache.inspect(container.container_id)).exposed_ports
            return frozenset()
        raise EnvironmentFailure(f"Docker does not describe the container {container.name}: timed out")


def _is_web_port(port: PublishedPort) -> bool:
    return port.host_port in (80, 443) and not (port.host_ip and port.host_ip.is_loopback)


def to_runtime_container(
    container: DockerContainer, weave_networks: Collection[str] = (), *, has_userland_proxy: bool
) -> RuntimeContainer:
    """Return what the check may know of a container."""
    networking = ContainerNetworking(
        uses_host_network="host" in container.network_names,
        network_names=tuple(sorted(container.network_names - {"host", "none"})),
        netns_owner=container.netns_owner,
        published_ports=container.published_ports,
        has_userland_proxy=has_userland_proxy,
        uses_weave_driver=not container.network_names.isdisjoint(weave_networks),
    )
    return RuntimeContainer(
        container.container_id,
        container.name,
        labels_for_policy_selectors(container.labels),
        networking,
        container.is_running,
        container.status,
        has_site_labels=SITE_LABEL in container.labels or is_traefik_enabled(container.labels),
    )
