"""Foreign interfaces: the veth pairs with which a runtime connects a weave container to other bridges. No I/O.

    container ── ethwe0 ── vethwe… ── weave               weave's interface
              └─ eth0 ──── veth…  ─── docker_gwbridge     a foreign interface

The IPs of a foreign interface are valid only on its host, so they are never gossiped. The router lists them in
`GET /endpoints`, and `weave-npc` treats them as further IPs of the container.
"""

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from weave.model.addresses import IPAddress, IPInterface, ip_address

DOCKER_GATEWAY = "docker_gwbridge"
"""The Docker bridge that provides external connectivity for containers in plugin networks."""
PORT_PREFIX = "veth"
"""The name prefix of the bridge ports of Docker, Podman and the CNI plugins."""
PROXY_PORT_PREFIX = "weave-hrx"
"""The name prefix of the HTTP proxy's ports on these bridges (`weave.npc.http.foreign_bridges`)."""


@dataclass(frozen=True, slots=True)
class ForeignInterface:
    """A container's veth pair whose host end is a port of another bridge than weave's."""

    container: str
    name: str
    """The name of the interface in the container."""
    mac: str
    addresses: tuple[IPAddress, ...]
    port_ifindex: int
    """The ifindex of the host end. Podman reuses the names of its ports, so a name does not identify a port."""
    bridge: str
    bridge_addresses: tuple[IPAddress, ...]
    """The host's IPs on that bridge. `docker-proxy` connects from these IPs."""


def select_valid_addresses(
    configured: Iterable[IPInterface], bridge_addresses: Sequence[IPInterface]
) -> tuple[IPAddress, ...]:
    """Return the IPs of a container's interface that lie in a subnet of its bridge, except the host's own IPs.

    A container with CAP_NET_ADMIN can configure any IP, and must not gain the identity of another host or server.
    """
    return tuple(
        address.ip
        for address in configured
        if any(address.ip in own.network for own in bridge_addresses)
        and all(address.ip != own.ip for own in bridge_addresses)
    )


def drop_duplicate_addresses(interfaces: Sequence[ForeignInterface]) -> tuple[ForeignInterface, ...]:
    """Remove each IP that several interfaces have, because one of their containers is spoofing that IP."""
    counts = Counter(address for interface in interfaces for address in interface.addresses)
    return tuple(
        replace(interface, addresses=tuple(address for address in interface.addresses if counts[address] == 1))
        for interface in interfaces
    )


def foreign_interface_to_json(interface: ForeignInterface) -> dict[str, object]:
    """Return an entry of `foreign_interfaces` in the response to `GET /endpoints`."""
    return {
        "container": interface.container,
        "interface": interface.name,
        "mac": interface.mac,
        "addresses": list(map(str, interface.addresses)),
        "port_ifindex": interface.port_ifindex,
        "bridge": interface.bridge,
        "bridge_addresses": list(map(str, interface.bridge_addresses)),
    }


def foreign_interface_from_json(entry: Mapping[str, Any]) -> ForeignInterface:
    """Parse the result of `foreign_interface_to_json`; raise `KeyError`, `TypeError` or `ValueError` if invalid."""
    return ForeignInterface(
        str(entry["container"]),
        str(entry["interface"]),
        str(entry["mac"]),
        tuple(ip_address(str(text)) for text in entry["addresses"]),
        int(entry["port_ifindex"]),
        str(entry["bridge"]),
        tuple(ip_address(str(text)) for text in entry["bridge_addresses"]),
    )
