"""Explanations say what decides, in words and as JSON."""

from ipaddress import ip_address

import pytest

from tests.unit.npc.explain.explained_policies import SPACES, A, B, policy, tier
from weave.errors import LocalError
from weave.npc.explain.connection import (
    connection_verdict_json,
    connection_verdict_text,
    explain_verdicts_json,
    explain_verdicts_text,
)
from weave.npc.explain.endpoints import parse_port, resolve_connection_query
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import Pod, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest

SIX = Pod("x", "six", {}, (ip_address("fd00::6"),))


def ask(*policies, source="x/a", destination="b", port="tcp/80"):
    known = PolicyIndex(build_snapshot([A, B, SIX, *SPACES, *policies]))
    return known, resolve_connection_query(known, source, destination, parse_port(port))[0]


def text(*policies, **asked):
    return connection_verdict_text(*ask(*policies, **asked))


def test_nothing_decides():
    assert text() == (
        "x/a (10.0.0.1) → default/b (10.0.0.2), tcp/80: allowed\n\n"
        "egress of x/a (10.0.0.1): allowed\n"
        "  tier Admin: no rule matches\n"
        "  NetworkPolicy: no policy isolates this pod in this direction\n"
        "  tier Baseline: no rule matches\n"
        "  no policy applies, so the connection is allowed by default\n\n"
        "ingress of default/b (10.0.0.2): allowed\n"
        "  tier Admin: no rule matches\n"
        "  NetworkPolicy: no policy isolates this pod in this direction\n"
        "  tier Baseline: no rule matches\n"
        "  no policy applies, so the connection is allowed by default"
    )


def test_trace_describes_the_allowing_rule():
    opens = policy(
        "web",
        ingress=[
            {"ports": [{"port": 9}]},
            {
                "from": [
                    {"namespaceSelector": {"matchLabels": {"team": "red"}}, "podSelector": {}},
                    {"ipBlock": {"cidr": "10.0.0.0/8", "except": ["10.1.0.0/16"]}},
                ],
                "ports": [{"port": 80, "endPort": 90}, {"port": "dns", "protocol": "UDP"}],
            },
        ],
    )
    assert (
        "  NetworkPolicy default/web allows the connection in rule ingress[1]\n"
        "    from all pods of namespaces team=red, or 10.0.0.0/8 except 10.1.0.0/16; tcp/80-90, "
        "the port named dns (UDP)"
    ) in text(opens)


def test_policies_that_isolate_are_named():
    words = text(policy("shut"), policy("also"))
    assert "isolated by NetworkPolicy default/also, default/shut; no rule allows the connection" in words
    assert "tcp/80: denied" in words


def test_trace_lists_tiers_in_order():
    passes = tier("first", ingress=[{"name": "leave it", "action": "Pass", "from": [{"namespaces": {}}]}])
    denies = tier("last", "Baseline", ingress=[{"action": "Deny", "from": [{"pods": {"podSelector": {}}}]}])
    assert (
        "  tier Admin: ClusterNetworkPolicy first skips the rest of the tier (Pass) in rule ingress[0] 'leave it'\n"
        "    from all pods of all namespaces; every port\n"
        "  NetworkPolicy: no policy isolates this pod in this direction\n"
        "  tier Baseline: ClusterNetworkPolicy last denies the connection in rule ingress[0]\n"
    ) in text(passes, denies)


def test_trace_shows_errors_of_the_relevant_policies():
    words = text(policy("odd", ingress=[{"from": [{"services": {}}]}]))
    assert "! default/odd: spec.ingress[0].from[0] has the field 'services'" in words


def test_trace_explains_an_exemption():
    assert "traffic from a pod to itself is always allowed" in text(policy("shut"), source="b")
    assert "this endpoint is not a pod" in text(source="192.0.2.1")


def test_json_trace_matches_the_text():
    found = connection_verdict_json(*ask(policy("shut"), port="icmp"))
    assert found["source"] == {"pod": "x/a", "address": "10.0.0.1"}
    assert (found["protocol"], found["allowed"], found["egress"]["allowed"]) == (None, False, True)
    assert found["ingress"]["findings"][-1] == {
        "stage": "NetworkPolicy",
        "verdict": "deny",
        "policies": ["default/shut"],
        "rule": None,
        "rule_name": "",
        "reason": "",
        "origin": "host",
    }


@pytest.mark.parametrize(
    ("words", "meant"),
    [
        ("tcp/80", (Protocol.TCP, 80)),
        ("53/udp", (Protocol.UDP, 53)),
        ("80", (Protocol.TCP, 80)),
        ("ICMP", (None, 0)),
        ("SCTP/9", (Protocol.SCTP, 9)),
    ],
)
def test_port_syntax(words, meant):
    assert parse_port(words) == meant


@pytest.mark.parametrize("words", ["", "tcp", "tcp/0", "tcp/65536", "http/80", "tcp/http", "icmp/1", "tcp/-1"])
def test_what_is_no_port_is_refused_with_an_example(words):
    with pytest.raises(LocalError, match="tcp/80"):
        parse_port(words)


def test_source_and_destination_syntax():
    known, _ = ask()
    [found] = resolve_connection_query(known, "x/a", "fd00::9")
    assert (found.source.address, found.destination.address) == (ip_address("fd00::1"), ip_address("fd00::9"))
    assert resolve_connection_query(known, "10.0.0.2", "x/a")[0].source.pod is B


def test_ambiguous_name_lists_the_candidates():
    blue, other = Pod("default", "blue@h1", {}, A.addresses), Pod("default", "blue@h2", {}, B.addresses)
    known = PolicyIndex(build_snapshot([blue, other]))
    for word in ("blue", "default/blue"):
        with pytest.raises(LocalError, match=f"no pod {word}, but there are default/blue@h1, default/blue@h2"):
            resolve_connection_query(known, word, "10.0.0.9")
    assert resolve_connection_query(known, "blue@h2", "10.0.0.9")[0].source.pod is other


@pytest.mark.parametrize(
    ("source", "destination", "why"),
    [("x/nobody", "b", "no pod x/nobody"), ("nobody", "b", "NAMESPACE/POD"), ("x/six", "b", "family in common")],
)
def test_ends_that_cannot_be(source, destination, why):
    with pytest.raises(LocalError, match=why):
        ask(source=source, destination=destination)


# What one question means

SERVICE = parse_manifest(
    {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "db", "namespace": "x"},
        "spec": {"clusterIP": "10.96.0.5", "selector": {"app": "a"}, "ports": [{"port": 80, "targetPort": 8080}]},
    }
)


@pytest.mark.parametrize("word", ["x/db", "db.x.svc.cluster.local", "db.x.svc", "10.96.0.5"])
def test_service_is_evaluated_by_its_backends(word):
    known = PolicyIndex(build_snapshot([A, B, SERVICE]))
    [found] = resolve_connection_query(known, "b", word)
    assert (found.destination.pod, found.port) == (A, 8080)
    with pytest.raises(LocalError, match="has tcp/80; specify one of its ports"):
        resolve_connection_query(known, "b", word, (Protocol.TCP, 443))


def test_a_service_without_pods_and_a_service_as_source_are_refused():
    known = PolicyIndex(build_snapshot([B, SERVICE]))
    with pytest.raises(LocalError, match="service x/db has no backend pods"):
        resolve_connection_query(known, "b", "x/db")
    with pytest.raises(LocalError, match="is a service, which cannot be a source"):
        resolve_connection_query(known, "x/db", "b")


def test_dual_stack_pods_are_evaluated_for_both_families():
    other = Pod("x", "both", {}, (ip_address("10.0.0.7"), ip_address("fd00::7")))
    block = policy("four", "x", podSelector={}, ingress=[{"from": [{"ipBlock": {"cidr": "10.0.0.0/8"}}]}])
    for policies, allowed, heads in (((), [True, True], 1), ((block,), [True, False], 2)):
        known = PolicyIndex(build_snapshot([A, other, *policies]))
        found = resolve_connection_query(known, "x/a", "x/both")
        assert [evaluate(known, one).is_allowed for one in found] == allowed
        assert explain_verdicts_text(known, found).count("egress of") == heads
        assert explain_verdicts_json(known, found)["allowed"] is all(allowed)


def test_a_domain_name_is_a_destination():
    known, found = ask(
        tier(
            "names",
            egress=[
                {"action": "Accept", "to": [{"domainNames": ["*.example.org"]}]},
                {"action": "Deny", "to": [{"networks": ["0.0.0.0/0"]}]},
            ],
        ),
        destination="api.example.org",
        port="tcp/443",
    )
    words = connection_verdict_text(known, found)
    assert "→ api.example.org, tcp/443: allowed" in words
    assert (
        "ClusterNetworkPolicy names accepts the connection in rule egress[0]\n    to *.example.org; every port" in words
    )
    assert not evaluate(known, resolve_connection_query(known, "x/a", "example.org")[0]).is_allowed
