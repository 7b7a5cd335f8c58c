"""Make policies fail closed for containers whose labels are unknown. No I/O.

A router marks such a container with the label `LABELS_UNKNOWN`. The container's namespace is also a label, so any
selector of any policy could match the container, and could also fail to match. Deny rules that precede all other
policies therefore block each connection whose verdict could depend on the labels:

* the container's own ingress or egress, if any policy restricts that direction;
* its connections with the subjects of each policy that selects peers by label.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace

from weave.model.containers.labels import LABELS_UNKNOWN
from weave.npc.policy.model import (
    ClusterPolicy,
    ClusterSnapshot,
    MultiClusterPeer,
    Operator,
    Peer,
    PodPeer,
    PolicyRule,
    Requirement,
    Selector,
    ServicePeer,
    Tier,
    TierAction,
    TierRule,
)
from weave.npc.policy.parsing.cilium import FIRST
from weave.npc.policy.parsing.cilium_peers import ALL_PEERS
from weave.npc.policy.parsing.manifests import NAME_LABEL
from weave.npc.policy.selectors import EVERYTHING

NAME = "weave:labels-unknown"
"""The name of the added policies. No manifest can have this name."""
_UNKNOWN = PodPeer(EVERYTHING, Selector((Requirement(LABELS_UNKNOWN, Operator.EXISTS),)))
_ALL_PODS = PodPeer(EVERYTHING, EVERYTHING)
_Rules = Iterable[PolicyRule | TierRule] | None


@dataclass(slots=True)
class UnknownLabelRewriter:
    """Adds the deny rules to a cluster. The result is cached, because the compiler compares policies by identity."""

    _cache_key: tuple[object, ...] = ()
    _cached_policies: dict[str, ClusterPolicy] = field(default_factory=dict)

    def add_deny_rules(self, cluster: ClusterSnapshot) -> ClusterSnapshot:
        """Return the cluster with the deny rules; unchanged if the labels of all pods are known."""
        if not any(LABELS_UNKNOWN in pod.labels for pod in cluster.pods.values()):
            return cluster
        if (cluster.policies, cluster.cluster_policies) != self._cache_key:
            self._cache_key = (cluster.policies, cluster.cluster_policies)
            added = {
                policy.key: policy
                for policy in (_unknown_label_isolation_policy(cluster), *_unknown_label_deny_policies(cluster))
            }
            self._cached_policies = {
                **cluster.cluster_policies,
                **{name: policy for name, policy in added.items() if policy.ingress or policy.egress},
            }
        return replace(cluster, cluster_policies=self._cached_policies)


def _unknown_label_isolation_policy(cluster: ClusterSnapshot) -> ClusterPolicy:
    """Return the policy that closes each direction of the unknown containers that some policy restricts."""
    namespaced = cluster.policies.values()
    tiered = cluster.cluster_policies.values()
    has_ingress = any(policy.ingress is not None for policy in namespaced) or any(policy.ingress for policy in tiered)
    has_egress = any(policy.egress is not None for policy in namespaced) or any(policy.egress for policy in tiered)
    deny = (TierRule("", TierAction.DENY, ALL_PEERS, None),)
    return ClusterPolicy(
        NAME,
        Tier.ADMIN,
        FIRST - 1,
        EVERYTHING,
        _UNKNOWN.pod_selector,
        deny if has_ingress else (),
        deny if has_egress else (),
    )


def _unknown_label_deny_policies(cluster: ClusterSnapshot) -> Iterator[ClusterPolicy]:
    """Yield for each policy a policy with the same subjects that denies the unknown containers as peers."""
    for policy in cluster.policies.values():
        namespace = Selector((Requirement(NAME_LABEL, Operator.IN, frozenset({policy.namespace})),))
        yield ClusterPolicy(
            f"{NAME}:{policy.display_name}",
            Tier.ADMIN,
            FIRST - 1,
            namespace,
            policy.pod_selector,
            _make_deny_rules(policy.ingress),
            _make_deny_rules(policy.egress),
            origin=policy.origin,
        )
    for tiered in cluster.cluster_policies.values():
        yield ClusterPolicy(
            f"{NAME}::{tiered.name}",
            Tier.ADMIN,
            FIRST - 1,
            tiered.namespace_selector,
            tiered.pod_selector,
            _make_deny_rules(tiered.ingress),
            _make_deny_rules(tiered.egress),
            origin=tiered.origin,
        )


def _make_deny_rules(rules: _Rules) -> tuple[TierRule, ...]:
    if any(_peer_selects_by_labels(peer) for rule in rules or () for peer in rule.peers or ()):
        return (TierRule("", TierAction.DENY, (_UNKNOWN,), None),)
    return ()


def _peer_selects_by_labels(peer: Peer) -> bool:
    pods = peer.pod_peer if isinstance(peer, MultiClusterPeer) else peer
    return isinstance(pods, PodPeer | ServicePeer) and pods != _ALL_PODS
