"""Derive the backend pools of a service from the health of its backends and the reachability of their hosts. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from weave.addresses import IPAddress, IPNetwork
from weave.features.balancing.pools import BackendAddress, Frontend, Pool, Pools
from weave.features.services.gossip import Backend, BackendState, Service
from weave.names import PeerName

Backends = Mapping[PeerName, Sequence[Backend]]


@dataclass(frozen=True, slots=True)
class UsableBackendHosts:
    """The hosts whose backends this host may use: the reachable hosts, and those that just became unreachable."""

    local_peer: PeerName
    reachable: frozenset[PeerName]
    """The reachable hosts, including this host."""
    recently_reachable: frozenset[PeerName] = frozenset()
    """The hosts that became unreachable a moment ago. Their backends are used only if there are no other backends:
    the router on such a host is probably restarting, and its containers still run."""
    restarting: frozenset[PeerName] = frozenset()
    """The recently reachable hosts that have announced a router restart. Their backends keep their sticky clients."""


def eligible_backends(
    backends: Backends, network: IPNetwork, hosts: UsableBackendHosts, *, prefer_local: bool
) -> list[IPAddress]:
    """Return the sorted backends in a subnet that are eligible for new connections from this host."""
    up = {
        peer: [
            backend.address
            for backend in host_backends
            if backend.state == BackendState.UP and backend.address in network
        ]
        for peer, host_backends in backends.items()
    }
    for peers in ([hosts.local_peer] if prefer_local else [], hosts.reachable, hosts.recently_reachable):
        if addresses := [address for peer in up if peer in peers for address in up[peer]]:
            return sorted(addresses, key=int)
    return []


def build_pools(
    service: Service,
    vip: IPAddress,
    networks: Sequence[IPNetwork],
    backends: Backends,
    hosts: UsableBackendHosts,
    *,
    prefer_local: bool,
) -> dict[Frontend, Pool]:
    """Return a backend pool for each port of the service IP or external IP `vip`, using backends in `networks`."""
    spec = service.spec
    ready = [
        address
        for network in networks
        for address in eligible_backends(backends, network, hosts, prefer_local=prefer_local)
    ]
    known = [
        backend
        for peer, host_backends in backends.items()
        if peer in hosts.reachable or peer in hosts.recently_reachable
        for backend in host_backends
        if any(backend.address in network for network in networks)
    ]
    standby = {backend.address for backend in known if backend.state == BackendState.UP}.difference(ready)
    sticky_standby = standby.intersection(
        backend.address
        for peer, host_backends in backends.items()
        if spec.is_sticky and (peer in hosts.reachable or peer in hosts.restarting)
        for backend in host_backends
    )
    draining = [backend.address for backend in known if backend.state != BackendState.UP]
    masqueraded = frozenset(backend.address for backend in known if backend.needs_masquerade)

    def targets(addresses: Iterable[IPAddress], port: int) -> Iterable[BackendAddress]:
        return (BackendAddress(address, port) for address in addresses)

    return {
        Frontend(vip, port.protocol, port.port, port.last_port if port.is_range else 0): Pool(
            tuple(targets(ready, port.target_port)),
            spec.is_sticky,
            frozenset(targets(standby, port.target_port)),
            frozenset(targets(draining, port.target_port)),
            masqueraded,
            sticky_standby_backends=frozenset(targets(sticky_standby, port.target_port)),
        )
        for port in spec.ports
    }


def _ingress_prefers_local(service: Service, *, by_default: bool = False) -> bool:
    """Return whether an ingress host prefers its local backends.

    With session affinity it does not: ECMP and VIP failover send one client through several ingress hosts, so all
    hosts must hash over the same backends.
    """
    return not service.spec.is_sticky and (by_default or service.spec.prefers_local_backends)


def service_ip_pools(
    service: Service, backends: Backends, hosts: UsableBackendHosts, *, prefer_local: bool = False
) -> dict[Frontend, Pool]:
    """Return the backend pools of all service IPs. Each pool is limited to its service IP's subnet."""
    prefer_local = _ingress_prefers_local(service, by_default=prefer_local)
    return {
        frontend: pool
        for address in service.addresses
        for frontend, pool in build_pools(
            service, address.ip, [address.network], backends, hosts, prefer_local=prefer_local
        ).items()
    }


def external_ip_pools(service: Service, backends: Backends, hosts: UsableBackendHosts) -> dict[Frontend, Pool]:
    """Return the backend pools of all external IPs. Each pool spans all subnets of the same IP version."""
    return {
        frontend: pool
        for vip in service.external_ips
        for frontend, pool in build_pools(
            service,
            vip,
            [address.network for address in service.addresses if address.version == vip.version],
            backends,
            hosts,
            prefer_local=_ingress_prefers_local(service),
        ).items()
    }


def pools_in_subnets(all_pools: Pools, subnets: Iterable[IPNetwork]) -> dict[Frontend, Pool]:
    """Return the backend pools of the frontends that are in a client's subnets."""
    return {
        frontend: pool for frontend, pool in all_pools.items() if any(frontend.address in subnet for subnet in subnets)
    }


def pools_for_client(
    service: Service,
    subnets: Iterable[IPNetwork],
    backends: Backends,
    hosts: UsableBackendHosts,
    *,
    has_external_ips: bool,
) -> dict[Frontend, Pool]:
    """Return the backend pools for a client, limited to the backends in the client's subnets."""
    by_frontend: dict[Frontend, Pool] = {}
    for address in service.addresses:
        if any(address.ip in subnet for subnet in subnets):
            for vip in (address.ip, *(service.external_ips if has_external_ips else ())):
                if vip.version == address.version:
                    by_frontend |= build_pools(
                        service,
                        vip,
                        [address.network],
                        backends,
                        hosts,
                        prefer_local=service.spec.prefers_local_backends,
                    )
    return by_frontend
