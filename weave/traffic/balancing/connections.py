"""Decide which connections to reset or rebalance because their backend has changed. No I/O.

    backend                    unanswered flow   UDP flow   established TCP connection
    ready                      stays             stays      stays
    standby                    moves             stays      stays
    draining, down, unlisted   moves             moves      stays
    host failed                moves             moves      is reset once it waits for an acknowledgement
    container removed          moves             moves      is reset
    none: flow without DNAT    moves             moves      stays

An unanswered flow has seen no reply from its backend yet. An unlisted backend is no longer in the pool.
A failed health check alone resets no connection, because the backend may be busy serving that connection.
A failed host's flows move only if the pool has another backend.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field

from weave.model.addresses import IPAddress, IPNetwork
from weave.netlink.netfilter.conntrack import NatEntry
from weave.traffic.balancing.pools import PROTOCOLS, BackendAddress, Frontend, Pool, PoolChanges, Pools

NO_POOL = Pool(())


@dataclass(frozen=True, slots=True)
class BackendPoolSnapshot:
    """A snapshot of all frontends and containers, against which conntrack entries are checked."""

    pools: Pools
    port_range_frontends: Collection[Frontend]
    """The frontends that are port ranges."""
    container_ips: Collection[IPAddress]
    """The addresses of all containers, whether they are backends or not."""
    backends_removed_from_pool: Collection[IPAddress] = ()
    """The backends that have just left a pool."""
    deleted_container_ips: Collection[IPAddress] = ()
    """The former backends whose containers have just been removed."""
    are_all_backends_known: bool = True
    """False after a restart, while the backends of some hosts may be unknown."""
    removed_frontends: Mapping[IPAddress, Collection[Frontend]] = field(default_factory=dict)
    """The frontends that have just been removed. Other programs may DNAT the other ports of a host's address."""
    container_ranges: Collection[IPNetwork] | None = None
    """A server outside these ranges is a `hostNetwork` pod, or the target of Docker's DNAT. None means no limit."""

    def needs_rebalancing(self, entry: NatEntry) -> bool:
        """Return whether to delete a conntrack entry, so that its flow is rebalanced to another backend."""
        pool, target = self._find_pool_and_backend(entry)
        if pool is None or entry.is_tcp_with_reply:
            return False
        if not entry.has_seen_reply:
            return target not in pool.active_backends
        is_known = (
            (self.are_all_backends_known and self._is_in_container_ranges(entry.server_address))
            or target in pool.draining_backends
            or entry.server_address in self.backends_removed_from_pool
        )
        return is_known and target not in pool.active_backends and target not in pool.standby_backends

    def needs_tcp_reset(self, entry: NatEntry) -> bool:
        """Return whether this is an established TCP connection to a container that no longer exists."""
        pool, target = self._find_pool_and_backend(entry)
        return (
            pool is not None
            and entry.is_tcp_with_reply
            and entry.server_address not in self.container_ips
            and (self.are_all_backends_known or entry.server_address in self.deleted_container_ips)
            and target not in pool.all_backends
            and self._is_in_container_ranges(entry.server_address)
        )

    def is_tcp_to_replaceable_backend(self, entry: NatEntry) -> bool:
        """Return whether this is an established TCP connection to a failed backend whose pool has another backend."""
        pool, target = self._find_pool_and_backend(entry)
        return pool is not None and entry.is_tcp_with_reply and target in pool.replaceable_backends

    def _is_in_container_ranges(self, address: IPAddress) -> bool:
        return self.container_ranges is None or any(address in cidr for cidr in self.container_ranges)

    def _find_pool_and_backend(self, entry: NatEntry) -> tuple[Pool | None, BackendAddress]:
        """Return the pool and backend of a conntrack entry. The pool is None if another program did the DNAT."""
        port = Frontend(entry.original_destination, PROTOCOLS.get(entry.protocol, ""), entry.original_destination_port)
        for frontend in self.port_range_frontends:
            if frontend.includes(port):
                return self.pools[frontend], BackendAddress(entry.server_address, frontend.port)
        is_removed = any(frontend.includes(port) for frontend in self.removed_frontends.get(port.address, ()))
        pool = self.pools.get(port, NO_POOL if is_removed else None)
        return pool, BackendAddress(entry.server_address, entry.server_port)


def build_missing_dnat_predicate(frontends: Iterable[Frontend]) -> Callable[[NatEntry], bool]:
    """Return the test for conntrack entries that go to one of these frontends, but began before its DNAT rule."""
    ports: dict[tuple[IPAddress, str], list[range]] = {}
    for frontend in frontends:
        last = frontend.last_port or frontend.port
        ports.setdefault((frontend.address, frontend.protocol), []).append(range(frontend.port, last + 1))

    def is_untranslated(entry: NatEntry) -> bool:
        if entry.is_dnat or entry.is_tcp_with_reply:
            return False
        port_ranges = ports.get((entry.original_destination, PROTOCOLS.get(entry.protocol, "")), ())
        return any(entry.original_destination_port in port_range for port_range in port_ranges)

    return is_untranslated


class BackendTracker:
    """Tracks changes to backend pools and containers, and decides when to scan conntrack."""

    def __init__(self) -> None:
        self._pools: dict[Frontend, Pool] = {}
        self._former_backends: dict[Frontend, frozenset[BackendAddress]] = {}
        self._removed_backend_ips: set[IPAddress] = set()
        self._deleted_container_ips: set[IPAddress] = set()
        self._removed_frontends: dict[IPAddress, set[Frontend]] = {}
        self._adopted_frontends: set[Frontend] = set()
        self._frontends_with_failed_backends: set[Frontend] = set()
        self.needs_conntrack_scan = True

    @property
    def former_backends(self) -> Mapping[Frontend, frozenset[BackendAddress]]:
        """Return the backends that were removed from their pool but may still have open connections."""
        return self._former_backends

    def request_conntrack_scan(self) -> None:
        """Request a conntrack scan, although no pool has changed."""
        self.needs_conntrack_scan = True

    def adopt_frontends(self, frontends: Iterable[Frontend]) -> None:
        """Record frontends that the kernel had. The next complete snapshot has those without a pool as removed."""
        self._adopted_frontends.update(frontends)

    def update(self, changes: PoolChanges) -> None:
        """Record the changed pools. If a pool has lost a backend, set `needs_conntrack_scan`."""
        for frontend, new in changes.items():
            old = self._pools.pop(frontend, NO_POOL)
            former = self._former_backends.pop(frontend, frozenset())
            self._removed_backend_ips.update(
                target.address for target in old.all_backends - (new or NO_POOL).all_backends
            )
            self._frontends_with_failed_backends.discard(frontend)
            if new is None:
                self._removed_frontends.setdefault(frontend.address, set()).add(frontend)
                self.needs_conntrack_scan = True
                continue
            self._pools[frontend] = new
            if new.replaceable_backends:
                self._frontends_with_failed_backends.add(frontend)
            if former := (former | old.all_backends) - new.all_backends:
                self._former_backends[frontend] = former
            self.needs_conntrack_scan |= not (
                {*old.active_backends} <= {*new.active_backends}
                and old.standby_backends <= new.standby_backends | {*new.active_backends}
            )

    def prune_backends_without_container(self, containers: Collection[IPAddress]) -> None:
        """Forget the former backends whose containers no longer exist."""
        for frontend, targets in list(self._former_backends.items()):
            if gone := {target for target in targets if target.address not in containers}:
                self._deleted_container_ips.update(target.address for target in gone)
                self.needs_conntrack_scan = True
                self._former_backends[frontend] = targets - gone
        self._former_backends = {frontend: targets for frontend, targets in self._former_backends.items() if targets}

    def forget_drained_backends(self, idle: Collection[IPAddress]) -> None:
        """Forget the former backends at these addresses, because they have no open connections."""
        remaining = {
            frontend: frozenset(target for target in targets if target.address not in idle)
            for frontend, targets in self._former_backends.items()
        }
        self._former_backends = {frontend: targets for frontend, targets in remaining.items() if targets}

    def snapshot_failed_backends(self) -> BackendPoolSnapshot | None:
        """Return a snapshot of the pools that have replaceable backends; None if there is no such pool."""
        pools = {frontend: self._pools[frontend] for frontend in self._frontends_with_failed_backends}
        return BackendPoolSnapshot(pools, [frontend for frontend in pools if frontend.last_port], ()) if pools else None

    def take_snapshot(
        self, containers: Callable[[], Collection[IPAddress]], *, is_complete: bool
    ) -> BackendPoolSnapshot | None:
        """Return a snapshot of the pools and containers for the next conntrack scan, and clear the pending changes.

        Return None if no frontend exists and none has just been removed.
        """
        if is_complete:
            self.update(dict.fromkeys(self._adopted_frontends.difference(self._pools)))
            self._adopted_frontends = set()
        snapshot = (
            BackendPoolSnapshot(
                dict(self._pools),
                [frontend for frontend in self._pools if frontend.last_port],
                containers(),
                self._removed_backend_ips,
                self._deleted_container_ips,
                is_complete,
                self._removed_frontends,
            )
            if self._pools or self._removed_frontends
            else None
        )
        self._removed_backend_ips = set()
        self._deleted_container_ips = set()
        self._removed_frontends = {}
        self.needs_conntrack_scan = False
        return snapshot
