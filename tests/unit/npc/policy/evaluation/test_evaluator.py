"""The evaluator: agrees with the naive matcher everywhere, and what no suite asks."""

from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given, settings

from tests.conformance.policy.runner import by_evaluator, by_naive_matcher, connect
from tests.unit.npc.worlds import all_probes, worlds
from weave.npc.policy.evaluation.evaluator import EvaluationStage, StageVerdict, evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import (
    AnyPort,
    CidrPeer,
    ClusterPolicy,
    ContainerPort,
    Direction,
    InvalidRuleEntry,
    NamedPort,
    Namespace,
    NetworkPolicy,
    Node,
    Pod,
    PodPeer,
    PolicyRule,
    PortRange,
    Protocol,
    Selector,
    Tier,
    TierAction,
    TierRule,
)
from weave.npc.policy.parsing.manifests import build_snapshot

EVERY = Selector()
SPACE = Namespace("x", {})
A = Pod("x", "a", {}, (ip_address("10.0.0.1"), ip_address("fd00::1")), node="n1")
B = Pod("x", "b", {}, (ip_address("10.0.0.2"), ip_address("fd00::2")), (ContainerPort("web", 80, Protocol.TCP),), "n2")
HOST = Pod("x", "host", {}, (ip_address("192.0.2.1"),), node="n1", host_network=True)
NODES = (Node("n1", {}, (ip_address("192.0.2.1"),)), Node("n2", {}, (ip_address("192.0.2.2"),)))
CLOSED = NetworkPolicy("x", "closed", EVERY, (), ())
OUTSIDE = ConnectionEndpoint(ip_address("198.51.100.1"))


def verdict(*policies, source=A, destination=B, protocol=Protocol.TCP, port=80):
    known = PolicyIndex(build_snapshot([A, B, HOST, SPACE, *NODES, *policies]))
    ends = [end if isinstance(end, ConnectionEndpoint) else pod_to_endpoint(end, 4) for end in (source, destination)]
    return evaluate(known, PodConnection(*ends, protocol, port))


def opens(*rules):
    return NetworkPolicy("x", "opens", EVERY, rules, None)


@pytest.mark.slow
@settings(max_examples=150, deadline=None)
@given(worlds())
@pytest.mark.exhaustive
def test_evaluator_is_the_naive_matcher(world):
    probes = all_probes(world)
    assert by_evaluator(world, probes) == by_naive_matcher(world, probes)


def test_nothing_is_closed_without_a_policy():
    found = verdict()
    assert found.is_allowed
    assert [finding.stage for finding in found.ingress.stage_results][-1] is EvaluationStage.DEFAULT


@pytest.mark.parametrize(
    ("source", "destination", "reason"),
    [(A, A, "itself"), (ConnectionEndpoint(ip_address("192.0.2.2")), B, "node"), (OUTSIDE, HOST, "hostNetwork")],
)
def test_what_policy_never_concerns(source, destination, reason):
    found = verdict(CLOSED, source=source, destination=destination)
    assert found.is_allowed
    assert reason in found.ingress.stage_results[0].reason


def test_node_of_another_pod_is_not_exempt():
    assert not verdict(CLOSED, source=ConnectionEndpoint(ip_address("192.0.2.1"))).is_allowed


def test_pod_of_the_hosts_network_is_no_peer():
    found = verdict(opens(PolicyRule((PodPeer(None, EVERY),), None)), source=HOST)
    assert not found.ingress.is_allowed


def test_external_addresses_match_cidr_blocks():
    block = PolicyRule((CidrPeer(ip_network("198.51.100.0/24"), (ip_network("198.51.100.1/32"),)),), None)
    assert not verdict(opens(block), source=OUTSIDE).is_allowed
    assert verdict(opens(block), source=ConnectionEndpoint(ip_address("198.51.100.2"))).is_allowed


def test_pod_without_an_address_is_in_no_block():
    nowhere = Pod("x", "new", {}, ())
    everywhere = PolicyRule((CidrPeer(ip_network("0.0.0.0/0")),), None)
    assert not verdict(opens(everywhere), source=nowhere).is_allowed


@pytest.mark.parametrize("port", [AnyPort(Protocol.TCP), PortRange(Protocol.TCP, 1, 65535)])
def test_icmp_is_opened_by_rules_without_ports_alone(port):
    assert not verdict(opens(PolicyRule(None, (port,))), protocol=None, port=0).is_allowed
    assert verdict(opens(PolicyRule(None, None)), protocol=None, port=0).is_allowed


def test_named_port_is_the_destinations_own():
    rule = PolicyRule(None, (NamedPort(Protocol.TCP, "web"),))
    assert verdict(opens(rule)).is_allowed
    assert not verdict(opens(rule), source=B, destination=A).is_allowed


def test_invalid_peer_or_port_allows_nothing():
    assert not verdict(opens(PolicyRule((InvalidRuleEntry("?"),), None))).is_allowed
    assert not verdict(opens(PolicyRule(None, (InvalidRuleEntry("?"),)))).is_allowed


@pytest.mark.parametrize(
    ("action", "allowed"), [(TierAction.ACCEPT, True), (TierAction.DENY, False), (TierAction.PASS, False)]
)
def test_invalid_tier_rule_accepts_nothing_and_denies_everything(action, allowed):
    rule = TierRule("", action, (PodPeer(EVERY, EVERY), InvalidRuleEntry("?")), None)
    policy = ClusterPolicy("tier", Tier.ADMIN, 0, EVERY, EVERY, (rule,), ())
    found = verdict(policy)
    assert found.is_allowed is allowed
    assert found.ingress.stage_results[1].verdict is (StageVerdict.NEXT if allowed else StageVerdict.DENY)


def test_deciding_rule_is_named():
    rules = (PolicyRule((InvalidRuleEntry("?"),), None), PolicyRule(None, None))
    decided = verdict(opens(*rules)).ingress.stage_results[-1]
    assert (decided.stage, decided.policy_names, decided.rule_index) == (EvaluationStage.POLICY, ("x/opens",), 1)


def test_policies_that_isolate_are_all_named():
    decided = verdict(CLOSED, NetworkPolicy("x", "also", EVERY, (), None)).ingress.stage_results[-1]
    assert decided.policy_names == ("x/also", "x/closed")


def test_pod_may_be_in_a_namespace_that_is_not_known():
    lost = Pod("lost", "a", {}, (ip_address("10.0.0.9"),))
    assert verdict(opens(PolicyRule((PodPeer(EVERY, EVERY),), None)), source=lost).is_allowed


def test_pods_meet_over_a_family_that_both_have():
    both, six = A, Pod("x", "six", {}, (ip_address("fd00::6"),))
    assert connect(both, six).source.address == ip_address("fd00::1")
    assert connect(both, B).source.address == ip_address("10.0.0.1")
    assert connect(six, Pod("x", "none", {}, ())).source.address is None


def test_direction_of_each_decision():
    found = verdict(NetworkPolicy("x", "out", EVERY, None, ()))
    assert found.egress.direction is Direction.EGRESS
    assert not found.egress.is_allowed
    assert found.ingress.is_allowed
