"""Only selectors that match no pod are reported."""

import pytest

from tests.unit.npc.explain.explained_policies import SPACES, A, B, policy, tier
from weave.npc.explain.unmatched import find_unmatched_selectors
from weave.npc.policy.model import Node
from weave.npc.policy.parsing.manifests import build_snapshot

ANY = {"podSelector": {}}
NODE = Node("n", {"role": "a"}, ())


def selecting(**labels):
    return {"matchLabels": labels}


@pytest.mark.parametrize(
    ("added", "expected"),
    [
        (policy("fine", podSelector=selecting(app="b"), ingress=[{"from": [{"podSelector": selecting(app="b")}]}]), []),
        (policy("all", podSelector={}, ingress=[{}]), []),
        (policy("subject", podSelector=selecting(app="a"), ingress=[]), [("default/subject", "podSelector app=a")]),
        (
            policy("peer", podSelector={}, ingress=[{"from": [{"podSelector": selecting(app="a")}]}]),
            [("default/peer", "ingress from pods app=a in the policy's namespace")],
        ),
        (
            policy(
                "spaces",
                podSelector={},
                policyTypes=["Egress"],
                egress=[{"to": [{"namespaceSelector": selecting(team=team)} for team in ("red", "x")]}],
            ),
            [("default/spaces", "egress to all pods of namespaces team=x")],
        ),
        (policy("blocks", podSelector={}, ingress=[{"from": [{"ipBlock": {"cidr": "192.0.2.0/24"}}]}]), []),
        (policy("elsewhere", "empty", podSelector={}, ingress=[{}]), []),
        (
            tier("cluster", ingress=[{"action": "Deny", "from": [{"namespaces": selecting(team="blue")}]}]),
            [("cluster", "ingress from all pods of namespaces team=blue")],
        ),
        (
            tier(
                "nodes",
                egress=[{"action": "Deny", "to": [{"nodes": {"matchLabels": {"role": role}}} for role in "ab"]}],
            ),
            [("nodes", "egress to nodes role=b")],
        ),
        (
            tier(
                "others",
                ingress=[
                    {
                        "action": "Deny",
                        "from": [
                            {
                                "pods": {
                                    "namespaceSelector": {},
                                    "podSelector": {
                                        "matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["a", "b"]}]
                                    },
                                }
                            }
                        ],
                    }
                ],
            ),
            [],
        ),
    ],
)
def test_unmatched_selector_is_reported_with_its_policy(added, expected):
    assert [
        (found.policy_name, found.selector)
        for found in find_unmatched_selectors(build_snapshot([A, B, NODE, *SPACES, added]))
    ] == expected


def test_policies_of_other_namespaces_can_be_left_out():
    cluster = build_snapshot(
        [
            A,
            B,
            *SPACES,
            policy("one", podSelector=selecting(app="z")),
            policy("two", "x", podSelector=selecting(app="z")),
        ]
    )
    assert [found.policy_name for found in find_unmatched_selectors(cluster, {"x"})] == ["x/two"]
