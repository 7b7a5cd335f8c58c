"""A container's interfaces on other bridges: their addresses, their ports, unknown clients, and the host's DNS."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.unit.npc.idle_controller import endpoints_response
from tests.unit.npc.router_endpoints import elsewhere, endpoint
from weave.dns.forwarder import upstream
from weave.errors import RemoteError
from weave.model.containers.foreign_interfaces import (
    ForeignInterface,
    drop_duplicate_addresses,
    foreign_interface_to_json,
    select_valid_addresses,
)
from weave.npc.endpoints import HOST, HostNetwork, parse_host_network
from weave.npc.kernel.port_release import select_unrelated_ports
from weave.npc.placement import CompilerInputBuilder, PodSource
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import ConnectionEndpoint, PodConnection, PolicyIndex
from weave.npc.policy.fail_closed import FailClosedRewriter
from weave.npc.policy.model import Direction, Protocol
from weave.npc.policy.parsing.manifests import build_snapshot, parse_manifest
from weave.npc.ruleset.compiler import RulesetCompiler
from weave.npc.ruleset.foreign_ports import select_newly_restricted
from weave.npc.ruleset.interpreter import NewConnectionPacket, simulate_packet
from weave.npc.ruleset.requests import compile_http_rules

GATEWAY, FOREIGN, RESOLVER = map(ip_address, ("172.18.0.1", "172.18.0.2", "192.168.1.1"))
INTERFACE = ForeignInterface("db", "eth0", "02:42:00:00:00:02", (FOREIGN,), 7, "docker_gwbridge", (GATEWAY,))
ENDPOINTS = [endpoint(HOST, "10.32.0.1"), endpoint("db", "10.32.0.2", app="db"), elsewhere("web", "10.32.0.3", "h2")]


def cilium(**rules):
    spec = {"endpointSelector": {"matchLabels": {"app": "db"}}, **rules}
    return {"apiVersion": "cilium.io/v2", "kind": "CiliumNetworkPolicy", "metadata": {"name": "db"}, "spec": spec}


def place(*manifests, interface=INTERFACE, source=PodSource.CONTAINERS):
    snapshot = build_snapshot(list(map(parse_manifest, manifests)))
    known = FailClosedRewriter().apply(
        snapshot, knows_hosts=True, can_list_services=True, subnets=[ip_network("10.32.0.0/12")]
    )
    return CompilerInputBuilder(source).build(known, ENDPOINTS, (), HostNetwork((interface,), (RESOLVER,)))


def compile_rules(placed):
    return RulesetCompiler().compile(placed.cluster, placed.local_pods)


def verdicts(placed, packet, direction):
    """Return the verdicts of the compiled rules and of the evaluator."""
    policies = PolicyIndex(placed.cluster)
    is_unknown = packet.is_from_unknown_client
    client = (
        ConnectionEndpoint(packet.source, is_unknown_client=True) if is_unknown else policies.endpoint_at(packet.source)
    )
    connection = PodConnection(client, policies.endpoint_at(packet.destination), packet.protocol, packet.port)
    return {
        simulate_packet(compile_rules(placed), packet, direction).is_allowed,
        evaluate(policies, connection).is_allowed,
    }


def test_a_container_cannot_claim_an_address_outside_its_bridge_or_of_the_host() -> None:
    configured = map(ip_interface, ("172.18.0.2/16", "172.18.0.1/16", "10.32.0.9/12", "2001:db8::1/64"))
    assert select_valid_addresses(configured, [ip_interface("172.18.0.1/16")]) == (FOREIGN,)


def test_an_address_of_two_containers_belongs_to_neither() -> None:
    spoofer = replace(INTERFACE, container="job", addresses=(FOREIGN + 1, FOREIGN), port_ifindex=8)
    assert [kept.addresses for kept in drop_duplicate_addresses([INTERFACE, spoofer])] == [(), (FOREIGN + 1,)]


def test_the_controller_reads_what_the_router_lists() -> None:
    response = endpoints_response(foreign_interfaces=[foreign_interface_to_json(INTERFACE)], resolvers=[str(RESOLVER)])
    assert parse_host_network(response) == HostNetwork((INTERFACE,), (RESOLVER,))
    with pytest.raises(RemoteError):
        parse_host_network(endpoints_response(foreign_interfaces=[{}]))


@pytest.mark.parametrize(
    ("manifests", "container", "restricted", "addresses"),
    [
        ([], "db", set(), {"7 . 172.18.0.2"}),
        ([cilium(egress=[{}])], "db", {"7"}, {"7 . 172.18.0.2"}),
        ([], "not-listed-yet", {"7"}, set()),
    ],
)
def test_a_port_is_restricted_if_its_container_is_selected_or_unknown(manifests, container, restricted, addresses):
    rules = compile_rules(place(*manifests, interface=replace(INTERFACE, container=container)))
    sets = {name: nft_set.elements for name, nft_set in rules.foreign_port_sets.items()}
    assert (sets["foreign_ports"], sets["restricted_ports"], sets["port_addresses4"]) == ({"7"}, restricted, addresses)
    assert str(FOREIGN) not in rules.bridge_allowlist_ips[4]


def test_kubernetes_ignores_foreign_interfaces_and_resolvers() -> None:
    placed = place(source=PodSource.KUBERNETES)
    assert (placed.local_pods.foreign_interfaces, placed.cluster.host_dns.resolvers) == ((), ())


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        ({"ingress": [{"toPorts": [{"ports": [{"port": "80"}]}]}]}, True),
        ({"ingress": [{"fromEntities": ["world"]}]}, True),
        ({"ingress": [{"fromCIDR": ["0.0.0.0/0"]}]}, True),
        ({"ingress": [{"fromCIDR": ["172.18.0.0/16"]}]}, False),
        ({"ingress": [{"fromCIDRSet": [{"cidr": "0.0.0.0/0", "except": ["192.168.1.0/24"]}]}]}, False),
        ({"ingress": [{"fromEntities": ["host", "cluster"]}]}, False),
        ({"ingress": [{"fromEntities": ["all"]}], "ingressDeny": [{"fromCIDR": ["2001:db8::/64"]}]}, False),
        ({"ingress": [{"fromEntities": ["all"]}], "ingressDeny": [{"fromEndpoints": [{}]}]}, True),
    ],
)
def test_an_unknown_client_matches_every_deny_by_address_and_only_unrestricted_allows(rules, is_allowed) -> None:
    packet = NewConnectionPacket(GATEWAY, FOREIGN, Protocol.TCP, 80, is_from_unknown_client=True)
    assert verdicts(place(cilium(**rules)), packet, Direction.INGRESS) == {is_allowed}


def test_the_http_proxy_gives_docker_proxy_only_the_unrestricted_rules() -> None:
    most = {"fromCIDRSet": [{"cidr": "0.0.0.0/0", "except": ["192.168.1.0/24"]}]}
    get = {"fromEntities": ["world"], "toPorts": [{"ports": [{"port": "80"}], "rules": {"http": [{"method": "GET"}]}}]}
    placed = place(cilium(ingress=[most, get]))
    plan = compile_http_rules(placed.cluster, placed.local_pods)
    allowed = plan.ingress_rules[FOREIGN, 80].allowed_requests_by_peer_group
    assert [pattern.method for _, pattern in allowed[plan.client_group_by_cidr[ip_network(GATEWAY)]]] == ["GET"]


@pytest.mark.parametrize(
    ("cidr", "port", "queried_port", "is_allowed"),
    [
        ("10.32.0.0/12", "53", 53, True),
        ("10.32.0.0/12", "53", 80, False),
        ("10.32.0.0/12", "80", 53, False),
        ("10.40.0.0/24", "53", 53, False),
    ],
)
def test_a_dns_rule_for_weave_dns_also_allows_the_resolvers(cidr, port, queried_port, is_allowed) -> None:
    placed = place(cilium(egress=[{"toCIDR": [cidr], "toPorts": [{"ports": [{"port": port}]}]}]))
    packet = NewConnectionPacket(FOREIGN, RESOLVER, Protocol.UDP, queried_port)
    assert verdicts(placed, packet, Direction.EGRESS) == {is_allowed}


def test_domain_rules_trust_the_resolvers_and_the_servers_that_a_dns_rule_names() -> None:
    dns = {"toCIDR": ["192.0.2.53/32", "198.51.100.0/24"], "toPorts": [{"ports": [{"port": "53"}]}]}
    rules = compile_rules(
        place(cilium(egress=[dns, {"toCIDR": ["192.0.2.9/32"]}, {"toFQDNs": [{"matchName": "a.org"}]}]))
    )
    assert rules.sets["resolvers4"].elements == {"192.0.2.53", str(RESOLVER)}


@pytest.mark.parametrize(("resolver", "expected"), [("127.0.0.53", ["127.0.0.53", "fe80::1"]), ("::1", ["::1"])])
def test_the_upstreams_of_systemd_resolved_count_as_resolvers(tmp_path: Path, monkeypatch, resolver, expected) -> None:
    (tmp_path / "host").write_text(f"nameserver {resolver}\n")
    (tmp_path / "systemd").write_text("nameserver fe80::1%eth0\n")
    monkeypatch.setattr(upstream, "SYSTEMD_RESOLVED_UPSTREAMS", tmp_path / "systemd")
    assert list(map(str, upstream.read_host_resolvers(tmp_path / "host"))) == expected


@pytest.mark.parametrize(("weave_nsid", "released"), [(1, [3]), (None, [])])
def test_without_the_router_only_ports_of_namespaces_without_weave_are_released(weave_nsid, released) -> None:
    ports = [("vethwe1", weave_nsid, True), ("veth2", 1, True), ("veth3", 2, True), ("veth4", None, False)]
    ports.append(("weave-direct", None, True))
    links = [
        SimpleNamespace(index=index, name=name, kind="veth", master=9, peer_nsid=nsid, has_carrier=has_carrier)
        for index, (name, nsid, has_carrier) in enumerate(ports, 1)
    ]
    assert select_unrelated_ports(links, "vethwe") == released


@pytest.mark.parametrize(("world_methods", "methods"), [(["GET"], ["GET"]), ([], ["POST"])])
def test_another_host_gets_only_the_requests_of_the_clients_that_it_may_snat(world_methods, methods) -> None:
    def rule(entity, method):
        return {
            "fromEntities": [entity],
            "toPorts": [{"ports": [{"port": "80"}], "rules": {"http": [{"method": method}]}}],
        }

    manifest = cilium(ingress=[rule("cluster", "POST"), *(rule("world", method) for method in world_methods)])
    endpoints = [*ENDPOINTS, elsewhere(HOST, "10.32.0.9", "h2")]
    placed = CompilerInputBuilder(PodSource.CONTAINERS).build(build_snapshot([parse_manifest(manifest)]), endpoints)
    plan = compile_http_rules(placed.cluster, placed.local_pods)
    allowed = plan.ingress_rules[ip_address("10.32.0.2"), 80].allowed_requests_by_peer_group
    group = plan.client_group_by_cidr.get(ip_network("10.32.0.9"), plan.client_group_by_cidr[ip_network("0.0.0.0/0")])
    assert [pattern.method for _, pattern in allowed[group]] == methods


@pytest.mark.parametrize(
    ("egress", "is_denied"),
    [
        ([{"toEndpoints": [{}]}], True),
        ([{"toEntities": ["world"], "toPorts": [{"ports": [{"port": "443"}]}]}], True),
        ([{"toEntities": ["world"]}], False),
        ([{"toEndpoints": [{}], "toPorts": [{"ports": [{"port": "53"}]}]}], False),
    ],
)
def test_the_router_learns_which_containers_may_not_use_dns(egress, is_denied) -> None:
    denied = compile_rules(place(cilium(egress=egress))).dns_denied_sets["dns_denied4"].elements
    assert ("10.32.0.2" in denied) == is_denied


def test_only_a_new_port_or_ip_of_a_selected_container_needs_its_neighbour_queue_flushed():
    deny = cilium(ingress=[{}])
    rules, unselected = compile_rules(place(deny)), compile_rules(place())
    for earlier in (replace(INTERFACE, port_ifindex=6), replace(INTERFACE, addresses=())):
        loaded = compile_rules(place(deny, interface=earlier))
        assert select_newly_restricted([INTERFACE], loaded, rules) == [INTERFACE]
    assert select_newly_restricted([INTERFACE], None, rules) == [INTERFACE]
    assert select_newly_restricted([INTERFACE], rules, rules) == []
    assert select_newly_restricted([INTERFACE], None, unselected) == []
