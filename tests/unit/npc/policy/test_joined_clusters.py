"""Policy in the named cluster west. The evaluator, the matrix and the compiled rules must agree on every case."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.conformance.policy.runner import passes
from tests.unit.npc.policy.parsing.test_cilium_peers import ALL, manifest
from tests.unit.npc.random_clusters import labels as pod_labels
from tests.unit.npc.random_clusters import namespace_labels, selectors
from weave.errors import RemoteError
from weave.model.addresses import ip_address, ip_network
from weave.model.containers.labels import NAMESPACE, POD_NAME, POD_NAMESPACE, PodLabels
from weave.npc.endpoints import parse_cluster_identity, parse_joined_cluster_endpoints
from weave.npc.explain.unmatched import unmatchable_peer_warnings
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.groups import (
    EndpointGroupKind,
    PortEquivalenceClass,
    collect_references,
    group_endpoints,
)
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex, matches_peer
from weave.npc.policy.evaluation.matrix import ReachabilityMatrix
from weave.npc.policy.model import (
    CLUSTER_LABEL,
    SERVICE_ACCOUNT_LABEL,
    ClusterSnapshot,
    MultiClusterPeer,
    Namespace,
    NamespacedName,
    Pod,
    PodPeer,
    Protocol,
    RemoteClusterEndpoint,
    Selector,
)
from weave.npc.policy.parsing.manifests import add_undeclared_namespaces, build_snapshot, parse_manifest
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.interpreter import NewConnectionPacket

WEB = ip_address("10.32.0.2")
ENDS = {
    "db": "10.32.0.3",
    "east db": "10.48.0.1",
    "unknown": "10.63.0.1",
    "world": "198.51.100.1",
    "east job": "10.48.0.2",
    "east shop": "10.48.0.3",
    "east host": "10.48.0.4",
    "north db": "10.56.0.1",
    "south pod": "10.60.0.1",
}
LABELS = {
    "east db": {"app": "db"},
    "east job": {"app": "job"},
    "east shop": {"app": "db", NAMESPACE: "shop"},
    "east host": {},
    "north db": {"app": "db", CLUSTER_LABEL: "east"},
    "south pod": {POD_NAME: "db", POD_NAMESPACE: "default"},
}
"""The endpoints of other clusters. The container in north claims to be in east."""
NAMED = {
    "cluster": {"name": "west", "ranges": ["10.32.0.0/12"], "network_ranges": ["10.32.0.0/11"]},
    "joined_endpoints": [
        {"cluster": name.split()[0], "addresses": [ENDS[name]], "labels": labels, "host": name == "east host"}
        for name, labels in LABELS.items()
    ],
}


def cluster(policy: Any, response: Any = NAMED) -> ClusterSnapshot:
    objects = [
        manifest("Pod", "web", labels={"app": "web"}, status={"podIP": str(WEB)}),
        manifest("Pod", "db", labels={"app": "db"}, status={"podIP": ENDS["db"]}),
        policy,
    ]
    return replace(
        add_undeclared_namespaces(build_snapshot([parse_manifest(one) for one in objects])),
        cluster_identity=parse_cluster_identity(response),
        joined_cluster_endpoints=parse_joined_cluster_endpoints(response)[1] or (),
        addresses_by_domain={"db.example": frozenset(map(ip_address, ENDS.values()))},
    )


def cilium(**spec: Any) -> Any:
    return manifest(
        "CiliumNetworkPolicy", "p", "cilium.io/v2", spec={"endpointSelector": {"matchLabels": {"app": "web"}}, **spec}
    )


def allowed(known: ClusterSnapshot, *, is_ingress: bool = False) -> set[str]:
    """Return the ends that web reaches, or that reach web, on the DNS port."""
    policies, rules = (
        PolicyIndex(known),
        RulesetCompiler().compile(known, LocalPods({NamespacedName("default", "web"): (WEB,)})),
    )
    found = set()
    for name, address in ENDS.items():
        source, destination = (ip_address(address), WEB) if is_ingress else (WEB, ip_address(address))
        verdict = evaluate(
            policies, PodConnection(policies.endpoint_at(source), policies.endpoint_at(destination), Protocol.UDP, 53)
        )
        assert passes(rules, NewConnectionPacket(source, destination, Protocol.UDP, 53)) is verdict.is_allowed, name
        if name != "db" and not collect_references([known]).domains:
            assert in_matrix(policies, address, is_ingress=is_ingress) is verdict.is_allowed, name
        found |= {name} if verdict.is_allowed else set()
    return found


def in_matrix(policies: PolicyIndex, address: str, *, is_ingress: bool) -> bool:
    """Return the verdict for an address's most specific group. The HTTP proxy uses these groups."""
    groups = group_endpoints(policies.snapshot, collect_references([policies.snapshot]), 4)
    blocks = {
        ip_network(str(group).replace("other addresses", "0.0.0.0/0")): index
        for index, group in enumerate(groups)
        if group.kind is EndpointGroupKind.ADDRESSES
    }
    peer = blocks[max((block for block in blocks if ip_address(address) in block), key=lambda one: one.prefixlen)]
    web = next(index for index, group in enumerate(groups) if "default/web" in group.member_names)
    [reachable] = ReachabilityMatrix(
        policies, groups, [PortEquivalenceClass(Protocol.UDP, ((53, 53),))]
    ).reachable_groups
    return bool(reachable[peer] >> web & 1 if is_ingress else reachable[web] >> peer & 1)


@pytest.mark.parametrize(
    ("kind", "peers", "matched"),
    [
        ("Entities", ["world"], {"world"}),
        ("CIDR", ["0.0.0.0/0"], {"world"}),
        ("CIDR", ["10.0.0.0/8"], set()),
        ("Entities", ["cluster"], {"db"}),
        ("Endpoints", [{}], {"db"}),
        ("Entities", ["all"], set(ENDS)),
    ],
)
def test_only_the_entity_all_allows_other_clusters(kind: str, peers: Any, matched: set[str]) -> None:
    assert allowed(cluster(cilium(egress=[{f"to{kind}": peers}]))) == matched
    assert allowed(cluster(cilium(ingress=[{f"from{kind}": peers}])), is_ingress=True) == matched


def test_a_domain_name_does_not_allow_other_clusters() -> None:
    assert allowed(cluster(cilium(egress=[{"toFQDNs": [{"matchName": "db.example"}]}]))) == {"world"}


def test_a_denied_cidr_applies_to_other_clusters() -> None:
    assert allowed(cluster(cilium(egress=[ALL], egressDeny=[{"toCIDR": ["10.0.0.0/8"]}]))) == {"db", "world"}


@pytest.mark.parametrize("denied", [{"toEntities": ["world"]}, {"toCIDR": ["0.0.0.0/0"]}])
def test_other_clusters_stay_denied_where_the_world_is_denied(denied: Any) -> None:
    assert allowed(cluster(cilium(egress=[ALL], egressDeny=[denied]))) == {"db"}


def test_an_ip_block_matches_other_clusters_but_a_pod_selector_does_not() -> None:
    peers = [{"ipBlock": {"cidr": "10.48.0.1/32"}}, {"namespaceSelector": {}}]
    policy = manifest(
        "NetworkPolicy",
        "p",
        "networking.k8s.io/v1",
        spec={"podSelector": {"matchLabels": {"app": "web"}}, "egress": [{"to": peers}]},
    )
    assert allowed(cluster(policy)) == {"db", "east db"}


def test_without_a_cluster_name_every_other_address_is_world() -> None:
    assert allowed(cluster(cilium(egress=[{"toEntities": ["world"]}]), {})) == set(ENDS) - {"db"}


@pytest.mark.parametrize("value", ["west", {}, {**NAMED["cluster"], "ranges": ["x"]}])
def test_an_invalid_cluster_is_an_error(value: Any) -> None:
    with pytest.raises(RemoteError, match="invalid cluster"):
        parse_cluster_identity({"cluster": value})


def selector(name: str, **labels: str) -> Any:
    return {"matchLabels": {f"k8s:{CLUSTER_LABEL}": name, **labels}}


EVERY_CLUSTER = {"matchExpressions": [{"key": CLUSTER_LABEL, "operator": "Exists"}]}
TEAM = {"io.cilium.k8s.namespace.labels.team": "a"}


@pytest.mark.parametrize(
    ("peer", "matched", "warning"),
    [
        (selector("east", app="db"), {"east db"}, ""),
        (selector("east"), {"east db", "east job"}, ""),
        (selector("east", **{POD_NAMESPACE: "shop"}), {"east shop"}, ""),
        (selector("west"), {"db"}, ""),
        (selector("north"), {"north db"}, ""),
        (selector("south"), {"south pod"}, ""),
        ({"matchLabels": {"app": "db"}}, {"db"}, ""),
        (EVERY_CLUSTER, {"db", "east db", "east job", "north db", "south pod"}, ""),
        (
            {
                "matchExpressions": [
                    {"key": CLUSTER_LABEL, "operator": "NotIn", "values": ["west", "east"]},
                    {"key": "app", "operator": "NotIn", "values": ["job"]},
                ]
            },
            {"north db"},
            "pod default/db",
        ),
        (selector("east", **TEAM), set(), "namespace labels"),
        (selector("typo"), set(), "no selected cluster"),
    ],
)
def test_selectors_with_a_cluster(peer: Any, matched: set[str], warning: str) -> None:
    known = cluster(cilium(egress=[{"toEndpoints": [peer]}]))
    assert allowed(known) == matched
    assert allowed(cluster(cilium(ingress=[{"fromEndpoints": [peer]}])), is_ingress=True) == matched
    assert [warning in text for _, text in unmatchable_peer_warnings(known)] == ([True] if warning else [])


@pytest.mark.parametrize(
    ("peer", "denied"),
    [
        (selector("east", app="db"), {"east db", "unknown"}),
        (selector("west"), {"db"}),
        (selector("south", app="job"), {"south pod", "unknown"}),
        (selector("east", **TEAM), {"east db", "east job", "east shop", "unknown"}),
    ],
)
def test_a_deny_rule_also_matches_unknown_labels_and_addresses(peer: Any, denied: set[str]) -> None:
    assert set(ENDS) - allowed(cluster(cilium(egress=[ALL], egressDeny=[{"toEndpoints": [peer]}]))) == denied


def test_required_labels_apply_to_other_clusters() -> None:
    rule = {"toEndpoints": [EVERY_CLUSTER], "toRequires": [{"matchLabels": {"app": "db"}}]}
    assert allowed(cluster(cilium(egress=[rule]))) == {"db", "east db", "north db"}


def test_without_a_cluster_name_a_selector_for_a_cluster_fails_closed() -> None:
    rule = {"toEndpoints": [selector("east")]}
    known = cluster(cilium(egress=[rule]), {})
    assert allowed(known) == allowed(cluster(cilium(egress=[ALL], egressDeny=[rule]), {})) == set()
    assert ["no --cluster-name" in text for _, text in unmatchable_peer_warnings(known)] == [True]
    assert allowed(cluster(cilium(egress=[{"toEndpoints": [EVERY_CLUSTER]}]), {})) == {"db"}


def south(*shared: Any) -> Any:
    """Return a response with one endpoint at the address of "south pod" for each value of `kubernetes_labels`."""
    return {
        **NAMED,
        "joined_endpoints": [{**NAMED["joined_endpoints"][-1], "kubernetes_labels": one} for one in shared],
    }


DB = {"pod": {"app": "db"}, "namespace": {"team": "a"}}
JOB = {"pod": {"app": "job"}, "namespace": {"team": "b"}}


@pytest.mark.parametrize(
    ("conditions", "shared", "is_allowed", "is_denied", "warning"),
    [
        ({"app": "db"}, [DB], True, True, ""),
        ({"app": "db"}, [JOB], False, False, ""),
        (TEAM, [DB], True, True, ""),
        (TEAM, [JOB], False, False, ""),
        ({"app": "db", POD_NAMESPACE: "shop"}, [{}], False, False, ""),
        ({"app": "db"}, [{"pod": {}}], False, False, ""),
        ({"app": "db"}, [{}], False, True, "labels of the pod default/db"),
        ({"app": "db"}, [{"pod": {"app": "db", "count": 1}}], False, True, "labels of the pod default/db"),
        (TEAM, [{"pod": {"team": "a"}}], False, True, "labels of the namespace default"),
        ({"app": "db"}, [DB, JOB], False, True, ""),
        ({"app": "db"}, [DB, {}], False, True, "labels of the pod"),
        ({POD_NAMESPACE: "shop"}, [{"namespace": {"kubernetes.io/metadata.name": "shop"}}], False, False, ""),
        (
            {SERVICE_ACCOUNT_LABEL: "admin"},
            [{"pod": {SERVICE_ACCOUNT_LABEL: "admin"}}],
            False,
            True,
            "service accounts",
        ),
    ],
)
def test_pods_of_other_clusters_are_selected_by_their_shared_labels(
    conditions: Any, shared: Any, is_allowed: bool, is_denied: bool, warning: str
) -> None:
    rule, response = {"toEndpoints": [selector("south", **conditions)]}, south(*shared)
    known = cluster(cilium(egress=[rule]), response)
    assert allowed(known) == ({"south pod"} if is_allowed else set())
    assert ("south pod" not in allowed(cluster(cilium(egress=[ALL], egressDeny=[rule]), response))) is is_denied
    assert [warning in text for _, text in unmatchable_peer_warnings(known)] == ([True] if warning else [])


def test_shared_labels_do_not_select_the_cluster() -> None:
    response = south({**DB, "pod": {"app": "db", CLUSTER_LABEL: "west"}})
    for peer in ({"matchLabels": {"app": "db"}}, selector("west", app="db")):
        assert allowed(cluster(cilium(egress=[{"toEndpoints": [peer]}]), response)) == {"db"}


@given(
    st.builds(PodPeer, selectors, selectors), pod_labels, namespace_labels, st.booleans(), st.booleans(), st.booleans()
)
def test_a_remote_pod_matches_like_a_local_pod_or_fails_closed(
    peer: PodPeer, of_pod: Any, of_namespace: Any, knows_pod: bool, knows_namespace: bool, is_denied: bool
) -> None:
    address = ip_address(ENDS["south pod"])
    policies = PolicyIndex(
        ClusterSnapshot(
            namespaces={"default": Namespace("default", of_namespace)},
            cluster_identity=parse_cluster_identity(NAMED),
            joined_cluster_endpoints=(
                RemoteClusterEndpoint(
                    "south",
                    (address,),
                    LABELS["south pod"],
                    kubernetes_labels=PodLabels(
                        of_pod if knows_pod else None, of_namespace if knows_namespace else None
                    ),
                ),
            ),
        )
    )
    local, remote = (
        matches_peer(policies, MultiClusterPeer(Selector(), peer, is_denied), end, own_namespace=None)
        for end in (ConnectionEndpoint(WEB, Pod("default", "db", of_pod, (WEB,))), ConnectionEndpoint(address))
    )
    is_known = (
        knows_pod
        and knows_namespace
        and all(one.key != SERVICE_ACCOUNT_LABEL for one in peer.pod_selector.requirements)
    )
    assert remote in ({local} if is_known else {local, is_denied})
