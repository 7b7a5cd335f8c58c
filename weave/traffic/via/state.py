"""Decide which forwarders a `--via` host runs, and in which networks. No I/O.

A forwarder always has an address in the common subnet, from which it reaches the target through its host. It also joins
the networks of its clients. The service follows its backends into these networks, like any other service.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.text.formatting import abbreviate_list
from weave.api.traffic.services import ServiceSpec
from weave.api.traffic.via import (
    FORWARDER_LABEL,
    FORWARDER_PREFIX,
    FORWARDER_PROJECT,
    MAX_TARGETS,
    find_forbidden_kind,
    target_address,
    target_ip_version,
)
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, NAMESPACE
from weave.model.names import PeerName
from weave.traffic.services.gossip import MAX_ADDRESSES, Placement, Service

MAX_FORWARDERS = 64
"""The limit for one host. Each forwarder is a network namespace and a process, and any peer can define a service."""
MAX_DNS_LABEL_CHARACTERS = 63
MAX_LISTED_NETWORKS = 10


class PortRange(NamedTuple):
    """Consecutive ports of a target."""

    protocol: str
    first: int
    last: int


@dataclass(frozen=True, slots=True)
class Resolution:
    """What the host's resolver says about a DNS name."""

    addresses: tuple[IPAddress, ...] = ()
    """The addresses of the last answer. A resolver that does not answer changes nothing."""
    error: str = ""


@dataclass(frozen=True, slots=True)
class Forwarder:
    """The backend that forwards a service to one address."""

    container: str
    spec: ServiceSpec
    target: IPAddress
    common_subnet: IPNetwork
    client_subnets: tuple[IPNetwork, ...]

    @property
    def ports(self) -> list[PortRange]:
        """Return the ports of the target that clients reach."""
        return sorted(
            {
                PortRange(port.protocol, port.target_port, port.target_port + port.port_count - 1)
                for port in self.spec.ports
            }
        )

    @property
    def checked_ports(self) -> list[PortRange]:
        """Return the port of the health check, if there is one."""
        check = self.spec.health_check
        protocol = "udp" if check.kind == "dns" else "tcp"
        return [] if check.kind == "none" else [PortRange(protocol, check.port, check.port)]

    @property
    def hostname(self) -> str:
        """Return the DNS name that `weave flows` and `weave check` show."""
        return f"{FORWARDER_PROJECT}-{self.spec.name}"[:MAX_DNS_LABEL_CHARACTERS].rstrip("-")

    @property
    def labels(self) -> dict[str, str]:
        """Return the labels by which the service selects the forwarder, and policies know it as `via/SERVICE`."""
        name = self.spec.name
        return {
            FORWARDER_LABEL: name,
            NAMESPACE: FORWARDER_PROJECT,
            COMPOSE_PROJECT: FORWARDER_PROJECT,
            COMPOSE_SERVICE: name,
        }


@dataclass(frozen=True, slots=True)
class ViaHost:
    """What the plan needs to know about this host and the network."""

    peer: PeerName
    is_enabled: bool
    container_ranges: Collection[IPNetwork]
    common_subnets: Sequence[IPNetwork]
    project_networks: Mapping[IPNetwork, str]
    """The isolated networks that a forwarder joins unless the service has `--address`."""
    resolutions: Mapping[str, Resolution]
    is_ambiguous: Callable[[Sequence[str]], bool] = lambda _via_hosts: False
    """Whether `--via` may mean another host instead, whose LAN may have a different device at the target's address."""


@dataclass(slots=True)
class Plan:
    """The desired state of a `--via` host."""

    forwarders: dict[str, Forwarder] = field(default_factory=dict)
    """The forwarders by container ID."""
    dns_names: list[str] = field(default_factory=list)
    """The targets that the host must resolve."""
    findings: list[Finding] = field(default_factory=list)

    def refuse(self, service: str, target: object, reason: str) -> None:
        """Record why the host does not forward a service to a target."""
        self.findings.append(codes.VIA_TARGET_UNUSABLE.finding(service=service, target=target, reason=reason))


def plan_forwarders(services: Iterable[Service], host: ViaHost) -> Plan:
    """Return the desired state for the services that name this host in `--via`."""
    plan = Plan()
    for service in services:
        spec = service.spec
        version = target_ip_version(spec.targets[0])
        common = next((subnet for subnet in host.common_subnets if subnet.version == version), None)
        if not host.is_enabled:
            plan.findings.append(codes.VIA_DISABLED.finding(service=spec.name))
        elif host.is_ambiguous(spec.via_hosts):
            plan.findings.append(codes.VIA_NICKNAME_AMBIGUOUS.finding(service=spec.name))
        elif common is None:
            plan.refuse(spec.name, ",".join(spec.targets), f"the router has no IPv{version} range")
        else:
            _plan_service(plan, service, common, host)
    return plan


def _plan_service(plan: Plan, service: Service, common: IPNetwork, host: ViaHost) -> None:
    name = service.spec.name
    subnets, omitted = _choose_client_subnets(service, common, host.project_networks)
    if omitted:
        networks = abbreviate_list(sorted(omitted), MAX_LISTED_NETWORKS)
        plan.findings.append(codes.VIA_NETWORK_LIMIT.finding(service=name, networks=networks, limit=MAX_ADDRESSES))
    for index, address in enumerate(sorted({*_usable_addresses(plan, service.spec, host)}, key=int)):
        if index >= MAX_TARGETS:
            plan.refuse(name, address, f"the service has reached the limit of {MAX_TARGETS} addresses")
        elif len(plan.forwarders) >= MAX_FORWARDERS:
            plan.refuse(name, address, f"the host has reached the limit of {MAX_FORWARDERS} forwarders")
        else:
            container = f"{FORWARDER_PREFIX}{name}:{address}@{host.peer.replace(':', '')[-6:]}"
            plan.forwarders[container] = Forwarder(container, service.spec, address, common, subnets)


def _usable_addresses(plan: Plan, spec: ServiceSpec, host: ViaHost) -> Iterator[IPAddress]:
    """Yield the addresses of a service's targets. Any peer and any name server may have chosen a forbidden one."""
    for target in spec.targets:
        literal = target_address(target)
        for address in _resolved_addresses(plan, spec.name, target, host) if literal is None else [literal]:
            if kind := find_forbidden_kind(address, host.container_ranges):
                plan.refuse(spec.name, target, f"{address} is {kind}")
            else:
                yield address


def _resolved_addresses(plan: Plan, service: str, name: str, host: ViaHost) -> Sequence[IPAddress]:
    if name not in plan.dns_names:
        if len(plan.dns_names) >= MAX_FORWARDERS:
            plan.refuse(service, name, f"the host has reached the limit of {MAX_FORWARDERS} DNS names")
            return ()
        plan.dns_names.append(name)
    resolution = host.resolutions.get(name, Resolution())
    if resolution.error and resolution.addresses:
        plan.findings.append(codes.VIA_NAME_STALE.finding(service=service, target=name, error=resolution.error))
    elif resolution.error:
        plan.refuse(service, name, f"the name does not resolve ({resolution.error})")
    return resolution.addresses


def _choose_client_subnets(
    service: Service, common: IPNetwork, project_networks: Mapping[IPNetwork, str]
) -> tuple[tuple[IPNetwork, ...], list[str]]:
    """Return the subnets of a service's clients, and the networks for which the service has no IP left."""
    own = [address.network for address in service.addresses]
    if service.placement is Placement.FIXED:
        return tuple(subnet for subnet in own if subnet.version == common.version), []
    projects = sorted((subnet for subnet in project_networks if subnet.version == common.version), key=str)
    missing = [subnet for subnet in projects if subnet not in own]
    omitted = missing[max(MAX_ADDRESSES - len({common, *own}), 0) :]
    subnets = (common, *(subnet for subnet in projects if subnet not in omitted))
    return subnets, [project_networks[subnet] for subnet in omitted]
