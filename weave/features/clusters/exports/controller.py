"""Import the services that clusters export: serve their DNS names, and pass their backends to the load balancer.

    agent, weave services  ->  `ExportPublisher`  ->  channel `exports`  --+
                                                                     +->  imports  ->  DNS, load balancer
                           `ClusterSetIpAllocator`  ->  channel `imports`  --+

Only `weave-kube agent` needs an API server. Presence decides which hosts' backends are used.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass

import trio

from store import Store
from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.exports import MAX_SERVICES, ServiceImportReport
from weave.api.report import EndpointReport
from weave.controllers.component import CheckInputs, Component
from weave.controllers.lww import PerPeerMap
from weave.controllers.presence.view import Presence
from weave.controllers.replicated import COMPACT_INTERVAL_S, GossipTable
from weave.controllers.synced import InitialGossipSync
from weave.dns.records.record_store import RecordStore
from weave.features.clusters.exports import findings, state
from weave.features.clusters.exports.addresses import ALLOCATES, ClusterSetIpAllocator
from weave.features.clusters.exports.gossip import CLUSTERSET_IPS, EXPORTS, Export, is_kubernetes_service
from weave.features.clusters.exports.publisher import ExportPublisher, LocalServices
from weave.features.clusters.exports.state import ClusterSet, ImportedService
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.clusters import Cluster
from weave.model.names import PeerName
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.traffic.balancing.pools import Pools

DEBOUNCE_S = 0.02


@dataclass(frozen=True, slots=True)
class ExportDependencies:
    """The router components that the `ServiceExportController` controller depends on."""

    local_peer: PeerName
    cluster: Cluster
    default_subnets: Sequence[IPNetwork]
    inter_cluster_mesh: MeshService
    store: Store
    dns_record_store: RecordStore | None
    clusters_by_peer: Callable[[], Mapping[PeerName, Cluster]]
    """Returns the cluster of each known host of the local cluster and of the joined clusters."""
    joined_clusters: Callable[[], Collection[Cluster]]
    presence: Callable[[], Presence]
    container_addresses: Callable[[], Collection[IPAddress]]
    """Returns the IPs of this host's containers."""
    local_services: LocalServices
    set_imported_backend_pools: Callable[[str, Pools], None]
    """Sets the backend pools of an imported service in the load balancer."""


class ServiceExportController:
    """Exports this host's services, and imports the services of all clusters."""

    def __init__(self, host: ExportDependencies, addresses: ClusterSetIpAllocator) -> None:
        self._dependencies = host
        self._clusterset_ip_allocator = addresses
        self._exports_by_peer = PerPeerMap[str, Export]()
        self.gossip_table = GossipTable(
            host.inter_cluster_mesh, host.local_peer, EXPORTS, self._exports_by_peer, self._services_changed
        )
        self.publisher = ExportPublisher(
            self.gossip_table,
            host.store,
            host.cluster.name,
            host.default_subnets,
            host.local_services,
            host.container_addresses,
        )
        self._imports: dict[str, ImportedService] = {}
        # Reports show only the IPs that DNS and the load balancer have, so a ready ServiceImport accepts connections.
        self._applied_ips: dict[str, list[IPAddress]] = {}
        self._cluster_set = ClusterSet({}, UsableBackendHosts(host.local_peer, frozenset()))
        self._changed_services: set[str] = set()
        self._services_over_limit: set[str] = set()
        self._initial_sync = InitialGossipSync(host.local_peer, expects_peers=True)
        self._reconciler = Reconciler(
            "service-imports",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            impact="cannot import the services of other clusters",
        )
        self._allocation_reconciler = Reconciler(
            "clusterset-ips",
            self._allocate_clusterset_ips,
            debounce_s=DEBOUNCE_S,
            resync_s=COMPACT_INTERVAL_S,
            on_resync=self._request_compaction,
            impact="cannot allocate IPs for imported services (see `weave status ipam`)",
        )
        self._is_compaction_requested = False
        host.inter_cluster_mesh.on_channel_changed.subscribe(self._receive_gossip)
        addresses.on_changed.subscribe(self._services_changed)
        if host.dns_record_store is not None:
            host.dns_record_store.is_syncing.subscribe(lambda: not self.is_synced and bool(host.joined_clusters()))

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this feature."""
        replica = self._clusterset_ip_allocator.replicated_ips
        return Component(
            name="exported services",
            restore_state=self.publisher.load_stored_exports,
            tasks=(self.publisher.reconciler.run, self._reconciler.run, self._run_clusterset_ip_allocation),
            gossip_handlers={CLUSTERSET_IPS.channel: replica.receive},
            warnings=self._warnings,
            check=CheckInputs(
                virtual_servers=self._virtual_servers, explain_unreachable=self._explain_missing_backends
            ),
            capabilities={ALLOCATES: True} if self._clusterset_ip_allocator.can_allocate else {},
            on_peers_changed=lambda _reachable: self.handle_topology_change(),
            on_containers_changed=self.publisher.reconciler.trigger,
            rejected_message_counts=lambda: (
                +Counter({"malformed export": self.gossip_table.invalid_entry_count + replica.invalid_entry_count})
            ),
        )

    @property
    def is_synced(self) -> bool:
        """Return whether this router has had time to receive the exports of all clusters since it started."""
        return self._initial_sync.is_finished()

    async def wait_until_synced(self) -> None:
        """Wait for the sync of imported services after a restart, unless the cluster has no ClusterSet IPs."""
        if self._clusterset_ip_allocator.gossiped_ips.all_keys():
            await self._initial_sync.wait()

    def import_reports(self) -> list[ServiceImportReport]:
        """Return the imported services, sorted by name."""
        return [
            state.build_import_report(key, service, self._applied_ips[key], self._cluster_set)
            for key, service in sorted(self._imports.items())
        ]

    def handle_topology_change(self) -> None:
        """Reconcile, because a cluster has joined or left, or the reachability of a host has changed."""
        self._reconciler.trigger()

    def _receive_gossip(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        if channel == EXPORTS.channel:
            self.gossip_table.receive(changes)

    def _services_changed(self, keys: Sequence[str]) -> None:
        self._changed_services.update(keys)
        self._reconciler.trigger()

    # --- imports -------------------------------------------------------------------------------------------------

    async def _reconcile(self) -> None:
        keys = self._changed_services | self._services_over_limit
        self._changed_services = set()
        hosts = self._build_cluster_set()
        if hosts != self._cluster_set:
            self._cluster_set = hosts
            keys.update(self._exports_by_peer.all_keys())
        if hosts.reaches_all_clusters:
            self._initial_sync.mark_peer_connected()
        self._services_over_limit = set()
        for key in sorted(keys, key=lambda key: (key not in self._imports, key)):
            self._update_import(key)
        if keys:
            self._allocation_reconciler.trigger()

    def _build_cluster_set(self) -> ClusterSet:
        members = self._dependencies.clusters_by_peer()
        hosts = UsableBackendHosts.from_presence(self._dependencies.presence())
        reached = {cluster for peer, cluster in members.items() if hosts.is_carrying(peer)}
        return ClusterSet(members, hosts, frozenset(self._dependencies.joined_clusters()) - reached)

    def _update_import(self, key: str) -> None:
        service = state.merge_exports(key, self._exports_by_peer.entries_by_peer(key), self._cluster_set)
        if self._imports.pop(key, None) is None:
            if service is None:
                return
            if len(self._imports) >= MAX_SERVICES:
                self._services_over_limit.add(key)
                return
        if service is None:
            del self._applied_ips[key]
        else:
            self._imports[key] = service
            self._applied_ips[key] = self._clusterset_ips_of(key, service)
        addresses = self._applied_ips.get(key, [])
        self._dependencies.set_imported_backend_pools(
            key, {} if service is None else state.build_import_pools(service, addresses, self._cluster_set)
        )
        if (record_store := self._dependencies.dns_record_store) is None:
            return
        if is_kubernetes_service(key):
            assert record_store.clusterset is not None, "the cluster has a name"
            record_store.clusterset.set_service_records(
                key,
                None
                if service is None
                else state.build_clusterset_dns_data(key, service, addresses, self._cluster_set),
            )
        else:
            name, _, cluster = key.partition(".")
            record_store.joined.put_service(self._dependencies.local_peer, name, cluster, addresses)
        record_store.joined_clusters_changed()

    def _clusterset_ips_of(self, key: str, service: ImportedService) -> list[IPAddress]:
        allocated = (
            () if service.merged_export.is_headless else self._clusterset_ip_allocator.gossiped_ips.get(key) or ()
        )
        return [address for address in allocated if address.version in service.merged_export.ip_families]

    # --- ClusterSet IPs ------------------------------------------------------------------------------------------

    async def _run_clusterset_ip_allocation(
        self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Allocate ClusterSet IPs, after waiting for other hosts to gossip their allocations and exported services."""
        task_status.started()
        await self._initial_sync.run()
        await self._allocation_reconciler.run()

    def _request_compaction(self) -> None:
        self._is_compaction_requested = True

    async def _allocate_clusterset_ips(self) -> None:
        if self._is_compaction_requested:
            self._is_compaction_requested = False
            await self._clusterset_ip_allocator.replicated_ips.compact()
        needed = {key for key, service in self._imports.items() if not service.merged_export.is_headless}
        await self._clusterset_ip_allocator.reconcile(needed, may_release=self._cluster_set.reaches_all_clusters)

    # --- status --------------------------------------------------------------------------------------------------

    def _virtual_servers(self) -> Iterator[VirtualServer]:
        for key, service in sorted(self._imports.items()):
            for address in self._applied_ips[key]:
                yield findings.build_virtual_server(
                    key, address, state.build_import_pools(service, [address], self._cluster_set)
                )

    def _explain_missing_backends(
        self, _client: EndpointReport | None, destination: IPAddress, _service: str
    ) -> Iterator[Finding]:
        for key, service in self._imports.items():
            if destination in self._applied_ips[key]:
                yield from findings.explain_missing_backends(
                    key, service.exporting_clusters, state.build_import_pools(service, [destination], self._cluster_set)
                )

    def _warnings(self) -> Iterator[Finding]:
        for key, reason in sorted(self.publisher.refusal_reason_by_service.items()):
            yield codes.EXPORT_REFUSED.finding(service=key, reason=reason)
        if self._services_over_limit:
            yield codes.TOO_MANY_IMPORTS.finding(
                limit=MAX_SERVICES, count=len(self._services_over_limit), service=min(self._services_over_limit)
            )
