"""Recorded flows are evaluated against other policies: which would be denied, how often, and by which policy."""

from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_address

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.unit.npc.flows import end, end_at, flow, flows_between, owners_of
from tests.unit.npc.random_clusters import NAMESPACES, clusters
from weave.api.monitoring.flows import FlowReport
from weave.errors import LocalError
from weave.npc.explain.replay import (
    ReplayedFlow,
    ReplayResult,
    flows_denied_by_change,
    remove_policies,
    replay_flows,
    replay_json,
    replay_text,
)
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, NamespacedName, NetworkPolicy, Pod, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.selectors import EVERYTHING

NAMES = ("a", "b", "c", "db", "web-6d5f7c9b8-x2x4z")
PODS = {
    name: Pod(
        "shop", name, {"app": name[:3]}, (ip_address(f"10.0.0.{number}"), ip_address(f"fd00::{number}")), node="h1"
    )
    for number, name in enumerate(NAMES, start=1)
}
CLUSTER = build_snapshot(list(PODS.values()))
DB = end_at(CLUSTER, ip_address("10.0.0.4"))
OWNERS = owners_of(CLUSTER)


def policy(name: str, app: str, **spec: object) -> object:
    return parse_manifest(
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": name, "namespace": "shop"},
            "spec": {"podSelector": {"matchLabels": {"app": app}}, **spec},
        }
    )


def cluster(*policies: object) -> ClusterSnapshot:
    return build_snapshot([*PODS.values(), *policies])


SHUT = cluster(policy("shut", "db"))


def client(name: str, family: int = 4) -> Mapping[str, str]:
    return end_at(CLUSTER, next(one for one in PODS[name].addresses if one.version == family))


def cuts(found: ReplayResult) -> list[tuple[str, int]]:
    return [(one.source, one.connection_count) for one in found.newly_denied]


def test_replay_lists_only_recorded_flows_as_cut() -> None:
    flows = [flow(client("b"), DB, connections=3, seconds_ago=3000), flow(client("a"), DB, connections=201)]
    found = replay_flows(CLUSTER, SHUT, flows, OWNERS)
    assert found == ReplayResult(
        [
            ReplayedFlow("shop/a", "shop/db", "tcp", 80, 201, 0, "ingress", ("shop/shut",)),
            ReplayedFlow("shop/b", "shop/db", "tcp", 80, 3, 3000, "ingress", ("shop/shut",)),
        ],
        [],
        [],
        2,
    )
    assert "  shop/b  shop/db  tcp/80            3  50 m  shop/shut (ingress)" in replay_text(found)


@pytest.mark.parametrize(
    ("before", "record", "found"),
    [
        (CLUSTER, [flow(client("a"), DB)], ["shop/a"]),
        (CLUSTER, [flow(client("b"), DB)], []),
        (CLUSTER, [flow(client("a"), DB, verdict="denied")], []),
        (SHUT, [flow(client("a"), DB)], []),
    ],
    ids=["in use", "never used", "only tried", "denied before the change"],
)
def test_a_change_is_to_blame_for_connections_that_were_in_use(
    before: ClusterSnapshot, record: list[FlowReport], found: list[str]
) -> None:
    denied = [flow(client("a"), DB, verdict="denied")]
    assert [one["From"]["Name"] for one in flows_denied_by_change(before, record, denied, OWNERS)] == found
    invalid: FlowReport = {**denied[0], "Policy": "weave:invalid-packet"}
    assert not flows_denied_by_change(before, record, [invalid], OWNERS)


def test_connections_that_would_get_http_rules_are_named() -> None:
    spec = {
        "endpointSelector": {"matchLabels": {"app": "db"}},
        "ingress": [
            {
                "fromEntities": ["all"],
                "toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": [{"method": "GET"}]}}],
            }
        ],
    }
    limited = cluster(
        parse_manifest(
            {
                "apiVersion": "cilium.io/v2",
                "kind": "CiliumNetworkPolicy",
                "spec": spec,
                "metadata": {"name": "read", "namespace": "shop"},
            }
        )
    )
    flows = [flow(client("a"), DB, connections=3)]
    found = replay_flows(CLUSTER, limited, flows, OWNERS)
    assert not found.newly_denied
    assert [(one.source, one.denying_policies) for one in found.newly_http_filtered] == [
        ("shop/a", ("shop/cilium:read",))
    ]
    assert "flows that HTTP rules would start to filter:\n" in replay_text(found)
    assert not replay_flows(limited, limited, flows, OWNERS).newly_http_filtered


def test_a_change_that_denies_no_flow_is_reported_as_such() -> None:
    found = replay_flows(CLUSTER, CLUSTER, [flow(client("a"), DB)], OWNERS)
    assert replay_text(found) == "The change would deny none of the 1 recorded flows."
    assert replay_json(found) == {"cuts": [], "opens": [], "limits": [], "gone": [], "judged": 1}


def test_both_families_of_a_pair_are_one_line() -> None:
    flows = [
        flow(client("a", family), end_at(CLUSTER, ip_address(address)))
        for family, address in ((4, "10.0.0.4"), (6, "fd00::4"))
    ]
    assert cuts(replay_flows(CLUSTER, SHUT, flows, OWNERS)) == [("shop/a", 2)]


def test_what_is_denied_already_is_not_cut_but_may_be_opened() -> None:
    flows = [flow(client("a"), DB), flow(client("b"), DB, verdict="denied")]
    assert replay_flows(SHUT, SHUT, flows, OWNERS).newly_denied == []
    found = replay_flows(SHUT, CLUSTER, flows, OWNERS)
    assert ([one.source for one in found.newly_allowed], found.newly_denied) == (["shop/b"], [])


def test_the_new_policy_is_named_and_not_those_that_isolated_the_pod_before() -> None:
    opened = policy("from-a", "db", ingress=[{"from": [{"podSelector": {"matchLabels": {"app": "a"}}}]}])
    changed = policy("from-a", "db", ingress=[{"from": [{"podSelector": {"matchLabels": {"app": "b"}}}]}])
    shut = policy("shut", "db")
    [found] = replay_flows(cluster(opened, shut), cluster(changed, shut), [flow(client("a"), DB)], OWNERS).newly_denied
    assert found.denying_policies == ("shop/from-a",)


def test_a_removed_policy_may_have_opened_what_others_close() -> None:
    before = cluster(policy("shut", "db"), policy("all", "db", ingress=[{}]))
    after = remove_policies(before, ["all"], "shop")
    assert cuts(replay_flows(before, after, [flow(client("a"), DB)], OWNERS)) == [("shop/a", 1)]
    assert remove_policies(before, ["shop/all", "shop/shut"], "default").policies == {}
    with pytest.raises(LocalError, match="there is no policy other"):
        remove_policies(before, ["other"], "shop")


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("shop/a", [("shop/a", 1)]),
        ("shop/web-6d5f7c9b8-b4b6c", [("shop/web-6d5f7c9b8-b4b6c", 1)]),
        ("shop/web-5c7d8f9b6-b4b6c", [("shop/web-5c7d8f9b6-b4b6c", 1)]),
        ("shop/job", []),
    ],
)
def test_deleted_pod_is_evaluated_as_its_replacement(name: str, expected: list[tuple[str, int]]) -> None:
    flows = [flow(end("10.0.0.3", name, "gone", "h1"), DB)]  # another pod has its address now
    only_c = cluster(policy("only-c", "db", ingress=[{"from": [{"podSelector": {"matchLabels": {"app": "c"}}}]}]))
    found = replay_flows(CLUSTER, only_c, flows, OWNERS)
    assert (cuts(found), len(found.unresolved_flows)) == (expected, not expected)


def test_deleted_container_is_evaluated_by_its_dns_name() -> None:
    present = {**client("a"), "Name": "client"}
    flows = [flow(end("10.0.0.3", "client", "gone"), DB), flow(present, DB, 81)]  # type: ignore[arg-type]
    assert len(replay_flows(CLUSTER, SHUT, flows, OWNERS).newly_denied) == 2


def test_host_always_reaches_its_local_pods() -> None:
    flows = [flow(end("10.0.0.99", host, "weave:expose", host), DB) for host in ("h1", "h2")]
    assert cuts(replay_flows(CLUSTER, SHUT, flows, OWNERS)) == [("h2", 1)]


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(clusters(), st.data())
def test_replay_cuts_what_only_the_new_policies_deny(before: ClusterSnapshot, data: st.DataObject) -> None:
    addresses = st.sampled_from([str(one) for pod in before.pods.values() for one in pod.addresses])
    talks = data.draw(st.sets(st.tuples(addresses, addresses, st.sampled_from(("tcp", "udp")), st.just(80))))
    shut = {NamespacedName(name, "shut"): NetworkPolicy(name, "shut", EVERYTHING, (), None) for name in NAMESPACES}
    after = replace(before, policies=shut, cluster_policies={})
    found = replay_flows(before, after, flows_between(before, talks), owners_of(before))
    old = PolicyIndex(before)
    connections = [
        PodConnection(
            old.endpoint_at(ip_address(source)),
            old.endpoint_at(ip_address(destination)),
            Protocol(protocol.upper()),
            port,
        )
        for source, destination, protocol, port in talks
    ]
    expected = {
        (one.source.pod.name, one.destination.pod.name, one.protocol)
        for one in connections
        if one.source.pod
        and one.destination.pod
        and one.source.pod != one.destination.pod
        and evaluate(old, one).is_allowed
    }
    assert {
        (one.source.partition("/")[2], one.destination.partition("/")[2], Protocol(one.protocol.upper()))
        for one in found.newly_denied
    } == expected
