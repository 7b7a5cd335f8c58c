"""Suggested policies allow what was recorded and close what was not; people can read them."""

from collections.abc import Mapping
from dataclasses import replace
from itertools import product

import pytest
from hypothesis import given, seed, settings
from hypothesis import strategies as st

from tests.unit.npc.explain.applied_suggestions import applied
from tests.unit.npc.flows import end, end_at, flow, flows_between, owners_of
from tests.unit.npc.random_clusters import NAMESPACES, OUTSIDE, PORTS, clusters, pods
from weave.model.addresses import parse_address
from weave.model.protocols import DNS_PORT
from weave.npc.explain.replay import replay_flows
from weave.npc.explain.suggestions.identity import WorkloadIndex
from weave.npc.explain.suggestions.suggestion import select_flows_to_allow, suggest_policies
from weave.npc.explain.suggestions.suggestion_yaml import suggestion_yaml
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.evaluation.matrix import replace_policies
from weave.npc.policy.model import ClusterSnapshot, Namespace, NamespacedName, Pod, Protocol
from weave.npc.policy.parsing.manifests import NAME_LABEL, build_snapshot, parse_manifest
from weave.npc.policy.requests import NOT_HTTP, HttpRequest
from weave.npc.policy.selectors import selector_matches


@st.composite
def records(draw: st.DrawFn) -> tuple[ClusterSnapshot, set[tuple[str, str, str, int]]]:
    """Generate pods without policies, and flows between them."""
    found = [draw(pods(number)) for number in range(1, draw(st.integers(1, 5)) + 1)]
    cluster = ClusterSnapshot(
        {NamespacedName(pod.namespace, pod.name): pod for pod in found},
        {name: Namespace(name, {NAME_LABEL: name}) for name in NAMESPACES},
    )
    own = [str(address) for pod in cluster.pods.values() for address in pod.addresses]
    ends = st.sampled_from([*own, *map(str, OUTSIDE)])
    return cluster, draw(
        st.sets(st.tuples(ends, ends, st.sampled_from(("tcp", "udp")), st.sampled_from((*PORTS, DNS_PORT))), max_size=6)
    )


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(records())
def test_a_suggestion_allows_whatever_was_recorded(
    drawn: tuple[ClusterSnapshot, set[tuple[str, str, str, int]]],
) -> None:
    cluster, talks = drawn
    flows, owners = flows_between(cluster, talks), owners_of(cluster)
    after = applied(cluster, suggest_policies(cluster, flows, owners))
    assert replay_flows(cluster, after, flows, owners).newly_denied == []


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(records())
def test_suggestion_denies_unrecorded_flows(drawn: tuple[ClusterSnapshot, set[tuple[str, str, str, int]]]) -> None:
    cluster, talks = drawn
    after = PolicyIndex(applied(cluster, suggest_policies(cluster, flows_between(cluster, talks), owners_of(cluster))))
    workloads = WorkloadIndex(cluster)

    def pod_at(address: str) -> Pod | None:
        return after.endpoint_at(parse_address(address)).pod

    def identity(address: str) -> object:
        pod = pod_at(address)
        return address if pod is None else workloads.workload_of(pod)

    talked = {
        (identity(source), identity(destination), protocol, port)
        for source, destination, protocol, port in talks
        if pod_at(source) != pod_at(destination)
    }
    busy = {one for source, destination, *_ in talked for one in (source, destination)}
    ends = [str(address) for pod in cluster.pods.values() for address in pod.addresses] + list(map(str, OUTSIDE))
    for source, destination, protocol, port in product(ends, ends, ("tcp", "udp"), PORTS):
        one, other = (after.endpoint_at(parse_address(word)) for word in (source, destination))
        if not (one.pod or other.pod) or one.pod == other.pod:
            continue
        is_governed = any(end.pod and identity(word) in busy for end, word in ((one, source), (other, destination)))
        is_allowed = evaluate(after, PodConnection(one, other, Protocol(protocol.upper()), port)).is_allowed
        assert is_allowed == (not is_governed or (identity(source), identity(destination), protocol, port) in talked)


@pytest.mark.slow
@seed(48)
@settings(max_examples=60, deadline=None)
@given(clusters(), st.data())
@pytest.mark.exhaustive
def test_a_suggestion_opens_only_what_was_requested(cluster: ClusterSnapshot, data: st.DataObject) -> None:
    cluster = replace(
        cluster, namespaces={name: Namespace(name, {NAME_LABEL: name, "ns": name}) for name in NAMESPACES}
    )
    before, workloads = PolicyIndex(cluster), WorkloadIndex(cluster)
    ends = [
        before.endpoint_at(address)
        for address in (*OUTSIDE, *(one for pod in cluster.pods.values() for one in pod.addresses))
    ]
    possible = [
        PodConnection(one, other, Protocol.TCP, port)
        for one, other, port in product(ends, ends, (*PORTS, 53))
        if one.address and other.address and one.address.version == other.address.version
    ]
    requested = data.draw(st.lists(st.sampled_from(possible), max_size=1))
    flows = [
        flow(end_at(cluster, one.source.address), end_at(cluster, one.destination.address), one.port, verdict=verdict)
        for verdict, some in (("allowed", possible), ("denied", requested))
        for one in some
        if one.source.address and one.destination.address
    ]
    suggested = applied(cluster, suggest_policies(cluster, flows, owners_of(cluster))).policies
    after = PolicyIndex(replace(cluster, policies={**cluster.policies, **suggested}))

    def identity(one: PodConnection) -> object:
        return *(
            workloads.workload_of(end.pod) if end.pod else end.address for end in (one.source, one.destination)
        ), one.port

    for one, request in product(possible, (NOT_HTTP, HttpRequest("GET", "/"), HttpRequest("POST", "/"))):
        connection = replace(one, request=request)
        if evaluate(after, connection).is_allowed and not evaluate(before, connection).is_allowed:
            assert identity(one) in map(identity, requested), connection


labels = st.dictionaries(
    st.sampled_from(("app", "tier", "x", "pod-template-hash")), st.sampled_from(("a", "b", "c" * 64)), max_size=3
)


@pytest.mark.slow
@settings(deadline=None)
@given(st.lists(labels, min_size=1, max_size=6))
def test_a_workload_is_selected_and_nothing_else(found: list[Mapping[str, str]]) -> None:
    cluster = ClusterSnapshot(
        {NamespacedName("x", f"p{number}"): Pod("x", f"p{number}", own, ()) for number, own in enumerate(found)}
    )
    workloads = WorkloadIndex(cluster)
    for pod in cluster.pods.values():
        workload = workloads.workload_of(pod)
        selected = tuple(
            key for key, other in cluster.pods.items() if selector_matches(workload.selector, other.labels)
        )
        assert workload.pods == selected
        assert NamespacedName("x", pod.name) in selected


def pod(namespace: str, name: str, address: str, **own: str) -> Pod:
    return Pod(namespace, name, own, (parse_address(address),))


SHOP = build_snapshot(
    [
        pod("shop", "web-1", "10.0.0.1", app="web", tier="front"),
        pod("shop", "db-0", "10.0.0.2", app="db"),
        pod("shop", "web-2", "10.0.0.3", app="web", tier="front"),
        pod("blog", "blog", "10.0.0.4", app="5"),
        pod("kube-system", "dns", "10.0.0.5", app="dns"),
    ]
)
OWNERS = owners_of(SHOP)
WEB, DB, BLOG, DNS = (end_at(SHOP, parse_address(f"10.0.0.{number}")) for number in (1, 2, 4, 5))
FLOWS = [
    flow(WEB, DB, 5432, connections=201),
    flow(BLOG, WEB, 8080, seconds_ago=3000),
    flow(end("192.0.2.8"), WEB, 8080, connections=2, seconds_ago=9),
    flow(end("192.0.2.9"), WEB, 8080, connections=3, seconds_ago=7),
    flow(WEB, DNS, 53, protocol="udp"),
]
DENIED = flow(DB, BLOG, 22, verdict="denied")
WEB_POLICY = """\
---
# What shop/web-1, shop/web-2 did in the last 1h.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: web-seen
  namespace: shop
spec:
  podSelector:
    matchLabels:
      app: web
  policyTypes:
  - Ingress
  - Egress
  ingress:
  # from blog/blog: 1 connection, last 50 m ago
  - from:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: blog
      podSelector:
        matchLabels:
          app: '5'
    ports:
    - port: 8080
      protocol: TCP
  # 5 connections, last 7 s ago
  - from:
    - ipBlock:
        cidr: 192.0.2.8/31
    ports:
    - port: 8080
      protocol: TCP
  egress:
  # to shop/db-0: 201 connections, last 0 s ago
  - to:
    - podSelector:
        matchLabels:
          app: db
    ports:
    - port: 5432
      protocol: TCP
  # name servers
  - ports:
    - port: 53
      protocol: UDP
    - port: 53
      protocol: TCP"""


def test_suggestion_yaml_is_commented() -> None:
    assert suggestion_yaml(suggest_policies(SHOP, FLOWS, OWNERS, "shop/web-1"), "1h") == WEB_POLICY


@pytest.mark.parametrize("value", ["y", "N", "no", "1e3", "0o17"])
def test_a_label_that_kubectl_would_not_read_as_a_string_is_quoted(value: str) -> None:
    pods = {key: replace(pod, labels={"app": value}) for key, pod in SHOP.pods.items()}
    assert f"app: '{value}'" in suggestion_yaml(suggest_policies(replace(SHOP, pods=pods), FLOWS, OWNERS), "1h")


@pytest.mark.parametrize(
    ("word", "namespace", "names"),
    [
        ("", "", ["5-seen", "db-seen", "web-seen"]),
        ("shop/db-0", "", ["db-seen"]),
        ("db-0", "shop", ["db-seen"]),
        ("app=web", "shop", ["web-seen"]),
        ("app=web,tier=back", "shop", []),
        ("10.0.0.4", "", ["5-seen"]),
        ("kube-system/dns", "", ["dns-seen"]),
        ("nobody", "shop", []),
    ],
)
def test_suggestion_can_be_limited_to_some_pods(word: str, namespace: str, names: list[str]) -> None:
    assert [policy.name for policy in suggest_policies(SHOP, FLOWS, OWNERS, word, namespace).policies] == names


def test_a_policy_of_other_pods_is_not_replaced() -> None:
    manifest = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "db-seen", "namespace": "shop"},
        "spec": {"podSelector": {}},
    }
    other = replace_policies(SHOP, build_snapshot([parse_manifest(manifest)]))
    [policy] = suggest_policies(other, FLOWS, OWNERS, "shop/db-0").policies
    assert policy.name == "db-seen-2"
    again = replace_policies(SHOP, applied(SHOP, suggest_policies(SHOP, FLOWS, OWNERS, "shop/db-0")))
    assert [policy.name for policy in suggest_policies(again, FLOWS, OWNERS, "shop/db-0").policies] == ["db-seen"]


@pytest.mark.parametrize(
    ("allow", "deny", "found"),
    [([], [], FLOWS), (["shop/db-0"], [], [*FLOWS, DENIED]), ([], ["10.0.0.4", "192.0.2.0/24"], [FLOWS[0], FLOWS[4]])],
    ids=["what was allowed", "a denied client", "without some"],
)
def test_allow_and_deny_options_filter_the_flows(allow: list[str], deny: list[str], found: object) -> None:
    assert select_flows_to_allow([*FLOWS, DENIED], allow, deny) == found
