"""Decide which clusters are joined, and which connections to refuse. No I/O.

The registry is a last-writer-wins map from a name and ranges to a `ClusterRegistration`. Entries with the same ID
describe one cluster, before and after a change of its name or ranges. Its hosts count as one cluster while they restart
with the new options. The entries of a cluster that has left are never deleted, so that a host that was offline cannot
register the cluster again.

Invariant: the ranges of the local cluster and of the clusters in `joined` do not overlap, and lie in `--network-range`.
The handshake refuses a conflicting cluster. Two conflicting clusters can still register during a partition; a router
then joins only one of the two, preferring one with known hosts, then one that is already joined. It reports the other.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from weave.api import clusters as api
from weave.api.clusters import ClusterReport
from weave.config.options import DEFAULT_RANGE
from weave.controllers.lww import LwwMap
from weave.features.clusters.gossip import ClusterRegistration, derive_cluster_id
from weave.mesh.handshake.reasons import Refusal, RefusalReason
from weave.model.addresses import IPNetwork, ip_network, is_subnet_of
from weave.model.clusters import Cluster, choose_free_cluster_range, find_free_range
from weave.model.names import PeerName


class ClusterState:
    """Holds the registry of clusters, and derives from it the clusters and peers that this router links to."""

    def __init__(
        self,
        local: Cluster,
        network_ranges: Sequence[IPNetwork],
        registry: LwwMap[Cluster, ClusterRegistration] | None = None,
    ) -> None:
        self.local_cluster = local
        self.multi_cluster_network_ranges = tuple(network_ranges)
        self.registry = LwwMap[Cluster, ClusterRegistration]() if registry is None else registry
        self.joined_clusters: tuple[Cluster, ...] = ()
        """The other clusters whose containers this host routes to, reachable or not."""
        self.conflicting_clusters: dict[Cluster, Refusal] = {}
        """The registered clusters that this host does not route to, each with the reason."""
        self.clusters_by_peer: Mapping[PeerName, Cluster] = {}
        """The cluster of each known peer of the inter-cluster mesh."""
        self.local_cluster_id = derive_cluster_id(local)
        self.local_cluster_before_change: Cluster | None = None
        """The former name and ranges of the local cluster, until the change has been registered."""
        self._last_run_local_cluster: Cluster | None = None
        self._revisions_by_cluster_id: dict[str, list[Cluster]] = {}
        """The registered names and ranges of each cluster ID, the newest first."""

    def set_last_run_local_cluster(self, former: Cluster | None) -> None:
        """Set the name and ranges with which this router last ran; None if they are unknown."""
        self._last_run_local_cluster = former

    def update(self, peers: Mapping[PeerName, Cluster]) -> None:
        """Record the cluster to which each peer belongs, and recompute `joined_clusters` and `conflicting_clusters`.

        Call this method also when a cluster joins or leaves.
        """
        self._rebuild_revision_index()
        current = {cluster: self._latest_revision(cluster) for cluster in set(peers.values())}
        self.clusters_by_peer = {
            peer: current[cluster] or self._peer_cluster_during_migration(peer, cluster)
            for peer, cluster in peers.items()
        }
        self.conflicting_clusters = {}
        with_hosts = set(self.clusters_by_peer.values())
        joined: list[Cluster] = []
        candidates = [] if self.has_left(self.local_cluster) else self.registered_clusters()
        for cluster in sorted(
            candidates, key=lambda other: (other not in with_hosts, other not in self.joined_clusters)
        ):
            conflict = self._find_conflict(cluster, joined)
            if conflict is None:
                joined.append(cluster)
            else:
                self.conflicting_clusters[cluster] = conflict
        self.joined_clusters = tuple(sorted(joined, key=str))

    def _rebuild_revision_index(self) -> None:
        entries = self.registry.live_values()
        self._revisions_by_cluster_id = {}
        for cluster in sorted(entries, key=lambda cluster: (-entries[cluster].generation, str(cluster))):
            self._revisions_by_cluster_id.setdefault(self._registered_id(cluster), []).append(cluster)
        self.local_cluster_before_change = self._find_local_cluster_before_change(entries)
        self.local_cluster_id = self._registered_id(self.local_cluster_before_change or self.local_cluster)

    def _find_local_cluster_before_change(self, entries: Mapping[Cluster, ClusterRegistration]) -> Cluster | None:
        """Return the joined cluster that the local options change. Earlier releases did not store that cluster."""
        if self._last_run_local_cluster is not None:
            candidates = (
                [self._last_run_local_cluster]
                if self._last_run_local_cluster in entries and self._last_run_local_cluster != self.local_cluster
                else []
            )
        else:
            candidates = (
                [] if self.local_cluster in entries else [old for old in entries if old.name == self.local_cluster.name]
            )
        for former in sorted(candidates, key=str):
            versions = self._revisions_by_cluster_id[self._registered_id(former)]
            if (
                self.local_cluster.has_compatible_ranges(former)
                and versions[0] != self.local_cluster
                and self._has_no_departed_revision(versions)
            ):
                return former
        return None

    def _has_no_departed_revision(self, versions: Iterable[Cluster]) -> bool:
        return all(entry is None or entry.is_current_member for entry in map(self.registry.get, versions))

    def _registered_id(self, cluster: Cluster) -> str:
        entry = self.registry.get(cluster)
        return entry.id if entry is not None and entry.id else derive_cluster_id(cluster)

    def id_of(self, cluster: Cluster, claimed_id: str = "") -> str:
        """Return a cluster's ID. `claimed_id`, from a hello, identifies a change that is not in the registry yet."""
        if cluster == self.local_cluster:
            return self.local_cluster_id
        versions = (
            [self.local_cluster]
            if claimed_id == self.local_cluster_id
            else self._revisions_by_cluster_id.get(claimed_id, [])
        )
        if self.registry.get(cluster) is None and any(map(cluster.has_compatible_ranges, versions)):
            return claimed_id
        return self._registered_id(cluster)

    def registered_revisions(self, cluster: Cluster) -> list[Cluster]:
        """Return all registered names and ranges of a cluster, the newest first."""
        return self._revisions_by_cluster_id.get(self.id_of(cluster), [])

    def _latest_revision(self, cluster: Cluster) -> Cluster | None:
        """Return the newest name and ranges of a cluster that fit `--network-range`; None if it is not registered."""
        if self.id_of(cluster) == self.local_cluster_id:
            return self.local_cluster
        versions = self.registered_revisions(cluster)
        fitting = [
            version
            for version in versions
            if version == version.restrict_to_families(self.multi_cluster_network_ranges)
        ]
        return next(iter(fitting or versions), None)

    def _peer_cluster_during_migration(self, peer: PeerName, cluster: Cluster) -> Cluster:
        """Keep a peer in its cluster while the registry entry of the cluster's change is in transit."""
        before = self.clusters_by_peer.get(peer)
        return (
            (self._latest_revision(before) or cluster)
            if before is not None and cluster.has_compatible_ranges(before)
            else cluster
        )

    def _known_remote_clusters(self) -> list[Cluster]:
        """Return the current name and ranges of each other cluster, joined or left, sorted."""
        current = (self._latest_revision(versions[0]) for versions in self._revisions_by_cluster_id.values())
        return sorted(
            (cluster for cluster in current if cluster is not None and cluster != self.local_cluster), key=str
        )

    def registered_clusters(self) -> list[Cluster]:
        """Return the other clusters that have joined and not left, sorted."""
        return [cluster for cluster in self._known_remote_clusters() if not self.has_left(cluster)]

    def has_left(self, cluster: Cluster, claimed_id: str = "") -> bool:
        """Return whether a cluster has left the network."""
        versions = self._revisions_by_cluster_id.get(self.id_of(cluster, claimed_id), ())
        return not self._has_no_departed_revision(versions)

    def local_registration_to_publish(self) -> ClusterRegistration | None:
        """Return the registry entry that the local cluster needs; None if the registry is up to date."""
        if self.local_cluster_before_change is None:
            return (
                ClusterRegistration(is_current_member=True) if self.registry.get(self.local_cluster) is None else None
            )
        newest = self.registry.get(self.registered_revisions(self.local_cluster_before_change)[0])
        assert newest is not None, "`registered_revisions` lists only registered clusters"
        return ClusterRegistration(is_current_member=True, id=self.local_cluster_id, generation=newest.generation + 1)

    def build_join_registration(self, cluster: Cluster) -> ClusterRegistration:
        """Return the registry entry of a cluster that joins. It gets a new ID if its name and ranges were in use."""
        entry = self.registry.get(cluster)
        if entry is None or cluster in self.registered_clusters():
            return entry or ClusterRegistration(is_current_member=True)
        return ClusterRegistration(
            is_current_member=True, id=derive_cluster_id(cluster, self.registry.next_version(cluster))
        )

    def joined_peers(self) -> dict[PeerName, Cluster]:
        """Return the known peers of the joined clusters."""
        joined = set(self.joined_clusters)
        return {peer: cluster for peer, cluster in self.clusters_by_peer.items() if cluster in joined}

    def peers_of_departed_clusters(self) -> set[PeerName]:
        """Return the known peers of the other clusters that have left."""
        return {
            peer
            for peer, cluster in self.clusters_by_peer.items()
            if cluster != self.local_cluster and self.has_left(cluster)
        }

    def find_by_name(self, name: str) -> Cluster | None:
        """Return the cluster with this name, if any. If several have the name, prefer one rejected for a conflict."""
        clusters = (*self.conflicting_clusters, *self.registered_clusters(), self.local_cluster)
        return next((cluster for cluster in clusters if cluster.name == name), None)

    # --- handshakes ----------------------------------------------------------------------------------------------

    def check_local_mesh_peer(self, remote: Cluster | None, claimed_id: str = "") -> Refusal | None:
        """Return a refusal if a peer in the local cluster's mesh announces a different cluster; otherwise None."""
        if remote is None or self._is_local_cluster(remote, claimed_id):
            return None
        return RefusalReason.OTHER_CLUSTER, f"{self.local_cluster}, and {remote}"

    def check_outbound_connection(self, remote: Cluster | None, claimed_id: str = "") -> Refusal | None:
        """Return the reason to refuse an outbound inter-cluster connection, or None.

        Conflicts between IP ranges are not checked here: the peer that accepts the connection checks them.
        """
        if remote is None:
            return RefusalReason.NO_CLUSTER, ""
        if self._is_local_cluster(remote, claimed_id) or not self.has_left(remote, claimed_id):
            return None
        return RefusalReason.CLUSTER_LEFT, remote.name

    def check_inbound_connection(self, remote: Cluster | None, claimed_id: str = "") -> Refusal | None:
        """Return the reason to refuse an inbound inter-cluster connection, or None."""
        if remote is None or self.has_left(remote, claimed_id) or self._is_local_cluster(remote, claimed_id):
            return self.check_outbound_connection(remote, claimed_id)
        remote_id = self.id_of(remote, claimed_id)
        others = (
            []
            if self.registry.get(remote)
            else [other for other in self.registered_clusters() if self.id_of(other) != remote_id]
        )
        has_changed = any(version != remote for version in self._revisions_by_cluster_id.get(remote_id, ()))
        # A cluster may have added an address family that this host's --network-range does not have yet.
        return self._find_conflict(
            remote.restrict_to_families(self.multi_cluster_network_ranges) if has_changed else remote, others
        )

    def _is_local_cluster(self, remote: Cluster, claimed_id: str) -> bool:
        return self.id_of(remote, claimed_id) == self.local_cluster_id

    def check_invited_cluster(self, remote: Cluster, claimed_id: str = "") -> Refusal | None:
        """Return the reason to refuse a cluster that presents an invitation token, or None to accept the cluster.

        A cluster joins only once. A second request with the same name and IP range is refused, because it may come from
        a different cluster. A request with the cluster's ID is accepted: the cluster needs the password again.
        """
        others = self.registered_clusters()
        if remote in others and claimed_id == self.id_of(remote):
            return None
        if remote in others:
            return RefusalReason.CLUSTER_CONFLICT, (
                "this cluster has joined already; add hosts with its own `weave invite`, "
                f"or run `weave cluster leave {remote.name}` on the inviting host"
            )
        if any(other.name == remote.name for other in others):  # perhaps the former entry of a reinstalled site
            return RefusalReason.CLUSTER_CONFLICT, (
                "the cluster exists; add a host with `weave join`, use another name or, to replace it, "
                f"run `weave cluster leave {remote.name}` on the relay"
            )
        return self._find_conflict(remote, others)

    def free_ipalloc_range(self) -> str:
        """Return the `--ipalloc-range` for a new site; empty if `--network-range` is full."""
        taken = [range_ for cluster in (self.local_cluster, *self.registered_clusters()) for range_ in cluster.ranges]
        ranges = [
            choose_free_cluster_range(network, taken, ip_network(DEFAULT_RANGE))
            for network in self.multi_cluster_network_ranges
        ]
        return "" if None in ranges else ",".join(map(str, ranges))

    def _find_conflict(self, cluster: Cluster, others: Iterable[Cluster]) -> Refusal | None:
        """Return why `cluster` conflicts with the local cluster, `others` or `--network-range`; None if it does not."""
        known = (self.local_cluster, *others)
        for range_ in cluster.ranges:
            network = next(
                (whole for whole in self.multi_cluster_network_ranges if whole.version == range_.version), None
            )
            if network is None:
                return RefusalReason.CLUSTER_CONFLICT, (
                    f"--network-range has no IPv{range_.version} range for {range_}; use "
                    "the same --network-range in all clusters"
                )
            owner = next((other for other in known if any(map(range_.overlaps, other.ranges))), None)
            if owner is not None or not is_subnet_of(range_, network):
                cause = f"is outside {network}" if owner is None else f"overlaps cluster {owner.name}"
                free = find_free_range(range_, network, [taken for other in known for taken in other.ranges])
                ranges = ",".join(str(free if own == range_ else own) for own in cluster.ranges)
                fix = "--network-range is full; enlarge it" if free is None else f"use --ipalloc-range {ranges}"
                subject = range_ if len(cluster.ranges) == 1 else f"the IPv{range_.version} range"  # fits a refusal
                return RefusalReason.CLUSTER_CONFLICT, f"{subject} {cause}; {fix}"
        if any(other.name == cluster.name for other in known):
            return RefusalReason.CLUSTER_CONFLICT, f"another cluster is called {cluster.name}; choose another name"
        return None

    # --- changes of the local cluster ----------------------------------------------------------------------------

    def reason_to_refuse_config_change(
        self, changed: Cluster | None, network_ranges: Sequence[IPNetwork]
    ) -> str | None:
        """Return why new options would disconnect a joined cluster, or None. `changed` is None without a name."""
        if not self.joined_clusters:
            return None
        if changed is None or not changed.has_compatible_ranges(self.local_cluster):
            return "this cluster is joined to other clusters; run `weave cluster leave` first"
        if changed.name != self.local_cluster.name and self.find_by_name(changed.name) is not None:
            return f"another cluster is called {changed.name}; choose another name"
        restarted = ClusterState(changed, network_ranges, self.registry)
        restarted.set_last_run_local_cluster(self.local_cluster)
        restarted.update({})
        for cluster in self.joined_clusters:
            version = restarted._latest_revision(cluster) or cluster
            if restarted._find_conflict(version, ()) is not None:
                return (
                    f"this change would disconnect the cluster {version.name}; the network range must contain "
                    f"{','.join(map(str, version.ranges))}, and the ranges of the clusters must not overlap"
                )
        return None

    # --- reports -------------------------------------------------------------------------------------------------

    def reports(
        self, reachable: Collection[PeerName], peers_with_link_down: Collection[PeerName] = ()
    ) -> list[ClusterReport]:
        """Return the status of each cluster, the local cluster first.

        If the local cluster has left the network of clusters, return only its own status.
        """
        hosts = Counter(self.clusters_by_peer.values())
        up = Counter(cluster for peer, cluster in self.clusters_by_peer.items() if peer in reachable)
        dead = Counter(
            cluster
            for peer, cluster in self.joined_peers().items()
            if peer in reachable and peer in peers_with_link_down
        )
        others = [] if self.has_left(self.local_cluster) else self._known_remote_clusters()
        return [
            {
                "Name": cluster.name,
                "Ranges": list(map(str, cluster.ranges)),
                "Local": cluster == self.local_cluster,
                "State": self._cluster_status_text(cluster, up[cluster]),
                "Hosts": hosts[cluster],
                "ReachableHosts": up[cluster],
                "Version": self.registry.next_version(cluster) - 1,
                "ID": self.id_of(cluster),
                "HostsWithoutDataPath": dead[cluster],
            }
            for cluster in (self.local_cluster, *others)
        ]

    def _cluster_status_text(self, cluster: Cluster, reachable_hosts: int) -> str:
        if self.has_left(cluster):
            return api.LEFT
        if cluster == self.local_cluster:
            return api.LOCAL
        if cluster in self.conflicting_clusters:
            return api.CONFLICT
        return api.CONNECTED if reachable_hosts else api.UNREACHABLE
