"""Build flow counters and their endpoints."""

from ipaddress import ip_address

from weave.api.report import EndpointReport
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.model.protocols import IPPROTO_TCP

WEB, DB, HOST, OUTSIDE = "10.32.0.1", "10.32.0.2", "10.32.0.9", "198.51.100.7"


def key(client: str, server: str, protocol: int = IPPROTO_TCP, port: int = 80) -> bytes:
    return (
        ip_address(client).packed + ip_address(server).packed + bytes([protocol, 0, 0, 0]) + port.to_bytes(2) + bytes(2)
    )


def endpoint(container: str, address: str, *, is_local: bool = True) -> EndpointReport:
    return {
        "MAC": "",
        "Addresses": [f"{address}/12"],
        "ContainerID": container,
        "Interface": "eth0",
        "Peer": "",
        "NickName": "h1",
        "Local": is_local,
        "Labels": {},
    }


def publish(ends: EndpointNameResolver, endpoints: list[EndpointReport]) -> int:
    """Name who is on the network; return in how many turns that was."""
    return sum(1 for _ in ends.update_in_batches(endpoints))


def seen(store: FlowStore, now: float = 100.0, since_s: float = 3600) -> list[tuple[str, str, int, int | None]]:
    return [
        (flow["From"]["Name"], flow["To"]["Name"], flow["Connections"], flow["Bytes"])
        for flow in store.reports(now, since_s, "h1")
    ]
