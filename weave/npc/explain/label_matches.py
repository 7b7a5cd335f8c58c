"""Find the policies that are meant for a container with certain labels, on the weave network or not. No I/O."""

from dataclasses import replace

from weave.model.containers.labels import namespaces_of
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, Labels, Namespace, Pod, Tier
from weave.npc.policy.parsing.cilium import original_cilium_policy_name
from weave.npc.policy.parsing.manifests import NAME_LABEL


def list_policies_matching_labels(
    cluster: ClusterSnapshot, labels: Labels, *, includes_empty: bool = False
) -> list[str]:
    """Return the policies that would select a container.

    An empty selector means only weave's containers, so it counts only with `includes_empty`.
    """
    homes = namespaces_of(labels)
    pod = Pod(homes[0], "", labels, (), is_also_in_default=len(homes) > 1)
    namespaces = {**{name: Namespace(name, {NAME_LABEL: name}) for name in homes}, **cluster.namespaces}
    policies = PolicyIndex(replace(cluster, namespaces=namespaces))
    names = set()
    for direction in Direction:
        for policy in policies.selecting_policies(pod, direction):
            if includes_empty or policy.pod_selector.requirements:
                names.add(f"{policy.namespace}/{policy.name}")
        for tier in Tier:
            selecting = policies.tier_policies(pod, direction, tier)
            names.update(policy.name for policy in selecting if includes_empty or policy.pod_selector.requirements)
    return sorted(set(map(original_cilium_policy_name, names)))
