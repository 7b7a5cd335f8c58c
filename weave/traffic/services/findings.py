"""What `weave check` needs to know about services: their addresses, and why connections to them fail. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.report import EndpointReport
from weave.api.text.hosts import EXPOSE
from weave.api.traffic.services import (
    BackendReport,
    ServiceReport,
    parse_port,
    parse_selector_labels,
    service_add_command,
)
from weave.model.addresses import IPAddress, ip_address, ip_interface
from weave.model.networks import NetworkMap
from weave.traffic.services.definitions.port_conflicts import PortConflict

START_S = 30.0
"""The grace period in which the backends of a service may start without causing a finding."""


def virtual_servers(
    services: Iterable[ServiceReport], conflicts: Collection[PortConflict] = ()
) -> Iterator[VirtualServer]:
    """Yield each service IP and external IP, with the healthy backends to which it forwards."""
    for service in services:
        ports = [*map(parse_port, service["Ports"])]
        masqueraded = frozenset(ip_address(row["Address"]) for row in service["Backends"] if not row["SeesClients"])
        for text in _frontend_addresses(service):
            address = ip_address(text)
            yield VirtualServer(
                service["Name"],
                address,
                {(port.protocol, port.port): port.target_port for port in ports},
                tuple((port.protocol, range(port.port, port.last_port + 1)) for port in ports if port.is_range),
                _healthy_backends(service, address),
                masqueraded,
                is_external_ip=text not in service["Addresses"],
                has_client_affinity=service["Sticky"] or service["Near"],
                port_conflicts={
                    (conflict.protocol, conflict.port): conflict.to_finding()
                    for conflict in conflicts
                    if (conflict.service, conflict.address) == (service["Name"], address)
                },
            )


def explain_failure(
    services: Iterable[ServiceReport],
    client: EndpointReport | None,
    destination: IPAddress,
    probed_service: str,
    networks: NetworkMap,
) -> Iterator[Finding]:
    """Yield the reasons why a client cannot use the service at `destination`.

    `probed_service` selects one of the services that share an external IP; an empty name selects all.
    """
    for service in (row for row in services if str(destination) in _frontend_addresses(row)):
        name = service["Name"]
        if probed_service not in ("", name):
            continue
        healthy = _healthy_backends(service, destination)
        if not healthy:
            rows = _backends_of(service, destination)
            finding = _backends_down_finding({**service, "Backends": rows}) if rows else _no_backends_finding(service)
            yield finding.qualified(Qualifier.BLOCKS_PATH)
        elif client is None or (client["ContainerID"] == EXPOSE and str(destination) not in service["Addresses"]):
            continue  # a host DNATs an external IP to the backends of all subnets
        else:
            yield from _explain_subnet_mismatch(service, client, destination, healthy, networks)


def _explain_subnet_mismatch(
    service: ServiceReport,
    client: EndpointReport,
    destination: IPAddress,
    healthy: Collection[IPAddress],
    networks: NetworkMap,
) -> Iterator[Finding]:
    """Yield a failed `weave check` step if none of the client's subnets has both a service IP and a healthy backend."""
    subnets = [ip_interface(text).network for text in client["Addresses"]]
    with_service_ip = [
        subnet for subnet in subnets if any(networks.can_reach([subnet], ip_address(ip)) for ip in service["Addresses"])
    ]
    if not with_service_ip and str(destination) not in service["Addresses"]:
        return  # the client's host DNATs the external IP to the backends of all subnets
    if not any(networks.can_reach(with_service_ip, address) for address in healthy):
        yield codes.SERVICE_IN_OTHER_SUBNET.finding(
            service=service["Name"],
            missing="healthy backend" if with_service_ip else "service IP",
            subnets=", ".join(map(str, subnets)),
        )


def _frontend_addresses(service: ServiceReport) -> list[str]:
    return [*service["Addresses"], *(vip["Address"] for vip in service["Outside"])]


def _backends_of(service: ServiceReport, frontend: IPAddress) -> list[BackendReport]:
    """Return the backends of an external IP, or those in the network of a service IP."""
    rows = [row for row in service["Backends"] if ip_address(row["Address"]).version == frontend.version]
    if str(frontend) not in service["Addresses"]:
        return rows
    return [row for row in rows if row.get("ServiceIP", str(frontend)) == str(frontend)]


def _healthy_backends(service: ServiceReport, frontend: IPAddress) -> tuple[IPAddress, ...]:
    return tuple(ip_address(row["Address"]) for row in _backends_of(service, frontend) if row["State"] == "up")


def service_findings(services: Iterable[ServiceReport]) -> Iterator[Finding]:
    """Yield a finding for each service that has no healthy backend."""
    for service in services:
        has_failed = any(row["State"] in ("down", "unreachable") for row in service["Backends"])
        if any(row["State"] == "up" for row in service["Backends"]):
            continue
        if service["SecondsDown"] >= START_S or has_failed:
            yield _backends_down_finding(service) if service["Backends"] else _no_backends_finding(service)
        elif any(row["State"] == "starting" for row in service["Backends"]):
            yield codes.STILL_STARTING.finding(target=f"the service {service['Name']}")


def _no_backends_finding(service: ServiceReport) -> Finding:
    if "Via" in service:
        return codes.SERVICE_WITHOUT_FORWARDER.finding(service=service["Name"], hosts=", ".join(service["Via"]))
    members = service["Of"]
    selector = (
        f"named {members}" if parse_selector_labels(members) is None else f"labelled {members.removeprefix('label:')}"
    )
    return codes.SERVICE_EMPTY.finding(
        service=service["Name"], selector=selector, addresses=" or ".join(service["Addresses"])
    )


def _backends_down_finding(service: ServiceReport) -> Finding:
    if draining := [row["Address"] for row in service["Backends"] if row["State"] == "draining"]:
        return codes.SERVICE_DRAINING.finding(service=service["Name"], backend=draining[0])
    reasons = Counter(map(_backend_down_reason, service["Backends"]))
    return codes.SERVICE_DOWN.finding(
        service=service["Name"],
        command=service_add_command(service),
        evidence=", ".join(
            (f"{reason} ({count} backend{'s' * (count > 1)})" for reason, count in sorted(reasons.items()))
        ),
    ).affecting(*(row["ContainerID"] for row in service["Backends"]))


def _backend_down_reason(row: BackendReport) -> str:
    if row["State"] == "unreachable":
        return f"{row['NickName']} is not reachable"
    return row["Reason"] or row["State"]
