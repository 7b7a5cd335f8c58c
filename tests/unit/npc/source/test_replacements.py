"""A replaced policy is kept only for a local container that would lose its isolation."""

import json
from typing import Any

import pytest

from tests.lab.policy import from_app, policy
from weave.npc.policy.model import ClusterSnapshot, Namespace, NamespacedName, Pod
from weave.npc.policy.origins import OriginMerger
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.source.replacements import decide_replacements
from weave.npc.source.store import PolicyStore, parse_changed_object, read_object_key

POSTGRES = NamespacedName("default", "postgres")
PODS = ClusterSnapshot({POSTGRES: Pod("default", "postgres", {"app": "postgres"}, ())})
EARLIER = json.dumps(policy("db", "postgres", ingress=[]))
REDIS = policy("db", "redis", ingress=[])


@pytest.mark.parametrize(
    ("manifests", "is_local", "was_applied_here", "expected"),
    [
        ([REDIS], True, False, ({0}, set())),
        ([policy("db", "postgres", egress=[])], True, True, ({0}, set())),
        ([policy("db", "postgres", ingress=[from_app("job")])], True, True, (set(), set())),
        ([REDIS, policy("other", "postgres", ingress=[])], True, True, (set(), set())),
        ([REDIS], False, False, (set(), set())),
        ([REDIS], False, True, (set(), {0})),
    ],
    ids=["other subject", "other direction", "more clients", "still isolated", "remote", "not started yet"],
)
def test_decision(manifests: list[Any], is_local: bool, was_applied_here: bool, expected: object) -> None:
    network = PolicyStore()
    network.apply([parse_changed_object(read_object_key(manifest), manifest) for manifest in manifests])
    replaced: Any = [{"Name": "NetworkPolicy default/db", "Manifest": EARLIER, "AppliedHere": was_applied_here}]
    cluster = OriginMerger().merge(PODS, network.snapshot)
    assert decide_replacements(replaced, network, cluster, [POSTGRES] * is_local) == expected


def test_only_local_policies_see_the_labels_of_local_namespaces() -> None:
    by_team = parse_manifest(
        policy("db", "db", ingress=[{"from": [{"namespaceSelector": {"matchLabels": {"team": "a"}}}]}])
    )
    local = build_snapshot([by_team, Namespace("shop", {"team": "a"})])
    merged: Any = OriginMerger().merge(PODS, build_snapshot([by_team]), local)
    assert {
        added.origin.value: added.ingress[0].peers[0].namespace_selector.requirements[0].key
        in merged.namespaces["shop"].labels
        for added in merged.policies.values()
    } == {"network": False, "local": True}
