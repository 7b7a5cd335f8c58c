"""Derive the backend pools of a service from the health of its backends and the reachability of their hosts. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.addresses import IPAddress, IPNetwork
from weave.features.balancing.pools import Frontend, Pool, Pools, Target
from weave.features.services.gossip import Backend, Service, State
from weave.names import PeerName

Backends = Mapping[PeerName, Sequence[Backend]]


@dataclass(frozen=True, slots=True)
class Hosts:
    """The hosts whose backends this host may use: the reachable hosts, and those that just became unreachable."""

    me: PeerName
    reachable: frozenset[PeerName]
    """The reachable hosts, including this host."""
    recent: frozenset[PeerName] = frozenset()
    """The hosts that became unreachable a moment ago. Their backends are used only if there are no other backends:
    the router on such a host is probably restarting, and its containers still run."""


def candidates(backends: Backends, network: IPNetwork, hosts: Hosts, *, prefer_local: bool) -> list[IPAddress]:
    """Return the sorted backends in a subnet that are eligible for new connections from this host."""
    up = {
        peer: [item.address for item in items if item.state == State.UP and item.address in network]
        for peer, items in backends.items()
    }
    for peers in ([hosts.me] if prefer_local else [], hosts.reachable, hosts.recent):
        if found := [address for peer in up if peer in peers for address in up[peer]]:
            return sorted(found, key=int)
    return []


def pools(
    service: Service,
    vip: IPAddress,
    networks: Sequence[IPNetwork],
    backends: Backends,
    hosts: Hosts,
    *,
    prefer_local: bool = False,
) -> dict[Frontend, Pool]:
    """Return a backend pool for each port of the service IP or external IP `vip`, using backends in `networks`."""
    spec = service.spec
    ready = [
        address
        for network in networks
        for address in candidates(backends, network, hosts, prefer_local=prefer_local or spec.prefers_local)
    ]
    known = [
        item
        for peer, items in backends.items()
        if peer in hosts.reachable or peer in hosts.recent
        for item in items
        if any(item.address in network for network in networks)
    ]
    standby = {item.address for item in known if item.state == State.UP}.difference(ready)
    draining = [item.address for item in known if item.state != State.UP]
    masqueraded = frozenset(item.address for item in known if item.is_masqueraded)

    def targets(addresses: Iterable[IPAddress], port: int) -> Iterable[Target]:
        return (Target(address, port) for address in addresses)

    return {
        Frontend(vip, port.protocol, port.port, port.last if port.is_range else 0): Pool(
            tuple(targets(ready, port.target)),
            spec.is_sticky,
            frozenset(targets(standby, port.target)),
            frozenset(targets(draining, port.target)),
            masqueraded,
        )
        for port in spec.ports
    }


def internal_pools(
    service: Service, backends: Backends, hosts: Hosts, *, prefer_local: bool = False
) -> dict[Frontend, Pool]:
    """Return the backend pools of all service IPs. Each pool is limited to its service IP's subnet."""
    return {
        frontend: pool
        for address in service.addresses
        for frontend, pool in pools(
            service, address.ip, [address.network], backends, hosts, prefer_local=prefer_local
        ).items()
    }


def external_pools(service: Service, backends: Backends, hosts: Hosts) -> dict[Frontend, Pool]:
    """Return the backend pools of all external IPs. Each pool spans all subnets of the same IP version."""
    return {
        frontend: pool
        for vip in service.external_ips
        for frontend, pool in pools(
            service, vip, [item.network for item in service.addresses if item.version == vip.version], backends, hosts
        ).items()
    }


def pools_within(found: Pools, subnets: Iterable[IPNetwork]) -> dict[Frontend, Pool]:
    """Return the backend pools of the frontends that are in a client's subnets."""
    return {frontend: pool for frontend, pool in found.items() if any(frontend.address in item for item in subnets)}


def client_pools(
    service: Service, subnets: Iterable[IPNetwork], backends: Backends, hosts: Hosts, *, has_external_ips: bool
) -> dict[Frontend, Pool]:
    """Return the backend pools for a client, limited to the backends in the client's subnets."""
    found: dict[Frontend, Pool] = {}
    for address in service.addresses:
        if any(address.ip in subnet for subnet in subnets):
            for vip in (address.ip, *(service.external_ips if has_external_ips else ())):
                if vip.version == address.version:
                    found |= pools(service, vip, [address.network], backends, hosts)
    return found
