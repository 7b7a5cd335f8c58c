"""`weave policy allow` opens one connection, and changes no other verdict."""

import random
from dataclasses import replace
from itertools import product

import pytest

from weave.api.monitoring.workloads import identify_workload
from weave.errors import LocalError
from weave.model.addresses import ip_address, ip_network
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.npc.explain.endpoints import resolve_connection_query
from weave.npc.explain.suggestions.allow_connection import plan_allow_policies
from weave.npc.explain.suggestions.suggestion_yaml import policy_manifest
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Namespace, NamespacedName, Pod, PolicyOrigin, Protocol
from weave.npc.policy.origins import add_network_policies
from weave.npc.policy.parsing.manifests import NAME_LABEL, build_snapshot, parse_manifest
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
    for origin, policy in plan_allow_policies(cluster, connection, {}, [ip_network("10.32.0.0/12")]):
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
    for client, server in (("job", "db"), ("198.51.100.7", "db"), ("job", "198.51.100.7")):
        before, cluster = list_allowed(cluster), allow(cluster, client, server)
        assert list_allowed(cluster) ^ before == {(client, server, 5432)}


@pytest.mark.parametrize(("text", "origin"), [(BASELINE, PolicyOrigin.HOST), (POLICIES, PolicyOrigin.LABEL)])
def test_a_denial_that_no_additional_policy_can_lift_is_refused(text: str, origin: PolicyOrigin) -> None:
    with pytest.raises(LocalError, match="no other policy can lift"):
        allow(load(text, origin), "job", "db")


def with_containers(cluster: ClusterSnapshot, labels_by_name: dict[str, dict[str, str]]) -> ClusterSnapshot:
    pods = dict(cluster.pods)
    for name, labels in labels_by_name.items():
        namespace, addresses = labels.get(COMPOSE_PROJECT, "default"), (ip_address(f"10.32.1.{len(pods)}"),)
        pod = Pod(namespace, name, labels, addresses, is_also_in_default=namespace != "default", container_id=name)
        pods[NamespacedName(namespace, name)] = pod
    return replace(
        cluster, pods=pods, namespaces={name: Namespace(name, {NAME_LABEL: name}) for name in ("default", "shop")}
    )


@pytest.mark.parametrize(
    ("client", "error"),
    [
        ("backup", "no label distinguishes backup and scraper"),
        ("worker-1", "no label identifies worker"),
        ("plain", "no label distinguishes default/other and default/plain"),
        ("10.32.9.9", "no running container has 10.32.9.9"),
    ],
)
def test_a_client_that_no_rule_selects_exactly_is_refused(client: str, error: str) -> None:
    team, worker = {"team": "data"}, {"queue": "mail"}
    containers = {"backup": team, "scraper": team, "worker-1": worker, "worker-2": worker}
    with pytest.raises(LocalError, match=error):
        allow(with_containers(load(POLICIES, PolicyOrigin.NETWORK), containers), client, "db")


def test_a_rule_does_not_isolate_another_replica() -> None:
    policy = POLICIES.replace("{app: db}", "{zone: a}")
    containers = {"a": {"app": "store", "zone": "a"}, "b": {"app": "store", "zone": "b"}}
    with pytest.raises(LocalError, match="would also isolate other replicas of store"):
        allow(with_containers(load(policy, PolicyOrigin.NETWORK), containers), "198.51.100.7", "a")


def test_a_later_denial_names_only_the_policy_that_isolates() -> None:
    policies = PolicyIndex(allow(load(POLICIES, PolicyOrigin.HOST), "198.51.100.7", "db"))
    [connection] = resolve_connection_query(policies, "plain", "db", (Protocol.TCP, 5432))
    assert evaluate(policies, connection).ingress.stage_results[-1].policy_names == ("default/db",)


@pytest.mark.parametrize("seed", range(40))
def test_a_rule_admits_the_replicas_of_one_workload_now_and_later(seed: int) -> None:
    chance = random.Random(seed)

    def draw(prefix: str) -> dict[str, dict[str, str]]:
        kinds = ({"app": "a"}, {"app": "b"}, {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "a", "app": "a"}, {})
        return {f"{prefix}-{n}": {**chance.choice(kinds), "team": chance.choice("xy")} for n in range(6)}

    def workload_of(name: str) -> str:
        return identify_workload(name, [name], everything[name]).workload_name

    present = draw("old")
    everything = present | draw("new")
    cluster = with_containers(load(POLICIES, PolicyOrigin.NETWORK), present)
    client = next(pod for pod in cluster.pods.values() if pod.name == "old-0")
    if "app" not in client.labels:
        with pytest.raises(LocalError, match="no label"):
            allow(cluster, str(client.addresses[0]), "db")
        return
    later = {name: labels for name, labels in everything.items() if name not in present}
    policies = PolicyIndex(with_containers(allow(cluster, str(client.addresses[0]), "db"), later))
    for pod in (pod for pod in policies.snapshot.pods.values() if pod.container_id):
        [connection] = resolve_connection_query(policies, str(pod.addresses[0]), "db", (Protocol.TCP, 5432))
        assert evaluate(policies, connection).is_allowed == (workload_of(pod.name) == workload_of("old-0"))
