"""Determine the connections with which a client reaches a published port, as network policy sees them. No I/O.

    client ──────── DNAT ─────────► container     one connection, with the client's address
    client ──► docker-proxy ──────► container     two connections; the second is from an unknown client

Docker uses its proxy for a loopback address, for clients on its own bridges, and to change the IP family.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from enum import Enum, auto

from weave.api.diagnosis.trace import PublishedConnectionReport
from weave.diagnosis.findings.hosts.host import EXTERNAL
from weave.model.addresses import IPAddress, IPInterface


class ClientKind(Enum):
    """Where the client of a published port runs."""

    THIS_HOST = auto()
    EXTERNAL = auto()
    LOCAL_CONTAINER = auto()
    REMOTE_CONTAINER = auto()


@dataclass(frozen=True, slots=True)
class PublishedClient:
    """The client of a published port."""

    kind: ClientKind
    address: IPAddress
    """For a container, its weave IP."""
    outer_address: IPAddress | None = None
    """The IP with which a container's packets arrive: that of its foreign interface, or of its host after SNAT."""


@dataclass(frozen=True, slots=True)
class PublishedServer:
    """The container behind a published port."""

    addresses: Sequence[IPAddress]
    """The IPs to which the runtime forwards the port."""
    port: int
    has_userland_proxy: bool


@dataclass(frozen=True, slots=True)
class PolicedConnection:
    """A connection that policy evaluates."""

    source: IPAddress
    destination: IPAddress
    port: int
    is_from_unknown_client: bool = False

    def to_json(self, protocol: str) -> PublishedConnectionReport:
        """Render the connection for the API."""
        return {
            "From": str(self.source),
            "To": str(self.destination),
            "Port": f"{protocol}/{self.port}",
            "UnknownClient": self.is_from_unknown_client,
        }


def plan_connections(
    client: PublishedClient, host_ip: IPAddress, host_port: int, server: PublishedServer
) -> list[PolicedConnection]:
    """Return the connections from a client to a container; none if the port is not forwarded in this IP family."""
    target = next((address for address in server.addresses if address.version == host_ip.version), None)
    is_on_docker_bridge = client.kind is ClientKind.LOCAL_CONTAINER and client.outer_address is not None
    to_host = [PolicedConnection(client.address, host_ip, host_port)]
    if server.has_userland_proxy and (host_ip.is_loopback or is_on_docker_bridge or target is None):
        target = target or server.addresses[0]
        proxied = PolicedConnection(EXTERNAL[target.version], target, server.port, is_from_unknown_client=True)
        is_container = client.kind in (ClientKind.LOCAL_CONTAINER, ClientKind.REMOTE_CONTAINER)
        return [*to_host, proxied] if is_container else [proxied]
    if target is None:
        return []
    forwarded = PolicedConnection(client.outer_address or client.address, target, server.port)
    return [*to_host, forwarded] if client.kind is ClientKind.REMOTE_CONTAINER else [forwarded]


def choose_lan_client(
    host_ip: IPAddress, local_addresses: Sequence[IPInterface], mesh_host_ips: Collection[IPAddress]
) -> IPAddress:
    """Return an IP that stands for a client on the LAN: the first in the subnet of `host_ip` that no host has."""
    taken = {*mesh_host_ips, *(address.ip for address in local_addresses)}
    subnets = (address.network for address in local_addresses if address.ip == host_ip)
    return next((ip for subnet in subnets for ip in subnet.hosts() if ip not in taken), EXTERNAL[host_ip.version])
