"""Derive the restrictions and the IPv6 ports of containers from their networks' settings. No I/O.

With the bridge driver, one network of a container provides the default route and the published ports: its *gateway
network*. Only that network's host binding and masquerading apply. Docker reveals a container's other networks and its
dynamic host ports only after the start. Until then, every network counts as the gateway network, which fails closed.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto

from weave.controllers.networks.firewall.restrictions import BoundPorts, Restrictions
from weave.model.addresses import EVERYWHERE, IPAddress
from weave.model.containers.foreign_interfaces import DOCKER_GATEWAY, ForeignInterface
from weave.model.containers.runtime_containers import PublishedPort, RuntimeContainer
from weave.netlink.sock_diag import Listener
from weave.runtimes.docker.connectivity.options import BridgeOptions

PROTOCOL_NUMBERS = {"tcp": 6, "udp": 17, "sctp": 132}
DYNAMIC = 0
"""The host port of a requested binding for which Docker chooses the port."""
ANY_IPV6 = EVERYWHERE[6].network_address


@dataclass(frozen=True, slots=True)
class NetworkSettings:
    """The settings of a network on this host."""

    options: BridgeOptions
    is_internal: bool = False
    has_ipv6: bool = False
    allows_ipv6_dnat: bool = False
    """False for the networks of earlier releases, whose operators may rely on INPUT for their IPv6 ports."""

    @property
    def routes_ipv6(self) -> bool:
        """Return whether the network's containers get an IPv6 default route."""
        return self.has_ipv6 and self.options.masquerades and not self.is_internal

    @property
    def needs_rules(self) -> bool:
        """Return whether the network's containers need more than `docker_gwbridge` provides."""
        return self.routes_ipv6 or self.options != BridgeOptions()


@dataclass(frozen=True, slots=True)
class EndpointRecord:
    """A container's interface in a network that `needs_rules`."""

    network: NetworkSettings
    mac: str
    requested_ports: tuple[PublishedPort, ...] = ()
    listed_ports: tuple[PublishedPort, ...] | None = None
    """The ports that Docker has bound; None until Docker lists the container as running."""
    is_gateway: bool = True
    dnat_ports: tuple[PublishedPort, ...] = ()
    """The IPv6 ports that weave DNATs to this interface."""
    blocked_ports: tuple[PublishedPort, ...] = ()
    """Without masquerading, the published ports of this host's other networks."""
    closed_ports: tuple[PublishedPort, ...] = ()
    """The IPv6 ports that would bypass the container's own firewall."""


class ProxyReason(Enum):
    """Why weave leaves the IPv6 side of a published port to `docker-proxy`."""

    NO_IPV6 = auto()
    OLD_NETWORK = auto()
    OTHER_ROUTE = auto()
    IPV4_SERVER = auto()
    UNKNOWN_SERVER = auto()
    INPUT_RESTRICTS = auto()
    OWN_FIREWALL = auto()
    """`docker-proxy` would bypass the container's IPv6 rules too, so weave closes the port."""


def build_restrictions(
    records: Sequence[EndpointRecord], containers_by_mac: Mapping[str, str], foreign: Sequence[ForeignInterface]
) -> Restrictions:
    """Return what the host must enforce for these endpoints."""
    bound: list[BoundPorts] = []
    unmasqueraded: list[ForeignInterface] = []
    blocked: dict[IPAddress, tuple[PublishedPort, ...]] = {}
    starting: set[str | None] = set()
    for record in (record for record in records if record.is_gateway):
        container = containers_by_mac.get(record.mac)
        interfaces = [interface for interface in foreign if interface.container == container]
        bound += _list_bound_ports(record, {DOCKER_GATEWAY, *(interface.bridge for interface in interfaces)})
        if not record.network.options.masquerades:
            unmasqueraded += interfaces
        if record.blocked_ports:
            clients = (ip for row in interfaces if row.bridge == DOCKER_GATEWAY for ip in row.addresses)
            blocked |= dict.fromkeys(clients, record.blocked_ports)
        if _has_incomplete_rules(record, interfaces):
            starting.add(container)
    settled = (ip for interface in foreign if interface.container not in starting for ip in interface.addresses)
    return Restrictions(
        isolated_macs=frozenset(record.mac for record in records if not record.network.options.allows_icc),
        bound_ports=tuple(bound),
        unmasqueraded=tuple(unmasqueraded),
        blocked_ports_by_client=blocked,
        settled_ips=frozenset(settled) if starting else None,
    )


def _has_incomplete_rules(record: EndpointRecord, interfaces: Sequence[ForeignInterface]) -> bool:
    options = record.network.options
    has_dynamic_port = any(port.host_ip is None and port.host_port == DYNAMIC for port in record.requested_ports)
    lacks_ports = options.host_binding is not None and has_dynamic_port
    lacks_ips = not options.masquerades and not any(interface.addresses for interface in interfaces)
    return record.listed_ports is None and (lacks_ports or lacks_ips)


def _list_bound_ports(record: EndpointRecord, bridges: Collection[str]) -> Iterator[BoundPorts]:
    binding = record.network.options.host_binding
    if binding is None:
        return
    for version in EVERYWHERE:
        ports = [port for port in _resolve_ports(record, version) if port.host_ip is None]
        for protocol in sorted({port.protocol for port in ports}):
            numbers = frozenset(port.host_port for port in ports if port.protocol == protocol)
            yield BoundPorts(version, protocol, numbers, binding, frozenset(bridges))


def apply_host_bindings(container: RuntimeContainer, bound_ports: Sequence[BoundPorts]) -> RuntimeContainer:
    """Return a container with its ports as the bridge driver would list them. Docker lists them at all host IPs."""
    ports: list[PublishedPort] = []
    for port in container.networking.published_ports:
        bindings = (
            bound
            for bound in bound_ports
            if (port.protocol, port.host_ip) == (bound.protocol, EVERYWHERE[bound.version].network_address)
            and port.host_port in bound.ports
        )
        if (bound := next(bindings, None)) is None:
            ports.append(port)
        elif bound.host_ip.version == bound.version:
            ports.append(replace(port, host_ip=bound.host_ip))
    return replace(container, networking=replace(container.networking, published_ports=tuple(ports)))


def list_ipv6_ports(record: EndpointRecord) -> list[PublishedPort]:
    """Return the ports that the bridge driver would publish for external IPv6 clients."""
    default = record.network.options.host_binding or ANY_IPV6
    return [
        replace(port, host_ip=host_ip)
        for port in _resolve_ports(record, 6)
        if (host_ip := port.host_ip or default).version == 6 and not host_ip.is_loopback
    ]


def _resolve_ports(record: EndpointRecord, version: int) -> Iterator[PublishedPort]:
    """Yield the requested ports with their host ports. Docker may choose a dynamic port for each IP version."""
    fixed = {(port.protocol, port.host_port) for port in record.requested_ports}
    listed: dict[tuple[str, int], list[PublishedPort]] = {}
    for port in record.listed_ports or ():
        listed.setdefault((port.protocol, port.container_port), []).append(port)
    for port in record.requested_ports:
        candidates = listed.get((port.protocol, port.container_port), ())
        if port.host_port == DYNAMIC:
            host_ip = port.host_ip or EVERYWHERE[version].network_address
            yield from (
                replace(port, host_port=actual.host_port)
                for actual in candidates
                if actual.host_ip == host_ip and (actual.protocol, actual.host_port) not in fixed
            )
        elif candidates or record.listed_ports is None:
            yield port


def find_ipv4_only_ports(listeners: Collection[Listener], addresses: Collection[IPAddress]) -> set[tuple[int, int]]:
    """Return the protocol and port of each server that listens on none of a container's IPv6 addresses.

    A port without a server is not included, so that a starting server never sees an IPv6 client as a private IP.
    """
    reachable = {(listener.protocol, listener.port) for listener in listeners if any(map(listener.receives, addresses))}
    return {(listener.protocol, listener.port) for listener in listeners} - reachable
