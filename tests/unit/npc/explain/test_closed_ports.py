"""weave-npc names the rule that opens a published port, and the policies that match a container's labels."""

import json

import pytest

from tests.unit.npc.explain.test_foreign_flows import CLUSTER, WEB
from weave.npc.explain.closed_ports import ClosedPortsReport, find_closed_ports
from weave.npc.explain.label_matches import list_policies_matching_labels
from weave.npc.policy.evaluation.matching import PolicyIndex, pod_to_endpoint
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest

KINDS = {
    "NetworkPolicy": ("networking.k8s.io/v1", "podSelector", {"from": [{"ipBlock": {"cidr": "192.168.0.0/16"}}]}),
    "CiliumNetworkPolicy": ("cilium.io/v2", "endpointSelector", {"fromCIDR": ["192.168.0.0/16"]}),
}


def with_policy(kind: str, labels: dict[str, str], *rules: object, key: str = "ingress") -> ClusterSnapshot:
    """Return the cluster with a policy that has a rule for one subnet, followed by `rules`."""
    version, selector, subnet_rule = KINDS[kind]
    spec = {selector: {"matchLabels": labels}, key: [subnet_rule, *rules]}
    manifest = {"apiVersion": version, "kind": kind, "metadata": {"name": "p", "namespace": "default"}, "spec": spec}
    return replace_policies(CLUSTER, build_snapshot([parse_manifest(manifest)]))


def closed_ports(cluster: ClusterSnapshot) -> list[ClosedPortsReport]:
    return find_closed_ports(PolicyIndex(cluster), pod_to_endpoint(WEB, 4), [(Protocol.TCP, 80), (Protocol.UDP, 53)])


@pytest.mark.parametrize("kind", KINDS)
def test_the_printed_rule_opens_the_ports(kind: str) -> None:
    [closed] = closed_ports(with_policy(kind, {"app": "web"}))
    assert (closed["ports"], closed["kind"]) == (["tcp/80", "udp/53"], kind)
    assert closed_ports(with_policy(kind, {"app": "web"}, json.loads(closed["rule"]))) == []


def test_no_rule_overrides_a_deny_rule() -> None:
    [closed] = closed_ports(with_policy("CiliumNetworkPolicy", {"app": "web"}, key="ingressDeny"))
    assert (closed["policies"], closed["rule"]) == (["CiliumNetworkPolicy/default/p"], "")


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize(
    ("selector", "labels", "count"),
    [
        ({"app": "web"}, {"app": "web"}, 1),
        ({"app": "web"}, {"app": "db"}, 0),
        ({"app": "web"}, {"app": "web", "weave.local/namespace": "shop"}, 0),
        ({}, {"app": "web"}, 0),
    ],
)
def test_only_a_non_empty_selector_matches_a_container_outside_weave(
    kind: str, selector: dict[str, str], labels: dict[str, str], count: int
) -> None:
    assert len(list_policies_matching_labels(with_policy(kind, selector), labels)) == count
