"""The JSON of `POST /destinations`: what weave's own names resolve to, and the backends behind these IPs. No I/O."""

from dataclasses import asdict, dataclass
from typing import Any, Self, TypedDict

from weave.api.traffic.services import ServicePort
from weave.model.addresses import IPAddress, ip_address


@dataclass(frozen=True, slots=True)
class ServiceFrontend:
    """An IP whose ports this host or its containers DNAT to the backends of a service."""

    address: IPAddress
    ports: tuple[ServicePort, ...]
    backends: tuple[IPAddress, ...]
    is_external: bool
    """False for a service IP."""

    def to_json(self) -> dict[str, Any]:
        """Return the frontend as a JSON object."""
        return {
            "address": str(self.address),
            "ports": [asdict(port) for port in self.ports],
            "backends": [str(backend) for backend in self.backends],
            "external": self.is_external,
        }

    @classmethod
    def from_json(cls, row: dict[str, Any]) -> Self:
        """Parse a result of `to_json`."""
        ports = tuple(ServicePort(p["port"], p["target_port"], p["protocol"], p["port_count"]) for p in row["ports"])
        return cls(ip_address(row["address"]), ports, tuple(map(ip_address, row["backends"])), row["external"])


class DestinationsReport(TypedDict):
    """The response to `POST /destinations`."""

    version: str
    names: dict[str, list[str]]
    """The IPs of each name or wildcard."""
    frontends: list[dict[str, Any]]
    complete: bool
    """False while a router that has just started may lack backends."""
