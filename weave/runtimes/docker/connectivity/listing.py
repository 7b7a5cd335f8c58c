"""Read the networks and the published ports of Docker's running containers."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, cast

from weave.defaults import MAX_PORT
from weave.model.addresses import ip_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.runtimes.docker.client.daemon import DockerNetworkInfo, parse_network_info
from weave.runtimes.docker.client.engine import DockerApiClient, translate_parse_errors
from weave.runtimes.docker.connectivity.state import DYNAMIC, PROTOCOL_NUMBERS
from weave.runtimes.docker.containers.cache import ContainerCache
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.driver.aliases import NAMES

LAN_DRIVERS = ("macvlan", "ipvlan")
"""These drivers publish no ports. They provide a gateway, so Docker does not add `docker_gwbridge` either."""


@dataclass(frozen=True, slots=True)
class ListedContainer:
    """A running container, joined with its networks."""

    container_id: str
    name: str
    networks_by_endpoint: Mapping[str, DockerNetworkInfo]
    gateway_endpoint: str
    """The endpoint that would provide the default route if the weave networks were bridge networks."""
    ports: tuple[PublishedPort, ...]
    requests_ports: bool = False

    @property
    def has_lost_ports(self) -> bool:
        """Return whether a LAN network has kept Docker from binding any of the ports that the container requests."""
        has_both = self.external_networks(*LAN_DRIVERS) and self.external_networks(*NAMES)
        return bool(self.requests_ports and not self.ports and has_both)

    @property
    def has_weave_network(self) -> bool:
        """Return whether any of the container's networks uses the weave driver."""
        return any(network.driver in NAMES for network in self.networks_by_endpoint.values())

    def external_networks(self, *drivers: str) -> list[DockerNetworkInfo]:
        """Return the container's networks of these drivers, except internal networks."""
        return [
            network
            for network in self.networks_by_endpoint.values()
            if network.driver in drivers and not network.is_internal
        ]


@dataclass(frozen=True, slots=True)
class DockerListing:
    """The weave networks of a Docker daemon, and their running containers."""

    networks: Sequence[DockerNetworkInfo] = ()
    containers: Sequence[ListedContainer] = ()
    other_ports: Sequence[PublishedPort] = ()
    """The published ports of the containers without a weave network."""
    bridge_networks: Sequence[DockerNetworkInfo] = ()

    def list_ports_outside(self, network_id: str) -> tuple[PublishedPort, ...]:
        """Return the ports that Docker publishes for the containers that are not in this weave network."""
        ports = [*self.other_ports]
        for container in self.containers:
            if all(network.network_id != network_id for network in container.networks_by_endpoint.values()):
                ports += container.ports
        return tuple(sorted(ports, key=str))


async def read_listing(engine: DockerApiClient, cache: ContainerCache) -> DockerListing:
    """Combine the cached containers with Docker's networks; raise `EnvironmentFailure` if a query fails."""
    running = [container for container in await cache.read() if container.is_running]
    networks = {network.network_id: network for network in await read_networks(engine)}
    containers = [_add_networks(container, networks) for container in running]
    return DockerListing(
        [network for network in networks.values() if network.driver in NAMES],
        [container for container in containers if container.has_weave_network],
        [port for container in containers if not container.has_weave_network for port in container.ports],
        [network for network in networks.values() if network.driver == "bridge"],
    )


async def read_networks(engine: DockerApiClient) -> list[DockerNetworkInfo]:
    """Return the networks of all drivers; raise `EnvironmentFailure` if that fails."""
    descriptions = cast("list[Mapping[str, Any]]", await engine.call("GET", "networks"))
    with translate_parse_errors("networks"):
        return [parse_network_info(description) for description in descriptions]


def parse_port_map(bindings: Any) -> tuple[PublishedPort, ...]:
    """Parse the port bindings in Docker's `Join`; raise `EnvironmentFailure` if they are invalid."""
    names = {number: name for name, number in PROTOCOL_NUMBERS.items()}
    valid_ports = range(MAX_PORT + 1)
    with translate_parse_errors("published ports"):
        return tuple(
            PublishedPort(
                names[binding["Proto"]],
                ip_address(binding["HostIP"]) if binding.get("HostIP") else None,
                DYNAMIC
                if binding.get("HostPortEnd", 0) > binding["HostPort"]
                else valid_ports.index(binding["HostPort"]),
                valid_ports.index(binding["Port"]),
            )
            for binding in bindings or ()
        )


def _add_networks(container: DockerContainer, networks: Mapping[str, DockerNetworkInfo]) -> ListedContainer:
    endpoints = {
        endpoint: networks[endpoint.network_id] for endpoint in container.endpoints if endpoint.network_id in networks
    }
    ranks = {
        endpoint.endpoint_id: (-endpoint.gateway_priority, -len(network.ip_versions), network.name)
        for endpoint, network in endpoints.items()
        if not network.is_internal
    }
    return ListedContainer(
        container.container_id,
        container.name,
        {endpoint.endpoint_id: network for endpoint, network in endpoints.items()},
        min(ranks, key=ranks.__getitem__, default=""),
        container.published_ports,
        container.inspection.requests_published_ports,
    )
