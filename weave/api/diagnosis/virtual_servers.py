"""`VirtualServer`, the description of a service IP or VIP that `weave check` needs to probe that address."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.model.addresses import IPAddress, IPNetwork


@dataclass(frozen=True, slots=True)
class VirtualServer:
    """A service IP or VIP that weave DNATs to backends, with its ports.

    If several services share a VIP, each service has its own `VirtualServer`.
    """

    name: str
    address: IPAddress
    target_ports: Mapping[tuple[str, int], int] = field(default_factory=dict, hash=False)
    """The backends' port, by protocol and port. A port range is listed with its first port."""
    port_ranges: tuple[tuple[str, range], ...] = ()
    """The protocol and the ports of each port range. The backends listen on the same ports."""
    backends: tuple[IPAddress, ...] = ()
    """The backends that get new connections."""
    masqueraded_backends: frozenset[IPAddress] = frozenset()
    """The backends for which the VIP's owner SNATs external clients."""
    is_external_ip: bool = False
    has_client_affinity: bool = False
    """One client uses only some of the backends, as with session affinity."""
    restricts_source_ranges: bool = False
    """Only certain source ranges may connect."""
    is_clusterset_ip: bool = False
    """The address is a ClusterSet IP. Other clusters' policies may deny any client, so it is probed only on request."""
    port_conflicts: Mapping[tuple[str, int], Finding] = field(default_factory=dict, hash=False)
    """The protocols and ports that another service also uses on this address. That service may answer the probes."""
    is_foreign: bool = False
    """Another program, such as kube-proxy, DNATs the address."""
    backend_ports: Mapping[tuple[IPAddress, str, int], int] = field(default_factory=dict, hash=False)
    """The target port by backend, protocol and port, if backends can differ, as with a named port of pods."""

    def backend_port(self, backend: IPAddress, protocol: str, port: int) -> int | None:
        """Return the port of one backend to which a port is DNATed; None if the backend does not serve that port."""
        return (
            self.backend_ports.get((backend, protocol, port))
            if self.backend_ports
            else self.target_port(protocol, port)
        )

    def target_port(self, protocol: str, port: int) -> int | None:
        """Return the backend port to which a port of this virtual server is DNATed; None if it is not forwarded."""
        is_in_range = any(protocol == name and port in ports for name, ports in self.port_ranges)
        return port if is_in_range else self.target_ports.get((protocol, port))

    def untested_port_range_warnings(self) -> list[Finding]:
        """Return a warning for each port range, because probing `target_ports` tests only the first port of a range."""
        return [
            codes.PORT_RANGE_NOT_TESTED.finding(protocol=protocol, first_port=ports[0], last_port=ports[-1])
            for protocol, ports in self.port_ranges
        ]

    def backends_to_probe(self, client: IPAddress, subnet: IPNetwork | None) -> list[IPAddress]:
        """Return the backends that a client in `subnet` can probe directly. The client itself is omitted."""
        return [
            backend
            for backend in self.backends
            if backend != client and (self.is_clusterset_ip or self.is_foreign or backend in (subnet or ()))
        ]


def vip_without_backends_warnings(servers: Sequence[VirtualServer]) -> list[Finding]:
    """Return a warning for each VIP whose service has healthy backends only in the other address family."""
    served = {(server.name, server.address.version) for server in servers if server.backends}
    names = {name for name, _ in served}
    unserved = dict.fromkeys(
        (server.name, server.address)
        for server in servers
        if server.is_external_ip and server.name in names and (server.name, server.address.version) not in served
    )
    return [
        codes.VIP_WITHOUT_BACKENDS.finding(address=address, service=name, version=address.version)
        for name, address in unserved
    ]
