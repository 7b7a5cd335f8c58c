"""Decide which ports a host publishes, and derive their backend pools. No I/O.

who has the port                        how it wins
SSH, weave                              the port is reserved: the command refuses it, and the host skips it
another service that the host publishes the same; after concurrent commands, the lowest name keeps the port
a local listener, Docker                the kernel decides for each connection (`balancing.ruleset`)
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from weave.api.errors import Conflict
from weave.api.traffic.services import Protocol, ServicePort, ServiceSpec
from weave.model.addresses import IPAddress, unspecified_address
from weave.model.names import PeerName
from weave.net.crypt.limits import WIREGUARD_PORT_OFFSET
from weave.netlink.sock_diag import Listener
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, PROTOCOLS, Frontend, Pool
from weave.traffic.services.balancing import ingress_pools
from weave.traffic.services.definitions.networks import Backends
from weave.traffic.services.gossip import Service
from weave.traffic.services.publish.gossip import HostPortConflict

SSH_PORT = 22

PortUsers = Mapping[ServicePort, str]
"""Ports that are in use, each with a description of its user."""


def reserved_ports(control_port: int, vxlan_port: int) -> PortUsers:
    """Return the ports without which an operator or a peer would be locked out of a host."""
    return {
        ServicePort(SSH_PORT, SSH_PORT): "SSH",
        ServicePort(control_port, control_port): "weave",
        ServicePort(control_port, control_port, "udp"): "weave",
        ServicePort(vxlan_port, vxlan_port, "udp", WIREGUARD_PORT_OFFSET + 1): "weave",
    }


def check_ports_available(
    spec: ServiceSpec, others: Iterable[ServiceSpec], reserved: PortUsers, identify_host: Callable[[str], str] = str
) -> None:
    """Raise `Conflict` if a port to publish is reserved, or if one of the hosts publishes it for another service.

    `identify_host` returns the same value for all nicknames of one host.
    """
    others = [other for other in others if other.name != spec.name]
    for host in spec.publish_hosts:
        on_host = (other for other in others if identify_host(host) in map(identify_host, other.publish_hosts))
        published = {port: _describe(other) for other in on_host for port in other.ports}
        for port in spec.ports:
            for users, state in ((reserved, "reserved for"), (published, "published for")):
                if (conflict := _find_conflict(port, users)) is not None:
                    raise Conflict(
                        f"cannot publish port {conflict.port} on {host}: it is {state} {conflict.user}; choose "
                        "another port, as in 2222:22, or split the port range"
                    )


def _describe(spec: ServiceSpec) -> str:
    return f"the service {spec.name}"


def _find_conflict(port: ServicePort, users: PortUsers) -> HostPortConflict | None:
    for used, user in users.items():
        if (number := port.first_common_port(used)) is not None:
            return HostPortConflict(ServicePort(number, number, port.protocol), user)
    return None


def find_unavailable_ports(specs: Iterable[ServiceSpec], reserved: PortUsers) -> dict[str, PortUsers]:
    """Return the ports and port ranges that a host skips, for each of the services that the host publishes."""
    users = dict(reserved)
    unavailable: dict[str, PortUsers] = {}
    for spec in sorted(specs, key=lambda spec: spec.name):
        conflicts = {port: _find_conflict(port, users) for port in spec.ports}
        unavailable[spec.name] = {port: conflict.user for port, conflict in conflicts.items() if conflict is not None}
        users |= {port: _describe(spec) for port, conflict in conflicts.items() if conflict is None}
    return unavailable


def find_winning_listeners(
    ports: Sequence[ServicePort], addresses: Collection[IPAddress], listeners: Iterable[Listener]
) -> Iterator[tuple[ServicePort, Listener]]:
    """Yield the listeners that receive the packets to one of these ports and addresses, each with its port."""
    for listener in listeners:
        protocol: Protocol = "tcp" if listener.protocol == PROTOCOL_NUMBERS["tcp"] else "udp"
        used = ServicePort(listener.port, listener.port, protocol)
        if any(map(used.first_common_port, ports)) and any(map(listener.receives, addresses)):
            yield used, listener


def list_listener_frontends(listeners: Iterable[Listener], addresses: Collection[IPAddress]) -> frozenset[Frontend]:
    """Return each of the host's addresses and ports at which one of the listeners receives packets."""
    return frozenset(
        Frontend(address, PROTOCOLS[listener.protocol], listener.port)
        for listener in listeners
        for address in filter(listener.receives, addresses)
    )


@dataclass(slots=True)
class PublishedPools:
    """The frontends of all published services, as one host needs them."""

    backend_hosts: UsableBackendHosts
    backends_of: Callable[[str], Backends]
    pools: dict[Frontend, Pool] = field(default_factory=dict)
    publishing_hosts: dict[Frontend, frozenset[PeerName]] = field(default_factory=dict)

    def add_local(self, service: Service, addresses: Iterable[IPAddress], unavailable: Collection[ServicePort]) -> None:
        """Add the frontends of a service on this host's addresses."""
        skipped = {(port.protocol, port.port) for port in unavailable}
        for frontend, pool in self._build_pools(service, addresses).items():
            if (frontend.protocol, frontend.port) not in skipped:
                self.pools[frontend] = pool
                self.publishing_hosts[frontend] = frozenset({self.backend_hosts.local_peer})

    def add_remote(self, service: Service, hosts: frozenset[PeerName]) -> None:
        """Add the return path of a service that other hosts publish. Services on different hosts may share a port."""
        for frontend, pool in self._build_pools(service, map(unspecified_address, (4, 6))).items():
            backends = pool.all_backends | self.pools.get(frontend, pool).all_backends
            self.pools[frontend] = Pool((), standby_backends=backends)
            self.publishing_hosts[frontend] = hosts.union(self.publishing_hosts.get(frontend, ()))

    def _build_pools(self, service: Service, addresses: Iterable[IPAddress]) -> dict[Frontend, Pool]:
        versions = {address.version for address in service.addresses}
        usable = [address for address in addresses if address.version in versions]
        return ingress_pools(service, usable, self.backends_of(service.spec.name), self.backend_hosts)
