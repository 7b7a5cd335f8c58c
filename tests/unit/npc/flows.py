"""Recorded connections between pods, as the router reports them."""

from collections.abc import Iterable, Mapping

from weave.api.monitoring.flows import FlowEndpointReport, FlowReport
from weave.model.addresses import IPAddress, parse_address
from weave.npc.policy.model import ClusterSnapshot, Pod


def container_of(pod: Pod) -> str:
    """Return the id of a pod's container."""
    return f"container of {pod.namespace}/{pod.name}"


def owners_of(cluster: ClusterSnapshot) -> Mapping[IPAddress, str]:
    """Return which container has an address."""
    return {address: container_of(pod) for pod in cluster.pods.values() for address in pod.addresses}


def end(address: str, name: str = "", container: str = "", host: str = "") -> FlowEndpointReport:
    """Return one end; an address alone is outside the network."""
    return {"Name": name or address, "Address": address, "NickName": host, "ContainerID": container}


def end_at(cluster: ClusterSnapshot, address: IPAddress) -> FlowEndpointReport:
    """Return the owner of an address."""
    pod = next((pod for pod in cluster.pods.values() if address in pod.addresses), None)
    if pod is None:
        return end(str(address))
    return end(str(address), f"{pod.namespace}/{pod.name}", container_of(pod), pod.node or "")


def flow(
    source: FlowEndpointReport,
    destination: FlowEndpointReport,
    port: int = 80,
    *,
    protocol: str = "tcp",
    connections: int = 1,
    seconds_ago: float = 0.0,
    verdict: str = "allowed",
) -> FlowReport:
    """Return the connections of a client to a port of a server."""
    return {
        "From": source,
        "To": destination,
        "Protocol": protocol,
        "Port": port,
        "Connections": connections,
        "Bytes": 100,
        "SecondsAgo": seconds_ago,
        "Verdict": "denied" if verdict == "denied" else "allowed",
        "Policy": "",
        "Host": "h1",
    }


def flows_between(cluster: ClusterSnapshot, talks: Iterable[tuple[str, str, str, int]]) -> list[FlowReport]:
    """Return a flow for each client, server, protocol and port."""
    return [
        flow(
            end_at(cluster, parse_address(source)), end_at(cluster, parse_address(destination)), port, protocol=protocol
        )
        for source, destination, protocol, port in talks
    ]
