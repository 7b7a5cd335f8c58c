"""A Compose project is a namespace, and policies in `default` keep their meaning."""

from pathlib import Path

import pytest

from tests.unit.npc.containers import compose, endpoint, host, network_policy, parse
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE, NAMESPACE
from weave.npc.explain.endpoints import find_endpoint_or_service
from weave.npc.explain.reachability import reachability_table, reachability_table_text
from weave.npc.explain.suggestions.identity import WorkloadIndex
from weave.npc.explain.unmatched import find_unmatched_selectors, list_policies_without_subjects
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, NamespacedName
from weave.npc.policy.selectors import format_selector

RELEASED_TUTORIAL_POLICY = """
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {name: db}
spec:
  podSelector: {matchLabels: {app: db}}
  ingress:
    - from: [{podSelector: {matchLabels: {app: web}}}]
      ports: [{port: 6379}]
"""
WORKLOADS = ("shop/db", "shop/web", "shop/proxy", "blog/db", "blog/web")
CONTAINERS = [*map(compose, WORKLOADS), {"app": "web"}]
PLAIN_WEB = "10.32.0.6"
CLIENTS = ("shop/web", "shop/proxy", "blog/web", PLAIN_WEB)
EXAMPLE = (Path(__file__).parents[4] / "examples/policy/db-only-from-web.yaml").read_text()


def clients_of(server: str, files: str, port: int = 6379) -> list[str]:
    machine = host(CONTAINERS, files)
    return [client for client in CLIENTS if machine.allows(client, server, port)]


@pytest.mark.parametrize("server", ["shop/db", "blog/db"])
def test_the_released_tutorial_policy_applies_across_all_projects(server: str) -> None:
    assert clients_of(server, RELEASED_TUTORIAL_POLICY) == ["shop/web", "blog/web", PLAIN_WEB]
    assert clients_of(server, RELEASED_TUTORIAL_POLICY, 22) == []
    assert list(find_unmatched_selectors(host(CONTAINERS[:2], RELEASED_TUTORIAL_POLICY).cluster)) == []


def test_a_policy_in_a_project_selects_only_subjects_and_peers_of_that_project() -> None:
    assert clients_of("shop/db", EXAMPLE, 5432) == ["shop/web"]
    assert clients_of("blog/db", EXAMPLE, 5432) == list(CLIENTS)


@pytest.mark.parametrize(
    ("operator", "namespace", "clients"),
    [
        ("In", "default", list(CLIENTS)),
        ("In", "blog", ["blog/web"]),
        ("NotIn", "default", []),
        ("NotIn", "blog", ["shop/web", "shop/proxy", PLAIN_WEB]),
    ],
)
def test_a_negated_namespace_excludes_both_namespaces(operator: str, namespace: str, clients: list[str]) -> None:
    term = f"{{key: kubernetes.io/metadata.name, operator: {operator}, values: [{namespace}]}}"
    spec = f"{{podSelector: {{}}, ingress: [{{from: [{{namespaceSelector: {{matchExpressions: [{term}]}}}}]}}]}}"
    assert clients_of("shop/db", network_policy(spec, "shop")) == clients


@pytest.mark.parametrize(("namespace", "is_open"), [("prod", False), ("shop", True), ("default", True)])
def test_the_namespace_label_wins_over_the_project(namespace: str, is_open: bool) -> None:
    deny_all = network_policy("{podSelector: {}}", namespace)
    machine = host([compose("shop/db", {NAMESPACE: "prod"})], deny_all)
    assert machine.allows("192.0.2.1", "prod/db") is is_open


def test_replicas_have_the_same_names_on_every_host() -> None:
    placements = [("shop/db", "h2"), ("shop/web", "h1"), ("shop/web", "h2"), ("shop/web", "h2")]
    endpoints = [endpoint(number, compose(name), node) for number, (name, node) in enumerate(placements)]
    pods = CompilerInputBuilder(PodSource.CONTAINERS).build(ClusterSnapshot(), endpoints).cluster.pods
    replicas = [f"shop/web-{replica.container[:12]}" for replica in endpoints[2:]]
    assert list(map(str, pods)) == ["shop/db", "shop/web@h1", *replicas]


def test_the_table_has_no_full_container_id() -> None:
    text = reachability_table_text(reachability_table(host(CONTAINERS, EXAMPLE).cluster, 4))
    assert "to shop/db" in text
    assert not any(endpoint(number, {}).container in text for number in range(1, 7))


def test_a_full_container_id_still_names_its_pod() -> None:
    policies = PolicyIndex(host(CONTAINERS).cluster)
    by_id = find_endpoint_or_service(policies, f"default/{endpoint(1, {}).container}")
    assert by_id == find_endpoint_or_service(policies, "shop/db")


def test_a_policy_for_an_unknown_project_has_no_subjects() -> None:
    files = "".join(network_policy("{podSelector: {}}", namespace) for namespace in ("default", "shop", "shpo"))
    assert list_policies_without_subjects(host(CONTAINERS[:1], files).cluster) == ["shpo/p"]
    assert list_policies_without_subjects(parse(EXAMPLE)) != []


def test_suggestions_select_compose_containers_by_project_and_service() -> None:
    proxy = {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "proxy"}
    cluster = host([proxy, compose("shop/web"), {"app": "web"}]).cluster
    workloads = WorkloadIndex(cluster)
    workload = workloads.workload_of(cluster.pods[NamespacedName("shop", "proxy")])
    assert (workload.namespace, workload.display_name) == ("shop", "proxy")
    assert format_selector(workload.selector) == f"{COMPOSE_PROJECT}=shop,{COMPOSE_SERVICE}=proxy"
    plain = workloads.workload_of(list(cluster.pods.values())[-1])
    assert format_selector(plain.selector) == f"app=web,!{COMPOSE_SERVICE}"
