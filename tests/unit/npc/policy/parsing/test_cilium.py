"""CiliumNetworkPolicy: what is read means what Cilium's documentation says, and the rest opens nothing."""

from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from tests.conformance.policy.runner import connect
from tests.unit.npc.policy.cilium_manifests import CLIENT, PODS, SERVER, SPACES, manifest, ports
from weave.npc.explain.connection import connection_verdict_text
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, pod_to_endpoint
from weave.npc.policy.model import ClusterPolicy, NetworkPolicy, Node, Protocol, TranslatedCiliumPolicy
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.requests import HttpRequest, TlsConnection
from weave.npc.source.store import ObjectKey, ObjectRemoved, PolicyStore, parse_changed_object

OUTSIDE = ConnectionEndpoint(ip_address("198.51.100.1"))


def allowed(
    policy: Mapping[str, Any], source: str, port: int = 80, request: HttpRequest | None = None, family: int = 4
) -> bool:
    value = parse_manifest(policy)
    known = PolicyIndex(build_snapshot([*PODS.values(), *SPACES, value]))
    end = OUTSIDE if source == "outside" else pod_to_endpoint(PODS[source], family)
    return evaluate(
        known, PodConnection(end, pod_to_endpoint(PODS["server"], family), Protocol.TCP, port, request)
    ).is_allowed


@pytest.mark.parametrize(
    ("ingress", "open_to"),
    [
        ([{}], set()),  # the common default-deny idiom
        ([], {"client", "other", "far", "outside"}),  # governs nothing
        ([CLIENT], {"client"}),
        ([{"fromEndpoints": [{}]}], {"client", "other"}),  # its own namespace
        ([{"fromEndpoints": []}], set()),
        ([{"fromEndpoints": [{"matchLabels": {"k8s:io.kubernetes.pod.namespace": "y"}}]}], {"far"}),
        (
            [{"fromEndpoints": [{"matchLabels": {"k8s:io.cilium.k8s.namespace.labels.team": "y", "any:app": "far"}}]}],
            {"far"},
        ),
        (
            [{"fromEndpoints": [{"matchExpressions": [{"key": "app", "operator": "NotIn", "values": ["other"]}]}]}],
            {"client"},
        ),
        (
            [
                {
                    "fromEndpoints": [
                        {
                            "matchLabels": {"app": "client"},
                            "matchExpressions": [{"key": "io.cilium.k8s.policy.cluster", "operator": "Exists"}],
                        }
                    ]
                }
            ],
            {"client"},
        ),
        ([{"fromEntities": ["all"]}], {"client", "other", "far", "outside"}),
        ([{"fromEntities": ["cluster"]}], {"client", "other", "far"}),
        ([{"fromEntities": ["world"]}], {"outside"}),
        ([{"fromEntities": ["world-ipv6"]}], set()),
        ([{"fromCIDR": ["0.0.0.0/0"]}], {"outside"}),
        ([{"fromCIDRSet": [{"cidr": "198.51.100.0/24", "except": ["198.51.100.0/30"]}]}], set()),
        ([{"toPorts": ports("80")}], {"client", "other", "far", "outside"}),
        ([{**CLIENT, "toPorts": ports("81")}], set()),
        ([{**CLIENT, "toPorts": ports("0")}], {"client"}),
        ([{**CLIENT, "toPorts": [{"ports": [{"port": 80}]}]}], {"client"}),
        # not understood
        ([{"fromCIDR": ["10.0.0.0/8x"]}], set()),
        ([{"fromEntities": ["host"]}], set()),
        ([{"fromFQDNs": [{"matchName": "a.example"}]}], set()),
        ([{"fromRequires": [{}]}], set()),
        ([{**CLIENT, "toPorts": ports("80", serverNames=["a*.example"])}], set()),
        ([{**CLIENT, "toPorts": ports("80", serverNames=["a.example"], rules={"http": [{}]})}], set()),
        ([{**CLIENT, "toPorts": ports("80", rules={"kafka": [{}]})}], set()),
        ([{**CLIENT, "toPorts": ports("80", rules={"http": [{"path": "(?i)/a"}]})}], set()),
        ([{**CLIENT, "toPorts": ports("80", rules={"http": [{"headerMatches": [{"mismatch": "LOG"}]}]})}], set()),
        ([{**CLIENT, "toPorts": ports("0000000080")}], set()),
        ([{**CLIENT, "toPorts": [{"ports": [{"port": 10**5000}]}]}], set()),
        ([{**CLIENT, "toPorts": [{"ports": [{"port": "0", "endPort": 79, "protocol": "TCP"}]}]}], set()),
        ([{**CLIENT, "toPorts": ports("80", rules={"http": [{"headers": ["X-A: 1", "X-A"]}]})}], set()),
        ([{"fromRequires": [{}], "toPorts": ports("80")}], set()),
        ([None], set()),
        ("all", set()),
    ],
)
def test_ingress_peers(ingress: Any, open_to: set[str]) -> None:
    policy = manifest(ingress=ingress)
    assert {name for name in ("client", "other", "far", "outside") if allowed(policy, name)} == open_to


OTHER = {"fromEndpoints": [{"matchLabels": {"app": "other"}}]}
ALL = {"fromEntities": ["all"]}


@pytest.mark.parametrize(
    ("spec", "open_to"),
    [
        # a deny overrides every allow, and the policy isolates
        ({"ingressDeny": [OTHER], "ingress": [ALL]}, {"client", "far", "outside", "node"}),
        ({"ingressDeny": [OTHER]}, set()),
        ({"ingressDeny": [OTHER], "enableDefaultDeny": {"ingress": False}}, {"client", "far", "outside", "node"}),
        (
            {"ingressDeny": [{**OTHER, "toPorts": ports("81")}], "ingress": [ALL]},
            {"client", "other", "far", "outside", "node"},
        ),
        ({"ingressDeny": [{"toPorts": ports("80")}], "ingress": [ALL]}, set()),
        ({"ingressDeny": [{"fromEntities": ["world"]}], "ingress": [ALL]}, {"client", "other", "far", "node"}),
        ({"ingressDeny": [{"fromEndpoints": [{}]}], "ingress": [ALL]}, {"far", "outside", "node"}),
        # isolation may be chosen
        ({"enableDefaultDeny": {"ingress": True}}, set()),
        ({"enableDefaultDeny": {"ingress": False}, "ingress": [CLIENT]}, {"client", "other", "far", "outside", "node"}),
        ({"ingress": [{"fromEntities": ["cluster", "health"]}]}, {"client", "other", "far", "node"}),
        ({"ingress": [{"fromEntities": ["remote-node"]}]}, {"node"}),
        ({"ingress": [{"fromEntities": ["kube-apiserver"]}]}, {"node"}),
        ({"ingress": [{"fromEntities": ["host"]}]}, set()),
        ({"ingress": [CLIENT], "log": {"value": "words for Cilium's log"}}, {"client"}),
        ({"ingres": [CLIENT]}, set()),
        (
            {
                "ingress": [CLIENT],
                "endpointSelector": {
                    "matchExpressions": [
                        {"key": "k8s:io.kubernetes.pod.namespace", "operator": "NotIn", "values": ["kube-system"]}
                    ]
                },
            },
            {"client"},
        ),
        ({"ingress": [CLIENT], "endpointSelector": {"matchLabels": {"k8s:io.kubernetes.pod.namespace": "y"}}}, set()),
        (
            {
                "ingress": [CLIENT],
                "endpointSelector": {"matchExpressions": [{"key": "reserved:health", "operator": "DoesNotExist"}]},
            },
            {"client"},
        ),
    ],
)
def test_denials_and_isolation(spec: Mapping[str, Any], open_to: set[str]) -> None:
    assert open_ends(manifest(**spec)) == open_to


def open_ends(*policies: Mapping[str, Any]) -> set[str]:
    """Return who may enter the server while these policies hold."""
    node = Node("n1", {"node-role.kubernetes.io/control-plane": ""}, (ip_address("198.51.100.9"),))
    known = PolicyIndex(build_snapshot([*PODS.values(), *SPACES, node, *map(parse_manifest, policies)]))
    ends = {
        **{name: pod_to_endpoint(PODS[name], 4) for name in ("client", "other", "far")},
        "outside": OUTSIDE,
        "node": ConnectionEndpoint(node.addresses[0]),
    }
    return {
        name
        for name, end in ends.items()
        if evaluate(known, PodConnection(end, pod_to_endpoint(PODS["server"], 4), Protocol.TCP, 80)).is_allowed
    }


def test_a_policy_that_does_not_isolate_opens_what_others_close() -> None:
    closed = {**manifest(ingress=[{}]), "metadata": {"name": "closed", "namespace": "x"}}
    assert open_ends(closed) == set()
    assert open_ends(closed, manifest(enableDefaultDeny={"ingress": False}, ingress=[CLIENT])) == {"client"}


def test_what_a_policy_requires_limits_what_others_open() -> None:
    opening = {
        **manifest(ingress=[CLIENT, OTHER, {"fromEntities": ["cluster"]}]),
        "metadata": {"name": "opening", "namespace": "x"},
    }
    for requirement, open_to in (
        ({"matchLabels": {"app": "client"}}, {"client", "node"}),
        ({}, {"client", "other", "node"}),  # pods of its namespace
        ({"matchLabels": {"k8s:io.kubernetes.pod.namespace": "y"}}, {"far", "node"}),
        ({"matchLabels": {"io.cilium.a": ""}}, set()),
    ):
        assert open_ends(opening, manifest(ingress=[{"fromRequires": [requirement]}])) == open_to, requirement


def test_policy_with_an_invalid_selector_still_denies() -> None:
    opening = {**manifest(ingress=[ALL]), "metadata": {"name": "opening", "namespace": "x"}}
    unclear = {"endpointSelector": {"matchLabels": {"io.cilium.a": ""}}}
    far = {"fromEndpoints": [{"matchLabels": {"k8s:io.kubernetes.pod.namespace": "y"}}]}
    assert open_ends(opening, manifest(**unclear)) == {"far", "outside", "node"}
    assert open_ends(opening, manifest(**unclear, ingressDeny=[far])) == {"outside", "node"}


def test_a_trace_names_the_entry_of_the_manifest() -> None:
    known = PolicyIndex(
        build_snapshot(
            [
                *PODS.values(),
                *SPACES,
                parse_manifest(manifest(ingress=[{}, CLIENT], ingressDeny=[{"fromEntities": ["none"]}, OTHER])),
            ]
        )
    )
    for source, place in (("client", "spec.ingress[1]"), ("other", "spec.ingressDeny[1]")):
        assert f"in rule {place}\n" in connection_verdict_text(
            known, connect(PODS[source], PODS["server"], Protocol.TCP, 80)
        )


def test_pods_in_files_need_no_address_to_be_isolated() -> None:
    pods = {name: replace(pod, addresses=()) for name, pod in PODS.items()}
    known = PolicyIndex(build_snapshot([*pods.values(), *SPACES, parse_manifest(clusterwide(ingress=[{}]))]))
    assert not evaluate(known, connect(pods["client"], pods["server"], Protocol.TCP, 80)).is_allowed


def clusterwide(**spec: Any) -> Mapping[str, Any]:
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumClusterwideNetworkPolicy",
        "metadata": {"name": "w"},
        "spec": {"endpointSelector": {}, **spec},
    }


def test_a_policy_of_all_namespaces_isolates_and_opens_together_with_others() -> None:
    assert open_ends(clusterwide(ingress=[{}])) == set()
    assert open_ends(clusterwide(ingress=[{"fromEndpoints": [{"matchLabels": {"app": "far"}}]}])) == {"far"}
    assert open_ends(clusterwide(ingress=[{}]), manifest(ingress=[CLIENT])) == {"client"}
    assert open_ends(clusterwide(ingress=[CLIENT]), manifest(ingress=[OTHER])) == {"client", "other"}
    assert open_ends(clusterwide(ingressDeny=[CLIENT]), manifest(ingress=[CLIENT, OTHER])) == {"other"}
    elsewhere = {"endpointSelector": {"matchLabels": {"k8s:io.kubernetes.pod.namespace": "y"}}}
    assert len(open_ends(clusterwide(**elsewhere, ingress=[{}]))) == 5
    limited = parse_manifest(clusterwide(ingress=[{"toPorts": ports("80", rules={"http": [{"method": "GET"}]})}]))
    assert isinstance(limited, TranslatedCiliumPolicy)
    assert "rules.http" in limited.problems[0]


@pytest.mark.parametrize(
    "spec",
    [
        {"endpointSelector": {"matchLabels": {"reserved:health": ""}}, "ingress": [{"fromEntities": ["remote-node"]}]},
        {"endpointSelector": {}, "ingress": None},
    ],
)
def test_a_policy_that_isolates_nothing_is_reported(spec: Mapping[str, Any]) -> None:
    for policy in (clusterwide(**spec), manifest(**spec)):
        value = parse_manifest(policy)
        assert isinstance(value, ClusterPolicy | NetworkPolicy)
        assert value.problems
        assert len(open_ends(policy)) == 5


def test_invalid_peer_does_not_affect_the_others() -> None:
    ingress = {"matchLabels": {"reserved:ingress": ""}}
    policy = manifest(ingress=[{"fromEndpoints": [*CLIENT["fromEndpoints"], ingress]}])
    assert open_ends(policy) == {"client"}
    value = parse_manifest({**policy, "description": "as in Cilium's own examples"})
    assert isinstance(value, NetworkPolicy)
    assert "reserved:ingress" in value.problems[0]


def test_l7_rule_without_peers_applies_to_all_servers() -> None:
    policy = manifest(endpointSelector={}, egress=[{"toPorts": ports("80", rules={"http": [{"host": "a.example"}]})}])
    value = parse_manifest(policy)
    assert isinstance(value, NetworkPolicy)
    assert not value.problems
    known = PolicyIndex(build_snapshot([*PODS.values(), *SPACES, value]))
    client = pod_to_endpoint(PODS["client"], 4)
    for server, host, is_allowed in (
        (OUTSIDE, "a.example", True),
        (OUTSIDE, "b.example", False),
        (pod_to_endpoint(PODS["server"], 4), "a.example", True),
        (pod_to_endpoint(PODS["server"], 4), "b.example", False),
    ):
        request = HttpRequest("GET", "/", host)
        assert evaluate(known, PodConnection(client, server, Protocol.TCP, 80, request)).is_allowed is is_allowed


def test_a_policy_for_nodes_leaves_pods_alone() -> None:
    policy = {**clusterwide(), "spec": {"nodeSelector": {}, "ingress": [{}]}}
    assert len(open_ends(policy)) == 5
    value = parse_manifest(policy)
    assert isinstance(value, ClusterPolicy)
    assert "spec.nodeSelector" in value.problems[0]


@pytest.mark.parametrize(
    ("pattern", "words"),
    [
        ({"path": "/api/*"}, "'/api/.*'"),
        ({"path": "api/.*"}, "slash"),
        ({"method": "get"}, "'GET'"),
        ({"path": "/a%20b"}, "percent-decoded"),
        ({"host": "api.example:80"}, "port"),
        ({"path": r".*\.png"}, "a query string can satisfy"),
        ({"path": "/.*" + "(|)" * 99 + "x"}, "a query string can satisfy"),
        ({"path": "/users/[^/]+/avatar"}, "a query string can satisfy"),
        ({"path": r"/a\?b|(/c/.+|/d)+/e"}, "a query string can satisfy"),
    ],
)
def test_likely_mistakes_in_patterns_are_reported(pattern: Mapping[str, str], words: str) -> None:
    value = parse_manifest(manifest(ingress=[{**CLIENT, "toPorts": ports("80", rules={"http": [pattern]})}]))
    assert isinstance(value, NetworkPolicy)
    assert words in value.problems[0]


@pytest.mark.parametrize(
    "path", [r"/api(\?.*)?", r"[^?]*\.png", "/a/.*|/b", "(/a/.+|/(b|c))?(/d)*", r"/a\?.*&b=1", r"/.*\?a", "/[a-z]+/b"]
)
def test_patterns_may_allow_for_a_query_and_a_port(path: str) -> None:
    pattern = {"path": path, "host": "api.example(:80)?"}
    value = parse_manifest(manifest(ingress=[{**CLIENT, "toPorts": ports("80", rules={"http": [pattern]})}]))
    assert isinstance(value, NetworkPolicy)
    assert not value.problems


def test_several_specs_are_several_policies() -> None:
    several = {
        **manifest(),
        "specs": [
            {"endpointSelector": SERVER, "ingress": [CLIENT]},
            {"endpointSelector": SERVER, "ingress": [OTHER, {"fromGroups": [{}]}]},
        ],
    }
    del several["spec"]
    assert open_ends(several) == {"client", "other"}
    value = parse_manifest(several)
    assert isinstance(value, TranslatedCiliumPolicy)
    assert "specs[1].ingress[1]" in value.problems[0]


def test_domain_names_open_their_addresses_but_never_pods() -> None:
    names = [{"matchName": "api.example"}, {"matchPattern": "*.one.example"}, {"matchPattern": "**.any.example"}]
    known = build_snapshot(
        [
            *PODS.values(),
            *SPACES,
            parse_manifest(
                manifest(
                    egress=[
                        {"toPorts": [{"ports": [{"port": "53"}], "rules": {"dns": [{"matchPattern": "*"}]}}]},
                        {"toFQDNs": names},
                    ]
                )
            ),
        ]
    )
    pod = PODS["client"].addresses[0]
    assert OUTSIDE.address is not None
    policies = PolicyIndex(replace(known, addresses_by_domain={"api.example": frozenset([OUTSIDE.address, pod])}))
    server = pod_to_endpoint(PODS["server"], 4)
    for end, port, is_allowed in (
        (OUTSIDE, 80, True),
        (policies.endpoint_at(pod), 80, False),
        (policies.endpoint_at(pod), 53, True),
        *(
            (ConnectionEndpoint(None, domain_name=name), 80, is_open)
            for name, is_open in {
                "api.example": True,
                "x.one.example": True,
                "y.x.one.example": False,
                "y.x.any.example": True,
            }.items()
        ),
    ):
        assert evaluate(policies, PodConnection(server, end, Protocol.TCP, port)).is_allowed is is_allowed, (end, port)


def test_http_rules_open_their_requests() -> None:
    """The rules are those of the examples in Cilium's documentation, in other words."""
    rules = {
        "http": [
            {"method": "GET", "path": "/path1$"},
            {"method": "PUT", "path": "/path2$", "headers": ["X-My-Header: true"]},
            {"method": "PATCH", "headerMatches": [{"name": "X-My-Header", "value": "true"}]},
        ]
    }
    policy = manifest(ingress=[{**CLIENT, "toPorts": ports("80", rules=rules)}])
    for request, is_allowed in (
        (HttpRequest("GET", "/path1"), True),
        (HttpRequest("GET", "/path1/more"), False),
        (HttpRequest("PUT", "/path1"), False),
        (HttpRequest("PUT", "/path2"), False),
        (HttpRequest("PUT", "/path2", headers={"x-my-header": "true"}), True),
        (HttpRequest("PUT", "/path2", headers={"x-my-header": "false"}), False),
        (HttpRequest("PATCH", "/", headers={"x-my-header": "true"}), True),
        (HttpRequest("PATCH", "/"), False),
    ):
        assert allowed(policy, "client", request=request) is is_allowed, request
        assert not allowed(policy, "other", request=request)
    assert allowed(policy, "client"), "the port is open for some requests"
    assert allowed(policy, "client", request=HttpRequest("GET", "/path1"), family=6)


def test_server_names_open_tls_connections_to_them() -> None:
    names = ["Api.example", "*.one.example", "**.any.example"]
    policy = manifest(ingress=[{**CLIENT, "toPorts": ports("443", serverNames=names)}])
    for name, is_allowed in {
        "api.example": True,
        "one.example": False,
        "a.one.example": True,
        "": False,
        "b.a.one.example": False,
        "b.a.any.example": True,
        "any.example": False,
    }.items():
        assert allowed(policy, "client", 443, TlsConnection(name)) is is_allowed, name
    assert not allowed(policy, "client", 443, HttpRequest("GET", "/", "api.example"))
    requests = manifest(ingress=[{**CLIENT, "toPorts": ports("443", rules={"http": [{}]})}])
    assert not allowed(requests, "client", 443, TlsConnection("api.example"))


@pytest.mark.parametrize(
    "spec",
    [
        {"ingressDeny": [{"fromGroups": [{}]}], "ingress": [{"fromEntities": ["all"]}]},
        {"ingressDeny": [{}], "ingress": [{"fromEntities": ["all"]}]},
        {"enableDefaultDeny": {"ingress": "no"}},
        {"endpointSelector": None},
        {"endpointSelector": {"matchLabels": {"io.cilium.a": ""}}},
        {"ingress": [{"fromEntities": ["all"]}], "nodeSelector": {}, "unknown": 1},
    ],
)
def test_a_policy_that_is_not_understood_closes(spec: Mapping[str, Any]) -> None:
    value = parse_manifest(manifest(**{"ingress": [{}], **spec}))
    assert isinstance(value, NetworkPolicy | ClusterPolicy | TranslatedCiliumPolicy)
    assert value.problems
    assert not any(allowed(manifest(**{"ingress": [{}], **spec}), name) for name in ("client", "other", "far"))


def test_a_policy_may_change_its_kind_and_leaves_nothing_behind() -> None:
    store, key = PolicyStore(), ObjectKey("CiliumNetworkPolicy", "x", "p")
    for spec, counts in (
        ({"ingress": [CLIENT]}, (1, 0)),
        ({"ingressDeny": [CLIENT]}, (1, 1)),
        ({"ingress": [CLIENT], "enableDefaultDeny": {"ingress": False}}, (1, 1)),
        ({"ingress": [{}]}, (1, 0)),
    ):
        store.apply([parse_changed_object(key, manifest(**spec))])
        assert (len(store.snapshot.policies), len(store.snapshot.cluster_policies)) == counts
        assert store.snapshot == build_snapshot([parse_manifest(manifest(**spec))])
    store.apply([ObjectRemoved(key)])
    assert not store.snapshot.policies
