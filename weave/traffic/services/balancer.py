"""Reconcile the load balancer tables of all service clients, and terminate connections to removed backends.

Containers and the host's processes are load-balanced in their own namespace. The table `weave_inbound` load-balances
external clients that are routed to a service IP through this host. Unless the service is sticky, it prefers local
backends: their replies pass this host anyway, so the client's source IP is preserved.

A reconcile recomputes only the services that have changed, unless the reachable hosts have changed.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass

import trio

from weave.api.text.ids import short_id
from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.networks import NetworkMap
from weave.nft.hooks import INBOUND, SERVICES
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.connections import BackendTracker
from weave.traffic.balancing.conntrack import IDLE_RECHECK_S, end_stale_connections, reset_unacknowledged_connections
from weave.traffic.balancing.frontend_table import EMPTY, Changes
from weave.traffic.balancing.host_table import LoadBalancerTable
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import Frontend, Pool, PoolChanges, PoolRegistry
from weave.traffic.balancing.ruleset import Assignments
from weave.traffic.balancing.slots import HashSlotAssignment, assign_hash_slots, assign_pre_restart_backends
from weave.traffic.services.balancing import (
    external_ip_pools,
    pools_for_container,
    pools_for_host,
    pools_in_subnets,
    pools_left_to_host,
    service_ip_pools,
    services_sharing_external_ips,
)
from weave.traffic.services.namespaces import ServiceClient, run_in_client_namespaces
from weave.traffic.services.state import ServiceState
from weave.traffic.services.tables import ContainerServiceTables

log = logging.getLogger("weave.services")

LEFT_TO_HOST = "~left to the host"
"""The registry key of the frontends that a container leaves to its host. It sorts last, so a service's pool wins."""


@dataclass(frozen=True, slots=True)
class BackendPoolInputs:
    """The host and mesh state from which the backend pools of all services are computed."""

    backend_hosts: UsableBackendHosts
    hosts_for_routed_clients: UsableBackendHosts | None
    """The hosts whose backends serve routed clients; None if this host is not exposed."""
    host_as_client: ServiceClient
    """This host as a client."""
    has_backends_from_all_hosts: bool
    """False after a restart, while some hosts may not have reported their backends yet."""
    networks: NetworkMap


class ClientSideLoadBalancer:
    """Load-balances the connections of this host's containers, processes and routed clients."""

    def __init__(
        self,
        state: ServiceState,
        containers: Callable[[], Sequence[ServiceClient]],
        container_addresses: Callable[[], Collection[IPAddress]],
    ) -> None:
        """Create the load balancer for this host's clients.

        `containers` returns the local containers. `container_addresses` returns the IPs of all reachable containers.
        """
        self._state = state
        self._get_container_clients = containers
        self._container_addresses = container_addresses
        self.container_tables = ContainerServiceTables()
        self.host_client_table = LoadBalancerTable(
            "services-host", SERVICES, impact="processes of this host cannot reach services"
        )
        self.routed_client_table = LoadBalancerTable(
            "services-inbound", INBOUND, impact="routed clients cannot reach services through this host"
        )
        self.backend_tracker = BackendTracker()
        self.failed_backend_reconciler = Reconciler(
            "services-failed-backends", self._reset_hung_connections, impact="connections to failed hosts may hang"
        )
        self._clients_without_failed_backends: set[ServiceClient] = set()
        """The clients that had no connection to a failed backend at the last scan since the pools changed."""
        self._pool_inputs: BackendPoolInputs | None = None
        self._all_pools = PoolRegistry()
        self._host_client_pools = PoolRegistry()
        self._routed_client_pools = PoolRegistry()
        self._pools_by_subnets: dict[frozenset[IPNetwork], PoolRegistry] = {}
        """The pools of the containers that are in the same subnets."""
        self._backends_seen_since_start: set[bytes] = set()
        """The backends that have been reported since this router started, until all hosts have reported."""
        self._protected_addresses: Collection[IPAddress] = ()
        self._lock = trio.Lock()

    def set_protected_addresses(self, addresses: Collection[IPAddress]) -> None:
        """Keep external IPs on these addresses out of the containers' tables, from the next `sync_container_tables`."""
        self._protected_addresses = addresses
        for registry in (self._all_pools, *self._pools_by_subnets.values()):
            registry.set_protected_addresses(addresses)

    def update_pools(self, names: Iterable[str], inputs: BackendPoolInputs) -> None:
        """Recompute the backend pools of these services. Pass all services if `inputs` has changed."""
        before = self._pool_inputs
        self._pool_inputs = inputs
        for name in names:
            self._update_service_pools(name, inputs)
        self._update_pools_left_to_host(self._pools_by_subnets, inputs.networks)
        changes = self._host_client_pools.take_changes()
        routed_changes = self._routed_client_pools.take_changes()
        if before is not None and (before.host_as_client, before.has_backends_from_all_hosts) != (
            inputs.host_as_client,
            inputs.has_backends_from_all_hosts,
        ):
            changes = {**changes, **self._host_client_pools.pools}
            routed_changes = {**routed_changes, **self._routed_client_pools.pools}
        if before is None:
            self.backend_tracker.adopt_frontends(
                [*self.host_client_table.frontends, *self.routed_client_table.frontends]
            )
        self.backend_tracker.update(self._all_pools.take_changes())
        try:
            self.host_client_table.update(
                self._assign_hash_slots(inputs.host_as_client, changes, self.host_client_table.frontends)
            )
        finally:
            self.routed_client_table.update(
                self._assign_hash_slots(None, routed_changes, self.routed_client_table.frontends)
            )
        if inputs.has_backends_from_all_hosts and before is not None and not before.has_backends_from_all_hosts:
            self.container_tables.require_full_reload()
            self._backends_seen_since_start.clear()
            self.backend_tracker.request_conntrack_scan()

    async def sync_container_tables(self) -> None:
        """Update the load balancer tables of all containers, and reset or rebalance connections to former backends."""
        async with self._lock:
            containers = (
                self._get_container_clients() if self._all_pools.pools or not self.container_tables.is_empty else []
            )
            await self.container_tables.track_clients(containers, is_complete=True)
            subnets = {client.subnets for client in containers}
            self._pools_by_subnets = {key: pools for key, pools in self._pools_by_subnets.items() if key in subnets}
            changes = {key: self._pools_for_subnets(key).take_changes() for key in subnets}
            by_client = {
                client: self._container_table_changes(client, changes[client.subnets]) for client in containers
            }
            self.backend_tracker.adopt_frontends(
                frontend for changed in by_client.values() for frontend, new in changed.items() if new is None
            )
            await self.container_tables.apply_frontend_changes(by_client)
        if self.backend_tracker.former_backends:
            self.backend_tracker.prune_backends_without_container(self._container_addresses())
        if self.backend_tracker.needs_conntrack_scan:
            await self._end_stale_connections()
        self._clients_without_failed_backends = set()
        if self.backend_tracker.snapshot_failed_backends() is not None:
            self.failed_backend_reconciler.trigger()
        await (
            self.container_tables.remove_empty_tables()
        )  # only now, because the scan covers only the containers with a table

    async def load_container_table(self, container: str) -> None:
        """Load the load balancer table into the network namespace of a new container."""
        async with self._lock:
            clients = [client for client in self._get_container_clients() if client.container == container]
            await self.container_tables.track_clients(clients, is_complete=False)
            await self.container_tables.apply_frontend_changes(
                {client: self._container_table_changes(client, {}) for client in clients}
            )

    def _update_service_pools(self, name: str, inputs: BackendPoolInputs) -> None:
        service = self._state.definitions.get(name)
        backends = self._state.backends(name)
        hosts = inputs.backend_hosts
        if service is None:
            imported = self._state.imported_backend_pools.get(name, {})
            if not inputs.has_backends_from_all_hosts:
                self._backends_seen_since_start.update(
                    backend.address.packed
                    for pool in imported.values()
                    if pool.is_sticky
                    for backend in pool.all_backends
                )
            self._all_pools.set_pools(name, imported)
            self._routed_client_pools.set_pools(name, {})
            for subnets, registry in (
                (inputs.host_as_client.subnets, self._host_client_pools),
                *self._pools_by_subnets.items(),
            ):
                registry.set_pools(name, pools_in_subnets(imported, subnets))
            return
        if not inputs.has_backends_from_all_hosts:
            self._backends_seen_since_start.update(
                backend.address.packed
                for peer, host_backends in backends.items()
                if hosts.is_retained(peer)
                for backend in host_backends
            )
        self._all_pools.set_pools(
            name,
            service_ip_pools(service, backends, hosts, inputs.networks) | external_ip_pools(service, backends, hosts),
        )
        self._host_client_pools.set_pools(
            name, pools_for_host(service, inputs.host_as_client.subnets, inputs.networks, backends, hosts)
        )  # the table weave_outside has the external IPs
        self._routed_client_pools.set_pools(
            name,
            {}
            if inputs.hosts_for_routed_clients is None
            else service_ip_pools(
                service, backends, inputs.hosts_for_routed_clients, inputs.networks, prefer_local=True
            ),
        )
        for subnets, registry in self._pools_by_subnets.items():
            registry.set_pools(name, pools_for_container(service, subnets, inputs.networks, backends, hosts))

    def _update_pools_left_to_host(
        self, registries: Mapping[frozenset[IPNetwork], PoolRegistry], networks: NetworkMap
    ) -> None:
        sharing = services_sharing_external_ips(self._state.services().values())
        for subnets, registry in registries.items():
            registry.set_pools(LEFT_TO_HOST, pools_left_to_host(sharing, subnets, networks))

    def _pools_for_subnets(self, subnets: frozenset[IPNetwork]) -> PoolRegistry:
        if subnets not in self._pools_by_subnets:
            assert self._pool_inputs is not None
            registry = self._pools_by_subnets[subnets] = PoolRegistry()
            registry.set_protected_addresses(self._protected_addresses)
            for name, service in self._state.services().items():
                registry.set_pools(
                    name,
                    pools_for_container(
                        service,
                        subnets,
                        self._pool_inputs.networks,
                        self._state.backends(name),
                        self._pool_inputs.backend_hosts,
                    ),
                )
            for name, imported in self._state.imported_backend_pools.items():
                registry.set_pools(name, pools_in_subnets(imported, subnets))
            self._update_pools_left_to_host({subnets: registry}, self._pool_inputs.networks)
        return self._pools_by_subnets[subnets]

    def _container_table_changes(self, client: ServiceClient, changes: PoolChanges) -> Changes:
        """Return the incremental changes for a container's table, or a full replacement if the table is stale."""
        content = self.container_tables.frontend_table(client)
        if self.container_tables.can_update_incrementally(client):
            return self._assign_hash_slots(client, changes, content.frontends)
        return content.changes_to_replace_all(
            self._assign_hash_slots(client, self._pools_for_subnets(client.subnets).pools, content.frontends)
        )

    def _assign_hash_slots(self, client: ServiceClient | None, changes: PoolChanges, before: Assignments) -> Changes:
        """Assign the slots for the table of one client, or of the routed clients if `client` is None."""
        is_complete = self._pool_inputs is None or self._pool_inputs.has_backends_from_all_hosts

        def assignment(frontend: Frontend, pool: Pool) -> HashSlotAssignment:
            if pool.is_left_to_host:
                return HashSlotAssignment(is_left_to_host=True)
            source = None if client is None else client.source_address(frontend.address)
            if is_complete or (client is None and not pool.is_sticky):
                return assign_hash_slots(pool, source)
            return assign_pre_restart_backends(
                pool, source, before.get(frontend, EMPTY), self._backends_seen_since_start
            )

        return {frontend: None if pool is None else assignment(frontend, pool) for frontend, pool in changes.items()}

    async def _end_stale_connections(self) -> None:
        assert self._pool_inputs is not None
        for table in (
            self.host_client_table,
            self.routed_client_table,
        ):  # outdated rules would create the deleted conntrack entries again
            with suppress(WeaveError):  # the reconciler of that table reports the error
                await table.wait_until_kernel_in_sync()
        destinations = self.backend_tracker.take_snapshot(
            self._container_addresses, is_complete=self._pool_inputs.has_backends_from_all_hosts
        )
        if destinations is None:
            return
        results = await run_in_client_namespaces(
            [self._pool_inputs.host_as_client, *self.container_tables.clients],
            lambda _client, netlink: end_stale_connections(netlink, destinations),
        )
        _log_scan_errors(results)

    async def _reset_hung_connections(self) -> None:
        """Reset the connections that wait for a failed backend, and repeat the scan while idle connections remain."""
        snapshot = self.backend_tracker.snapshot_failed_backends()
        if snapshot is None or self._pool_inputs is None:
            return
        finished = self._clients_without_failed_backends
        clients = (self._pool_inputs.host_as_client, *self.container_tables.clients)
        results = await run_in_client_namespaces(
            [client for client in clients if client not in finished],
            lambda _client, netlink: reset_unacknowledged_connections(netlink, snapshot),
        )
        _log_scan_errors(results)
        finished.update(client for client, has_idle in results.items() if has_idle is not True)
        if not finished.issuperset(results):
            self.failed_backend_reconciler.trigger_at(trio.current_time() + IDLE_RECHECK_S)


def _log_scan_errors(results: Mapping[ServiceClient, object]) -> None:
    for client, result in results.items():
        if isinstance(result, WeaveError):
            log.info(
                "cannot close a client's connections to removed backends",
                extra=fields(client=short_id(client.container) or "this host", reason=result),
            )
