"""Merge the network's policy set into the snapshot of a host's files. No I/O.

Each policy keeps its name and records its origin. A connection must pass every origin that selects the pod, so the set
can only narrow what the host's files allow.

The set must not widen the host's policies through other objects either. Its pods, nodes and services are ignored. If
the set defines a namespace label that the host's files define or select by, the set's policies get a private copy of
that label, under the key `network:KEY`. The namespaces among the host's local policies have only private labels,
`local:KEY`.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from operator import is_

from weave.npc.policy.evaluation.groups import collect_references
from weave.npc.policy.evaluation.namespaces import labels_of_namespace
from weave.npc.policy.fail_closed import rewrite_peers
from weave.npc.policy.model import (
    LOCAL_LABEL_PREFIX,
    NETWORK_LABEL_PREFIX,
    ClusterPolicy,
    ClusterSnapshot,
    MultiClusterPeer,
    Namespace,
    NetworkPolicy,
    Peer,
    PodPeer,
    PolicyOrigin,
    Selector,
)
from weave.npc.policy.parsing.objects import NAME_LABEL
from weave.npc.policy.selectors import make_selector

_EMPTY = ClusterSnapshot()


@dataclass(slots=True)
class OriginMerger:
    """Merges the origins. The result is cached, because the compiler compares policies by identity."""

    _inputs: tuple[ClusterSnapshot, ...] = ()
    _merged: ClusterSnapshot = field(default_factory=ClusterSnapshot)

    def merge(
        self, host: ClusterSnapshot, network: ClusterSnapshot, local: ClusterSnapshot = _EMPTY
    ) -> ClusterSnapshot:
        """Return the host's snapshot with the policies and namespaces of the network's set, and the local policies."""
        if not any(added.policies or added.cluster_policies or added.namespaces for added in (network, local)):
            return host
        if not self._inputs or not all(map(is_, self._inputs, (host, network, local), strict=True)):
            self._inputs = (host, network, local)
            merged = add_network_policies(replace(host, namespaces=merge_namespaces(host, network)), network)
            merged = add_network_policies(_add_local_namespaces(merged, local), local, PolicyOrigin.LOCAL)
            self._merged = replace(
                merged,
                policies={key: _reuse(self._merged.policies.get(key), new) for key, new in merged.policies.items()},
                cluster_policies={
                    key: _reuse(self._merged.cluster_policies.get(key), new)
                    for key, new in merged.cluster_policies.items()
                },
            )
        return self._merged


def _reuse[Policy: (NetworkPolicy, ClusterPolicy)](previous: Policy | None, policy: Policy) -> Policy:
    return previous if previous is not None and previous == policy else policy


def merge_namespaces(host: ClusterSnapshot, network: ClusterSnapshot) -> Mapping[str, Namespace]:
    """Return the namespaces of both snapshots, without changing a label that the host's policies can see."""
    if not network.namespaces:
        return host.namespaces
    host_keys = collect_references([host]).namespace_label_keys
    host_keys.update(key for namespace in host.namespaces.values() for key in namespace.labels)
    private_keys = {key: NETWORK_LABEL_PREFIX + key for key in host_keys}
    merged = dict(host.namespaces)
    for name, namespace in network.namespaces.items():
        added = {private_keys.get(key, key): value for key, value in namespace.labels.items() if key != NAME_LABEL}
        merged[name] = Namespace(name, {NAME_LABEL: name, **added, **labels_of_namespace(host.namespaces, name)})
    return merged


def _add_local_namespaces(cluster: ClusterSnapshot, local: ClusterSnapshot) -> ClusterSnapshot:
    if not local.namespaces:
        return cluster
    merged = dict(cluster.namespaces)
    for name, namespace in local.namespaces.items():
        added = {LOCAL_LABEL_PREFIX + key: value for key, value in namespace.labels.items() if key != NAME_LABEL}
        merged[name] = Namespace(name, {NAME_LABEL: name, **added, **labels_of_namespace(cluster.namespaces, name)})
    return replace(cluster, namespaces=merged)


def add_network_policies(
    cluster: ClusterSnapshot, network: ClusterSnapshot, origin: PolicyOrigin = PolicyOrigin.NETWORK
) -> ClusterSnapshot:
    """Return `cluster`, whose namespaces are merged already, with `network` as the set or as the local policies."""
    prefixes = (NETWORK_LABEL_PREFIX, LOCAL_LABEL_PREFIX) if origin is PolicyOrigin.LOCAL else (NETWORK_LABEL_PREFIX,)
    private_keys = {
        key.removeprefix(prefix): key
        for prefix in prefixes
        for namespace in cluster.namespaces.values()
        for key in namespace.labels
        if key.startswith(prefix)
    }
    if private_keys:
        network = rewrite_peers(network, partial(_scope_peer, private_keys))
    policies = [replace(policy, origin=origin) for policy in network.policies.values()]
    cluster_policies = [
        replace(policy, origin=origin, namespace_selector=_scope_selector(policy.namespace_selector, private_keys))
        for policy in network.cluster_policies.values()
    ]
    return replace(
        cluster,
        policies={**cluster.policies, **{policy.key: policy for policy in policies}},
        cluster_policies={**cluster.cluster_policies, **{policy.key: policy for policy in cluster_policies}},
    )


def select_origins(cluster: ClusterSnapshot, origins: Collection[PolicyOrigin]) -> ClusterSnapshot:
    """Return the cluster with only the policies of these origins."""
    return replace(
        cluster,
        policies={key: policy for key, policy in cluster.policies.items() if policy.origin in origins},
        cluster_policies={key: policy for key, policy in cluster.cluster_policies.items() if policy.origin in origins},
    )


def _scope_peer(private_keys: Mapping[str, str], peer: Peer, _allows: bool) -> tuple[Peer]:
    if isinstance(peer, MultiClusterPeer):
        return (replace(peer, pod_peer=_scope_pod_peer(peer.pod_peer, private_keys)),)
    return (_scope_pod_peer(peer, private_keys) if isinstance(peer, PodPeer) else peer,)


def _scope_pod_peer(peer: PodPeer, private_keys: Mapping[str, str]) -> PodPeer:
    if peer.namespace_selector is None:
        return peer
    return replace(peer, namespace_selector=_scope_selector(peer.namespace_selector, private_keys))


def _scope_selector(selector: Selector, private_keys: Mapping[str, str]) -> Selector:
    return make_selector(
        [
            replace(requirement, key=private_keys.get(requirement.key, requirement.key))
            for requirement in selector.requirements
        ]
    )
