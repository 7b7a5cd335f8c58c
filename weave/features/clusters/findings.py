"""Describe the joined clusters for `weave check`: their faults, and why one of their addresses does not answer. No I/O.

`weave check` queries only the hosts of the local cluster, so these findings show this host's view of the
other clusters.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import product

from weave.api import codes
from weave.api.clusters import CONNECTED, LOCAL, UNREACHABLE, ClusterReport, summarise_clusters
from weave.api.diagnosis.findings import THIS_HOST, Finding, Qualifier
from weave.api.report import EndpointReport
from weave.api.text.formatting import abbreviate_list
from weave.features.clusters.state import ClusterState
from weave.model.addresses import IPAddress, IPNetwork, ip_interface, is_subnet_of
from weave.model.clusters import Cluster
from weave.model.names import PeerName

MAX_HOSTS_SHOWN = 3


def explain_isolated_client_subnet(
    client: EndpointReport, destination: IPAddress, joined: Iterable[Cluster], default_subnets: Collection[IPNetwork]
) -> Iterator[Finding]:
    """Yield a failed step if `destination` is in a joined cluster, and the client is outside the default subnet."""
    subnets = [ip_interface(text).network for text in client["Addresses"]]
    for default, cluster in product(default_subnets, joined):
        if (
            default.version == destination.version
            and any(destination in range_ for range_ in cluster.ranges)
            and not any(is_subnet_of(default, subnet) for subnet in subnets)
        ):
            yield codes.CLUSTER_SUBNET_ISOLATED.finding(destination=destination, cluster=cluster.name, default=default)


def unreachable_cluster_finding(cluster: ClusterReport) -> Finding:
    """Return the finding for an unreachable cluster. A relay has no containers, so its loss is only a warning."""
    return codes.CLUSTER_UNREACHABLE.finding(cluster=cluster["Name"]).qualified_if(
        not cluster["Ranges"], Qualifier.UNUSED
    )


@dataclass(frozen=True, slots=True)
class ClusterHealth:
    """A snapshot of the joined clusters, and of the paths to their hosts."""

    state: ClusterState
    nicknames: Mapping[PeerName, str]
    reachable_peers: Collection[PeerName]
    peers_with_link_down: Collection[PeerName]
    """The peers to which container traffic does not pass."""
    route_conflicts: Mapping[IPNetwork, Finding]
    """The ranges to which this host has no route, each with the cause and the fix."""
    cluster_peer_dial_errors: Sequence[Finding] = ()
    """For each `--cluster-peer` address that this host cannot connect to, the cause and the fix."""

    @property
    def reaches_all_joined_clusters(self) -> bool:
        """Return whether this host has joined other clusters, and reaches a host of each that is not only a relay."""
        rows = self.state.reports(self.reachable_peers)
        is_cut_off = any(row["State"] == UNREACHABLE and row["Ranges"] for row in rows)
        return any(row["State"] == CONNECTED for row in rows) and not is_cut_off

    def findings(self) -> Iterator[Finding]:
        """Yield the faults of the joined clusters, and a note that lists the working clusters."""
        rows = self.state.reports(self.reachable_peers, self.peers_with_link_down)
        peers = self.state.joined_peers()
        for row in rows:
            if row["State"] == UNREACHABLE:  # equal to the router's delayed warning, so that `weave check` shows one
                yield replace(unreachable_cluster_finding(row), host=THIS_HOST)
            elif row["State"] == CONNECTED:
                hosts = [peer for peer, cluster in peers.items() if cluster.name == row["Name"]]
                yield from self._host_findings(row["Name"], hosts)
        if self.reaches_all_joined_clusters:  # otherwise the router reports these failures as errors
            yield from (
                replace(failure, host=THIS_HOST).qualified(Qualifier.DEGRADED)
                for failure in self.cluster_peer_dial_errors
            )
        working = [row for row in rows if row["State"] in (LOCAL, CONNECTED) and not row.get("HostsWithoutDataPath")]
        if len(working) > 1:
            yield codes.CLUSTERS_JOINED.finding(message=summarise_clusters(working))

    def explain_unreachable_address(self, destination: IPAddress, owner: PeerName | None) -> Iterator[Finding]:
        """Yield why an address of another cluster does not answer. `owner` is the host that announces the address."""
        state = self.state
        cluster, range_ = next(
            (
                (cluster, range_)
                for cluster in (state.local_cluster, *state.joined_clusters, *state.conflicting_clusters)
                for range_ in cluster.ranges
                if destination in range_
            ),
            (None, None),
        )
        if cluster is None or range_ is None:
            if any(destination in network for network in state.multi_cluster_network_ranges):
                yield codes.ADDRESS_IN_NO_CLUSTER.finding(destination=destination)
        elif cluster in state.conflicting_clusters:
            yield codes.CLUSTER_IGNORED.finding(cluster=cluster.name, reason=state.conflicting_clusters[cluster][1])
        elif range_ in self.route_conflicts:
            yield replace(self.route_conflicts[range_], category="clusters")
        elif cluster == state.local_cluster:
            return
        elif not any(
            peer in self.reachable_peers for peer, member_of in state.clusters_by_peer.items() if member_of == cluster
        ):
            yield codes.CLUSTER_UNREACHABLE.finding(category="clusters", cluster=cluster.name)
        elif owner is None:
            yield codes.CLUSTER_ADDRESS_UNKNOWN.finding(cluster=cluster.name, destination=destination)
        else:
            for host_finding in self._host_findings(cluster.name, [owner]):
                yield host_finding.qualified(Qualifier.BLOCKS_PATH)

    def _host_findings(self, cluster: str, hosts: Sequence[PeerName]) -> Iterator[Finding]:
        if down := [peer for peer in hosts if peer not in self.reachable_peers]:
            yield codes.CLUSTER_HOSTS_UNREACHABLE.finding(THIS_HOST, down=self._format_hosts(down), cluster=cluster)
        if dead := [peer for peer in hosts if peer in self.reachable_peers and peer in self.peers_with_link_down]:
            yield codes.CLUSTER_LINK_DOWN.finding(THIS_HOST, dead=self._format_hosts(dead), cluster=cluster)

    def _format_hosts(self, peers: Sequence[PeerName]) -> str:
        return abbreviate_list(sorted(self.nicknames.get(peer) or peer for peer in peers), MAX_HOSTS_SHOWN)
