"""List Docker's containers for `weave check` and `weave trace`."""

from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import Any, cast

from weave.addresses import ip_address
from weave.controllers.containers.runtime_labels import labels_for_policy_selectors
from weave.errors import EnvironmentFailure
from weave.features.docker.engine import (
    DockerApiClient,
    container_name_in_list,
    netns_owner_in_list,
    translate_parse_errors,
)
from weave.features.docker.hairpin import is_userland_proxy_disabled, run_iptables
from weave.features.docker.images import ImageLabelReader
from weave.runtime_containers import ContainerNetworking, PublishedPort, RuntimeContainer


async def list_docker_containers(
    engine: DockerApiClient, images: ImageLabelReader, weave_networks: Collection[str]
) -> list[RuntimeContainer]:
    """Return all containers, running or not; raise `EnvironmentFailure` if Docker does not list them."""
    entries = cast("list[Mapping[str, Any]]", await engine.call("GET", "containers", "json", query={"all": "1"}))
    has_proxy = await _has_userland_proxy()
    containers = []
    with translate_parse_errors("the list of containers"):
        images.retain(entries)
        for entry in entries:
            container = parse_container(entry, weave_networks, has_userland_proxy=has_proxy)
            keys = await images.find_inherited_namespace_keys(entry) if container.is_running else ()
            containers.append(replace(container, inherited_namespace_keys=keys))
    return containers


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
    labels = labels_for_policy_selectors(entry.get("Labels") or {})
    is_running = entry.get("State", "running") in ("running", "paused")
    return RuntimeContainer(
        str(entry["Id"]), container_name_in_list(entry), labels, networking, is_running, str(entry.get("Status", ""))
    )
