"""Build the networks, containers and ports that Docker lists."""

from ipaddress import ip_address

from weave.model.containers.runtime_containers import PublishedPort
from weave.runtimes.docker.client.daemon import parse_network_info
from weave.runtimes.docker.connectivity.listing import ListedContainer
from weave.runtimes.docker.connectivity.options import BridgeOptions
from weave.runtimes.docker.connectivity.state import NetworkSettings

MAC = "02:00:00:00:00:01"
DUAL_STACK = NetworkSettings(BridgeOptions(), has_ipv6=True, allows_ipv6_dnat=True)


def port(number: int, host_ip: str = "") -> PublishedPort:
    return PublishedPort("tcp", ip_address(host_ip) if host_ip else None, number, 80)


def network(name: str = "shop", **fields: object) -> dict[str, object]:
    return {"Id": name, "Name": name, "Driver": "weave", "IPAM": {"Driver": "weave"}} | fields


def container(*ports: PublishedPort, **fields: object) -> ListedContainer:
    return ListedContainer("c1", "web", {"e": parse_network_info(network(**fields))}, "e", ports)
