"""Compute the backend pools of the services, and apply them to the tables of clients and of external IPs.

A pass recomputes only the services that have changed, or all services if the state of the hosts has changed.
"""

from collections.abc import Collection, Sequence
from math import ceil, inf

import trio

from weave.api.control import ContainerAttachment
from weave.controllers.containers.ips.exposure import HostExposure
from weave.controllers.presence.controller import PresenceController
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.ipam.allocators import Allocators
from weave.mesh.gossip.entries import ChannelChange
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.net.datapath import Datapath
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import Pools
from weave.traffic.services.backends.local_backends import LocalBackendTracker
from weave.traffic.services.balancer import BackendPoolInputs, ClientSideLoadBalancer
from weave.traffic.services.external_ips import ExternalIpController
from weave.traffic.services.namespaces import ServiceClient
from weave.traffic.services.publish.controller import PortPublisher
from weave.traffic.services.state import ServiceState
from weave.traffic.vip.connections.handover import REBALANCE_DELAY_S
from weave.traffic.vip.controller import VipController

DEBOUNCE_S = 0.01
RESYNC_S = 30.0
MIN_REPAIR_INTERVAL_S = 2.0
REPAIR_INTERVAL_PER_CONTAINER_S = 0.2
"""The tables of many containers are checked less often, up to `RESYNC_S`, which bounds the CPU time of an idle host."""
FIRST_REPORT_S = 5.0
"""The time that a newly reachable peer needs to health-check and publish its backends."""
ATTACH_TIMEOUT_S = 5.0
"""How long the attachment of a container waits for its table."""


class PoolInputReader:
    """Reads the state of the hosts on which the pools of all services depend."""

    def __init__(
        self, presence: PresenceController, exposure: HostExposure, datapath: Datapath, ipam: Allocators | None
    ) -> None:
        self.on_changed = Hook[[]]()
        self._presence = presence
        self._host_exposure = exposure
        self._datapath = datapath
        self._ipam = ipam
        self._connected_hosts: frozenset[PeerName] = frozenset()
        self._last_peer_joined_at = -inf
        presence.on_changed.subscribe(self._presence_changed)

    def read(self, networks: NetworkMap) -> BackendPoolInputs:
        """Return the current inputs. Without masquerading, only local backends can serve routed clients."""
        me = self._presence.current.local_peer
        hosts = UsableBackendHosts.from_presence(self._presence.current)
        routed = hosts if self._host_exposure.is_masquerading else UsableBackendHosts(me, frozenset({me}))
        return BackendPoolInputs(
            hosts,
            routed if self._host_exposure.is_exposed else None,
            ServiceClient("", "", "", tuple(self._datapath.bridge_addresses())),
            self._have_all_hosts_reported_backends(),
            networks,
        )

    def _presence_changed(self) -> None:
        connected = self._presence.current.connected
        if connected - self._connected_hosts:
            self._last_peer_joined_at = trio.current_time()
        self._connected_hosts = connected
        self.on_changed()

    def _have_all_hosts_reported_backends(self) -> bool:
        """Return whether all hosts that own IP ranges have reported their backends, or the wait has timed out."""
        if not self._presence.current.is_starting:
            return True
        owners = {owner.peer for ring in (self._ipam.views() if self._ipam else ()) for owner in ring.owners}
        return (
            trio.current_time() >= self._last_peer_joined_at + FIRST_REPORT_S
            and owners <= self._presence.current.carrying
        )


class ServiceTableController:
    """Keeps this host's load balancer tables and external IPs in sync with `ServiceState`."""

    def __init__(
        self,
        state: ServiceState,
        *,
        inputs: PoolInputReader,
        balancer: ClientSideLoadBalancer,
        external_ips: ExternalIpController,
        publisher: PortPublisher,
        vips: VipController,
        local_backends: LocalBackendTracker,
    ) -> None:
        self.balancer = balancer
        self.external_ips = external_ips
        self.publisher = publisher
        self.before_update = Hook[[Collection[str]]]()
        """Called in each pass, with the services whose pools are about to be recomputed."""
        self.service_down_since: dict[str, float] = {}
        self.reconciler = Reconciler(
            "services", self._reconcile, impact="services are not updated on this host", debounce_s=DEBOUNCE_S
        )
        self._repair = Reconciler(
            "services-repair", self._repair_container_tables, impact="the service table of a container is not repaired"
        )
        self._state = state
        self._inputs = inputs
        self._vips = vips
        self._local_backends = local_backends
        self._last_pool_inputs: tuple[BackendPoolInputs, frozenset[PeerName]] | None = None
        """The inputs of the pools and the failed VIP owners at the last pass."""
        self._services_with_stale_pools: set[str] = set()
        self._is_updating = False
        self._is_ready = trio.Event()
        state.on_definitions_changed.subscribe(self._services_changed)
        state.on_backends_changed.subscribe(self._services_changed)
        inputs.on_changed.subscribe(self.reconciler.trigger)
        vips.subscribe(self.reconciler.trigger)
        vips.on_protected_addresses_changed.subscribe(
            balancer.set_protected_addresses, lambda _addresses: self.reconciler.trigger()
        )
        vips.handover.on_inbound_handover.subscribe(balancer.routed_client_table.briefly_drop_untracked_tcp)
        vips.handover.on_udp_flows_imported.subscribe(self._schedule_conntrack_rebalance)

    def adopt_tables(self, nursery: trio.Nursery) -> None:
        """Keep the tables of the previous router process unchanged, until `start_updates`."""
        for table in (self.balancer.host_client_table, self.balancer.routed_client_table):
            table.adopt_existing_table()
            nursery.start_soon(table.run)
        nursery.start_soon(self.balancer.container_tables.conntrack_reconciler.run)
        nursery.start_soon(self.balancer.failed_backend_reconciler.run)

    def start_updates(self, nursery: trio.Nursery) -> None:
        """Update and repair the tables from now on. The router must have synced."""
        self._is_updating = True
        nursery.start_soon(self.reconciler.run)
        nursery.start_soon(self._repair.run)

    async def update_now(self) -> None:
        """Run a pass, unless the router is still syncing."""
        if self._is_updating:
            await self.reconciler.reconcile_now()

    def resync(self) -> None:
        """Request a pass that also scans conntrack, to catch missed entries."""
        self.balancer.backend_tracker.request_conntrack_scan()
        self.reconciler.trigger()

    @property
    def has_vips(self) -> bool:
        """Return whether any feature requests a VIP."""
        return bool(self._vips.requested_vips())

    async def wait_until_applied(self, name: str) -> None:
        """Wait until a stored service works on this host, and its external IPs have owners."""
        service = self._state.definitions.get(name)
        if service is not None and self._is_updating:
            try:
                await self.reconciler.reconcile_now()
                await self.balancer.host_client_table.wait_until_kernel_in_sync()
                await self.balancer.routed_client_table.wait_until_kernel_in_sync()
                if service.external_ips:
                    await self.external_ips.apply(service.external_ips)
            except WeaveError as exc:
                raise EnvironmentFailure(
                    f"the service {name} is stored, but does not work on this host: {exc}"
                ) from exc
        await self._vips.wait_for_owners(() if service is None else service.external_ips)

    @property
    def is_ready(self) -> bool:
        """Return whether `wait_until_ready` would return at once."""
        return self._is_ready.is_set()

    async def wait_until_ready(self) -> None:
        """Wait until all local backends are health-checked and the load balancer tables have been reconciled once."""
        await self._is_ready.wait()

    async def wait_until_services_reachable(self, attachment: ContainerAttachment) -> None:
        """Wait until a new container can reach services, for at most `ATTACH_TIMEOUT_S`."""
        definitions = self._state.definitions
        if attachment.netns is not None and (
            self._state.imported_backend_pools or any(map(definitions.get, definitions.all_keys()))
        ):
            with trio.move_on_after(ATTACH_TIMEOUT_S):
                await self._is_ready.wait()
                await self.balancer.load_container_table(attachment.container)

    def set_imported_pools(self, name: str, pools: Pools) -> None:
        """Set the backend pools of a service imported from joined clusters. If `pools` is empty, remove the service."""
        if pools != self._state.imported_backend_pools.pop(name, {}):
            self._services_with_stale_pools.add(name)
            self.reconciler.trigger()
        if pools:
            self._state.imported_backend_pools[name] = pools

    def endpoints_changed(self, _changes: Sequence[ChannelChange] = ()) -> None:
        """End the connections to former backends whose containers have been removed from other hosts."""
        if self.balancer.backend_tracker.former_backends:
            self.reconciler.trigger()

    def _services_changed(self, names: Sequence[str]) -> None:
        self._services_with_stale_pools.update(names)
        self.reconciler.trigger()

    def _schedule_conntrack_rebalance(self) -> None:
        self.balancer.backend_tracker.request_conntrack_scan()
        self.reconciler.trigger_at(trio.current_time() + REBALANCE_DELAY_S)

    async def _reconcile(self) -> None:
        try:
            await self._update_tables()
        finally:
            # also after a failure, which must not delay attachments and BGP
            if not self._is_ready.is_set() and self._local_backends.are_all_checked:
                self._is_ready.set()

    async def _update_tables(self) -> None:
        inputs = self._inputs.read(self._state.network_map)
        hosts = inputs.backend_hosts
        failed = self._vips.recently_failed_owners()
        now = trio.current_time()
        names = self._services_with_stale_pools
        self._services_with_stale_pools = set()
        if self._last_pool_inputs != (inputs, failed):
            self._last_pool_inputs = inputs, failed
            names.update(self._state.definitions.all_keys(), self._state.imported_backend_pools)
        for name in names:
            since = self.service_down_since.pop(name, now)
            if self._state.definitions.get(name) and (hosts.serving | hosts.standby).isdisjoint(
                self._state.hosts_with_ready_backend(name)
            ):
                self.service_down_since[name] = since
        self.before_update(names)
        self.external_ips.update_pools_and_vips(
            names, hosts, failed, are_all_backends_known=inputs.has_backends_from_all_hosts
        )
        self.publisher.update(names, hosts)
        self.balancer.update_pools(names, inputs)
        await self.balancer.sync_container_tables()
        self._schedule_table_repair()
        if self.balancer.container_tables.load_error is not None:
            raise self.balancer.container_tables.load_error

    async def _repair_container_tables(self) -> None:
        await self.balancer.container_tables.reload_damaged_tables()
        self._schedule_table_repair()
        if self.balancer.container_tables.load_error is not None:
            raise self.balancer.container_tables.load_error

    def _schedule_table_repair(self) -> None:
        if not self.balancer.container_tables.is_empty:
            interval_s = REPAIR_INTERVAL_PER_CONTAINER_S * len(self.balancer.container_tables.clients)
            self._repair.trigger_at(ceil(trio.current_time() + min(max(interval_s, MIN_REPAIR_INTERVAL_S), RESYNC_S)))
