"""Apply suggested policies to a cluster."""

from weave.npc.explain.suggestions.suggestion import PolicySuggestions
from weave.npc.explain.suggestions.suggestion_yaml import suggestion_json, suggestion_yaml
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.source.files import read_objects


def applied(cluster: ClusterSnapshot, found: PolicySuggestions) -> ClusterSnapshot:
    """Return a cluster with the suggested policies, as they are read from YAML."""
    contents = read_objects(suggestion_yaml(found, "1h").encode(), is_json=False)
    policies = build_snapshot([one.value for one in contents.objects.values()])
    assert policies == build_snapshot([parse_manifest(item) for item in suggestion_json(found)["items"]])  # type: ignore[attr-defined]
    assert not any(policy.problems for policy in policies.policies.values())
    assert len(policies.policies) == len(found.policies)
    return replace_policies(cluster, policies)
