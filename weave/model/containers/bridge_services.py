"""Bridge services: the Compose services of a host whose containers are in no weave network. No I/O.

A policy label can name such a service. Its IPs are valid only on its host, so they are never gossiped, and only the
labels of local containers match them. No policy selects its containers.
"""

from collections.abc import Collection, Iterable
from typing import Any, NamedTuple

from weave.model.addresses import IPAddress, ip_address
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import ContainerDetails


class BridgeServiceIp(NamedTuple):
    """An IP of a container of a bridge service."""

    project: str
    service: str
    address: IPAddress


BridgeServices = tuple[BridgeServiceIp, ...]


def find_bridge_services(containers: Iterable[ContainerDetails], attached: Collection[str]) -> BridgeServices:
    """Return the IPs of the containers that Compose has created, except the `attached` containers."""
    ips = (
        BridgeServiceIp(*service, address)
        for container in containers
        if container.has_own_compose_labels and container.container_id not in attached
        if (service := compose_service_of(container.labels))
        for address in container.addresses
    )
    return tuple(sorted(ips, key=str))


def bridge_services_to_json(services: BridgeServices) -> list[dict[str, str]]:
    """Return `bridge_services` for the response to `GET /endpoints`."""
    return [{"project": project, "service": service, "address": str(ip)} for project, service, ip in services]


def bridge_services_from_json(rows: Iterable[Any]) -> BridgeServices:
    """Parse the result of `bridge_services_to_json`; raise `ValueError` if it is invalid."""
    try:
        return tuple(
            BridgeServiceIp(str(row["project"]), str(row["service"]), ip_address(str(row["address"]))) for row in rows
        )
    except (KeyError, TypeError) as exc:
        raise ValueError(f"invalid bridge service: {exc!r}") from exc
