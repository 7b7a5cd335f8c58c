"""Resolve selectors with the label `io.cilium.k8s.policy.cluster` to local pods and to IPs of other clusters. No I/O.

Routers announce the labels of containers, but not namespace labels, service accounts or the labels of Kubernetes pods.
For another cluster's endpoints, a condition on unannounced data fails closed: it is false in an allow rule, and true in
a deny rule. A deny rule also matches every address of other clusters for which no endpoint is known yet.
"""

from weave.addresses import IPAddress
from weave.labels import namespaced, pod_of
from weave.npc.policy.cilium_peers import ALL_PEERS, NAMESPACE_NAME
from weave.npc.policy.model import (
    CLUSTER_LABEL,
    SERVICE_ACCOUNT_LABEL,
    Cluster,
    ClusterIdentity,
    ClusterPeer,
    JoinedEndpoint,
    Operator,
    Peer,
)
from weave.npc.policy.selectors import EVERYTHING, fulfils, selects


def local_peers(peer: ClusterPeer, identity: ClusterIdentity) -> tuple[Peer, ...]:
    """Return the peers for the local pods that a `ClusterPeer` selects.

    Without `--cluster-name`, a condition on the cluster name fails closed: it matches nothing in an allow rule, and
    everything in a deny rule.
    """
    if not identity.name:
        return ALL_PEERS if peer.is_denied and peer.clusters.requirements else ()
    return (peer.pods,) if _selects_cluster(peer, identity.name) else ()


def may_select_others(peer: ClusterPeer, identity: ClusterIdentity) -> bool:
    """Return whether a peer can match an address of another cluster."""
    return bool(identity.name) and not any(
        one.operator is Operator.DOES_NOT_EXIST or (one.operator is Operator.IN and one.values == {identity.name})
        for one in peer.clusters.requirements)


def listed_addresses(peer: ClusterPeer, cluster: Cluster) -> frozenset[IPAddress]:
    """Return the IPs of other clusters that a rule's peer matches.

    For the peer of a deny rule, return instead the IPs that the peer is known not to match.
    """
    matched: set[IPAddress] = set()
    others: set[IPAddress] = set()
    for endpoint in cluster.joined_endpoints:
        (matched if _matches(peer, endpoint) else others).update(endpoint.addresses)
    return frozenset(others - matched if peer.is_denied else matched - others)


def why_unresolved(peer: ClusterPeer, cluster: Cluster) -> str:
    """Return why a peer's selector cannot be evaluated; empty if it can."""
    if not cluster.identity.name:
        return "the router has no --cluster-name" if peer.clusters.requirements else ""
    if not may_select_others(peer, cluster.identity):
        return ""
    if any(one.key != NAMESPACE_NAME for one in (peer.pods.namespaces or EVERYTHING).requirements):
        return "the namespace labels of other clusters are unknown (select the namespace by name)"
    if any(one.key == SERVICE_ACCOUNT_LABEL for one in peer.pods.pods.requirements):
        return "the service accounts of other clusters are unknown (select the namespace by name)"
    selected = [endpoint for endpoint in cluster.joined_endpoints if _selects_cluster(peer, endpoint.cluster)]
    if peer.pods.pods.requirements and any(pod_of(endpoint.labels) for endpoint in selected):
        return "the labels of Kubernetes pods in other clusters are unknown (select only their namespace)"
    return "" if selected or local_peers(peer, cluster.identity) else "no selected cluster has a known endpoint"


def _selects_cluster(peer: ClusterPeer, name: str) -> bool:
    return selects(peer.clusters, {CLUSTER_LABEL: name})


def _matches(peer: ClusterPeer, endpoint: JoinedEndpoint) -> bool:
    if endpoint.is_host or not _selects_cluster(peer, endpoint.cluster):
        return False
    assert peer.pods.namespaces is not None, "the parser sets the policy's namespace"
    namespace, has_labels = {NAMESPACE_NAME: namespaced(endpoint.labels, "")[0]}, pod_of(endpoint.labels) is None
    return all(fulfils(one, namespace) if one.key == NAMESPACE_NAME else peer.is_denied
               for one in peer.pods.namespaces.requirements) and all(
        fulfils(one, endpoint.labels) if has_labels and one.key != SERVICE_ACCOUNT_LABEL else peer.is_denied
        for one in peer.pods.pods.requirements)
