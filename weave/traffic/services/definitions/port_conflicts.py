"""Find services that use the same port of an external IP. No I/O.

A host validates a new service only against its own replica. Concurrent commands on two hosts, or on both sides of a
partition, can therefore create such a conflict. The service with the lowest name keeps the port, as in `PoolRegistry`.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.traffic.services import ServiceSpec
from weave.model.addresses import IPAddress
from weave.traffic.services.gossip import Service


@dataclass(frozen=True, slots=True)
class PortConflict:
    """A port of an external IP that `service` needs, and that `other_service` also uses."""

    service: str
    other_service: str
    address: IPAddress
    port: int
    protocol: str

    def __str__(self) -> str:
        return f"port {self.port}/{self.protocol} of {self.address} is used by the service {self.other_service}"

    def to_finding(self) -> Finding:
        """Return the finding for a conflict between two stored services."""
        return codes.SERVICE_FAULT.finding(
            message=f"the service {self.service} has a port conflict: {self}", service=self.service
        )


def find_port_conflicts(spec: ServiceSpec, address: IPAddress, services: Iterable[Service]) -> Iterator[PortConflict]:
    """Yield a conflict for each other service that uses one of the ports of `spec` on an external IP."""
    for other in services:
        if other.spec.name == spec.name or address not in other.external_ips:
            continue
        if shared := [
            (port, new.protocol)
            for new in spec.ports
            for used in other.spec.ports
            if (port := new.first_common_port(used))
        ]:
            yield PortConflict(spec.name, other.spec.name, address, *min(shared))


def lost_port_conflicts(services: Iterable[Service]) -> list[PortConflict]:
    """Return a conflict for each service and external IP on which a service with a lower name has the same port."""
    earlier: dict[IPAddress, list[Service]] = {}
    conflicts = []
    external = (service for service in services if service.external_ips)
    for service in sorted(external, key=lambda service: service.spec.name):
        for address in service.external_ips:
            if conflict := next(find_port_conflicts(service.spec, address, earlier.get(address, ())), None):
                conflicts.append(conflict)
            earlier.setdefault(address, []).append(service)
    return conflicts
