"""The compiled rules agree with the evaluator, and incremental updates match a full compilation."""

import gc
from dataclasses import replace
from types import FunctionType, ModuleType

import pytest
from hypothesis import given, settings

from tests.conformance.policy.runner import passes
from tests.unit.npc.random_clusters import OUTSIDE, clusters, joined_clusters, mixed_origin_clusters
from tests.unit.npc.ruleset.packets import packets
from weave.model.addresses import IPAddress
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.nft.hooks import DNS_DENIED_SETS
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.model import (
    ClusterSnapshot,
    Direction,
    NamedPort,
    NamespacedName,
    NetworkPolicy,
    Operator,
    Pod,
    PodPeer,
    PolicyRule,
    Protocol,
    Requirement,
    Selector,
)
from weave.npc.policy.selectors import make_selector
from weave.npc.ruleset.changes import diff_rulesets
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.foreign_ports import build_foreign_port_sets
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.model import ADDRESS, PolicyRuleset, PolicySet
from weave.npc.ruleset.nft_text import render_ruleset


def everything_local(cluster: ClusterSnapshot) -> LocalPods:
    return LocalPods({key: pod.addresses for key, pod in cluster.pods.items()})


def compiled(cluster: ClusterSnapshot) -> PolicyRuleset:
    return RulesetCompiler().compile(cluster, everything_local(cluster))


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters() | joined_clusters() | mixed_origin_clusters())
def test_rules_decide_as_the_evaluator_does(cluster: ClusterSnapshot) -> None:
    policies = PolicyIndex(cluster)
    hosts = {
        node: RulesetCompiler().compile(
            cluster,
            LocalPods({key: pod.addresses for key, pod in cluster.pods.items() if pod.node == node}, node_name=node),
        )
        for node in cluster.nodes
    }
    for packet in packets(cluster):
        connection = PodConnection(
            policies.endpoint_at(packet.source), policies.endpoint_at(packet.destination), packet.protocol, packet.port
        )
        server = connection.destination.pod
        if server is not None and any(node.name == server.node for node in policies.nodes_with_address(packet.source)):
            continue  # a node's packets to its own pods do not pass the policy chains
        is_allowed = all(passes(rules, packet) for rules in hosts.values())
        assert is_allowed == evaluate(policies, connection).is_allowed, packet


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters() | mixed_origin_clusters())
def test_rules_decide_for_unknown_clients_as_the_evaluator_does(cluster: ClusterSnapshot) -> None:
    policies = PolicyIndex(cluster)
    foreign = tuple(
        (key, ForeignInterface("c", "eth0", "", pod.addresses, 1, "docker0", ())) for key, pod in cluster.pods.items()
    )
    rules = RulesetCompiler().compile(cluster, replace(everything_local(cluster), foreign_interfaces=foreign))
    for packet in packets(cluster):
        if packet.source in OUTSIDE:
            client = ConnectionEndpoint(packet.source, is_unknown_client=True)
            connection = PodConnection(client, policies.endpoint_at(packet.destination), packet.protocol, packet.port)
            verdict = simulate_packet(rules, replace(packet, is_from_unknown_client=True), Direction.INGRESS)
            assert verdict.is_allowed == evaluate(policies, connection).is_allowed, packet


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters() | mixed_origin_clusters(), clusters(), joined_clusters())
def test_a_compiler_that_knew_other_clusters_makes_the_same_rules(
    one: ClusterSnapshot, two: ClusterSnapshot, three: ClusterSnapshot
) -> None:
    compiler = RulesetCompiler()
    for cluster in (
        one,
        replace(one, pods=two.pods),
        replace(two, policies=one.policies),
        three,
        replace(three, namespaces=one.namespaces),
        replace(three, nodes={}),
        replace(three, services=one.services),
        replace(three, endpoint_slices={}),
        three,
        replace(three, joined_cluster_endpoints=()),
        replace(three, cluster_identity=one.cluster_identity),
    ):
        assert compiler.compile(cluster, everything_local(cluster)) == compiled(cluster)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters(), clusters())
def test_applying_a_diff_yields_the_new_ruleset(old: ClusterSnapshot, new: ClusterSnapshot) -> None:
    before, after = compiled(old), compiled(new)
    change = diff_rulesets(before, after)
    assert diff_rulesets(before, compiled(old)).is_empty
    kept = {name: chain for name, chain in before.chains.items() if name not in change.removed_chains}
    assert {**kept, **change.added_chains} == dict(after.chains)
    held = {(name, key) for name, found in before.sets.items() for key in found.elements}
    held |= {(name, key) for name, found in change.added_sets.items() for key in found.elements}
    held -= {(element.set_name, element.key) for element in change.removed_elements}
    held |= {(element.set_name, element.key) for element in change.added_elements}
    wanted = {(name, key) for name, found in after.sets.items() for key in found.elements}
    assert wanted <= held
    assert {
        name for name, _ in held - wanted if name.startswith(("pods", "port", "nodes", "block", "backends"))
    } <= set(change.removed_sets)


@pytest.mark.slow
@settings(max_examples=25, deadline=None)
@given(clusters())
def test_chains_come_after_those_they_jump_to(cluster: ClusterSnapshot) -> None:
    known: set[str] = set()
    for name, chain in compiled(cluster).chains.items():
        for rule in chain.rules:
            assert getattr(rule.verdict, "chain", None) in {None, *known}
        known.add(name)


def pod(name: str, address: IPAddress) -> Pod:
    return Pod("default", name, {"app": name}, (address,))


def test_what_selects_no_pod_of_this_host_costs_nothing() -> None:
    cluster = ClusterSnapshot(
        {NamespacedName("default", "a"): pod("a", OUTSIDE[0])},
        policies={NamespacedName("default", "deny"): NetworkPolicy("default", "deny", Selector(), (), None)},
    )
    assert compiled(cluster).chains
    assert RulesetCompiler().compile(cluster, LocalPods()) == replace(
        PolicyRuleset(),
        dispatch_maps={
            f"{name}{family}": {}
            for name in ("egress", "ingress", "unknown_client", "snat_client")
            for family in (4, 6)
        },
        dns_denied_sets={name: PolicySet(ADDRESS[family], frozenset()) for family, name in DNS_DENIED_SETS.items()},
        foreign_port_sets=build_foreign_port_sets((), ()),
        policy_selected_addresses={4: frozenset(), 6: frozenset()},
        bridge_allowlist_ips={4: frozenset(), 6: frozenset()},
    )


def test_a_pod_more_changes_elements_alone() -> None:
    all_peers = (PolicyRule(None, None),)
    cluster = ClusterSnapshot(
        {NamespacedName("default", "a"): pod("a", OUTSIDE[0])},
        policies={NamespacedName("default", "open"): NetworkPolicy("default", "open", Selector(), all_peers, None)},
    )
    more = replace(cluster, pods={**cluster.pods, NamespacedName("default", "b"): pod("b", OUTSIDE[1])})
    third = replace(
        more, pods={**more.pods, NamespacedName("default", "c"): Pod("default", "c", {}, (OUTSIDE[0] + 1,))}
    )
    change = diff_rulesets(compiled(more), compiled(third))
    assert not change.adds_or_removes_chains_or_sets
    assert sorted(element.set_name for element in change.added_elements) == ["admitted4", "ingress4", "itself4"]


def test_a_local_pod_is_compiled_again_when_its_labels_or_addresses_change() -> None:
    key, compiler = NamespacedName("default", "a"), RulesetCompiler()
    chosen = make_selector([Requirement("app", Operator.IN, frozenset({"a"}))])
    cluster = ClusterSnapshot(
        {key: pod("a", OUTSIDE[0])}, policies={key: NetworkPolicy("default", "a", chosen, (), None)}
    )
    relabelled = replace(cluster, pods={key: replace(cluster.pods[key], labels={})})
    for step, address in (
        (cluster, OUTSIDE[0]),
        (cluster, OUTSIDE[1]),
        (relabelled, OUTSIDE[1]),
        (replace(cluster, pods={}), OUTSIDE[1]),
        (cluster, OUTSIDE[1]),
    ):
        local = LocalPods({key: (address,)})
        assert compiler.compile(step, local) == RulesetCompiler().compile(step, local)


@pytest.mark.parametrize(("old", "new"), [("ab", "abc"), ("abc", "ab"), ("ab", "bc"), ("a", "bc"), ("bc", "a")])
def test_a_diff_has_exactly_the_removed_and_the_added_elements(old: str, new: str) -> None:
    change = diff_rulesets(*(PolicyRuleset(bridge_allowlist_ips={4: frozenset(keys)}) for keys in (old, new)))
    assert [element.key for element in change.removed_elements] == sorted({*old} - {*new})
    assert [element.key for element in change.added_elements] == sorted({*new} - {*old})


def test_an_address_that_changes_its_profile_is_removed_and_added() -> None:
    change = diff_rulesets(
        *(PolicyRuleset(dispatch_maps={"egress4": {"a": "same", "b": chain}}) for chain in ("old", "new"))
    )
    assert [(element.key, element.target_chain) for element in change.removed_elements] == [("b", "old")]
    assert [(element.key, element.target_chain) for element in change.added_elements] == [("b", "new")]


def test_removed_objects_leave_no_cache_entries() -> None:
    compiler = RulesetCompiler()

    def churn(numbers: range) -> None:
        """Let jobs come and go, each with labels of its own, a policy, and a port that it names."""
        for number in numbers:
            name = f"job-{number}"
            chosen = make_selector([Requirement("app", Operator.IN, frozenset({name}))])
            rule = PolicyRule((PodPeer(None, chosen),), (NamedPort(Protocol.TCP, name),))
            cluster = ClusterSnapshot(
                {NamespacedName("default", name): pod(name, OUTSIDE[0])},
                policies={NamespacedName("default", name): NetworkPolicy("default", name, Selector(), (rule,), None)},
            )
            compiler.compile(cluster, everything_local(cluster))
            compiler.compile(replace(cluster, pods={}), LocalPods())
        compiler.compile(ClusterSnapshot(), LocalPods())

    churn(range(10))
    before = objects_of(compiler)
    churn(range(10, 100))
    assert objects_of(compiler) <= before


def objects_of(root: object) -> int:
    """Return how many objects a value keeps alive."""
    seen: set[int] = set()
    waiting = [root]
    while waiting:
        inner = waiting.pop()
        if id(inner) not in seen and not isinstance(inner, type | ModuleType | FunctionType):
            seen.add(id(inner))
            waiting += gc.get_referents(inner)
    return len(seen)


def test_untrusted_names_cannot_inject_nft_syntax() -> None:
    evil = 'ev"il; drop'
    own = NetworkPolicy(
        evil, evil, Selector(), (PolicyRule((PodPeer(None, Selector()),), (NamedPort(None, evil),)),), ()
    )
    shared = replace(own, name="other")
    cluster = ClusterSnapshot(
        {NamespacedName(evil, "a"): Pod(evil, "a", {evil: evil}, (OUTSIDE[0],))},
        policies={NamespacedName(evil, evil): own, NamespacedName(evil, "other"): shared},
    )
    assert evil[:5] not in render_ruleset(compiled(cluster), bridge="weave", port_prefix="vethwe", multicast=True)


def test_denial_reason_names_the_isolating_policies() -> None:
    cluster = ClusterSnapshot(
        {NamespacedName("default", "a"): pod("a", OUTSIDE[0])},
        policies={
            NamespacedName("default", name): NetworkPolicy("default", name, Selector(), (), None)
            for name in ("one", "two")
        },
    )
    rules = compiled(cluster)
    [tag] = simulate_packet(rules, NewConnectionPacket(OUTSIDE[0] + 5, OUTSIDE[0]), Direction.INGRESS).denial_nflog_tags
    assert rules.denial_reasons[tag].policy_names == "default/one, default/two"
