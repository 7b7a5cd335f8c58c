"""Build the endpoints that a router reports."""

from dataclasses import replace
from ipaddress import ip_address

from weave.npc.endpoints import NetworkEndpoint


def endpoint(
    container: str, *addresses: object, is_local: bool = True, mac: str = "", **labels: str
) -> NetworkEndpoint:
    return NetworkEndpoint(
        mac or f"mac of {container}", container, tuple(map(ip_address, addresses)), is_local, "h1", labels
    )


def elsewhere(container: str, address: object, host: str, peer: str = "p", **labels: str) -> NetworkEndpoint:
    return replace(endpoint(container, address, is_local=False, **labels), peer_nickname=host, peer_name=peer)
