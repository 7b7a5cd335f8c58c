"""`weave policy allow` opens one connection, and changes no other verdict."""

from itertools import product

import pytest

from weave.errors import LocalError
from weave.npc.explain.endpoints import resolve_connection_query
from weave.npc.explain.suggestions.allow_connection import plan_allow_policies
from weave.npc.explain.suggestions.suggestion_yaml import policy_manifest
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin, Protocol
from weave.npc.policy.origins import add_network_policies
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.source.files import read_objects

PODS = """
{apiVersion: v1, kind: Pod, metadata: {name: web, labels: {app: web}}, status: {podIP: 10.32.0.1}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, labels: {app: db}}, status: {podIP: 10.32.0.2}}
---
{apiVersion: v1, kind: Pod, metadata: {name: job, labels: {app: job}}, status: {podIP: 10.32.0.3}}
---
{apiVersion: v1, kind: Pod, metadata: {name: plain}, status: {podIP: 10.32.0.4}}
---
{apiVersion: v1, kind: Pod, metadata: {name: other}, status: {podIP: 10.32.0.5}}
"""
POLICIES = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec: {podSelector: {matchLabels: {app: db}}, ingress: [{from: [{podSelector: {matchLabels: {app: web}}}]}]}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: job}
spec: {podSelector: {matchLabels: {app: job}}, policyTypes: [Egress]}
"""
BASELINE = """
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: closed}
spec: {tier: Baseline, priority: 1, subject: {namespaces: {}}, ingress: [{action: Deny, from: [{namespaces: {}}]}]}
"""
ENDS = ("web", "db", "job", "plain", "other", "198.51.100.7")


def load(text: str, origin: PolicyOrigin) -> ClusterSnapshot:
    pods, policies = (
        build_snapshot([parsed.value for parsed in read_objects(part.encode(), is_json=False).objects.values()])
        for part in (PODS, text)
    )
    return add_network_policies(pods, policies, origin)


def allow(cluster: ClusterSnapshot, client: str, server: str) -> ClusterSnapshot:
    [connection] = resolve_connection_query(PolicyIndex(cluster), client, server, (Protocol.TCP, 5432))
    for origin, policy in plan_allow_policies(cluster, connection):
        cluster = add_network_policies(cluster, build_snapshot([parse_manifest(policy_manifest(policy))]), origin)
    return cluster


def list_allowed(cluster: ClusterSnapshot) -> set[tuple[str, str, int]]:
    policies = PolicyIndex(cluster)
    return {
        (client, server, port)
        for client, server, port in product(ENDS, ENDS, (53, 5432, 9187))
        if evaluate(policies, resolve_connection_query(policies, client, server, (Protocol.TCP, port))[0]).is_allowed
    }


@pytest.mark.parametrize("origin", [PolicyOrigin.HOST, PolicyOrigin.NETWORK])
def test_each_call_opens_exactly_one_connection(origin: PolicyOrigin) -> None:
    cluster = load(POLICIES, origin)
    for client, server in (("job", "db"), ("plain", "db"), ("198.51.100.7", "db"), ("job", "198.51.100.7")):
        before, cluster = list_allowed(cluster), allow(cluster, client, server)
        assert list_allowed(cluster) ^ before == {(client, server, 5432)}


@pytest.mark.parametrize(("text", "origin"), [(BASELINE, PolicyOrigin.HOST), (POLICIES, PolicyOrigin.LABEL)])
def test_a_denial_that_no_additional_policy_can_lift_is_refused(text: str, origin: PolicyOrigin) -> None:
    with pytest.raises(LocalError, match="no other policy can lift"):
        allow(load(text, origin), "job", "db")
