"""Find policy selectors that match no pod or node, which often indicates a typo. No I/O."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import chain

from weave.model.protocols import DNS_PORT
from weave.npc.explain.connection import PREPOSITIONS, describe_peer
from weave.npc.policy.evaluation.matching import PolicyIndex, rules_of, tier_rules_of
from weave.npc.policy.evaluation.namespaces import labels_of_namespace, matches_namespace_labels
from weave.npc.policy.joined import unresolved_cluster_selector_reason
from weave.npc.policy.model import (
    CidrPeer,
    ClusterPolicy,
    ClusterSnapshot,
    Direction,
    ExternalPeer,
    Labels,
    MultiClusterPeer,
    NetworkPolicy,
    NodePeer,
    Operator,
    Peer,
    PodPeer,
    PolicyOrigin,
    PolicyRule,
    PortRange,
    Selector,
    ServicePeer,
    TierRule,
)
from weave.npc.policy.parsing.cilium import original_cilium_policy_name
from weave.npc.policy.parsing.cilium_peers import CONTROL_PLANE
from weave.npc.policy.selectors import EVERYTHING, format_selector, selector_matches


@dataclass(frozen=True, slots=True)
class UnmatchedSelector:
    """A selector that matches no pod or node."""

    policy_name: str
    """The name of the policy, with its namespace if it has one."""
    selector: str
    """A description of the selector and its place in the policy."""


def find_unmatched_selectors(
    cluster: ClusterSnapshot, namespaces: Collection[str] | None = None
) -> Iterator[UnmatchedSelector]:
    """Yield the policy selectors that match no pod or node.

    All cluster policies are checked. NetworkPolicies are checked only in `namespaces` (None means all namespaces).
    """
    pods = _PodLabelIndex(cluster)
    for policy in sorted(cluster.policies.values(), key=lambda policy: policy.display_name):
        if namespaces is not None and policy.namespace not in namespaces:
            continue
        if policy.pod_selector != EVERYTHING and not pods.any_pod_matches(policy.pod_selector, None, policy.namespace):
            yield UnmatchedSelector(policy.display_name, f"podSelector {format_selector(policy.pod_selector)}")
        for direction in Direction:
            entries = [rule.peers or () for rule in rules_of(policy, direction) or ()]
            if policy.origin is PolicyOrigin.LABEL:  # an entry's further peers are its matches in bridge networks
                entries = [entry for entry in entries if len(entry) == 1]
            peers = chain.from_iterable(entries)
            yield from _unmatched_peers(policy.display_name, direction, peers, pods, policy.namespace)
    for subject in sorted(cluster.cluster_policies.values(), key=lambda policy: policy.name):
        name = subject.name
        if (subject.namespace_selector, subject.pod_selector) != (EVERYTHING, EVERYTHING) and not pods.any_pod_matches(
            subject.pod_selector, subject.namespace_selector, ""
        ):
            yield UnmatchedSelector(
                name, f"subject {describe_peer(PodPeer(subject.namespace_selector, subject.pod_selector))}"
            )
        for direction in Direction:
            peers = chain.from_iterable(rule.peers for rule in tier_rules_of(subject, direction))
            yield from _unmatched_peers(name, direction, peers, pods, "")


def list_policies_without_subjects(cluster: ClusterSnapshot) -> list[str]:
    """Return the names of the policies that select no pod of the cluster."""
    pods = _PodLabelIndex(cluster)
    names = [
        policy.display_name
        for policy in cluster.policies.values()
        if not pods.any_pod_matches(policy.pod_selector, None, policy.namespace)
    ]
    names += [
        policy.name
        for policy in cluster.cluster_policies.values()
        if not pods.any_pod_matches(policy.pod_selector, policy.namespace_selector, "")
    ]
    return sorted(set(map(original_cilium_policy_name, names)))


def unmatchable_peer_warnings(cluster: ClusterSnapshot) -> Iterator[tuple[str, str]]:
    """Yield a policy name and a warning for each node, service, CIDR or cluster peer that cannot match as written."""
    policies = PolicyIndex(cluster)
    both_kinds: list[NetworkPolicy | ClusterPolicy] = [*cluster.policies.values(), *cluster.cluster_policies.values()]
    for policy in both_kinds:
        name = policy.display_name
        rules: Sequence[PolicyRule | TierRule] = (*(policy.ingress or ()), *(policy.egress or ()))
        for peer in dict.fromkeys(peer for rule in rules for peer in rule.peers or ()):
            if reason := _why_peer_cannot_match(policies, peer, rules):
                yield name, f"{reason}, so the rule for {describe_peer(peer)} matches nothing."
            elif isinstance(peer, MultiClusterPeer) and (reason := unresolved_cluster_selector_reason(peer, cluster)):
                effect = "also denies" if peer.is_in_deny_rule else "does not allow"
                yield name, f"{reason}, so the rule for {describe_peer(peer)} {effect} peers that it cannot check."


def _why_peer_cannot_match(policies: PolicyIndex, peer: Peer, rules: Sequence[PolicyRule | TierRule]) -> str:
    match peer:
        case NodePeer(nodes) if nodes.requirements:
            if any(selector_matches(nodes, node.labels) for node in policies.snapshot.nodes.values()):
                return ""
            return (
                "no node has the label that the entity kube-apiserver stands for (for an external API server, use "
                "toCIDR or toServices)"
                if peer == CONTROL_PLANE
                else "no node has these labels"
            )
        case ServicePeer():
            backends = policies.backends(peer)
            return (
                ""
                if backends.pod_selectors or backends.addresses
                else "no service with backends is known by that reference"
            )
        case ExternalPeer(CidrPeer(block)) if block.num_addresses == 1 and not peer.matches_router_reported_ips:
            nodes_there = policies.nodes_with_address(block.network_address)
            is_dns_only = all(
                rule.ports
                and all(isinstance(port, PortRange) and port.first == port.last == DNS_PORT for port in rule.ports)
                for rule in rules
                if peer in (rule.peers or ())
            )
            if nodes_there and not is_dns_only:
                return (
                    f"{block.network_address} belongs to node {nodes_there[0].name}, and toCIDR does not match "
                    "nodes (use toEntities with host or remote-node)"
                )
    return ""


def _unmatched_peers(
    policy: str, direction: Direction, peers: Iterator[Peer], pods: _PodLabelIndex, own_namespace: str
) -> Iterator[UnmatchedSelector]:
    for peer in dict.fromkeys(peers):
        is_unmatched = False
        if isinstance(peer, PodPeer):
            is_unmatched = not _has_only_negative_conditions(peer) and not pods.any_pod_matches(
                peer.pod_selector, peer.namespace_selector, own_namespace
            )
        elif isinstance(peer, NodePeer):
            is_unmatched = peer.node_selector != EVERYTHING and not pods.any_node_matches(peer.node_selector)
        if is_unmatched:
            yield UnmatchedSelector(policy, f"{direction.value} {PREPOSITIONS[direction]} {describe_peer(peer)}")


def _has_only_negative_conditions(peer: PodPeer) -> bool:
    """Return whether a peer's selector has only negative conditions. Such a selector may legitimately match nothing."""
    return peer.namespace_selector is not None and all(
        requirement.operator in (Operator.NOT_IN, Operator.DOES_NOT_EXIST)
        for requirement in (*peer.namespace_selector.requirements, *peer.pod_selector.requirements)
    )


class _PodLabelIndex:
    """An index of the distinct pod label sets, which is much smaller than the list of pods."""

    def __init__(self, cluster: ClusterSnapshot) -> None:
        by_namespace: dict[tuple[str, ...], dict[tuple[tuple[str, str], ...], Labels]] = defaultdict(dict)
        for pod in cluster.pods.values():
            by_namespace[pod.namespaces].setdefault(tuple(sorted(pod.labels.items())), pod.labels)
        self._pod_labels_by_namespace: Mapping[tuple[str, ...], Collection[Labels]] = {
            names: rows.values() for names, rows in by_namespace.items()
        }
        self._namespace_labels = {
            names: [labels_of_namespace(cluster.namespaces, name) for name in names] for names in by_namespace
        }
        self._node_labels = [node.labels for node in cluster.nodes.values()]
        self._match_cache: dict[tuple[Selector, Selector | str], bool] = {}

    def any_node_matches(self, nodes: Selector) -> bool:
        """Return whether the selector matches any node."""
        return any(selector_matches(nodes, labels) for labels in self._node_labels)

    def any_pod_matches(self, pods: Selector, namespaces: Selector | None, own_namespace: str) -> bool:
        """Return whether any pod matches both selectors. If `namespaces` is None, search only `own_namespace`."""
        key = (pods, own_namespace if namespaces is None else namespaces)
        if key not in self._match_cache:
            places = [
                names
                for names, label_sets in self._namespace_labels.items()
                if (own_namespace in names if namespaces is None else matches_namespace_labels(namespaces, label_sets))
            ]
            self._match_cache[key] = any(
                selector_matches(pods, labels) for names in places for labels in self._pod_labels_by_namespace[names]
            )
        return self._match_cache[key]
