"""Derive the backend pools of a service from the health of its backends and the presence of their hosts. No I/O."""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

from weave.api.traffic.services import ServicePort
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool, Pools
from weave.traffic.services.definitions.networks import Backends, backends_in_subnets
from weave.traffic.services.gossip import Backend, BackendState, Service


def eligible_backends(backends: Backends, hosts: UsableBackendHosts, *, prefer_local: bool) -> list[IPAddress]:
    """Return the sorted backends that are eligible for new connections from this host."""
    up = [
        (peer, backend)
        for peer, host_backends in backends.items()
        for backend in host_backends
        if backend.state == BackendState.UP
    ]

    def select(candidates: list[tuple[PeerName, Backend]]) -> Sequence[tuple[PeerName, Backend]]:
        local = [pair for pair in candidates if pair[0] == hosts.local_peer] if prefer_local else []
        return local or hosts.select_for_new_connections(candidates, lambda pair: pair[0])

    selected = select([(peer, backend) for peer, backend in up if not backend.is_paused]) or select(up)
    return sorted((backend.address for _, backend in selected), key=int)


def build_pools(
    service: Service,
    vip: IPAddress,
    subnets: Collection[IPNetwork],
    backends: Backends,
    hosts: UsableBackendHosts,
    *,
    prefer_local: bool,
) -> dict[Frontend, Pool]:
    """Return a backend pool for each port of the service IP or external IP `vip`, using backends in `subnets`."""
    spec = service.spec
    backends = backends_in_subnets(service, backends, subnets)
    ready = eligible_backends(backends, hosts, prefer_local=prefer_local)
    known = [
        (peer, backend)
        for peer, host_backends in backends.items()
        if hosts.is_retained(peer)
        for backend in host_backends
    ]
    # If two hosts report one address, the host that carries traffic counts.
    peers = {backend.address: peer for peer, backend in sorted(known, key=lambda pair: hosts.is_carrying(pair[0]))}
    up = {backend.address for peer, backend in known if backend.state == BackendState.UP and not backend.is_paused}
    sticky_standby = {address for address in up.difference(ready) if spec.is_sticky and peers[address] in hosts.serving}
    masqueraded = frozenset(backend.address for _, backend in known if backend.needs_masquerade)

    def build_pool(port: int) -> Pool:
        pool = Pool(
            tuple(BackendAddress(address, port) for address in ready),
            spec.is_sticky,
            masqueraded_backends=masqueraded,
            sticky_standby_backends=frozenset(BackendAddress(address, port) for address in sticky_standby),
        )
        return hosts.add_inactive_backends(
            pool,
            {BackendAddress(address, port): peer for address, peer in peers.items()},
            {BackendAddress(address, port) for address in peers.keys() - up},
        )

    return {_frontend(vip, port): build_pool(port.target_port) for port in spec.ports}


def _frontend(vip: IPAddress, port: ServicePort) -> Frontend:
    return Frontend(vip, port.protocol, port.port, port.last_port if port.is_range else 0)


def _ingress_prefers_local(service: Service, *, by_default: bool = False) -> bool:
    """Return whether an ingress host prefers its local backends.

    With session affinity it does not: ECMP and VIP failover send one client through several ingress hosts, so all
    hosts must hash over the same backends.
    """
    return not service.spec.is_sticky and (by_default or service.spec.prefers_local_backends)


def service_ip_pools(
    service: Service, backends: Backends, hosts: UsableBackendHosts, networks: NetworkMap, *, prefer_local: bool = False
) -> dict[Frontend, Pool]:
    """Return the backend pools of all service IPs. Each pool is limited to its service IP's network."""
    prefer_local = _ingress_prefers_local(service, by_default=prefer_local)
    return {
        frontend: pool
        for address in service.addresses
        for frontend, pool in build_pools(
            service, address.ip, networks.with_siblings([address.network]), backends, hosts, prefer_local=prefer_local
        ).items()
    }


def external_ip_pools(service: Service, backends: Backends, hosts: UsableBackendHosts) -> dict[Frontend, Pool]:
    """Return the backend pools of all external IPs."""
    pools = ingress_pools(service, service.external_ips, backends, hosts)
    return {frontend: replace(pool, masquerades_containers=True) for frontend, pool in pools.items()}


def ingress_pools(
    service: Service, addresses: Iterable[IPAddress], backends: Backends, hosts: UsableBackendHosts
) -> dict[Frontend, Pool]:
    """Return the backend pools of addresses for external clients. Each pool spans all subnets of its IP version."""
    return {
        frontend: pool
        for vip in addresses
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


def pools_for_container(
    service: Service,
    subnets: Collection[IPNetwork],
    networks: NetworkMap,
    backends: Backends,
    hosts: UsableBackendHosts,
) -> dict[Frontend, Pool]:
    """Return the backend pools of the service IPs and external IPs, in the networks that a container can reach."""
    reachable = [address for address in service.addresses if networks.can_reach(subnets, address.ip)]
    frontends = {address.ip: networks.with_siblings([address.network]) for address in reachable}
    for vip in service.external_ips:
        if of_version := [address.network for address in reachable if address.version == vip.version]:
            frontends[vip] = of_version
    return {
        frontend: pool
        for vip, backend_subnets in frontends.items()
        for frontend, pool in build_pools(
            service, vip, backend_subnets, backends, hosts, prefer_local=service.spec.prefers_local_backends
        ).items()
    }


def services_sharing_external_ips(services: Collection[Service]) -> list[Service]:
    """Return the services that have an external IP in common with another service."""
    users = Counter(vip for service in services for vip in service.external_ips)
    return [service for service in services if any(users[vip] > 1 for vip in service.external_ips)]


def pools_left_to_host(
    services: Iterable[Service], subnets: Collection[IPNetwork], networks: NetworkMap
) -> dict[Frontend, Pool]:
    """Return the frontends of other networks' services on the external IPs that are in a container's table.

    The table would reject their ports. The container is an external client of these services.
    """
    vips_in_table = set[IPAddress]()
    other_frontends = list[Frontend]()
    for service in services:
        versions = {address.version for address in service.addresses if networks.can_reach(subnets, address.ip)}
        for vip in service.external_ips:
            if vip.version in versions:
                vips_in_table.add(vip)
            else:
                other_frontends += (_frontend(vip, port) for port in service.spec.ports)
    return {
        frontend: Pool((), is_left_to_host=True) for frontend in other_frontends if frontend.address in vips_in_table
    }


def pools_for_host(
    service: Service,
    subnets: Collection[IPNetwork],
    networks: NetworkMap,
    backends: Backends,
    hosts: UsableBackendHosts,
) -> dict[Frontend, Pool]:
    """Return the pools of the service IPs for the host's processes. A host is not isolated from its own containers."""
    local_backends = {hosts.local_peer: backends.get(hosts.local_peer, ())}
    return {
        frontend: pool
        for address in service.addresses
        if any(address.ip in subnet for subnet in networks.with_siblings(subnets))
        for frontend, pool in build_pools(
            service,
            address.ip,
            networks.with_siblings([address.network]),
            backends if networks.can_reach(subnets, address.ip) else local_backends,
            hosts,
            prefer_local=service.spec.prefers_local_backends,
        ).items()
    }
