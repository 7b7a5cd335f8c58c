"""Select the rendezvous relays: the hosts through which idle sleeve links between clusters are woken. No I/O.

Every host keeps its sleeve link to a rendezvous relay active, so the relay can reach that host also behind NAT. The
selection depends only on the topology of the inter-cluster mesh, so all hosts select the same relays. While two hosts
disagree, the link between them stays active (`weave.net.sleeve.idle`).
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from weave.controllers.links.wan import select_rendezvous_relays
from weave.mesh.views import PeerView
from weave.model.clusters import Cluster
from weave.model.names import PeerName


def rendezvous_relays(peers: Iterable[PeerView], members: Mapping[PeerName, Cluster]) -> frozenset[PeerName]:
    """Return the reachable hosts that have accepted the most connections from other clusters.

    These are usually the `--cluster-peer` hosts. `members` maps the hosts of all joined clusters to their cluster.
    """
    return select_rendezvous_relays(
        peer.name
        for peer in peers
        if peer.reachable and peer.name in members
        for link in peer.links
        if link.established and not link.outbound and members.get(link.peer) not in (None, members[peer.name])
    )


def on_demand_link_peers(
    local_peer: PeerName, joined: frozenset[PeerName], relays: frozenset[PeerName]
) -> frozenset[PeerName]:
    """Return the hosts of other clusters (`joined`) to which the link may become idle: neither end is a relay."""
    return frozenset() if local_peer in relays else joined - relays


def sole_relay_clusters(peers: Iterable[PeerView], members: Mapping[PeerName, Cluster]) -> frozenset[Cluster]:
    """Return each cluster whose removal would disconnect other clusters from each other.

    These are the cut vertices of the graph of clusters and their established connections.
    """
    reachable = {peer.name: peer for peer in peers if peer.reachable and peer.name in members}
    neighbours: defaultdict[Cluster, set[Cluster]] = defaultdict(set)
    for name, peer in reachable.items():
        for link in peer.links:
            if link.established and link.peer in reachable and members[link.peer] != members[name]:
                neighbours[members[name]].add(members[link.peer])
                neighbours[members[link.peer]].add(members[name])
    return frozenset(cluster for cluster in neighbours if _is_cut_vertex(cluster, neighbours))


def _is_cut_vertex(cluster: Cluster, neighbours: Mapping[Cluster, set[Cluster]]) -> bool:
    pending = [min(neighbours[cluster], key=str)]
    visited = {cluster, *pending}
    while pending and not neighbours[cluster] <= visited:
        unvisited = neighbours[pending.pop()] - visited
        visited |= unvisited
        pending.extend(unvisited)
    return not neighbours[cluster] <= visited
