"""Policy in the named cluster west. The evaluator, the matrix and the compiled rules must agree on every case."""

from dataclasses import replace
from typing import Any

import pytest

from tests.conformance.policy.runner import passes
from tests.unit.npc.test_cilium_peers import ALL, manifest
from weave.addresses import ip_address, ip_network
from weave.errors import RemoteError
from weave.npc.endpoints import read_identity
from weave.npc.policy.evaluator import evaluate
from weave.npc.policy.groups import GroupKind, PortGroup, group_ends, mentions_of
from weave.npc.policy.manifests import gather, parse, with_implied_namespaces
from weave.npc.policy.matching import PodConnection, Policies
from weave.npc.policy.matrix import Matrix
from weave.npc.policy.model import Cluster, Key, Protocol
from weave.npc.ruleset.compiler import Compiler, LocalPods
from weave.npc.ruleset.interpreter import FirstPacket

WEB = ip_address("10.32.0.2")
ENDS = {"db": "10.32.0.3", "east db": "10.48.0.1", "unknown": "10.63.0.1", "world": "198.51.100.1"}
NAMED = {"cluster": {"name": "west", "ranges": ["10.32.0.0/12"], "network_ranges": ["10.32.0.0/11"]}}


def cluster(policy: Any, response: Any = NAMED) -> Cluster:
    objects = [manifest("Pod", "web", labels={"app": "web"}, status={"podIP": str(WEB)}),
               manifest("Pod", "db", labels={"app": "db"}, status={"podIP": ENDS["db"]}), policy]
    return replace(with_implied_namespaces(gather([parse(one) for one in objects])), identity=read_identity(response),
                   domains={"db.example": frozenset(map(ip_address, ENDS.values()))})


def cilium(**spec: Any) -> Any:
    return manifest("CiliumNetworkPolicy", "p", "cilium.io/v2",
                    spec={"endpointSelector": {"matchLabels": {"app": "web"}}, **spec})


def allowed(known: Cluster, *, is_ingress: bool = False) -> set[str]:
    """Return the ends that web reaches, or that reach web, on the DNS port."""
    policies, rules = Policies(known), Compiler().compile(known, LocalPods({Key("default", "web"): (WEB,)}))
    found = set()
    for name, address in ENDS.items():
        source, destination = (ip_address(address), WEB) if is_ingress else (WEB, ip_address(address))
        verdict = evaluate(policies, PodConnection(policies.end(source), policies.end(destination), Protocol.UDP, 53))
        assert passes(rules, FirstPacket(source, destination, Protocol.UDP, 53)) is verdict.allowed, name
        if name != "db" and not mentions_of([known]).domains:
            assert in_matrix(policies, address, is_ingress=is_ingress) is verdict.allowed, name
        found |= {name} if verdict.allowed else set()
    return found


def in_matrix(policies: Policies, address: str, *, is_ingress: bool) -> bool:
    """Return the verdict for an address's most specific group. The HTTP proxy uses these groups."""
    groups = group_ends(policies.cluster, mentions_of([policies.cluster]), 4)
    blocks = {ip_network(str(group).replace("other addresses", "0.0.0.0/0")): index
              for index, group in enumerate(groups) if group.kind is GroupKind.ADDRESSES}
    peer = blocks[max((block for block in blocks if ip_address(address) in block), key=lambda one: one.prefixlen)]
    web = next(index for index, group in enumerate(groups) if "default/web" in group.members)
    [reachable] = Matrix(policies, groups, [PortGroup(Protocol.UDP, ((53, 53),))]).reachable
    return bool(reachable[peer] >> web & 1 if is_ingress else reachable[web] >> peer & 1)


@pytest.mark.parametrize(("kind", "peers", "matched"), [
    ("Entities", ["world"], {"world"}), ("CIDR", ["0.0.0.0/0"], {"world"}), ("CIDR", ["10.0.0.0/8"], set()),
    ("Entities", ["cluster"], {"db"}), ("Endpoints", [{}], {"db"}), ("Entities", ["all"], set(ENDS))])
def test_only_the_entity_all_allows_other_clusters(kind: str, peers: Any, matched: set[str]) -> None:
    assert allowed(cluster(cilium(egress=[{f"to{kind}": peers}]))) == matched
    assert allowed(cluster(cilium(ingress=[{f"from{kind}": peers}])), is_ingress=True) == matched


def test_a_domain_name_does_not_allow_other_clusters() -> None:
    assert allowed(cluster(cilium(egress=[{"toFQDNs": [{"matchName": "db.example"}]}]))) == {"world"}


def test_a_denied_cidr_applies_to_other_clusters() -> None:
    assert allowed(cluster(cilium(egress=[ALL], egressDeny=[{"toCIDR": ["10.0.0.0/8"]}]))) == {"db", "world"}


def test_an_ip_block_matches_other_clusters_but_a_pod_selector_does_not() -> None:
    peers = [{"ipBlock": {"cidr": "10.48.0.1/32"}}, {"namespaceSelector": {}}]
    policy = manifest("NetworkPolicy", "p", "networking.k8s.io/v1",
                      spec={"podSelector": {"matchLabels": {"app": "web"}}, "egress": [{"to": peers}]})
    assert allowed(cluster(policy)) == {"db", "east db"}


def test_without_a_cluster_name_every_other_address_is_world() -> None:
    assert allowed(cluster(cilium(egress=[{"toEntities": ["world"]}]), {})) == set(ENDS) - {"db"}


@pytest.mark.parametrize("value", ["west", {}, {**NAMED["cluster"], "ranges": ["x"]}])
def test_an_invalid_cluster_is_an_error(value: Any) -> None:
    with pytest.raises(RemoteError, match="invalid cluster"):
        read_identity({"cluster": value})
