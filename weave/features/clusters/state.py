"""Decide which clusters are joined, and which connections to refuse. No I/O.

The registry is a last-writer-wins map from a cluster to True (joined) or False (left). The entry of a cluster that has
left is never deleted, so that a host that was offline cannot register the cluster again.

Invariant: the ranges of the local cluster and of the clusters in `joined` do not overlap, and lie in `--network-range`.
The handshake refuses a conflicting cluster. Two conflicting clusters can still register during a partition; a router
then joins only one of the two, preferring one with known hosts, then one that is already joined. It reports the other.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence

from weave.addresses import IPNetwork, is_within
from weave.api import clusters as api
from weave.api.clusters import ClusterReport
from weave.clusters import Cluster, free_range
from weave.controllers.lww import LwwMap
from weave.mesh.handshake.reasons import Reason, Refusal
from weave.names import PeerName


class ClusterState:
    """Holds the registry of clusters, and derives from it the clusters and peers that this router links to."""

    def __init__(self, local: Cluster, network_ranges: Sequence[IPNetwork]) -> None:
        self.local = local
        self.network_ranges = tuple(network_ranges)
        self.registry = LwwMap[Cluster, bool]()
        self.joined: tuple[Cluster, ...] = ()
        """The other clusters whose containers this host routes to, reachable or not."""
        self.conflicts: dict[Cluster, Refusal] = {}
        """The registered clusters that this host does not route to, each with the reason."""
        self.peers: Mapping[PeerName, Cluster] = {}
        """The cluster of each known peer of the inter-cluster mesh."""

    def update(self, peers: Mapping[PeerName, Cluster]) -> None:
        """Record the cluster to which each peer belongs, and recompute `joined` and `conflicts`.

        Call this method also when a cluster joins or leaves.
        """
        self.peers = peers
        self.conflicts = {}
        with_hosts = set(peers.values())
        joined = list[Cluster]()
        candidates = [] if self.has_left(self.local) else self.registered()
        for cluster in sorted(candidates, key=lambda cluster: (cluster not in with_hosts, cluster not in self.joined)):
            conflict = self._conflict(cluster, joined)
            if conflict is None:
                joined.append(cluster)
            else:
                self.conflicts[cluster] = conflict
        self.joined = tuple(sorted(joined, key=str))

    def registered(self) -> list[Cluster]:
        """Return the other clusters that have joined and not left, sorted."""
        return sorted(
            (cluster for cluster, is_joined in self.registry.current().items() if is_joined and cluster != self.local),
            key=str,
        )

    def has_left(self, cluster: Cluster) -> bool:
        """Return whether a cluster has left the network."""
        return self.registry.get(cluster) is False

    def joined_peers(self) -> dict[PeerName, Cluster]:
        """Return the known peers of the joined clusters."""
        joined = set(self.joined)
        return {peer: cluster for peer, cluster in self.peers.items() if cluster in joined}

    def departed_peers(self) -> set[PeerName]:
        """Return the known peers of the other clusters that have left."""
        return {peer for peer, cluster in self.peers.items() if cluster != self.local and self.has_left(cluster)}

    def named(self, name: str) -> Cluster | None:
        """Return the cluster with this name, if any. If several have the name, prefer one rejected for a conflict."""
        matching = (cluster for cluster in (*self.conflicts, *self.registered(), self.local) if cluster.name == name)
        return next(matching, None)

    # --- handshakes ----------------------------------------------------------------------------------------------

    def check_member(self, remote: Cluster | None) -> Refusal | None:
        """Return a refusal if a peer in the local cluster's mesh announces a different cluster; otherwise None."""
        if remote is None or remote == self.local:
            return None
        return Reason.OTHER_CLUSTER, f"{self.local}, and {remote}"

    def check_responder(self, remote: Cluster | None) -> Refusal | None:
        """Return the reason to refuse an outbound inter-cluster connection, or None.

        Conflicts between IP ranges are not checked here: the peer that accepts the connection checks them.
        """
        if remote is None:
            return Reason.NO_CLUSTER, ""
        return (Reason.CLUSTER_LEFT, remote.name) if remote != self.local and self.has_left(remote) else None

    def check_initiator(self, remote: Cluster | None) -> Refusal | None:
        """Return the reason to refuse an inbound inter-cluster connection, or None."""
        if remote is None or self.has_left(remote):
            return self.check_responder(remote)
        if remote == self.local:
            return None
        return self._conflict(remote, () if self.registry.get(remote) else self.registered())

    def check_invited(self, remote: Cluster) -> Refusal | None:
        """Return the reason to refuse a cluster that presents an invitation token, or None to accept the cluster.

        A cluster joins only once. A second request with the same name and IP range is refused, because it may come from
        a different cluster.
        """
        others = self.registered()
        if remote in others:
            return Reason.CLUSTER_CONFLICT, (
                "this cluster has joined already; add hosts with its own `weave invite`, "
                f"or run `weave cluster leave {remote.name}` on the inviting host"
            )
        return self._conflict(remote, others)

    def _conflict(self, cluster: Cluster, others: Iterable[Cluster]) -> Refusal | None:
        """Return why `cluster` conflicts with the local cluster, `others` or `--network-range`; None if it does not."""
        known = (self.local, *others)
        for range_ in cluster.ranges:
            network = next((network for network in self.network_ranges if network.version == range_.version), None)
            if network is None:
                return Reason.CLUSTER_CONFLICT, (
                    f"--network-range has no IPv{range_.version} range for {range_}; use "
                    "the same --network-range in all clusters"
                )
            owner = next((other for other in known if any(map(range_.overlaps, other.ranges))), None)
            if owner is not None or not is_within(range_, network):
                cause = f"is outside {network}" if owner is None else f"overlaps cluster {owner.name}"
                free = free_range(range_, network, [taken for other in known for taken in other.ranges])
                ranges = ",".join(str(free if network == range_ else network) for network in cluster.ranges)
                fix = "--network-range is full; enlarge it" if free is None else f"use --ipalloc-range {ranges}"
                subject = range_ if len(cluster.ranges) == 1 else f"the IPv{range_.version} range"  # fits a refusal
                return Reason.CLUSTER_CONFLICT, f"{subject} {cause}; {fix}"
        if any(other.name == cluster.name for other in known):
            return Reason.CLUSTER_CONFLICT, f"another cluster is called {cluster.name}; choose another name"
        return None

    # --- reports -------------------------------------------------------------------------------------------------

    def reports(self, reachable: Collection[PeerName]) -> list[ClusterReport]:
        """Return the status of each cluster, the local cluster first.

        If the local cluster has left the network of clusters, return only its own status.
        """
        hosts = Counter(self.peers.values())
        up = Counter(cluster for peer, cluster in self.peers.items() if peer in reachable)
        others = () if self.has_left(self.local) else self.registry.current().keys() - {self.local}
        return [
            {
                "Name": cluster.name,
                "Ranges": list(map(str, cluster.ranges)),
                "Local": cluster == self.local,
                "State": self._state(cluster, up[cluster]),
                "Hosts": hosts[cluster],
                "ReachableHosts": up[cluster],
                "Version": self.registry.next_version(cluster) - 1,
            }
            for cluster in (self.local, *sorted(others, key=str))
        ]

    def _state(self, cluster: Cluster, reachable_hosts: int) -> str:
        if self.has_left(cluster):
            return api.LEFT
        if cluster == self.local:
            return api.LOCAL
        if cluster in self.conflicts:
            return api.CONFLICT
        return api.CONNECTED if reachable_hosts else api.UNREACHABLE
