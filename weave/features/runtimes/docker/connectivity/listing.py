"""Read the networks and the published ports of Docker's running containers."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any, cast

from weave.defaults import MAX_PORT
from weave.features.runtimes.docker.connectivity.state import DYNAMIC, PROTOCOL_NUMBERS
from weave.features.runtimes.docker.daemon import DockerNetworkInfo, parse_network_info
from weave.features.runtimes.docker.driver.aliases import NAMES
from weave.features.runtimes.docker.engine import (
    DockerApiClient,
    NoSuchObject,
    container_name_in_list,
    translate_parse_errors,
)
from weave.features.runtimes.docker.inventory import parse_container
from weave.model.addresses import ip_address
from weave.model.runtime_containers import PublishedPort

LAN_DRIVERS = ("macvlan", "ipvlan")
"""These drivers publish no ports. They provide a gateway, so Docker does not add `docker_gwbridge` either."""


@dataclass(frozen=True, slots=True)
class ListedContainer:
    """A running container."""

    container_id: str
    name: str
    networks_by_endpoint: Mapping[str, DockerNetworkInfo]
    gateway_endpoint: str
    """The endpoint that would provide the default route if the weave networks were bridge networks."""
    ports: tuple[PublishedPort, ...]
    has_lost_ports: bool = False
    """Docker has bound none of the ports that the container requests."""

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


async def read_listing(engine: DockerApiClient) -> DockerListing:
    """Query Docker; raise `EnvironmentFailure` if that fails."""
    entries = cast("list[Mapping[str, Any]]", await engine.call("GET", "containers", "json"))
    networks = {network.network_id: network for network in await read_networks(engine)}
    with translate_parse_errors("containers"):
        containers = [
            _parse_listed_container(entry, networks) for entry in entries if entry.get("State") != "restarting"
        ]
        return DockerListing(
            [network for network in networks.values() if network.driver in NAMES],
            [
                replace(container, has_lost_ports=await _has_lost_ports(engine, container))
                for container in containers
                if container.has_weave_network
            ],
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


def _parse_listed_container(entry: Mapping[str, Any], networks: Mapping[str, DockerNetworkInfo]) -> ListedContainer:
    endpoints = [
        (endpoint, networks[endpoint["NetworkID"]])
        for endpoint in ((entry.get("NetworkSettings") or {}).get("Networks") or {}).values()
        if endpoint.get("NetworkID") in networks and endpoint.get("EndpointID")
    ]
    ranks = {
        endpoint["EndpointID"]: (-endpoint.get("GwPriority", 0), -len(network.ip_versions), network.name)
        for endpoint, network in endpoints
        if not network.is_internal
    }
    return ListedContainer(
        str(entry["Id"]),
        container_name_in_list(entry),
        {endpoint["EndpointID"]: network for endpoint, network in endpoints},
        min(ranks, key=ranks.__getitem__, default=""),
        tuple(sorted(parse_container(entry, has_userland_proxy=True).networking.published_ports, key=str)),
    )


async def _has_lost_ports(engine: DockerApiClient, container: ListedContainer) -> bool:
    if not container.ports and container.external_networks(*LAN_DRIVERS) and container.external_networks(*NAMES):
        with suppress(NoSuchObject):
            config = (await engine.inspect("containers", container.container_id, "json"))["HostConfig"]
            return bool(config.get("PortBindings") or config.get("PublishAllPorts"))
    return False
