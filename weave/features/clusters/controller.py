"""Run the inter-cluster mesh of a router with a `--cluster-name`, and link this host to the joined clusters.

`ClusterState` decides which clusters are joined. This controller applies that decision to the handshakes, the links to
peers, DNS and the routes. It also updates the registry of clusters for `weave cluster join` and `weave cluster leave`.
"""

import logging
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

import trio

from store import Store
from weave.api import codes
from weave.api.clusters import UNREACHABLE, ClusterReport, JoinedClusterEndpointReport
from weave.api.diagnosis.findings import Finding
from weave.api.errors import Conflict, NotFound
from weave.api.report import EndpointReport
from weave.controllers.component import CheckInputs, Component
from weave.controllers.containers.gossip.endpoints import endpoint_to_report, hide_endpoint_labels
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.disk import BackgroundStoreWriter
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.replicated import COMPACT_INTERVAL_S, ReplicatedMap
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import WeaveError
from weave.features.clusters import known_hosts
from weave.features.clusters.exchange import GossipImportSinks, InterClusterExporter, JoinedClusterImporter
from weave.features.clusters.findings import ClusterHealth, explain_isolated_client_subnet, unreachable_cluster_finding
from weave.features.clusters.gossip import (
    MAX_VERSION,
    REGISTRY,
    ClusterRegistration,
    cluster_from_features,
    cluster_id_from_features,
)
from weave.features.clusters.kernel_routes import InterClusterRouteReconciler
from weave.features.clusters.known_hosts import JoinedClusterHost
from weave.features.clusters.rendezvous import on_demand_link_peers, rendezvous_relays, sole_relay_clusters
from weave.features.clusters.state import ClusterState
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.gossip.entries import ChannelChange
from weave.mesh.handshake.exchange import Hello
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.mesh.inter_cluster import (
    REGISTRY_CHANNEL,
    SHARED_CHANNELS,
    InterClusterService,
    InterClusterStore,
    add_inter_cluster_table_prefix,
)
from weave.mesh.service import INTER_CLUSTER, AuthenticatedPeer, MeshService
from weave.mesh.transport.link import ConnectionClosed
from weave.model.addresses import IPAddress, IPNetwork
from weave.model.clusters import CLUSTER, CLUSTER_ID, FREE_RANGES, JOIN_VERSION, Cluster
from weave.model.connection_failures import FailureCode
from weave.model.containers.labels import UNKNOWN_LABELS, Labels, PodLabels
from weave.model.names import PeerName
from weave.net.model import ForeignRoute
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.clusters")

LOCAL_CLUSTER_TABLE = "router.cluster"
LOCAL_CLUSTER_KEY = "local"
LOCAL_CLUSTER = StoredTable(LOCAL_CLUSTER_TABLE, TEXT_KEY, REGISTRY.encode_key, REGISTRY.decode_key, InvalidRow.SKIP)
"""This row has the name and ranges with which the router last ran, so that the next start recognises a change."""
DEBOUNCE_S = 0.05
DISCONNECT_DELAY_S = 1.0
"""Connections to a cluster that has left stay open for this time, so that the registry entry reaches that cluster."""
WARNING_DELAY_S = 30.0
"""A cluster or a host is reported as disconnected after this time, which is longer than the restart of a router."""
RENDEZVOUS_RESYNC_S = 30.0
"""The rendezvous relays are selected again at this interval, because connections between other hosts change them."""


@dataclass(frozen=True, slots=True)
class ClusterDependencies:
    """The router components that the `ClusterController` depends on."""

    local_peer: PeerName
    mesh: MeshService
    inter_cluster_mesh: InterClusterService
    store: Store
    background_writer: BackgroundStoreWriter
    multi_cluster_view: MultiClusterMeshView
    import_sinks: GossipImportSinks
    routes: InterClusterRouteReconciler
    network_name_of: Callable[[IPAddress], str]
    """Returns the name of an address's Docker network."""
    find_overlapping_routes: Callable[[IPNetwork], Sequence[ForeignRoute]]
    """Returns the host's routes that overlap a range and do not point to the bridge."""
    peers_with_link_down: Callable[[], Collection[PeerName]] = tuple
    """Returns the peers to which container traffic does not pass."""
    subnets_reaching_other_clusters: Sequence[IPNetwork] = ()
    """The only local subnets that reach other clusters; empty if this host routes between subnets."""
    find_pod_labels: Callable[[Labels], PodLabels] = lambda _endpoint_labels: UNKNOWN_LABELS
    """Returns the labels of a local endpoint's pod and namespace."""


class ClusterController:
    """Owns the registry of clusters and the inter-cluster mesh."""

    def __init__(
        self,
        local: Cluster,
        network_ranges: Sequence[IPNetwork],
        cluster_peers: Sequence[str],
        host: ClusterDependencies,
    ) -> None:
        self.state = ClusterState(local, network_ranges)
        self.exporter = InterClusterExporter(
            host.local_peer, host.mesh, host.inter_cluster_mesh, host.network_name_of, host.find_pod_labels
        )
        self.on_cluster_membership_changed = Hook[[]]()
        self.joined_cluster_hosts: dict[PeerName, JoinedClusterHost] = {}
        """The hosts of the joined clusters, including those that the mesh has forgotten."""
        self._dependencies = host
        self._inter_cluster_mesh = host.inter_cluster_mesh
        self._configured_dial_targets = tuple(cluster_peers)
        self._importer = JoinedClusterImporter(self._inter_cluster_mesh, host.import_sinks)
        self._cluster_registry = ReplicatedMap(
            self._inter_cluster_mesh,
            host.local_peer,
            InterClusterStore(host.store),
            REGISTRY,
            self.state.registry,
            lambda _clusters: self._update_membership(),
        )
        self._last_run_local_cluster: Cluster | None = None
        self._cluster_registration_lock = trio.Lock()
        self._dial_targets: frozenset[str] = frozenset()
        self._disconnect_time_by_peer: dict[PeerName, float] = {}
        """The connected peers of clusters that have left, each with the time at which to disconnect."""
        self._route_conflicts: dict[IPNetwork, Finding] = {}
        self._warning_first_seen_at: dict[Finding, float] = {}
        """The warnings about disconnected clusters and hosts, each with the time at which it first applied."""
        self._reconciler = Reconciler(
            "clusters",
            self._reconcile,
            debounce_s=DEBOUNCE_S,
            resync_s=COMPACT_INTERVAL_S,
            impact="cannot update the list of joined clusters",
        )
        self._cleanup_reconciler = Reconciler(
            "cluster-cleanup",
            self._disconnect_departed_clusters,
            debounce_s=DEBOUNCE_S,
            impact="cannot close the connections to clusters that have left",
        )
        self._rendezvous_reconciler = Reconciler(
            "rendezvous",
            self._select_rendezvous_relays,
            debounce_s=DEBOUNCE_S,
            resync_s=RENDEZVOUS_RESYNC_S,
            impact="cannot select the rendezvous relays",
        )
        self._subscribe_hooks()

    def _subscribe_hooks(self) -> None:
        mesh = self._dependencies.mesh
        inter = self._inter_cluster_mesh
        features = {CLUSTER: str(self.state.local_cluster)}
        mesh.hello_features_hook.subscribe(lambda: {**features, CLUSTER_ID: self.state.local_cluster_id})
        mesh.hello_features_hook.subscribe(self._free_ip_range_offer)
        mesh.on_invitation_redeemed.subscribe(self._register_invited_cluster)
        mesh.on_entry_published.subscribe(self.exporter.schedule_channel_export)
        mesh.on_connections_changed.subscribe(self._reconciler.trigger)
        inter.core.add_features(features)
        inter.on_channel_changed.subscribe(self._dispatch_gossip)
        inter.on_peers_changed.subscribe(self._update_membership)
        inter.on_connections_changed.subscribe(self._cleanup_reconciler.trigger)
        inter.on_commit_to_store.subscribe(
            lambda changes: self._dependencies.background_writer.enqueue(add_inter_cluster_table_prefix(changes))
        )

    @property
    def inter_cluster_mesh_component(self) -> Component:
        """Return the task that runs the inter-cluster mesh. Start it before the local mesh accepts connections."""
        return Component(
            name="inter-cluster mesh",
            restore_state=self._load_stored_state,
            tasks=(self._inter_cluster_mesh.run,),
            peer_refusal_reason=self._admit_peer,
        )

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this feature."""
        return Component(
            name="clusters",
            warnings=self._warnings,
            rejected_message_counts=self._rejection_counts_by_reason,
            check=CheckInputs(
                findings=lambda: self._health_snapshot().findings(),
                explain_unreachable=self._explain_unreachable,
                resolve_name=self._resolve_dns_name,
                find_endpoint=self._locate_endpoint,
            ),
            on_peers_changed=lambda _reachable: self._reconciler.trigger(),
            tasks=(
                self._reconciler.run,
                self.exporter.reconciler.run,
                self._cleanup_reconciler.run,
                self._rendezvous_reconciler.run,
                self._dependencies.routes.reconciler.run,
            ),
        )

    async def _load_stored_state(self) -> None:
        store = self._dependencies.store
        if (cluster := await LOCAL_CLUSTER.get(store, LOCAL_CLUSTER_KEY)) is not None:
            self._last_run_local_cluster = cluster
            self.state.set_last_run_local_cluster(cluster)
        self.joined_cluster_hosts |= await known_hosts.HOSTS.read(store)

    # --- requests ------------------------------------------------------------------------------------------------

    def reports(self) -> list[ClusterReport]:
        """Return the name, IP ranges, state and host counts of each cluster, the local cluster first."""
        return self.state.reports(
            self._inter_cluster_mesh.core.reachable_peers(), self._dependencies.peers_with_link_down()
        )

    def reports_with_sole_relays(self) -> list[ClusterReport]:
        """Return `reports`, and mark each cluster that is the only connection between other clusters."""
        relays = sole_relay_clusters(self._inter_cluster_mesh.core.peers(), self.clusters_by_peer())
        relay_ids = {self.state.id_of(cluster) for cluster in relays}
        return [{**row, "SoleRelay": row.get("ID") in relay_ids} for row in self.reports()]

    def joined_cluster_endpoints(self) -> list[JoinedClusterEndpointReport]:
        """Return the endpoints of the joined clusters. An endpoint's cluster is the cluster of its host's router."""
        table = self._dependencies.import_sinks.endpoint_table
        peers = self.state.joined_peers()
        table.set_reachable_peers(self._dependencies.multi_cluster_view.reachable_peers())
        return [
            {
                "cluster": peers[endpoint.peer].name,
                "addresses": [str(address.ip) for address in endpoint.addresses],
                "mac": endpoint.mac,
                "labels": dict(endpoint.labels),
                "host": endpoint.container == EXPOSE_OWNER_ID,
                "kubernetes_labels": self._importer.pod_labels(endpoint.peer, endpoint.mac).to_dict,
            }
            for endpoint in table.endpoints()
            if endpoint.peer in peers
        ]

    def hosts_of(self, name: str) -> list[PeerName]:
        """Return the known peers of a cluster, reachable or not, sorted."""
        clusters = {
            **{peer: host.cluster for peer, host in self.joined_cluster_hosts.items()},
            **self.state.clusters_by_peer,
        }
        return sorted(peer for peer, cluster in clusters.items() if cluster.name == name)

    def departed_hosts(self) -> set[PeerName]:
        """Return the known peers of the other clusters that have left."""
        return self.state.peers_of_departed_clusters()

    def clusters_by_peer(self) -> dict[PeerName, Cluster]:
        """Map each known peer of the local and joined clusters to its cluster. Omit peers that announce no cluster."""
        own = self._dependencies.mesh.core.nicknames()
        return {
            self._dependencies.local_peer: self.state.local_cluster,
            **{
                peer: cluster
                for peer, cluster in self.state.clusters_by_peer.items()
                if peer in self._dependencies.multi_cluster_view.joined_cluster_peers
                or (peer in own and cluster == self.state.local_cluster)
            },
        }

    def check_local_cluster_not_departed(self) -> None:
        """Raise `Conflict` if the local cluster has left the network."""
        if self.state.has_left(self.state.local_cluster):
            raise Conflict(codes.CLUSTER_LEFT.finding(cluster=self.state.local_cluster.name).text)

    async def remove_cluster(self, name: str | None) -> list[str]:
        """Remove a cluster (None: the local one) from the network; return the other clusters that are unreachable."""
        self.check_local_cluster_not_departed()
        cluster = self.state.local_cluster if name is None else self.state.find_by_name(name)
        if cluster is None:
            raise NotFound(f"no cluster {name} has joined; `weave cluster ls` lists the clusters")
        if not self.state.registered_clusters():
            raise Conflict(f"the cluster {cluster.name} has not joined any other cluster")
        unreachable = [row["Name"] for row in self.reports() if row["State"] == UNREACHABLE and row["Name"] != name]
        for version in self.state.registered_revisions(cluster):
            entry = replace(
                self.state.registry.get(version) or ClusterRegistration(is_current_member=True), is_current_member=False
            )
            await self._cluster_registry.put(
                version, entry, above_version=1
            )  # every host of a cluster may register it with version 1
        return unreachable

    async def readmit_cluster(self, cluster: Cluster) -> None:
        """Register a cluster that has left again, because its host has invited the local cluster."""
        if cluster == self.state.local_cluster or not self.state.has_left(cluster):
            return
        if (refusal := self.state.check_invited_cluster(cluster)) is not None:
            raise Conflict(f"cannot readmit the cluster {cluster.name}: {refusal[1]}")
        await self._cluster_registry.put(cluster, self.state.build_join_registration(cluster))

    # --- handshakes ----------------------------------------------------------------------------------------------

    def _free_ip_range_offer(self) -> dict[str, str] | None:
        is_inviting = self._dependencies.mesh.invitations.valid_psks(trio.current_time())
        return {FREE_RANGES: self.state.free_ipalloc_range()} if is_inviting else None

    def _admit_peer(self, peer: AuthenticatedPeer) -> Refusal | None:
        if peer.is_inter_cluster_dial:
            return self.state.check_outbound_connection(
                cluster_from_features(peer.hello.features), cluster_id_from_features(peer.hello.features)
            )
        return self._check_peer_hello(peer.hello)

    def _check_peer_hello(self, hello: Hello) -> Refusal | None:
        remote = cluster_from_features(hello.features)
        claimed_id = cluster_id_from_features(hello.features)
        if CLUSTER in hello.features and remote is None:
            return RefusalReason.MALFORMED, "the cluster name or range is invalid"
        if INTER_CLUSTER in hello.features:
            return self.state.check_inbound_connection(remote, claimed_id)
        if JOIN_VERSION in hello.features and remote is not None:
            return self.state.check_invited_cluster(
                remote.restrict_to_families(self.state.multi_cluster_network_ranges), claimed_id
            )
        return self.state.check_local_mesh_peer(remote, claimed_id)

    async def _register_invited_cluster(self, hello: Hello) -> None:
        """Register the cluster that has redeemed an invitation, so that no other cluster can take its range."""
        remote = cluster_from_features(hello.features)
        version = hello.features.get(JOIN_VERSION)
        if remote is None or not isinstance(version, int):
            return  # the invitation admits a host of the local cluster
        async with self._cluster_registration_lock:
            refusal = self._check_peer_hello(hello)  # a concurrent request may have taken the range
            if refusal is not None:
                raise ConnectionClosed(refusal[1])
            cluster = remote.restrict_to_families(self.state.multi_cluster_network_ranges)
            # A cluster that is still joined, as to a relay that was rebuilt, has its own entry with its ID.
            keeps_own_entry = CLUSTER_ID in hello.features and self.state.registry.get(cluster) is None
            above_version = 0 if keeps_own_entry else min(version, MAX_VERSION // 2)
            try:
                await self._cluster_registry.put(
                    cluster, self.state.build_join_registration(cluster), above_version=above_version
                )
            except WeaveError as exc:
                raise ConnectionClosed(f"cannot register the cluster {remote.name}: {exc}") from exc

    # --- reconciliation ------------------------------------------------------------------------------------------

    def _dispatch_gossip(self, channel: str, changes: Sequence[ChannelChange]) -> None:
        if channel == REGISTRY_CHANNEL:
            self._cluster_registry.receive(changes)
        elif channel in SHARED_CHANNELS:
            self._importer.import_gossip(channel, changes)

    def _update_membership(self) -> None:
        """Select the joined clusters again, because the peers have changed or a cluster has joined or left."""
        state = self.state
        before = set(self.state.joined_clusters)
        state.update(
            {
                peer.name: cluster
                for peer in self._inter_cluster_mesh.core.peers()
                if (cluster := cluster_from_features(peer.features)) is not None
            }
        )
        for cluster in sorted(before.symmetric_difference(state.joined_clusters), key=str):
            log.info("cluster removed" if cluster in before else "cluster joined", extra=fields(cluster=cluster))
        own = self._dependencies.mesh.core.nicknames()
        peers = {peer: cluster for peer, cluster in state.joined_peers().items() if peer not in own}
        self._dependencies.multi_cluster_view.set_joined_cluster_peers(frozenset(peers))
        self._importer.set_joined_cluster_peers(peers)
        self._update_known_hosts(peers)
        self.on_cluster_membership_changed()
        self._reconciler.trigger()
        self._cleanup_reconciler.trigger()
        self._rendezvous_reconciler.trigger()

    def _unreachable_clusters(self) -> set[Cluster]:
        reachable = self._inter_cluster_mesh.core.reachable_peers()
        return set(self.state.joined_clusters) - {
            cluster for peer, cluster in self.state.clusters_by_peer.items() if peer in reachable
        }

    def _update_known_hosts(self, peers: Mapping[PeerName, Cluster]) -> None:
        core = self._inter_cluster_mesh.core
        nicknames = core.nicknames()
        current = {
            peer: JoinedClusterHost(cluster, nicknames[peer], identity)
            for peer, cluster in peers.items()
            if (identity := core.identity_of(peer)) is not None
        }
        hosts = known_hosts.merge_hosts(self.joined_cluster_hosts, current, self._unreachable_clusters())
        if hosts != self.joined_cluster_hosts:
            self._dependencies.background_writer.enqueue(known_hosts.HOSTS.diff(self.joined_cluster_hosts, hosts))
            self.joined_cluster_hosts = hosts

    async def _select_rendezvous_relays(self) -> None:
        """Select the rendezvous relays, and the peers to which the sleeve link may become idle."""
        linked = self._dependencies.multi_cluster_view
        relays = rendezvous_relays(self._inter_cluster_mesh.core.peers(), self.clusters_by_peer())
        on_demand = on_demand_link_peers(self._dependencies.local_peer, linked.joined_cluster_peers, relays)
        if (relays, on_demand) != (linked.rendezvous_relays, linked.on_demand_link_peers):
            linked.set_relays_and_on_demand_peers(relays, on_demand)
            self._dependencies.import_sinks.on_links_changed()

    async def _reconcile(self) -> None:
        self._update_dial_targets()
        self._update_routes()
        now = trio.current_time()
        self._warning_first_seen_at = {
            problem: self._warning_first_seen_at.get(problem, now) for problem in self._disconnection_warnings()
        }
        await self._register_local_cluster()
        await self._cluster_registry.compact()

    async def _register_local_cluster(self) -> None:
        """Register the local cluster, or the change of its name or ranges."""
        local = self.state.local_cluster
        if (entry := self.state.local_registration_to_publish()) is not None:
            await self._cluster_registry.put(local, entry, above_version=entry.generation)
        if self._last_run_local_cluster != local:
            await self._dependencies.store.commit([LOCAL_CLUSTER.put(LOCAL_CLUSTER_KEY, local)])
            self._last_run_local_cluster = local
            self.state.set_last_run_local_cluster(local)

    def _update_dial_targets(self) -> None:
        """Set the addresses that the inter-cluster mesh dials.

        The mesh dials the `--cluster-peer` addresses. It also dials each peer that announces a cluster name and to
        which this router has an outbound connection in the local cluster's mesh.
        """
        neighbours = (
            view.address
            for view in self._dependencies.mesh.core.connections()
            if view.outbound and CLUSTER in view.features
        )
        targets = frozenset((*self._configured_dial_targets, *neighbours))
        if targets != self._dial_targets:
            self._inter_cluster_mesh.connect(sorted(targets), replace=True)
            self._dial_targets = targets

    def _update_routes(self) -> None:
        """Route to the IP ranges of the joined clusters. Skip a range if another route of this host lies inside it."""
        overlaps = {
            (cluster.name, range_): [
                route for route in self._dependencies.find_overlapping_routes(range_) if route.is_inside(range_)
            ]
            for cluster in self.state.joined_clusters
            for range_ in cluster.ranges
        }
        self._dependencies.routes.set_ranges(range_ for (_, range_), routes in overlaps.items() if not routes)
        self._route_conflicts = {
            range_: codes.CLUSTER_UNROUTED.finding(cluster=name, range=range_, route=routes[0])
            for (name, range_), routes in overlaps.items()
            if routes
        }

    async def _disconnect_departed_clusters(self) -> None:
        """Close each connection to a cluster that has left, `DISCONNECT_DELAY_S` after noticing the departure."""
        now = trio.current_time()
        self._disconnect_time_by_peer = {
            view.peer: self._disconnect_time_by_peer.get(view.peer, now + DISCONNECT_DELAY_S)
            for view in self._inter_cluster_mesh.core.connections()
            if self.state.check_outbound_connection(
                cluster_from_features(view.features), cluster_id_from_features(view.features)
            )
            is not None
        }
        for peer, due in self._disconnect_time_by_peer.items():
            if now >= due:
                self._inter_cluster_mesh.disconnect(peer, RefusalReason.CLUSTER_LEFT.message)
            else:
                self._cleanup_reconciler.trigger_at(due)

    # --- status --------------------------------------------------------------------------------------------------

    def _health_snapshot(self) -> ClusterHealth:
        core = self._inter_cluster_mesh.core
        return ClusterHealth(
            self.state,
            core.nicknames(),
            core.reachable_peers(),
            self._dependencies.peers_with_link_down(),
            self._route_conflicts,
            tuple(self._cluster_peer_dial_errors()),
        )

    def _explain_unreachable(
        self, client: EndpointReport | None, destination: IPAddress, _service: str
    ) -> Iterator[Finding]:
        if client is not None:
            owners = (
                endpoint.peer
                for endpoint in self._dependencies.import_sinks.endpoint_table.find_by_address(destination)
            )
            yield from list(
                self._health_snapshot().explain_unreachable_address(destination, next(owners, None))
            ) or explain_isolated_client_subnet(
                client, destination, self.state.joined_clusters, self._dependencies.subnets_reaching_other_clusters
            )

    def _locate_endpoint(self, address: IPAddress) -> EndpointReport | None:
        nicknames = self._inter_cluster_mesh.core.nicknames()
        return next(
            (
                hide_endpoint_labels(
                    endpoint_to_report(endpoint, endpoint.peer, nicknames.get(endpoint.peer, ""), is_local=False), ()
                )
                for endpoint in self._dependencies.import_sinks.endpoint_table.find_by_address(address)
                if endpoint.peer is not None
            ),
            None,
        )

    def _resolve_dns_name(self, fqdn: str) -> Sequence[IPAddress]:
        """Resolve a name with weave DNS.

        If the name has no address, return the addresses that unreachable hosts of other clusters registered for it.
        """
        record_store = self._dependencies.import_sinks.record_store
        return (
            ()
            if record_store is None
            else record_store.addresses(fqdn) or record_store.joined.resolve_including_unreachable(fqdn)
        )

    def _disconnection_warnings(self) -> Iterator[Finding]:
        yield from (unreachable_cluster_finding(row) for row in self.reports() if row["State"] == UNREACHABLE)
        own = self._dependencies.mesh.core.reachable_peers()
        core = self._inter_cluster_mesh.core
        missing = [
            peer
            for peer, cluster in self.state.clusters_by_peer.items()
            if cluster == self.state.local_cluster and peer not in own and core.is_reachable(peer)
        ]
        if missing:
            yield codes.CLUSTER_SPLIT.finding(peer=core.nicknames().get(min(missing)))

    def _warnings(self) -> Iterator[Finding]:
        if self.state.has_left(self.state.local_cluster):
            yield codes.CLUSTER_LEFT.finding(cluster=self.state.local_cluster.name)
            return
        for cluster, (_, detail) in self.state.conflicting_clusters.items():
            yield codes.CLUSTER_IGNORED.finding(category="router", cluster=cluster.name, reason=detail)
        yield from self._route_conflicts.values()
        yield from (
            problem
            for problem, since in self._warning_first_seen_at.items()
            if trio.current_time() >= since + WARNING_DELAY_S
        )
        if (
            failed := list(self._cluster_peer_dial_errors())
        ) and not self._health_snapshot().reaches_all_joined_clusters:
            yield from failed

    def _cluster_peer_dial_errors(self) -> Iterator[Finding]:
        for target in self._inter_cluster_mesh.core.dial_targets():
            failure = target.failure
            is_configured = target.is_user_configured and target.address in self._configured_dial_targets
            if is_configured and failure is not None and failure.code != FailureCode.SELF_CONNECTION:
                yield codes.CLUSTER_PEER_FAILED.finding(
                    address=target.address, cause=failure.cause_with_detail, remedy=failure.remedy
                )

    def _rejection_counts_by_reason(self) -> Counter[str]:
        counts = Counter(
            {
                f"inter-cluster {reason}": count
                for reason, count in self._inter_cluster_mesh.core.message_rejection_counts.items()
            }
        )
        return (
            counts
            + self._importer.invalid_entry_counts
            + Counter({"bad cluster": self._cluster_registry.invalid_entry_count})
        )
