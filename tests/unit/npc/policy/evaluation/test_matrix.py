"""The matrix agrees with the evaluator for every pair; tables and diffs show it."""

import cProfile
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import product

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from tests.conformance.policy.runner import cluster as read
from tests.unit.npc.random_clusters import clusters
from tests.unit.npc.worlds import cluster_policies, network_policies, worlds
from weave.npc.explain.reachability import (
    contains_port,
    diff_reachability,
    pod_ip_families,
    reachability_diff_json,
    reachability_diff_text,
    reachability_grid_text,
    reachability_table,
    reachability_table_json,
    reachability_table_text,
)
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.groups import (
    EndpointGroupKind,
    PortEquivalenceClass,
    collect_references,
    group_endpoints,
    port_equivalence_classes,
)
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.evaluation.matrix import ReachabilityMatrix
from weave.npc.policy.model import (
    CidrPeer,
    ClusterSnapshot,
    ContainerPort,
    Direction,
    NamedPort,
    Namespace,
    NamespacedName,
    NetworkPolicy,
    Operator,
    Pod,
    PolicyRule,
    PortRange,
    Protocol,
    Requirement,
    Selector,
)
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest

EVERY = Selector()
ICMP = (None, 0)
PORTS = [ICMP, *((one, port) for one in Protocol for port in (1, 9, 53, 80, 81, 443, 65535))]


def end(cluster, group, index, family):
    """One member of a group as an end."""
    if group.kind is not EndpointGroupKind.PODS:
        return group.representative
    return pod_to_endpoint(cluster.pods[NamespacedName(*group.member_names[index].split("/"))], family)


@pytest.mark.slow
@settings(max_examples=50, deadline=None)
@given(worlds(may_be_host=False))
def test_matrix_is_the_evaluator(world):
    cluster = read(world)
    policies, (family,) = PolicyIndex(cluster), pod_ip_families(cluster)
    own_nodes = {address for node in cluster.nodes.values() for address in node.addresses}
    for reach, whom in [(row, whom) for row in reachability_table(cluster, family) for whom in row.destinations]:
        source, destination = end(cluster, reach.source, 0, family), end(cluster, whom, -1, family)
        if source.address in own_nodes:
            continue
        for protocol, port in PORTS:
            reported = any(contains_port(one, protocol, port) for one in reach.ports)
            assert reported is evaluate(policies, PodConnection(source, destination, protocol, port)).is_allowed


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(worlds())
def test_every_pod_is_in_one_group_of_pods_that_policy_treats_alike(world):
    cluster = read(world)
    (family,) = pod_ip_families(cluster)
    groups = [
        group
        for group in group_endpoints(cluster, collect_references([cluster]), family)
        if group.kind is EndpointGroupKind.PODS
    ]
    assert sorted(name for group in groups for name in group.member_names) == sorted(map(str, cluster.pods))
    policies = PolicyIndex(cluster)
    for group in groups:
        first, *others = (cluster.pods[NamespacedName(*name.split("/"))] for name in group.member_names)
        for other in others:
            for direction in Direction:
                assert policies.selecting_policies(first, direction) == policies.selecting_policies(other, direction)


@pytest.mark.slow
@settings(max_examples=30, deadline=None)
@given(worlds(), st.lists(network_policies(7) | cluster_policies(7), min_size=1, max_size=2))
def test_difference_is_what_the_tables_differ_in(world, more):
    before = read(world)
    after = build_snapshot([*(parse_manifest(one) for one in world.values()), *(parse_manifest(one) for one in more)])
    (family,) = pod_ip_families(before)
    assert diff_reachability(before, before, family) == []
    assert reachability_diff_text(diff_reachability(after, after, family)) == "nothing changes"
    for change, back in zip(
        diff_reachability(before, after, family), diff_reachability(after, before, family), strict=True
    ):
        assert (change.opened_ports, change.closed_ports) == (back.closed_ports, back.opened_ports)
        assert change.opened_ports or change.closed_ports


def pods(*names, **labels):
    return [Pod("x", name, labels, (ip_address(f"10.0.0.{index + 1}"),)) for index, name in enumerate(names)]


def small(*policies, names=("a", "b")) -> ClusterSnapshot:
    return build_snapshot([Namespace("x", {}), *pods(*names), *policies])


WEB = NetworkPolicy("x", "web", EVERY, (PolicyRule(None, (PortRange(Protocol.TCP, 80, 90),)),), None)
SHUT = NetworkPolicy("x", "shut", EVERY, (), None)


def test_equivalent_pods_form_one_group_with_a_row_for_itself():
    (outside, itself, _) = reachability_table(small(SHUT), 4)
    assert str(itself.source) == "x/a and 1 more"
    assert (itself.destinations, itself.ports) == ((itself.source,), ())
    assert outside.allows_all_ports


def test_table_text():
    assert reachability_table_text(reachability_table(small(WEB, names=["a", "b"]), 4)) == (
        "from x/a and 1 more\n"
        "    everything               to other addresses\n"
        "    tcp/80-90                to x/a and 1 more\n"
        "from other addresses\n"
        "    tcp/80-90                to x/a and 1 more"
    )


def test_grid_text():
    assert reachability_grid_text(reachability_table(small(SHUT, names=["a"]), 4), Protocol.TCP, 80).splitlines() == [
        "from / to             1  2",
        "  1  x/a              ·  +",
        "  2  other addresses  -  ·",
    ]


def test_rows_and_columns_of_a_grid_are_in_one_order():
    only_b = Selector((Requirement("app", Operator.IN, frozenset({"b"})),))
    b = Pod("x", "b", {"app": "b"}, (ip_address("10.0.0.2"),))
    cluster = build_snapshot([Namespace("x", {}), *pods("a"), b, NetworkPolicy("x", "shut", only_b, (), None)])
    assert reachability_grid_text(reachability_table(cluster, 4), Protocol.TCP, 80).splitlines() == [
        "from / to             1  2  3",
        "  1  x/a              ·  -  +",
        "  2  x/b              +  ·  +",
        "  3  other addresses  +  -  ·",
    ]


def test_table_json_names_all_members():
    found = reachability_table_json(reachability_table(small(WEB), 4), 4)
    assert found["ends"][0] == {"name": "x/a and 1 more", "kind": "pods", "members": ["x/a", "x/b"]}
    assert {"from": "x/a and 1 more", "to": ["other addresses"], "ports": ["all"]} in found["reach"]


def test_diff_lists_opened_and_closed_ports():
    changes = diff_reachability(small(SHUT), small(WEB), 4)
    assert reachability_diff_text(changes).splitlines() == [
        "opens   x/a and 1 more → x/a and 1 more   tcp/80-90",
        "opens   other addresses → x/a and 1 more  tcp/80-90",
    ]
    assert [one["opens"] for one in reachability_diff_json(changes, 4)["changes"]] == [["tcp/80-90"], ["tcp/80-90"]]
    (closing, _) = diff_reachability(small(), small(WEB), 4)
    assert reachability_diff_text([closing]).startswith("closes ")
    assert "tcp/1-79,91-65535 udp sctp icmp" in reachability_diff_text([closing])


def count_calls_of_diff(subnet_count: int) -> int:
    peers = tuple(CidrPeer(ip_network((0xC6120000 + 8 * index, 30))) for index in range(subnet_count))
    after = small(NetworkPolicy("x", "country", EVERY, (PolicyRule(peers, None),), None))
    with cProfile.Profile() as profile:
        changes = diff_reachability(small(SHUT), after, 4)
    assert len(changes) == subnet_count
    return sum(entry.callcount for entry in profile.getstats())


def test_the_work_of_a_diff_grows_linearly_with_the_subnets():
    assert count_calls_of_diff(300) < 11 * count_calls_of_diff(30)


def test_blocks_cut_the_address_space():
    rule = PolicyRule(
        (
            CidrPeer(ip_network("10.1.0.0/16"), (ip_network("10.1.0.0/17"), ip_network("10.1.128.0/17"))),
            CidrPeer(ip_network("192.0.2.0/24")),
        ),
        None,
    )
    groups = group_endpoints(
        small(NetworkPolicy("x", "p", EVERY, (rule,), None)),
        collect_references([small(NetworkPolicy("x", "p", EVERY, (rule,), None))]),
        4,
    )
    assert [str(group) for group in groups if group.kind is EndpointGroupKind.ADDRESSES] == [
        "other addresses",
        "10.1.0.0/17",
        "10.1.128.0/17",
        "192.0.2.0/24",
    ]


def test_equivalent_ports_form_one_group():
    assert [str(ports) for ports in port_equivalence_classes(small(WEB), collect_references([small(WEB)]))] == [
        "tcp/1-79,91-65535",
        "tcp/80-90",
        "udp",
        "sctp",
        "icmp",
    ]
    assert str(PortEquivalenceClass(Protocol.TCP, ((5, 5),))) == "tcp/5"


def test_named_port_is_resolved_for_each_pod():
    a, b = (
        replace(pod, ports=(ContainerPort("web", number, Protocol.TCP),))
        for pod, number in zip(pods("a", "b"), (80, 443), strict=True)
    )
    to_web = NetworkPolicy("x", "to-web", EVERY, None, (PolicyRule(None, (NamedPort(Protocol.TCP, "web"),)),))
    reported = {
        (str(row.source), str(whom)): [str(ports) for ports in row.ports]
        for row in reachability_table(build_snapshot([Namespace("x", {}), a, b, to_web]), 4)
        for whom in row.destinations
    }
    assert reported["x/a", "x/b"] == ["tcp/443"]
    assert reported["x/b", "x/a"] == ["tcp/80"]


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters())
def test_matrix_agrees_with_the_evaluator_on_hosts_services_and_icmp(cluster):
    policies, mentions = PolicyIndex(cluster), collect_references([cluster])
    matrix = ReachabilityMatrix(
        policies, group_endpoints(cluster, mentions, 4), port_equivalence_classes(cluster, mentions)
    )
    for ports, reachable in zip(matrix.port_classes, matrix.reachable_groups, strict=True):
        port = ports.ranges[0][0] if ports.ranges else 0
        for (row, source), (column, destination) in product(enumerate(matrix.groups), repeat=2):
            one, other = (end(cluster, group, -1, 4) for group in (source, destination))
            if (
                one.pod
                and one.address
                and other.address
                and row != column
                and not (
                    policies.endpoint_at(other.address).pod != other.pod
                    or (destination.kind is EndpointGroupKind.ADDRESSES and policies.nodes_with_address(other.address))
                )
            ):
                is_allowed = evaluate(policies, PodConnection(one, other, ports.protocol, port)).is_allowed
                assert bool(reachable[row] >> column & 1) == is_allowed, (source, destination, ports)
