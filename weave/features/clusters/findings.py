"""Describe the joined clusters for `weave check`: their faults, and why one of their addresses does not answer. No I/O.

`weave check` queries only the hosts of the local cluster, so these findings show this host's view of the
other clusters.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import product

from weave.addresses import IPAddress, IPNetwork, ip_interface, is_within
from weave.api.check import THIS_HOST, FindingReport, finding
from weave.api.clusters import CONNECTED, LOCAL, UNREACHABLE, summarise_clusters
from weave.api.legacy_text import read_finding
from weave.api.report import EndpointReport
from weave.api.text.formatting import first_names
from weave.api.trace import BROKEN, WARNING, StepReport, step
from weave.clusters import Cluster
from weave.features.clusters.state import ClusterState
from weave.names import PeerName

SUBJECT = "clusters"
MAX_HOSTS_SHOWN = 3


def unreachable_text(name: str) -> str:
    """Return the cause and the fix for a cluster without a reachable host."""
    return (
        f"no host of the cluster {name} is reachable; check `weave status connections` in both clusters. Only if "
        f"{name} no longer exists, remove it with `weave cluster leave {name}`"
    )


def explain_subnet(
    client: EndpointReport, destination: IPAddress, joined: Iterable[Cluster], default_subnets: Collection[IPNetwork]
) -> Iterator[StepReport]:
    """Yield a failed step if `destination` is in a joined cluster, and the client is outside the default subnet."""
    subnets = [ip_interface(text).network for text in client["Addresses"]]
    for default, cluster in product(default_subnets, joined):
        if (
            default.version == destination.version
            and any(destination in range_ for range_ in cluster.ranges)
            and not any(is_within(default, subnet) for subnet in subnets)
        ):
            yield step(
                SUBJECT,
                BROKEN,
                f"{destination} is in the cluster {cluster.name}, and only the default subnet "
                f"{default} reaches other clusters",
                "attach the client to the default subnet",
            )


@dataclass(frozen=True, slots=True)
class ClusterHealth:
    """A snapshot of the joined clusters, and of the paths to their hosts."""

    state: ClusterState
    nicknames: Mapping[PeerName, str]
    reachable: Collection[PeerName]
    dead_links: Collection[PeerName]
    """The peers to which container traffic does not pass."""
    unrouted: Mapping[IPNetwork, str]
    """The ranges to which this host has no route, each with the cause and the fix."""
    failed_peers: Sequence[str] = ()
    """For each `--cluster-peer` address that this host cannot connect to, the cause and the fix."""

    @property
    def is_connected(self) -> bool:
        """Return whether this host has joined other clusters, and reaches a host of each."""
        states = {row["State"] for row in self.state.reports(self.reachable)}
        return CONNECTED in states and UNREACHABLE not in states

    def findings(self) -> Iterator[FindingReport]:
        """Yield the faults of the joined clusters, and a note that lists the working clusters."""
        rows, peers = self.state.reports(self.reachable), self.state.joined_peers()
        for row in rows:
            if row["State"] == UNREACHABLE:  # equal to the router's delayed warning, so that `weave check` shows one
                yield read_finding(BROKEN, "router", THIS_HOST, unreachable_text(row["Name"]))
            elif row["State"] == CONNECTED:
                hosts = [peer for peer, cluster in peers.items() if cluster.name == row["Name"]]
                yield from self._host_findings(row["Name"], hosts)
        if self.is_connected:  # otherwise the router reports these failures as errors
            yield from (read_finding(WARNING, SUBJECT, THIS_HOST, text) for text in self.failed_peers)
        if len(working := [row for row in rows if row["State"] in (LOCAL, CONNECTED)]) > 1:
            yield finding(
                "note",
                SUBJECT,
                "",
                summarise_clusters(working),
                "to check another cluster, run `weave check` on one of its hosts",
            )

    def explain(self, destination: IPAddress, owner: PeerName | None) -> Iterator[StepReport]:
        """Yield why an address of another cluster does not answer. `owner` is the host that announces the address."""
        state = self.state
        cluster, range_ = next(
            (
                (each, range_)
                for each in (state.local, *state.joined, *state.conflicts)
                for range_ in each.ranges
                if destination in range_
            ),
            (None, None),
        )
        if cluster is None or range_ is None:
            if any(destination in network for network in state.network_ranges):
                yield step(
                    SUBJECT,
                    BROKEN,
                    f"{destination} is in --network-range, but in no joined cluster",
                    "to list the clusters, run",
                    "weave cluster ls",
                )
        elif cluster in state.conflicts:
            yield step(SUBJECT, BROKEN, f"this host ignores the cluster {cluster.name}: {state.conflicts[cluster][1]}")
        elif range_ in self.unrouted:
            yield step(SUBJECT, BROKEN, self.unrouted[range_])
        elif cluster == state.local:
            return
        elif not any(peer in self.reachable for peer, each in state.peers.items() if each == cluster):
            yield step(SUBJECT, BROKEN, unreachable_text(cluster.name))
        elif owner is None:
            yield step(
                SUBJECT,
                BROKEN,
                f"no container or host of the cluster {cluster.name} has {destination}",
                "check in that cluster that the container is running",
            )
        else:
            for item in self._host_findings(cluster.name, [owner]):
                yield step(SUBJECT, BROKEN, item["Cause"], item["Remedy"])

    def _host_findings(self, cluster: str, hosts: Sequence[PeerName]) -> Iterator[FindingReport]:
        if down := [peer for peer in hosts if peer not in self.reachable]:
            yield finding(
                WARNING,
                SUBJECT,
                THIS_HOST,
                f"cannot reach {self._list(down)} in the cluster {cluster}",
                "for the cause, run `weave check` on a host of that cluster",
            )
        if dead := [peer for peer in hosts if peer in self.reachable and peer in self.dead_links]:
            yield finding(
                BROKEN,
                SUBJECT,
                THIS_HOST,
                f"there is no data path to {self._list(dead)} in the cluster {cluster}",
                "allow UDP on the router's port between the sites, or to a relay; `weave "
                "status links` shows the reason",
            )

    def _list(self, peers: Sequence[PeerName]) -> str:
        return first_names(sorted(self.nicknames.get(peer) or peer for peer in peers), MAX_HOSTS_SHOWN)
