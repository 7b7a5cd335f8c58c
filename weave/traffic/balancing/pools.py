"""Frontends and their backend pools: the input of the load balancer. No I/O."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from weave.model.addresses import IPAddress, IPNetwork

PROTOCOL_NUMBERS = {"tcp": 6, "udp": 17}
PROTOCOLS = {number: name for name, number in PROTOCOL_NUMBERS.items()}


class Frontend(NamedTuple):
    """The address and the port or port range to which clients connect."""

    address: IPAddress
    protocol: str
    port: int
    last_port: int = 0
    """The last port of a range; 0 for a single port. DNAT keeps the ports of a range."""

    @property
    def is_remote_published_port(self) -> bool:
        """Return whether this is a port that another host publishes. Only that host knows the port's addresses."""
        return self.address.is_unspecified

    def includes(self, port: Frontend) -> bool:
        """Return whether a frontend with a single port is this frontend, or a part of its range."""
        is_in_range = self.port <= port.port <= (self.last_port or self.port)
        return is_in_range and (self.address, self.protocol) == (port.address, port.protocol)

    @property
    def port_range_text(self) -> str:
        """Return the port or the range in nft's syntax."""
        return f"{self.port}-{self.last_port}" if self.last_port else str(self.port)


class BackendAddress(NamedTuple):
    """The address and port of a backend."""

    address: IPAddress
    port: int

    @property
    def packed(self) -> bytes:
        """Return the address followed by the port. Bytes compare much faster than addresses."""
        return self.address.packed + self.port.to_bytes(2)


@dataclass(frozen=True, slots=True)
class Pool:
    """The backends of one frontend."""

    active_backends: tuple[BackendAddress, ...]
    """The backends that get new connections. If there are none, connections are rejected."""
    is_sticky: bool = False
    """Each client stays on the same backend while that backend is ready."""
    standby_backends: frozenset[BackendAddress] = frozenset()
    """Healthy backends that are not preferred, or whose host has just fallen silent. They keep all their flows."""
    draining_backends: frozenset[BackendAddress] = frozenset()
    """Backends that are draining, down or on a failed host. They keep their TCP connections; their UDP flows move."""
    masqueraded_backends: frozenset[IPAddress] = frozenset()
    """The backends whose replies would bypass weave. The ingress host masquerades connections to them."""
    source_ranges: tuple[IPNetwork, ...] | None = None
    """The only clients that may connect; None allows all clients."""
    sticky_standby_backends: frozenset[BackendAddress] = frozenset()
    """The standby backends of a sticky pool that keep their clients, although they get no new clients."""
    service: str = ""
    """The service of a sticky pool, which `PoolRegistry` sets. The ports of one service share their affinity."""
    failed_backends: frozenset[BackendAddress] = frozenset()
    """The backends on failed hosts. Each is also a draining backend or, as a last resort, an active backend."""
    masquerades_containers: bool = False
    """A host treats containers as external clients. The containers in the backends' networks do their own DNAT."""
    is_left_to_host: bool = False
    """A container's table neither DNATs nor rejects the connections, because the container's host DNATs them."""

    @property
    def replaceable_backends(self) -> frozenset[BackendAddress]:
        """Return the failed backends if a client that reconnects gets a working backend; otherwise none."""
        return frozenset() if self.failed_backends.issuperset(self.active_backends) else self.failed_backends

    @property
    def all_backends(self) -> frozenset[BackendAddress]:
        """Return all backends that may still have open connections."""
        return self.standby_backends.union(self.active_backends, self.draining_backends)


Pools = Mapping[Frontend, Pool]
PoolChanges = Mapping[Frontend, Pool | None]
"""The new pool of each changed frontend; None if the frontend was removed."""


class PoolRegistry:
    """Merges the pools of many services, and records which frontends changed.

    Two services can have the same frontend after a network partition. The service with the lowest name then wins.
    """

    def __init__(self) -> None:
        self.pools: dict[Frontend, Pool] = {}
        self._pools_by_service: dict[str, Pools] = {}
        self._service_pools_by_frontend: dict[Frontend, dict[str, Pool]] = {}
        self._changed_frontends: set[Frontend] = set()
        self._protected_addresses = frozenset[IPAddress]()

    @property
    def has_changes(self) -> bool:
        """Return whether any frontend has changed since the last call of `take_changes`."""
        return bool(self._changed_frontends)

    def set_pools(self, service: str, pools: Pools) -> None:
        """Replace the frontends of one service."""
        before = self._pools_by_service.pop(service, {})
        if pools:
            self._pools_by_service[service] = pools
        for frontend in {*before, *pools}:
            claims = self._service_pools_by_frontend.pop(frontend, {})
            claims.pop(service, None)
            if frontend in pools:
                pool = pools[frontend]
                claims[service] = replace(pool, service=service) if pool.is_sticky else pool
            if claims:
                self._service_pools_by_frontend[frontend] = claims
            self._select_pool(frontend)

    def set_protected_addresses(self, addresses: Iterable[IPAddress]) -> None:
        """Omit the frontends on these addresses from `pools`, for as long as the addresses are protected."""
        before = self._protected_addresses
        self._protected_addresses = frozenset(addresses)
        changed = before ^ self._protected_addresses
        for frontend in self._service_pools_by_frontend:
            if frontend.address in changed:
                self._select_pool(frontend)

    def _select_pool(self, frontend: Frontend) -> None:
        old = self.pools.pop(frontend, None)
        claims = self._service_pools_by_frontend.get(frontend)
        if claims and frontend.address not in self._protected_addresses:
            self.pools[frontend] = claims[min(claims)]
        if old != self.pools.get(frontend):
            self._changed_frontends.add(frontend)

    def take_changes(self) -> PoolChanges:
        """Return the frontends whose backend pools have changed since the previous call."""
        changed = self._changed_frontends
        self._changed_frontends = {*()}
        return {frontend: self.pools.get(frontend) for frontend in changed}
