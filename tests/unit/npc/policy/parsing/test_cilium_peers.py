"""Cilium rules for hosts, services, service accounts, ICMP and name patterns, and how they fail closed."""

from dataclasses import replace
from typing import Any

import pytest

from weave.model.addresses import ip_address, ip_network
from weave.npc.endpoints import HOST, MeshHost, NetworkEndpoint
from weave.npc.explain.unmatched import unmatchable_peer_warnings
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.domains import matches_domain, parse_fqdn_match_pattern
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PodConnection, PolicyIndex
from weave.npc.policy.fail_closed import FailClosedRewriter
from weave.npc.policy.model import SERVICE_ACCOUNT_LABEL, ClusterSnapshot, Protocol
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot, parse_manifest

ENDS = {
    "db": "10.32.0.3",
    "bridge": "10.32.0.1",
    "host": "192.0.2.1",
    "docker0": "172.17.0.1",
    "remote bridge": "10.40.0.1",
    "remote": "192.0.2.2",
    "world": "198.51.100.1",
}
LOCAL, REMOTE = {"bridge", "host", "docker0"}, {"remote bridge", "remote"}
ALL = {"toEntities": ["all"]}
TCP_80 = [{"ports": [{"port": "80", "protocol": "TCP"}]}]


def manifest(kind: str, name: str, version: str = "v1", labels: Any = None, **parts: Any) -> Any:
    return {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": labels}, **parts}


def cluster(**spec: Any) -> ClusterSnapshot:
    """Return two hosts, of which h1 has a Node object and the pods web and db, with one policy for web."""
    objects = [
        manifest("Node", "h1", status={"addresses": [{"type": "InternalIP", "address": ENDS["host"]}]}),
        manifest(
            "Pod",
            "web",
            labels={"app": "web"},
            spec={"nodeName": "h1", "serviceAccountName": "front"},
            status={"podIP": "10.32.0.2"},
        ),
        manifest("Pod", "db", labels={"app": "db", SERVICE_ACCOUNT_LABEL: "front"}, status={"podIP": ENDS["db"]}),
        manifest("Service", "db", labels={"tier": "data"}, spec={"selector": {"app": "db"}}),
        manifest("Service", "legacy"),
        manifest(
            "EndpointSlice",
            "legacy-1",
            "discovery.k8s.io/v1",
            {"kubernetes.io/service-name": "legacy"},
            endpoints=[{"addresses": [ENDS["world"]]}],
        ),
        manifest(
            "CiliumNetworkPolicy",
            "p",
            "cilium.io/v2",
            spec={"endpointSelector": {"matchLabels": {"app": "web"}}, **spec},
        ),
    ]
    hosts = [
        MeshHost("p1", "h1", frozenset(ip_address(ENDS[name]) for name in LOCAL), is_local=True),
        MeshHost("p2", "h2", frozenset(ip_address(ENDS[name]) for name in ("remote", "docker0"))),
    ]
    bridge = NetworkEndpoint("mac", HOST, (ip_address(ENDS["remote bridge"]),), False, "h2", peer_name="p2")
    known = add_undeclared_namespaces(build_snapshot([parse_manifest(one) for one in objects]))
    return CompilerInputBuilder(PodSource.KUBERNETES).build(known, [bridge], hosts).cluster


def reachable(known: ClusterSnapshot, protocol: Protocol | None = Protocol.TCP, port: int = 80) -> set[str]:
    policies = PolicyIndex(known)
    return {
        name
        for name, address in ENDS.items()
        if evaluate(
            policies,
            PodConnection(
                policies.endpoint_at(ip_address("10.32.0.2")), policies.endpoint_at(ip_address(address)), protocol, port
            ),
        ).is_allowed
    }


@pytest.mark.parametrize(
    ("rule", "matched"),
    [
        ({"toEntities": ["world"]}, {"world"}),
        ({"toCIDR": ["0.0.0.0/0", "10.0.0.0/8"]}, {"world"}),
        ({"toEntities": ["host"]}, LOCAL),
        ({"toEntities": ["remote-node"]}, REMOTE),
        ({"toEntities": ["kube-apiserver", "host"]}, LOCAL),
        ({"toEntities": ["cluster"]}, {"db", *LOCAL, *REMOTE}),
        ({"toEntities": ["host", "new-entity"]}, LOCAL),
        ({"toNodes": [{}]}, LOCAL | REMOTE),
        ({"toServices": [{"k8sService": {"serviceName": "db", "namespace": "default"}}]}, {"db"}),
        ({"toServices": [{"k8sService": {"serviceName": "db", "namespace": "other"}}]}, set()),
        ({"toServices": [{"k8sService": {"serviceName": "legacy"}}]}, {"world"}),
        ({"toServices": [{"k8sServiceSelector": {"selector": {"matchLabels": {"tier": "data"}}}}]}, {"db"}),
        ({"toEndpoints": [{"matchLabels": {f"k8s:{SERVICE_ACCOUNT_LABEL}": "default"}}]}, {"db"}),
        ({"toEndpoints": [{"matchLabels": {SERVICE_ACCOUNT_LABEL: "front"}}]}, set()),  # a pod cannot set the label
        ({"toEndpoints": [{}], "toPorts": [{**TCP_80[0], "rules": {"http": [{"method": "GET"}]}}]}, {"db"}),
    ],
)
def test_allow_rules(rule: Any, matched: set[str]) -> None:
    assert reachable(cluster(egress=[rule])) == matched


@pytest.mark.parametrize(
    ("rule", "denied"),
    [
        ({"toEntities": ["host", "remote-node"]}, LOCAL | REMOTE),
        ({"toEntities": ["world"]}, {"world"}),
        ({"toCIDR": ["10.0.0.0/8"]}, {"bridge", "remote bridge"}),
        ({"toGroups": [{}], "toPorts": TCP_80}, set(ENDS)),
        ({"toGroups": [{}], "icmps": [{"fields": [{"type": 8}]}]}, set()),
        ({"toEntities": ["host"], "toPorts": [{"ports": [{"port": "?"}]}]}, LOCAL),
        ({"toEndpoints": [{"matchLabels": {"reserved:host": ""}}]}, set(ENDS)),
    ],
)
def test_deny_rules(rule: Any, denied: set[str]) -> None:
    assert set(ENDS) - reachable(cluster(egress=[ALL], egressDeny=[rule])) == denied


def test_a_cidr_matches_the_dns_server_on_the_bridge() -> None:
    assert reachable(cluster(egress=[{"toCIDR": ["10.32.0.0/16"]}]), Protocol.UDP, 53) == {"bridge"}
    assert reachable(cluster(egress=[{"toCIDR": ["10.32.0.0/16"], "toPorts": TCP_80}]), Protocol.UDP, 53) == set()


@pytest.mark.parametrize(
    ("field", "has_ping"),
    [
        ({"type": 8}, True),
        ({"type": "EchoRequest", "family": "IPv4"}, True),
        ({"type": 0}, False),
        ({"type": 128, "family": "IPv6"}, False),
        ({"type": "Ping"}, False),
    ],
)
def test_icmp_rules_open_no_port(field: Any, has_ping: bool) -> None:
    known = cluster(egress=[{"icmps": [{"fields": [field]}]}])
    assert (reachable(known, None, 0), reachable(known)) == (set(ENDS) if has_ping else set(), set())


def test_an_unsupported_label_isolates_only_the_pods_that_the_other_labels_select() -> None:
    selector = {"matchLabels": {"app": "db", "io.cilium.k8s.policy.cluster": "a"}}
    assert reachable(cluster(endpointSelector=selector, ingress=[{}])) == set(ENDS) - {"db"}


def test_rules_fail_closed_while_hosts_or_services_are_unknown() -> None:
    def open_to(known: ClusterSnapshot, *, hosts: bool = True, services: bool = True) -> set[str]:
        known = replace(known, nodes=known.nodes if hosts else {}, services=known.services if services else {})
        return reachable(FailClosedRewriter().apply(known, knows_hosts=hosts, can_list_services=services))

    assert open_to(cluster(egress=[{"toEntities": ["world"]}, {"toEndpoints": [{}]}]), hosts=False) == {"db"}
    assert open_to(cluster(egress=[ALL], egressDeny=[{"toEntities": ["remote-node"]}]), hosts=False) == {"db"}
    service = {"toServices": [{"k8sService": {"serviceName": "db"}}]}
    assert open_to(cluster(egress=[ALL], egressDeny=[service]), services=False) == set()
    assert open_to(cluster(egress=[service, {"toEntities": ["world"]}]), services=False) == {"world"}


def test_a_deny_rule_with_a_selector_also_matches_unknown_containers() -> None:
    def open_to(selected_app: str, *, knows_db: bool) -> set[str]:
        known = cluster(egress=[ALL], egressDeny=[{"toEndpoints": [{"matchLabels": {"app": selected_app}}]}])
        pods = {key: pod for key, pod in known.pods.items() if knows_db or key.name != "db"}
        subnets = [ip_network("10.32.0.0/12")]
        closed = FailClosedRewriter().apply(
            replace(known, pods=pods), knows_hosts=True, can_list_services=True, subnets=subnets
        )
        return reachable(closed)

    assert open_to("db", knows_db=False) == set(ENDS) - {"db"}
    assert open_to("other", knows_db=True) == set(ENDS)


@pytest.mark.parametrize(
    ("spec", "words"),
    [
        ({"ingress": [{"fromEntities": ["ingress"]}]}, "only in Cilium"),
        ({"ingressDeny": [{"fromEntities": ["host"]}]}, "always reaches"),
        ({"egressDeny": [{"toEndpoints": []}]}, "is empty"),
        ({"egressDeny": [{"icmps": [{"fields": [{"type": 3}]}]}]}, "ICMP type 3"),
        ({"egressDeny": [{"toEntities": ["kube-apiserver"]}]}, "kube-apiserver"),
        ({"egress": [{"toServices": [{"k8sService": {"serviceName": "typo"}}]}]}, "service typo"),
        ({"egress": [{"toCIDR": ["192.0.2.2/32"]}]}, "belongs to node h2"),
    ],
)
def test_a_rule_that_matches_nothing_is_reported(spec: Any, words: str) -> None:
    known = cluster(**spec)
    [warning] = [
        *(text for policy in known.policies.values() for text in policy.problems),
        *(text for _, text in unmatchable_peer_warnings(known)),
    ]
    assert words in warning


@pytest.mark.parametrize(
    ("pattern", "name", "matches"),
    [
        ("api-*.example.org", "api-eu.example.org", True),
        ("api-*.example.org", "api-a.b.example.org", False),
        ("*.s3.*.example.org", "a.s3.eu.example.org", True),
        ("*.s3.*.example.org", "s3.eu.example.org", False),
        ("**.s3-*.org", "a.b.s3-eu.org", True),
        ("**.s3-*.org", "s3-eu.org", False),
        ("*example.org", "example.org", True),
        ("*", "a.example.org", True),
        ("*.Example.org.", "a.example.org", True),
        ("*a*a*a*a*a*a*b.org", "a" * 63, False),
    ],
)
def test_name_patterns(pattern: str, name: str, matches: bool) -> None:
    assert matches_domain(parse_fqdn_match_pattern(pattern, "matchPattern"), name) is matches
