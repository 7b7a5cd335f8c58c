"""What `weave check` needs to know about services: their addresses, and why connections to them fail. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from weave.addresses import IPAddress, ip_address, ip_interface
from weave.api.check import FindingReport, finding
from weave.api.report import EndpointReport
from weave.api.services import BackendReport, ServiceReport, member_labels, parse_port
from weave.api.text.hosts import EXPOSE
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.api.virtual_servers import VirtualServer

START_S = 30.0
"""The grace period in which the backends of a service may start without causing a finding."""


def virtual_servers(services: Iterable[ServiceReport]) -> Iterator[VirtualServer]:
    """Yield each service IP and external IP, with the healthy backends of its address family."""
    for service in services:
        ports = [*map(parse_port, service["Ports"])]
        masqueraded = frozenset(ip_address(row["Address"]) for row in service["Backends"] if not row["SeesClients"])
        for text in _addresses(service):
            address = ip_address(text)
            yield VirtualServer(
                service["Name"],
                address,
                {(port.protocol, port.port): port.target for port in ports},
                tuple((port.protocol, range(port.port, port.last + 1)) for port in ports if port.is_range),
                _healthy(service, address.version),
                masqueraded,
                is_external=text not in service["Addresses"],
                is_pinned=service["Sticky"] or service["Near"],
            )


def explain(
    services: Iterable[ServiceReport], outdated: Collection[str], client: EndpointReport | None, destination: IPAddress
) -> Iterator[StepReport]:
    """Yield the reasons why a client cannot use the service at `destination`.

    `outdated` are the peers whose router is too old to support services.
    """
    for service in (row for row in services if str(destination) in _addresses(row)):
        name, healthy = service["Name"], _healthy(service, destination.version)
        if not healthy:
            rows = [row for row in service["Backends"] if ip_address(row["Address"]).version == destination.version]
            found = _down({**service, "Backends": rows}) if rows else _empty(service)
            yield step("service", BROKEN, found["Cause"], found["Remedy"], seen=found["Seen"])
        elif client is None or (client["ContainerID"] == EXPOSE and str(destination) not in service["Addresses"]):
            continue  # a host DNATs an external IP to the backends of all subnets
        elif client["Peer"] in outdated:
            yield step(
                "service",
                BROKEN,
                f"the weave version on {client['NickName']} has no services, so its "
                f"containers cannot use the service {name}",
                f"upgrade weave on {client['NickName']}",
            )
        else:
            yield from _other_subnet(service, client, healthy)


def _other_subnet(
    service: ServiceReport, client: EndpointReport, healthy: Collection[IPAddress]
) -> Iterator[StepReport]:
    """Yield a failed `weave check` step if none of the client's subnets has both a service IP and a healthy backend."""
    subnets = [ip_interface(text).network for text in client["Addresses"]]
    served = [subnet for subnet in subnets if any(ip_address(text) in subnet for text in service["Addresses"])]
    if not any(address in subnet for subnet in served for address in healthy):
        yield step(
            "service",
            BROKEN,
            f"the service {service['Name']} has no "
            f"{'healthy backend' if served else 'service IP'} in the client's subnet "
            f"({', '.join(map(str, subnets))}), and subnets are isolated",
            "attach the client to the subnet of the backends, or add backends and a service IP "
            "(`--address net:SUBNET`) in the client's subnet",
        )


def _addresses(service: ServiceReport) -> list[str]:
    return [*service["Addresses"], *(vip["Address"] for vip in service["Outside"])]


def _healthy(service: ServiceReport, version: int) -> tuple[IPAddress, ...]:
    found = (ip_address(row["Address"]) for row in service["Backends"] if row["State"] == "up")
    return tuple(address for address in found if address.version == version)


def service_findings(services: Iterable[ServiceReport]) -> Iterator[FindingReport]:
    """Yield a finding for each service that has no healthy backend."""
    for service in services:
        has_failed = any(row["State"] in ("down", "unreachable") for row in service["Backends"])
        if any(row["State"] == "up" for row in service["Backends"]) or (
            service["SecondsDown"] < START_S and not has_failed
        ):
            continue
        yield _down(service) if service["Backends"] else _empty(service)


def _empty(service: ServiceReport) -> FindingReport:
    members = service["Of"]
    selector = f"named {members}" if member_labels(members) is None else f"labelled {members.removeprefix('label:')}"
    return finding(
        WARNING,
        "service",
        "",
        f"the service {service['Name']} has no backends, so it refuses connections",
        f"start containers {selector}, or remove the service: `weave service rm {service['Name']}`",
    )


def _down(service: ServiceReport) -> FindingReport:
    if any(row["State"] == "draining" for row in service["Backends"]):
        return finding(
            WARNING,
            "service",
            "",
            f"all healthy backends of the service {service['Name']} are draining, so it refuses new connections",
            "start another backend, or run `weave service drain --undo "
            f"{service['Name']} CONTAINER`; on a drained host, run `weave drain --undo`",
        )
    reasons = Counter(map(_reason, service["Backends"]))
    return finding(
        BROKEN,
        "service",
        "",
        f"the service {service['Name']} has no healthy backend, so it refuses connections",
        "check the backends that `weave service ls` lists; if they work, correct the ports "
        "or --check with `weave service add`",
        seen=", ".join(f"{reason} ({count} backend{'s' * (count > 1)})" for reason, count in sorted(reasons.items())),
    )


def _reason(row: BackendReport) -> str:
    if row["State"] == "unreachable":
        return f"{row['NickName']} is not reachable"
    return row["Reason"] or row["State"]
