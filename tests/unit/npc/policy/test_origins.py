"""The host's files, the network's set and a container's labels only narrow each other."""

import random
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given, settings

from tests.unit.npc.containers import RESOLVER, compose, host, network_policy, parse
from tests.unit.npc.http import test_maps as http
from tests.unit.npc.random_clusters import PORTS, mixed_origin_clusters
from weave.cli.policy.manifests import preview_change_from_snapshot
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.npc.explain.connection import connection_verdict_text
from weave.npc.explain.reachability import contains_port, diff_reachability, reachability_diff_text, reachability_table
from weave.npc.http.maps import compile_haproxy_maps
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.groups import EndpointGroupKind
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, PolicyOrigin, Protocol
from weave.npc.policy.origins import OriginMerger, add_network_policies, select_origins
from weave.npc.ruleset.compiler import LocalPods
from weave.npc.ruleset.model import resolver_set_name
from weave.npc.ruleset.requests import compile_http_rules

CONTAINERS = [compose(name) for name in ("shop/db", "shop/web", "shop/job", "blog/web")]


def db_from(*apps: str) -> str:
    peers = ", ".join(f"{{podSelector: {{matchLabels: {{app: {app}}}}}}}" for app in apps)
    return network_policy(f"{{podSelector: {{matchLabels: {{app: db}}}}, ingress: [{{from: [{peers}]}}]}}", "shop")


def admin(action: str, namespaces: str = "{}") -> str:
    rule = f"{{action: {action}, from: [{{namespaces: {namespaces}}}]}}"
    spec = f"{{tier: Admin, priority: 0, subject: {{namespaces: {{}}}}, ingress: [{rule}]}}"
    kind = "apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy"
    return f"---\n{{{kind}, metadata: {{name: admin}}, spec: {spec}}}\n"


def namespace(name: str, labels: str) -> str:
    return f"---\n{{apiVersion: v1, kind: Namespace, metadata: {{name: {name}, labels: {labels}}}}}\n"


def cilium_egress(rules: str) -> str:
    kind = "apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy"
    return f"---\n{{{kind}, metadata: {{name: c}}, spec: {{endpointSelector: {{}}, egress: [{rules}]}}}}\n"


@pytest.mark.parametrize("wider", [db_from("web", "job"), admin("Accept"), admin("Pass")], ids=["np", "accept", "pass"])
def test_neither_the_files_nor_the_set_widen_the_other(wider: str) -> None:
    for machine in (host(CONTAINERS, db_from("web"), wider), host(CONTAINERS, wider, db_from("web"))):
        assert machine.allows("shop/web", "shop/db")
        assert not machine.allows("shop/job", "shop/db")


def test_the_set_alone_compiles_to_the_same_rules_as_files() -> None:
    policies = db_from("web") + admin("Pass")
    assert host(CONTAINERS, network=policies).rules == host(CONTAINERS, files=policies).rules


def test_the_set_cannot_label_a_namespace_into_a_policy_of_the_host() -> None:
    spec = "{podSelector: {}, ingress: [{from: [{namespaceSelector: {matchLabels: {env: prod}}}]}]}"
    files = network_policy(spec, "shop") + namespace("shop", "{env: prod}")
    machine = host(CONTAINERS, files, namespace("blog", "{env: prod, kubernetes.io/metadata.name: shop}"))
    assert machine.allows("shop/web", "shop/db")
    assert not machine.allows("blog/web", "shop/db")
    assert machine.cluster.namespaces["blog"].labels["kubernetes.io/metadata.name"] == "blog"


@pytest.mark.parametrize("files", ["", namespace("blog", "{env: prod}")], ids=["alone", "contradicted"])
def test_the_policies_of_the_set_see_its_namespace_labels(files: str) -> None:
    machine = host(CONTAINERS, files, namespace("blog", "{env: dev}") + admin("Deny", "{matchLabels: {env: dev}}"))
    assert machine.allows("shop/web", "shop/db")
    assert not machine.allows("blog/web", "shop/db")


def test_the_set_cannot_choose_the_dns_server_for_the_domain_rules_of_the_host() -> None:
    domain = "{toFQDNs: [{matchName: a.example.org}]}"
    naming = cilium_egress(f'{domain}, {{toCIDR: [192.0.2.53/32], toPorts: [{{ports: [{{port: "53"}}]}}]}}')
    name = resolver_set_name(4)
    assert host(CONTAINERS, network=naming).rules.sets[name].elements == {RESOLVER, "192.0.2.53"}
    assert host(CONTAINERS, cilium_egress(domain), naming).rules.sets[name].elements == {RESOLVER}


def test_unknown_labels_fail_closed_for_policies_with_the_same_name() -> None:
    machine = host([*CONTAINERS, {LABELS_UNKNOWN: "true"}], db_from("web"), db_from("web"))
    assert sum(policy.name.endswith("shop/p") for policy in machine.cluster.cluster_policies.values()) == 2


def test_a_change_keeps_the_identity_of_the_other_policies() -> None:
    merger, files = OriginMerger(), ClusterSnapshot()
    (before,) = merger.merge(files, parse(db_from("web"))).policies.values()
    (after,) = merger.merge(files, parse(db_from("web") + admin("Pass"))).policies.values()
    assert after is before
    assert merger.merge(files, ClusterSnapshot()) is files


def test_trace_shows_each_origin_up_to_the_denial() -> None:
    machine = host(CONTAINERS, db_from("job"), db_from("web"))
    text = connection_verdict_text(PolicyIndex(machine.cluster), machine.connection("shop/job", "shop/db", 80))
    assert text.splitlines()[-7:] == [
        "  [the host's policy files]",
        "  tier Admin: no rule matches",
        "  NetworkPolicy shop/p allows the connection in rule ingress[0]",
        "    from pods app=job in the policy's namespace; every port",
        "  [the network's policy set]",
        "  tier Admin: no rule matches",
        "  isolated by NetworkPolicy shop/p; no rule allows the connection",
    ]


@pytest.mark.parametrize(
    ("origin", "text"), [(None, "opens   shop/job → shop/db"), (PolicyOrigin.HOST, "nothing changes")]
)
@pytest.mark.parametrize("is_complete", [False, True])
def test_diff_changes_one_origin(origin: PolicyOrigin | None, text: str, is_complete: bool) -> None:
    cluster = host(CONTAINERS, db_from("web", "job"), db_from("web")).cluster
    change = parse(db_from("web", "job", "other"))
    before, after = preview_change_from_snapshot(cluster, change, replace=is_complete, origin=origin)
    assert reachability_diff_text(diff_reachability(before, after, 4)).startswith(text)


@pytest.mark.slow
@settings(max_examples=20, deadline=None)
@given(mixed_origin_clusters())
def test_the_evaluator_and_the_table_allow_what_every_origin_allows_alone(cluster: ClusterSnapshot) -> None:
    together = PolicyIndex(cluster)
    alone = [PolicyIndex(select_origins(cluster, [origin])) for origin in PolicyOrigin]
    for row in reachability_table(cluster, 4):
        servers = [group for group in row.destinations if group != row.source]
        for server, protocol, port in product(servers, Protocol, PORTS):
            if row.source.kind is EndpointGroupKind.PODS:
                connection = PodConnection(row.source.representative, server.representative, protocol, port)
                is_allowed = evaluate(together, connection).is_allowed
                assert is_allowed == all(evaluate(policies, connection).is_allowed for policies in alone)
                assert is_allowed == any(contains_port(ports, protocol, port) for ports in row.ports)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_the_proxy_allows_the_requests_that_both_origins_allow(seed: int) -> None:
    rng = random.Random(seed)
    cluster = add_network_policies(http.cluster(rng), http.cluster(rng))
    policies = PolicyIndex(cluster)
    plan = compile_http_rules(cluster, http.LOCAL)
    loaded = http.loaded_by(compile_haproxy_maps(plan, 1))
    for source in (source for source in http.SOURCES if http.reaches(cluster, source)):
        for request in rng.sample(http.REQUESTS, 20):
            is_allowed = not plan.ingress_rules or http.is_allowed(loaded, source, request)
            assert is_allowed == http.wanted(policies, source, request), (source, request)


def test_egress_is_proxied_although_no_request_passes_both_origins() -> None:
    get, post = (
        cilium_egress(f'{{toEndpoints: [{{}}], toPorts: [{{ports: [{{port: "80", protocol: TCP}}], {rules}}}]}}')
        for rules in ("rules: {http: [{method: GET}]}", "rules: {http: [{method: POST}]}")
    )
    cluster = host(CONTAINERS, get, post).cluster
    local = LocalPods({key: pod.addresses for key, pod in cluster.pods.items()})
    plan = compile_http_rules(replace(cluster, nodes={}), local)
    assert {rules.proxied_server_ranges for rules in plan.egress_rules.values()} == {("10.32.0.1-10.32.0.4",)}
