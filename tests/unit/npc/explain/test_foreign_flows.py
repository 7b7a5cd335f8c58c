"""`weave policy try` and `suggest` evaluate the flows of published ports and of other bridges."""

from dataclasses import replace

import pytest

from tests.unit.npc.explain.applied_suggestions import applied
from tests.unit.npc.flows import end, end_at, flow, owners_of
from weave.model.addresses import ip_address
from weave.npc.explain.recorded import resolve_flows
from weave.npc.explain.replay import replay_flows
from weave.npc.explain.suggestions.suggestion import suggest_policies
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, Namespace, NamespacedName, Pod
from weave.npc.policy.parsing.manifests import NAME_LABEL, build_snapshot, parse_manifest

WEB = Pod("default", "web", {"app": "web"}, (ip_address("10.32.0.1"),))
JOB = Pod("default", "job", {"app": "job"}, (ip_address("10.32.0.2"),))
CLUSTER = ClusterSnapshot(
    {NamespacedName(pod.namespace, pod.name): pod for pod in (WEB, JOB)},
    {"default": Namespace("default", {NAME_LABEL: "default"})},
)
OWNERS = owners_of(CLUSTER)
PROXIED = [flow(end("0.0.0.0", "unknown-client"), end_at(CLUSTER, WEB.addresses[0]))]


def with_ingress(rule: object) -> ClusterSnapshot:
    """Return the cluster with a CiliumNetworkPolicy for `web`."""
    manifest = {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": "web", "namespace": "default"},
        "spec": {"endpointSelector": {"matchLabels": {"app": "web"}}, "ingress": [rule]},
    }
    return replace_policies(CLUSTER, build_snapshot([parse_manifest(manifest)]))


def test_an_unknown_client_gets_a_rule_without_peers() -> None:
    after = applied(CLUSTER, suggest_policies(CLUSTER, PROXIED, OWNERS))
    [policy] = after.policies.values()
    assert [rule.peers for rule in policy.ingress or ()] == [None]
    assert replay_flows(CLUSTER, after, PROXIED, OWNERS).newly_denied == []


@pytest.mark.parametrize(("cidr", "denied"), [("0.0.0.0/1", ["unknown-client"]), ("0.0.0.0/0", [])])
def test_an_address_restriction_denies_an_unknown_client(cidr: str, denied: list[str]) -> None:
    result = replay_flows(CLUSTER, with_ingress({"fromCIDR": [cidr]}), PROXIED, OWNERS)
    assert [replayed.source for replayed in result.newly_denied] == denied


@pytest.mark.parametrize(("entity", "is_withheld"), [("world", True), ("all", False)])
def test_the_rule_for_an_unknown_client_opens_no_port_to_more_pods(entity: str, is_withheld: bool) -> None:
    suggestion = suggest_policies(with_ingress({"fromEntities": [entity]}), PROXIED, OWNERS)
    assert bool(suggestion.flows_that_would_widen_access) == is_withheld


def test_an_ip_on_another_hosts_bridge_is_not_a_local_container() -> None:
    local = replace(JOB, addresses=(*JOB.addresses, ip_address("172.18.0.2")))
    cluster = replace(CLUSTER, pods={**CLUSTER.pods, NamespacedName("default", "job"): local})
    flows = [flow(end("172.18.0.2"), end_at(CLUSTER, WEB.addresses[0]))]
    [recorded] = resolve_flows(PolicyIndex(cluster), flows, OWNERS).connections
    assert recorded.connection.source.pod is None
