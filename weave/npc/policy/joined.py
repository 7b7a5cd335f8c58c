"""Resolve multi-cluster selectors to local pods and to IPs of other clusters. No I/O.

A multi-cluster selector is a selector that has a condition on the label `io.cilium.k8s.policy.cluster`.

Routers announce the labels of containers, of Kubernetes pods and of the pods' namespaces, but no service accounts.
For another cluster's endpoints, a condition on an unknown label fails closed: it is false in an allow rule, and true in
a deny rule. A deny rule also matches every address of other clusters for which no endpoint is known yet.
"""

from collections.abc import Iterator
from dataclasses import replace

from weave.model.addresses import IPAddress
from weave.model.containers.labels import LABELS_UNKNOWN, MAX_LABELS, Labels, PodLabels, namespaces_of, pod_key_of
from weave.npc.policy.evaluation.namespaces import matches_namespace_labels
from weave.npc.policy.model import (
    CLUSTER_LABEL,
    LOCAL_LABEL_PREFIX,
    NETWORK_LABEL_PREFIX,
    SERVICE_ACCOUNT_LABEL,
    ClusterIdentity,
    ClusterSnapshot,
    MultiClusterPeer,
    Operator,
    Peer,
    RemoteClusterEndpoint,
    Requirement,
    Selector,
)
from weave.npc.policy.parsing.cilium_peers import ALL_PEERS, NAMESPACE_NAME
from weave.npc.policy.selectors import matches_requirement, selector_matches


def to_local_cluster_peers(peer: MultiClusterPeer, identity: ClusterIdentity) -> tuple[Peer, ...]:
    """Convert a `MultiClusterPeer` to ordinary policy peers that match the pods it selects in the local cluster.

    Without `--cluster-name`, a condition on the cluster name fails closed: it matches nothing in an allow rule, and
    everything in a deny rule.
    """
    if not identity.name:
        return ALL_PEERS if peer.is_in_deny_rule and peer.cluster_selector.requirements else ()
    return (peer.pod_peer,) if _selects_cluster(peer, identity.name) else ()


def may_select_other_clusters(peer: MultiClusterPeer, identity: ClusterIdentity) -> bool:
    """Return whether a rule's multi-cluster selector can match an IP address of another cluster."""
    return bool(identity.name) and not any(
        requirement.operator is Operator.DOES_NOT_EXIST
        or (requirement.operator is Operator.IN and requirement.values == {identity.name})
        for requirement in peer.cluster_selector.requirements
    )


def joined_cluster_addresses(peer: MultiClusterPeer, cluster: ClusterSnapshot) -> frozenset[IPAddress]:
    """Return the IPs of other clusters that an allow rule matches, or that are exempt from a deny rule.

    A deny rule matches every IP of other clusters except the returned IPs, so it also denies unknown endpoints.
    """
    matched: set[IPAddress] = set()
    others: set[IPAddress] = set()
    for endpoint in cluster.joined_cluster_endpoints:
        (matched if _matches_joined_endpoint(peer, endpoint) else others).update(endpoint.addresses)
    return frozenset(others - matched if peer.is_in_deny_rule else matched - others)


def unresolved_cluster_selector_reason(peer: MultiClusterPeer, cluster: ClusterSnapshot) -> str:
    """Return why a rule's multi-cluster selector cannot be evaluated, such as unknown labels; empty if it can."""
    if not cluster.cluster_identity.name:
        return "the router has no --cluster-name" if peer.cluster_selector.requirements else ""
    if not may_select_other_clusters(peer, cluster.cluster_identity):
        return ""
    if any(requirement.key == SERVICE_ACCOUNT_LABEL for requirement in peer.pod_peer.pod_selector.requirements):
        return "the service accounts of other clusters are unknown (select pods by their labels)"
    selected = [endpoint for endpoint in cluster.joined_cluster_endpoints if _selects_cluster(peer, endpoint.cluster)]
    undecided = next((endpoint for endpoint in selected if _match_remote_endpoint_labels(peer, endpoint) is None), None)
    if undecided is not None:
        return _unknown_labels_reason(undecided)
    return (
        ""
        if selected or to_local_cluster_peers(peer, cluster.cluster_identity)
        else "no selected cluster has a known endpoint"
    )


def _unknown_labels_reason(endpoint: RemoteClusterEndpoint) -> str:
    if LABELS_UNKNOWN in endpoint.labels:
        return f"a router of the cluster {endpoint.cluster} has lost the labels of a container (see its `weave status`)"
    pod = pod_key_of(endpoint.labels)
    if pod is None:
        return (
            f"containers outside Kubernetes in the cluster {endpoint.cluster} have no namespace labels (select "
            "the namespace by name)"
        )
    kind, name = ("pod", "/".join(pod)) if endpoint.kubernetes_labels.pod_labels is None else ("namespace", pod[0])
    return (
        f"the cluster {endpoint.cluster} has not shared the labels of the {kind} {name} (check that its weave-net "
        f"pods are up to date and ready, and that the {kind} has at most {MAX_LABELS} labels)"
    )


def _selects_cluster(peer: MultiClusterPeer, name: str) -> bool:
    return selector_matches(peer.cluster_selector, {CLUSTER_LABEL: name})


def _matches_joined_endpoint(peer: MultiClusterPeer, endpoint: RemoteClusterEndpoint) -> bool:
    result = _match_remote_endpoint_labels(peer, endpoint)
    return peer.is_in_deny_rule if result is None else result


def _match_remote_endpoint_labels(peer: MultiClusterPeer, endpoint: RemoteClusterEndpoint) -> bool | None:
    """Return whether a rule's selector matches another cluster's endpoint; None if that depends on unknown labels."""
    if endpoint.is_host_interface or not _selects_cluster(peer, endpoint.cluster):
        return False
    if LABELS_UNKNOWN in endpoint.labels:
        return None
    results = set(_match_requirements(peer, endpoint))
    if False in results:
        return False
    return None if None in results else True


def _match_requirements(peer: MultiClusterPeer, endpoint: RemoteClusterEndpoint) -> Iterator[bool | None]:
    """Yield whether an endpoint meets each requirement of the peer's selectors; None if its labels are unknown."""
    assert peer.pod_peer.namespace_selector is not None, "the parser sets the policy's namespace"
    known = PodLabels(endpoint.labels) if pod_key_of(endpoint.labels) is None else endpoint.kubernetes_labels
    names = [{NAMESPACE_NAME: name} for name in namespaces_of(endpoint.labels)]
    for requirement in peer.pod_peer.namespace_selector.requirements:
        if requirement.key == NAMESPACE_NAME:
            yield matches_namespace_labels(Selector((requirement,)), names)
        else:
            key = requirement.key.removeprefix(NETWORK_LABEL_PREFIX).removeprefix(LOCAL_LABEL_PREFIX)
            yield _match_if_known(replace(requirement, key=key), known.namespace_labels)
    for requirement in peer.pod_peer.pod_selector.requirements:
        is_spoofable = requirement.key == SERVICE_ACCOUNT_LABEL  # a pod can set this label on itself
        yield _match_if_known(requirement, None if is_spoofable else known.pod_labels)


def _match_if_known(requirement: Requirement, labels: Labels | None) -> bool | None:
    return None if labels is None else matches_requirement(requirement, labels)
