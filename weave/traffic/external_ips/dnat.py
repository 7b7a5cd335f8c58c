"""Load-balance the connections to external IPs, and reconcile the nftables tables for their return path.

Every host loads the same DNAT rules, so a failover needs no change of these rules.

A port that a host publishes on its own addresses has the same return path. Only that host has DNAT rules for the port.

If a client uses one source port for two addresses of a service at once, the connections can collide at a backend.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.controllers.component import Component
from weave.controllers.containers.gossip.endpoints import CHANNEL as ENDPOINTS
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.presence.controller import PresenceController
from weave.errors import WeaveError
from weave.mesh.gossip.entries import ChannelChange
from weave.model.addresses import IPAddress, IPInterface, IPNetwork
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.net.naming import bridge_mac
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import element_transaction
from weave.nft.conntrack import DEBOUNCE_S as CONNTRACK_DEBOUNCE_S
from weave.nft.hooks import HOST_PORTS, RELAYS, VIP_DNAT, VIP_RETURN_PATH, VIP_SNAT, TableName
from weave.nft.managed import ManagedTable
from weave.nft.table import Table
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.connections import BackendPoolSnapshot, BackendTracker
from weave.traffic.balancing.conntrack import IDLE_RECHECK_S, end_stale_connections, reset_unacknowledged_connections
from weave.traffic.balancing.host_table import LoadBalancerTable
from weave.traffic.balancing.pools import Frontend, PoolChanges, PoolRegistry, Pools
from weave.traffic.balancing.slots import assign_hash_slots_for_changes
from weave.traffic.external_ips.former_backends import find_connected_backends
from weave.traffic.external_ips.orphans import BackendsByFrontend, OrphanEntryConverter
from weave.traffic.external_ips.relay import ingress_relay_configs, ingress_relay_tables
from weave.traffic.external_ips.return_path import IngressHostTracker
from weave.traffic.external_ips.ruleset import (
    MAX_NEXT_HOPS,
    OVERFLOW,
    ReturnPathConfig,
    missing_backend_set_elements,
    return_path_tables,
)
from weave.traffic.vip.connections.conntrack import repair_br_netfilter_entries
from weave.traffic.vip.connections.handover import REBALANCE_DELAY_S
from weave.traffic.vip.controller import VipController

DEBOUNCE_S = 0.01
RELAY_DEBOUNCE_S = 0.2
"""The relay is needed only after a fault, so its updates may wait for more changes."""
FORMER_CHECK_S = 10.0
"""How often former backends are checked for open connections. Other hosts stop using a backend within this time."""
PUBLISHED_PORTS = "published ports"
IMPACT = "external IPs do not work on this host"


class DnatController:
    """Owns this host's tables for external IPs: DNAT, return path and relay."""

    def __init__(
        self,
        ranges: Collection[IPNetwork],
        bridge: str,
        presence: PresenceController,
        vips: VipController,
        endpoints: Callable[[], Iterable[Endpoint]],
        attachments: Callable[[], Iterable[ContainerAttachment]] = tuple,
        *,
        on_vips_changed: Callable[[frozenset[IPAddress]], None],
    ) -> None:
        """`ranges` are the container ranges. `endpoints` returns the endpoints of all retained hosts.

        `on_vips_changed` is called with all external IPs when a frontend is added or removed.
        """
        self._container_ranges = tuple(ranges)
        self._bridge_addresses = frozenset[IPInterface]()
        self._runtime_bridges = frozenset[str]()
        self._bridge = bridge
        self._presence = presence
        self._local_peer = presence.current.local_peer
        self._vips = vips
        self._list_endpoints = endpoints
        self._list_attachments = attachments
        self._backends_idle_at_last_check: set[IPAddress] = set()
        """The former backends that had no open connections at the last check."""
        self._idle_former_backends: set[IPAddress] = set()
        """The former backends that the next reconcile removes from the return path."""
        self._on_vips_changed = on_vips_changed
        self._pool_registry = PoolRegistry()
        self._published_pool_registry = PoolRegistry()
        self._publishing_hosts: Mapping[Frontend, frozenset[PeerName]] = {}
        self._backend_tracker = BackendTracker()
        self._incomplete_pool_sources: set[str] = set()
        self._are_all_backends_known = False
        self._desired_return_path: ReturnPathConfig | None = None
        """None while the tables of the previous router process must stay unchanged."""
        self._applied_return_path: ReturnPathConfig | None = None
        self._is_waiting_for_snat_rules = False
        self._ingress_hosts = IngressHostTracker()
        self._last_vip_owners: Mapping[IPAddress, PeerName | None] = {}
        """The VIP owners at the last reconcile."""
        self._needs_conntrack_repair = True
        """Whether packets may have passed without the return path tables since the last repair of their entries."""
        self._create_tables()
        self._create_reconcilers()
        self._subscribe_to_hooks()

    def _create_tables(self) -> None:
        self._dnat_table = LoadBalancerTable("external-ips-dnat", VIP_DNAT, impact=IMPACT)
        self._host_port_table = LoadBalancerTable(
            "published-ports-dnat", HOST_PORTS, impact="this host publishes no ports of services"
        )
        self.return_path_nft_tables = ManagedTable(
            "external-ips-return", (VIP_SNAT, VIP_RETURN_PATH), self._build_return_path_tables, impact=IMPACT
        )
        for table in (self._dnat_table, self._host_port_table):
            table.restore_after(self.return_path_nft_tables)  # the first packet of a connection fixes its SNAT
        self._ingress_relay_table = ManagedTable(
            "external-ips-relay",
            [*RELAYS.values()],
            self._build_ingress_relay_tables,
            impact="idle connections to external IPs may stall",
            debounce_s=RELAY_DEBOUNCE_S,
        )

    def _create_reconcilers(self) -> None:
        self.reconciler = Reconciler("external-ips", self._reconcile, impact=IMPACT, debounce_s=DEBOUNCE_S)
        self._conntrack_reconciler = Reconciler(
            "vip-conntrack",
            self._clean_up_stale_conntrack,
            impact="connections to removed backends of external IPs may hang",
        )
        self._failed_backend_reconciler = Reconciler(
            "vip-failed-backends",
            self._reset_hung_connections,
            impact="connections through external IPs to failed hosts may hang",
        )
        self._former_backend_reconciler = Reconciler(
            "vip-former-backends",
            self._expire_idle_former_backends,
            impact="former backends of external IPs stay in the nftables tables",
            debounce_s=FORMER_CHECK_S,
        )
        self._conntrack_repair_reconciler = Reconciler(
            "vip-zones",
            self._repair_br_netfilter_entries,
            impact="connections to external IPs may hang after a firewall reload",
            debounce_s=CONNTRACK_DEBOUNCE_S,
        )
        self._orphan_converter = OrphanEntryConverter(self._backends_by_frontend)

    def _subscribe_to_hooks(self) -> None:
        vips = self._vips
        self.return_path_nft_tables.on_drift.subscribe(self._on_return_path_tables_damaged)
        self.return_path_nft_tables.on_applied.subscribe(self._conntrack_repair_reconciler.trigger)
        vips.subscribe(self._owners_changed)
        self._presence.on_changed.subscribe(self._owners_changed)
        vips.on_protected_addresses_changed.subscribe(self._set_protected_addresses)
        vips.handover.on_udp_flows_imported.subscribe(self._schedule_udp_flow_rebalance)
        vips.handover.on_inbound_handover.subscribe(self._dnat_table.briefly_drop_untracked_tcp)
        vips.handover.on_inbound_handover.subscribe(self._orphan_converter.request_scan)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="external IPs",
            on_containers_changed=self.containers_changed,
            tasks=(
                self._dnat_table.run,
                self._host_port_table.run,
                self.return_path_nft_tables.run,
                self._ingress_relay_table.run,
                self.reconciler.run,
                self._conntrack_reconciler.run,
                self._failed_backend_reconciler.run,
                self._former_backend_reconciler.run,
                self._conntrack_repair_reconciler.run,
                self._orphan_converter.reconciler.run,
            ),
            gossip_handlers={ENDPOINTS: self._endpoints_changed},
            warnings=self._warnings,
        )

    def mark_backend_pools_incomplete(self, source: str) -> None:
        """Keep the previous router process's DNAT tables until `source` calls `mark_backend_pools_complete`."""
        self._incomplete_pool_sources.add(source)

    def mark_backend_pools_complete(self, source: str) -> None:
        """Record that a feature has set all of its backend pools."""
        if source in self._incomplete_pool_sources:
            self._incomplete_pool_sources.remove(source)
            self.reconciler.trigger()

    def set_all_backends_known(self, *, are_known: bool) -> None:
        """Record whether all hosts have reported their backends. Until then, flows to unlisted backends stay."""
        if are_known and not self._are_all_backends_known:
            self._backend_tracker.request_conntrack_scan()
            self.reconciler.trigger()
        self._are_all_backends_known = are_known

    def set_pools(self, service: str, pools: Pools) -> None:
        """Replace the frontends of one service. Every host must set the same frontends."""
        self._add_backends_to_return_path(pools)
        self._pool_registry.set_pools(service, pools)
        if self._pool_registry.has_changes:
            self.reconciler.trigger()

    def set_published_pools(self, pools: Pools, hosts: Mapping[Frontend, frozenset[PeerName]]) -> None:
        """Replace the ports that hosts publish on their own addresses. `hosts` has the hosts of each frontend.

        The frontends of other hosts have the unspecified address.
        """
        self._add_backends_to_return_path(pools)
        self._published_pool_registry.set_pools(PUBLISHED_PORTS, pools)
        if self._published_pool_registry.has_changes or hosts != self._publishing_hosts:
            self._publishing_hosts = hosts
            self.reconciler.trigger()

    async def set_host_listeners(self, listeners: frozenset[Frontend]) -> None:
        """Set the published ports at which a socket of this host listens."""
        await self._host_port_table.set_listeners(listeners)

    def _add_backends_to_return_path(self, pools: Pools) -> None:
        """Add new backends at once: another host may DNAT to them before `nft` has updated the return path here."""
        path = self._desired_return_path
        if path is not None and path.backends_by_frontend and (added := missing_backend_set_elements(path, pools)):
            with suppress(WeaveError):  # the next pass reloads the table, and reports an error
                self.return_path_nft_tables.update_elements(element_transaction([], added))

    def set_bridge_addresses(self, addresses: Iterable[IPInterface]) -> None:
        """Set the IPs of this host to which masqueraded clients are SNATed."""
        self._bridge_addresses = frozenset(addresses)
        if self._pool_registry.pools or self._published_pool_registry.pools:
            self.reconciler.trigger()

    def set_runtime_bridges(self, bridges: frozenset[str]) -> None:
        """Set the bridges of Docker and Podman, whose containers are SNATed."""
        self._runtime_bridges = bridges
        if self._pool_registry.pools or self._published_pool_registry.pools:
            self.reconciler.trigger()

    def _set_protected_addresses(self, addresses: Collection[IPAddress]) -> None:
        self._pool_registry.set_protected_addresses(addresses)
        if self._pool_registry.has_changes:
            self.reconciler.trigger()

    def containers_changed(self) -> None:
        """Trigger a reconcile after a container change, if a removed backend may still have open connections."""
        if self._backend_tracker.former_backends:
            self.reconciler.trigger()

    @property
    def loaded_vips(self) -> frozenset[IPAddress]:
        """Return the VIPs for which the kernel has DNAT rules."""
        return self._dnat_table.loaded_vips

    def vips_with_backend(self, addresses: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the VIPs that the loaded rules DNAT to any of these addresses."""
        return self._dnat_table.vips_with_backend(addresses)

    def are_rules_up_to_date(self) -> bool:
        """Return whether the loaded rules are up to date."""
        return (
            not self._pool_registry.has_changes
            and not self._is_waiting_for_snat_rules
            and self._dnat_table.is_kernel_in_sync
        )

    def are_published_ports_up_to_date(self) -> bool:
        """Return whether the loaded rules for published ports are up to date."""
        return (
            not self._published_pool_registry.has_changes
            and not self._is_waiting_for_snat_rules
            and self._host_port_table.is_kernel_in_sync
        )

    def has_tables_in_kernel(self) -> bool:
        """Return whether the kernel has DNAT or return path tables, which may be those of the previous process."""
        return (
            self._dnat_table.exists_in_kernel()
            or self.return_path_nft_tables.nft_client.table_schema(VIP_SNAT) is not None
        )

    async def _reconcile(self) -> None:
        if self._desired_return_path is None and self._incomplete_pool_sources and self.has_tables_in_kernel():
            return
        changes = self._pool_registry.take_changes()
        published_changes = self._published_pool_registry.take_changes()
        before = self._desired_return_path
        self._desired_return_path = path = self._compute_return_path({**changes, **published_changes})
        self._record_vip_owners()
        self._ingress_relay_table.trigger()
        if before is None or before.vips != path.vips:
            self._on_vips_changed(path.vips)
        # The first packet of a connection fixes its SNAT, so the SNAT rules must be loaded before the DNAT rules.
        self._is_waiting_for_snat_rules = (
            before is None
            or not before.backends_by_frontend
            or not path.masqueraded_backends <= before.masqueraded_backends
            or not path.published_frontends <= before.published_frontends
        )
        try:
            if self._is_waiting_for_snat_rules:
                await self._apply_return_path()
        finally:
            self._is_waiting_for_snat_rules = False
            if before is None:
                self._adopt_frontends()
            self._dnat_table.update(assign_hash_slots_for_changes(changes))
            self._host_port_table.update(assign_hash_slots_for_changes(_host_port_changes(published_changes)))
        await self._apply_return_path()
        await self._dnat_table.wait_until_kernel_in_sync()
        await self._host_port_table.wait_until_kernel_in_sync()
        self._conntrack_reconciler.trigger()
        self._failed_backend_reconciler.trigger()

    def _record_vip_owners(self) -> None:
        owners = self._vip_owners()
        moved = owners.items() - self._last_vip_owners.items()
        self._orphan_converter.request_scan(vip for vip, owner in moved if owner == self._local_peer)
        self._last_vip_owners = owners

    def _backends_by_frontend(self) -> BackendsByFrontend:
        return {} if self._desired_return_path is None else self._desired_return_path.backends_by_frontend

    def _adopt_frontends(self) -> None:
        """Read the previous router process's frontends. They lack their source ranges, so update the tables at once."""
        for table in (self._dnat_table, self._host_port_table):
            table.adopt_existing_table()
            self._backend_tracker.adopt_frontends(table.frontends)

    def _compute_return_path(self, changes: PoolChanges) -> ReturnPathConfig:
        """Return the content of the nftables return path tables after applying these changes to the backend pools."""
        pools = self._pool_registry.pools | self._published_pool_registry.pools
        changed = {*changes, *self._backend_tracker.former_backends}
        self._backend_tracker.forget_drained_backends(self._idle_former_backends)
        self._idle_former_backends = set()
        self._backend_tracker.update(changes)
        if self._backend_tracker.former_backends:
            self._backend_tracker.prune_backends_without_container(self._container_addresses())
            self._former_backend_reconciler.trigger()
        members = {} if self._desired_return_path is None else dict(self._desired_return_path.backends_by_frontend)
        for frontend in changed:
            if frontend in pools:
                members[frontend] = pools[frontend].all_backends.union(
                    self._backend_tracker.former_backends.get(frontend, ())
                )
            else:
                members.pop(frontend, None)
        return ReturnPathConfig(
            members,
            frozenset(address for pool in self._pool_registry.pools.values() for address in pool.masqueraded_backends),
            self._container_ranges,
            self._bridge,
            bridge_mac(self._local_peer),
            self._failed_ingress_macs(),
            self._bridge_addresses,
            frozenset(self._published_pool_registry.pools),
            frozenset(frontend.address for frontend, pool in pools.items() if pool.masquerades_containers),
            self._runtime_bridges,
        )

    async def _apply_return_path(self) -> None:
        """Reload the return path tables if their content has changed. Health checks do not affect these tables."""
        if (path := self._desired_return_path) != self._applied_return_path:
            self._applied_return_path = None
            await self.return_path_nft_tables.apply()
            self._applied_return_path = path

    def _build_return_path_tables(self) -> list[Table] | None:
        if self._desired_return_path is None:
            return None
        return return_path_tables(self._desired_return_path) if self._desired_return_path.backends_by_frontend else []

    def _build_ingress_relay_tables(self) -> list[Table] | None:
        if self._desired_return_path is None or not self._desired_return_path.backends_by_frontend:
            return None if self._desired_return_path is None else []
        return ingress_relay_tables(
            ingress_relay_configs(
                self._desired_return_path.backends_by_frontend,
                self._vip_owners(),
                self._local_peer,
                *self._index_hosts_and_bridge_ips(),
                self._publishing_hosts,
            ),
            self._container_ranges,
            self._bridge,
        )

    def _index_hosts_and_bridge_ips(self) -> tuple[dict[IPAddress, str], dict[tuple[str, int], IPAddress]]:
        """Return two maps: container IP to host, and (host, IP version) to that host's on-link bridge address."""
        endpoints = [(endpoint.peer or self._local_peer, endpoint) for endpoint in self._list_endpoints()]
        bridges = [
            (peer, address)
            for peer, endpoint in endpoints
            if endpoint.container == EXPOSE_OWNER_ID
            for address in endpoint.addresses
        ]
        on_link = {address.network for peer, address in bridges if peer == self._local_peer}
        return (
            {address.ip: peer for peer, endpoint in endpoints for address in endpoint.addresses},
            {(peer, address.version): address.ip for peer, address in bridges if address.network in on_link},
        )

    async def _clean_up_stale_conntrack(self) -> None:
        is_up_to_date = self.are_rules_up_to_date() and self.are_published_ports_up_to_date()
        if not self._backend_tracker.needs_conntrack_scan or not is_up_to_date:
            return
        snapshot = self._backend_tracker.take_snapshot(
            self._container_addresses, is_complete=self._are_all_backends_known
        )
        if snapshot is not None:
            snapshot = replace(snapshot, container_ranges=self._container_ranges)
            await trio.to_thread.run_sync(_end_stale_connections, snapshot)

    async def _reset_hung_connections(self) -> None:
        snapshot = self._backend_tracker.snapshot_failed_backends()
        if snapshot is not None and await trio.to_thread.run_sync(_reset_unacknowledged_connections, snapshot):
            self._failed_backend_reconciler.trigger_at(trio.current_time() + IDLE_RECHECK_S)

    def _on_return_path_tables_damaged(self, _table: TableName) -> None:
        self._needs_conntrack_repair = True

    async def _repair_br_netfilter_entries(self) -> None:
        path = self._desired_return_path
        if not self._needs_conntrack_repair or path is None or not self.return_path_nft_tables.loaded_table(VIP_SNAT):
            return
        backends = {target.address for targets in path.backends_by_frontend.values() for target in targets}
        backends &= {address.ip for attachment in self._list_attachments() for address in attachment.addresses}
        loads = self.return_path_nft_tables.transaction_count
        if backends:
            await trio.to_thread.run_sync(repair_br_netfilter_entries, backends, abandon_on_cancel=True)
        self._needs_conntrack_repair = loads != self.return_path_nft_tables.transaction_count

    def _warnings(self) -> Iterable[Finding]:
        if self.return_path_nft_tables.loaded_table(
            VIP_RETURN_PATH
        ) and self.return_path_nft_tables.nft_client.element_keys(VIP_RETURN_PATH, OVERFLOW):
            yield codes.RETURN_PATH_FULL.finding(limit=MAX_NEXT_HOPS)

    async def _expire_idle_former_backends(self) -> None:
        """Request the removal of the former backends that had no connections at two consecutive checks."""
        former = dict(self._backend_tracker.former_backends)
        idle = {target.address for targets in former.values() for target in targets}
        if idle:
            idle -= await find_connected_backends(former, self._list_attachments())
            self._former_backend_reconciler.trigger()
        self._idle_former_backends = idle & self._backends_idle_at_last_check
        self._backends_idle_at_last_check = idle - self._idle_former_backends
        if self._idle_former_backends:
            self.reconciler.trigger()

    def _container_addresses(self) -> Collection[IPAddress]:
        return {address.ip for endpoint in self._list_endpoints() for address in endpoint.addresses}

    def _endpoints_changed(self, _changes: Sequence[ChannelChange]) -> None:
        self.containers_changed()

    def _schedule_udp_flow_rebalance(self) -> None:
        self._backend_tracker.request_conntrack_scan()
        self._conntrack_reconciler.trigger_at(trio.current_time() + REBALANCE_DELAY_S)

    def _owners_changed(self) -> None:
        if (
            self._desired_return_path is not None
            and self._desired_return_path.backends_by_frontend
            and (
                self._failed_ingress_macs() != self._desired_return_path.failed_ingress_macs
                or self._last_vip_owners != self._vip_owners()
            )
        ):
            self.reconciler.trigger()

    def _vip_owners(self) -> Mapping[IPAddress, PeerName | None]:
        return {vip: self._vips.last_owner(vip) for vip in {frontend.address for frontend in self._pool_registry.pools}}

    def _failed_ingress_macs(self) -> frozenset[str]:
        """Return the bridge MACs of the failed ingress hosts, to which replies must no longer be sent."""
        owners = self._vip_owners()
        superseded = frozenset[PeerName]().union(*map(self._vips.stale_claimants, owners))
        advertisers = frozenset[PeerName]().union(*map(self._vips.bgp_advertisers, owners))
        ingress_hosts = {*filter(None, owners.values())}.union(*self._publishing_hosts.values())
        dead = self._ingress_hosts.dead_ingress_hosts(self._presence.current, ingress_hosts, superseded, advertisers)
        return frozenset(map(bridge_mac, dead - {self._local_peer}))


def _host_port_changes(changes: PoolChanges) -> PoolChanges:
    """Return the changes to this host's published ports. Without a ready backend, a port is left to the host."""
    return {
        frontend: pool if pool is not None and pool.active_backends else None
        for frontend, pool in changes.items()
        if not frontend.is_remote_published_port
    }


def _end_stale_connections(snapshot: BackendPoolSnapshot) -> None:
    with Netlink(NETLINK_NETFILTER) as netlink:
        end_stale_connections(netlink, snapshot)


def _reset_unacknowledged_connections(snapshot: BackendPoolSnapshot) -> bool:
    with Netlink(NETLINK_NETFILTER) as netlink:
        return reset_unacknowledged_connections(netlink, snapshot)
