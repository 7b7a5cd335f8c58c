"""Decide which replaced policies of the network's set this host keeps as local policies. No I/O."""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from weave.api.policy_set import ReplacedPolicyReport, ReplacementDecision
from weave.npc.policy.evaluation.matching import PolicyIndex, tier_rules_of
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Tier, TierAction
from weave.npc.policy.origins import add_network_policies, select_origins
from weave.npc.policy.parsing.manifests import Manifest, build_snapshot
from weave.npc.source.network_set import parse_if_valid
from weave.npc.source.store import PolicyStore


def decide_replacements(
    replaced: Sequence[ReplacedPolicyReport],
    network: PolicyStore,
    cluster: ClusterSnapshot,
    local_pods: Iterable[NamespacedName],
) -> ReplacementDecision:
    """Keep each policy that restricts a local container which `cluster` no longer isolates.

    The decision about a policy that was applied on this host is deferred while its containers do not run.
    """
    cluster = replace(cluster, pods={key: cluster.pods[key] for key in local_pods})
    current, without_policies = PolicyIndex(cluster), select_origins(cluster, ())
    kept: dict[str, int] = {}
    deferred = []
    for index, row in enumerate(replaced):
        earlier = parse_if_valid(row["Name"], row["Manifest"])
        if earlier is None:
            continue
        subjects = _list_restricted(without_policies, earlier.value)
        released = subjects - _list_restricted(without_policies, network.objects.get(earlier.key))
        if any(not current.selecting_policies(cluster.pods[key], direction) for key, direction in released):
            kept.setdefault(row["Name"], index)
        elif row["AppliedHere"] and not subjects:
            deferred.append(index)
    return ReplacementDecision(frozenset(kept.values()), frozenset(deferred))


def _list_restricted(cluster: ClusterSnapshot, manifest: Manifest | None) -> set[tuple[NamespacedName, Direction]]:
    """Return the pods and directions that one object of the set isolates, or has a deny rule for."""
    index = PolicyIndex(add_network_policies(cluster, build_snapshot([] if manifest is None else [manifest])))
    return {
        (key, direction)
        for key, pod in cluster.pods.items()
        for direction in Direction
        if index.selecting_policies(pod, direction)
        or any(
            rule.action is TierAction.DENY
            for tier in Tier
            for policy in index.tier_policies(pod, direction, tier)
            for rule in tier_rules_of(policy, direction)
        )
    }
