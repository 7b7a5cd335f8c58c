"""The maps of the HTTP proxy give the same verdicts as the evaluator."""

import random
import re
from dataclasses import replace
from ipaddress import ip_address, ip_network
from itertools import product
from typing import Any

import pytest

from tests.unit.npc.http.http_matching import ends, matches
from tests.unit.npc.policy.cilium_manifests import CLIENT, PODS, SPACES, manifest, ports
from weave.npc.http.maps import HaproxyMaps, Rows, compile_haproxy_maps, rows_by_map_name
from weave.npc.policy.evaluation.evaluator import evaluate_direction
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.model import ClusterSnapshot, Direction, NamespacedName, Node, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.policy.requests import HttpRequest, TlsConnection
from weave.npc.ruleset.compiler import LocalPods
from weave.npc.ruleset.requests import compile_http_rules, strip_http_rules

ANYBODY = {"fromEntities": ["all"]}
PATTERNS = [
    {},
    {"method": "GET"},
    {"path": "/a/.*"},
    {"path": "/a/[^/]*z"},
    {"method": "GET|PUT", "path": "/a"},
    {"host": r"api\..*"},
    {"headers": ["X-Team: blue"]},
    {"headers": ["X-Team"], "path": "/[a-c]+"},
]
REQUESTS: list[HttpRequest | TlsConnection] = [
    HttpRequest(*parts)
    for parts in product(
        ("GET", "POST"),
        ("/a", "/a/xz", "/a/x/z", "/%61/../b", "/a%20/a", "/a/b%20/a/z", "/a?z", "/a/x%2Fz"),
        ("api.example", "b"),
        ({}, {"x-team": "blue"}, {"x-team": "a: z"}),
    )
]
NAMES = [["a.example"], ["*.example", "b.c.example"], ["**.example"]]
REQUESTS += [TlsConnection(name) for name in ("a.example", "b.c.example", "example", "", "a.example\n", "a .example")]
SOURCES = [
    *(address for name, pod in PODS.items() if name != "server" for address in pod.addresses),
    ip_address("198.51.100.1"),
    ip_address("2001:db8::1"),
    ip_address("198.51.100.9"),
]
NODE = Node("n1", {}, (SOURCES[-1],))
SERVER = PODS["server"].addresses[0]
SERVERS = dict(zip((4, 6), PODS["server"].addresses, strict=True))
LOCAL = LocalPods({NamespacedName("x", "server"): PODS["server"].addresses})


def content(rng: random.Random) -> dict[str, Any]:
    """Return what a rule opens a port for."""
    return rng.choice(
        [
            {"rules": {"http": rng.sample(PATTERNS, rng.randint(1, 2))}},
            {"rules": {"http": rng.sample(PATTERNS, 1)}},
            {"serverNames": rng.choice(NAMES)},
            {},
        ]
    )


def cluster(rng: random.Random) -> ClusterSnapshot:
    """Return a cluster with some policies for the server."""
    rules: list[Any] = []
    for _ in range(rng.randint(1, 3)):
        who = rng.choice([CLIENT, {"fromEndpoints": [{}]}, ANYBODY, {"fromEntities": ["remote-node"]}])
        rules.append({**who, "toPorts": ports("80", **content(rng))})
    return build_snapshot([*PODS.values(), *SPACES, NODE, parse_manifest(manifest(ingress=rules))])


def is_allowed(loaded: dict[str, Rows], source: Any, request: HttpRequest | TlsConnection) -> bool:
    """Do what haproxy does with its maps."""
    return matches(loaded, f"{SERVERS[source.version]}:80", "clients", source, request)


def wanted(policies: PolicyIndex, source: Any, request: HttpRequest | TlsConnection) -> bool:
    server = ConnectionEndpoint(SERVERS[source.version], PODS["server"])
    connection = PodConnection(policies.endpoint_at(source), server, Protocol.TCP, 80, request)
    return evaluate_direction(policies, connection, Direction.INGRESS).is_allowed


def loaded_by(maps: HaproxyMaps) -> dict[str, Rows]:
    return dict(rows_by_map_name(maps))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_maps_match_the_policy(seed: int) -> None:
    rng = random.Random(seed)
    known = cluster(rng)
    plan = compile_http_rules(known, LOCAL)
    if not plan.ingress_rules:
        return
    loaded = loaded_by(compile_haproxy_maps(plan, 1))
    for source in filter(lambda source: reaches(known, source), SOURCES):
        for request in rng.sample(REQUESTS, 20):
            assert is_allowed(loaded, source, request) == wanted(PolicyIndex(known), source, request), (source, request)


def reaches(known: ClusterSnapshot, source: Any) -> bool:
    """Say whether the kernel lets this client connect at all; the proxy never sees the others."""
    connection = PodConnection(
        PolicyIndex(known).endpoint_at(source),
        ConnectionEndpoint(SERVERS[source.version], PODS["server"]),
        Protocol.TCP,
        80,
    )
    return evaluate_direction(PolicyIndex(known), connection, Direction.INGRESS).is_allowed


OUTSIDE = {"api.example": "198.51.100.1", "*.example": "198.51.100.2", "b": "203.0.113.1"}
RECEIVERS = [
    {"toFQDNs": [{"matchName": "api.example"}]},
    {"toCIDR": ["198.51.100.0/30"]},
    {"toEntities": ["world"]},
    {"toFQDNs": [{"matchPattern": "**.example"}, {"matchName": "api.example"}]},
]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_egress_requests_are_filtered_by_server_address(seed: int) -> None:
    """Whatever name the client claims."""
    rng = random.Random(seed)
    rules = [{**rng.choice(RECEIVERS), "toPorts": ports("80", **content(rng))} for _ in range(3)]
    known = replace(
        build_snapshot([*PODS.values(), *SPACES, parse_manifest(manifest(egress=rules))]),
        addresses_by_domain={name: frozenset([ip_address(address)]) for name, address in OUTSIDE.items()},
    )
    plan, policies = compile_http_rules(known, LOCAL), PolicyIndex(known)
    loaded = dict(rows_by_map_name(compile_haproxy_maps(plan, 1)))
    assert not plan.ingress_rules
    client = ConnectionEndpoint(SERVER, PODS["server"])
    for server in (*map(ip_address, OUTSIDE.values()), ip_address("198.51.100.3"), ip_address("192.0.2.1")):
        connection = PodConnection(client, policies.endpoint_at(server), Protocol.TCP, 80)
        is_reached = evaluate_direction(policies, connection, Direction.EGRESS).is_allowed
        evaluated = plan.egress_rules[SERVER, 80].proxied_server_ranges if (SERVER, 80) in plan.egress_rules else ()
        is_judged = any(first <= server <= last for first, last in map(ends, evaluated))
        for request in REQUESTS:
            is_wanted = evaluate_direction(policies, replace(connection, request=request), Direction.EGRESS).is_allowed
            if is_judged:
                assert matches(loaded, f"{SERVER}>80", "outside", server, request) == is_wanted, (server, request)
            else:  # the kernel alone decides
                assert is_wanted == is_reached


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(12))
def test_egress_requests_to_pods_are_steered_and_filtered_like_the_policy(seed: int) -> None:
    rng = random.Random(seed)
    receivers = [
        {"toEndpoints": CLIENT["fromEndpoints"]},
        {"toEndpoints": [{}]},
        {"toEntities": ["all"]},
        *RECEIVERS[1:3],
    ]
    rules = [{**rng.choice(receivers), "toPorts": ports("80", **content(rng))} for _ in range(3)]
    known = build_snapshot([*PODS.values(), *SPACES, parse_manifest(manifest(egress=rules))])
    plan, policies = compile_http_rules(known, LOCAL), PolicyIndex(known)
    loaded, sender = dict(rows_by_map_name(compile_haproxy_maps(plan, 1))), plan.egress_rules.get((SERVER, 80))
    for server in (pod.addresses[0] for name, pod in PODS.items() if name != "server"):
        connection = PodConnection(policies.endpoint_at(SERVER), policies.endpoint_at(server), Protocol.TCP, 80)
        is_steered = sender is not None and any(
            first <= server <= last for first, last in map(ends, sender.proxied_server_ranges)
        )
        for request in rng.sample(REQUESTS, 30):
            is_wanted = evaluate_direction(policies, replace(connection, request=request), Direction.EGRESS).is_allowed
            assert is_steered or is_wanted == evaluate_direction(policies, connection, Direction.EGRESS).is_allowed
            assert sender is None or matches(loaded, f"{SERVER}>80", "outside", server, request) == is_wanted


@pytest.mark.slow
def test_many_rules_share_few_expressions_without_mixing_their_fields() -> None:
    everything = list(product(("GET", "PUT"), (f"/{n}" for n in range(15)), (f"h{n}" for n in range(15)), "ab"))
    chosen = random.Random(1).sample(everything, 400)
    patterns = [
        {"method": method, "path": path, "host": host, "headers": [f"x-team: {team}"]}
        for method, path, host, team in chosen
    ]
    policy = parse_manifest(manifest(ingress=[{**ANYBODY, "toPorts": ports("80", rules={"http": patterns})}]))
    loaded = loaded_by(
        compile_haproxy_maps(compile_http_rules(build_snapshot([*PODS.values(), *SPACES, policy]), LOCAL), 1)
    )
    assert 2 < len(loaded["rules"]) < len(chosen) / 10
    assert {
        one for one in everything if is_allowed(loaded, SOURCES[0], HttpRequest(*one[:3], {"x-team": one[3]}))
    } == set(chosen)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_patterns_with_a_common_prefix_keep_their_meaning(seed: int) -> None:
    rng = random.Random(seed)
    parts = ["a", "a", "b", "b", "a?", "b*", "a{2}", "b+", "(a|bb)", "|/b", "."]
    paths = ["/" + "".join(rng.choices(parts, k=rng.randint(0, 4))) for _ in range(5)]
    opened = ports("80", rules={"http": [{"path": path} for path in paths]})
    policy = parse_manifest(manifest(ingress=[{**ANYBODY, "toPorts": opened}]))
    loaded = loaded_by(
        compile_haproxy_maps(compile_http_rules(build_snapshot([*PODS.values(), *SPACES, policy]), LOCAL), 1)
    )
    for asked in ("/" + "".join(letters) for length in range(6) for letters in product("ab", repeat=length)):
        assert is_allowed(loaded, SOURCES[0], HttpRequest("GET", asked)) == any(re.fullmatch(p, asked) for p in paths)


def test_clients_with_the_whole_port_need_no_proxy() -> None:
    rules = {"rules": {"http": [{"method": "GET"}]}}
    known = build_snapshot(
        [
            *PODS.values(),
            *SPACES,
            parse_manifest(
                manifest(
                    ingress=[
                        {**CLIENT, "toPorts": ports("80", **rules)},
                        {"fromEndpoints": [{"matchLabels": {"app": "other"}}]},
                    ]
                )
            ),
        ]
    )
    servers = compile_http_rules(known, LOCAL).ingress_rules
    for family, address in enumerate(PODS["server"].addresses):
        server = servers[address, 80]
        assert server.unfiltered_client_ranges == (str(PODS["other"].addresses[family]),)
        assert server.policy_names == "x/cilium:p"


def test_without_a_proxy_http_rules_open_nothing() -> None:
    known = build_snapshot(
        [
            *PODS.values(),
            *SPACES,
            parse_manifest(
                manifest(
                    ingress=[
                        {**ANYBODY, "toPorts": ports("80", rules={"http": [{}]})},
                        {**CLIENT, "toPorts": ports("80")},
                    ]
                )
            ),
        ]
    )
    closed = strip_http_rules(known)
    assert reaches(closed, PODS["client"].addresses[0])
    assert not reaches(closed, PODS["other"].addresses[0])
    assert not compile_http_rules(closed, LOCAL).ingress_rules


def test_the_address_of_the_host_may_send_no_more_than_others_outside() -> None:
    """Clients outside may appear with it."""
    host = ip_address("10.0.0.99")
    block = {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "b", "namespace": "x"},
        "spec": {"podSelector": {}, "ingress": [{"from": [{"ipBlock": {"cidr": "10.0.0.0/24"}}]}]},
    }
    known = build_snapshot(
        [
            *PODS.values(),
            *SPACES,
            parse_manifest(block),
            parse_manifest(
                manifest(ingress=[{**ANYBODY, "toPorts": ports("80", rules={"http": [{"method": "GET"}]})}])
            ),
        ]
    )
    plan = compile_http_rules(known, LocalPods(LOCAL.addresses_by_pod, frozenset([host])))
    free = plan.ingress_rules[SERVER, 80].unfiltered_client_ranges
    assert free == ("10.0.0.0-10.0.0.98", "10.0.0.100-10.0.0.255")
    assert plan.client_group_by_cidr[ip_network(host)] == plan.client_group_by_cidr[ip_network("0.0.0.0/0")]
