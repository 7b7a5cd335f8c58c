"""A domain name rule for a name that resolves to the IP of a service."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.npc.containers import Host, compose, host
from weave.api.diagnosis.destinations import ServiceFrontend
from weave.api.traffic.services import ServicePort
from weave.model.containers.policy_labels import EGRESS_LABEL
from weave.npc.explain.endpoints import parse_port, resolve_connection_query
from weave.npc.policy.domain_backends import find_domain_frontends
from weave.npc.policy.evaluation.evaluator import evaluate
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.requests import HttpRequest
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.model import resolver_set_name
from weave.npc.ruleset.requests import compile_http_rules

VIP, PROXY = ip_address("192.0.2.50"), ip_address("10.32.0.2")
FRONTEND = ServiceFrontend(VIP, (ServicePort(443, 8443), ServicePort(53, 53)), (PROXY,), is_external=True)
CILIUM = """{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: p, namespace: shop},
    spec: {endpointSelector: {}, egress: [{toFQDNs: [{matchName: sso.test}]}]}}"""
ONLY_GET = CILIUM.replace(
    "}]}]", "}], toPorts: [{ports: [{port: '443', protocol: TCP}], rules: {http: [{method: GET}]}}]}]"
)


def resolved(label: str = "", files: str = "", frontend: ServiceFrontend = FRONTEND) -> Host:
    cluster = host([compose("shop/app", {EGRESS_LABEL: label} if label else {}), compose("edge/proxy")], files).cluster
    learned = {"sso.test": frozenset({VIP})}
    frontends = find_domain_frontends(learned, [ServiceFrontend.from_json(frontend.to_json())])
    cluster = replace(cluster, addresses_by_domain=learned, frontends_by_domain=frontends)
    local = LocalPods({key: pod.addresses for key, pod in cluster.pods.items()}, frozenset())
    return Host(cluster, RulesetCompiler().compile(cluster, local))


@pytest.mark.parametrize(
    ("label", "open_ports"),
    [
        ("sso.test:443", [8443]),
        ("sso.test", [53, 8443]),
        ("sso.test:8443", []),
        ("sso.test:443/udp", []),
        ("b.test", []),
    ],
)
def test_a_rule_opens_only_the_target_ports_behind_its_ports(label: str, open_ports: list[int]) -> None:
    machine = resolved(label)
    assert [port for port in (53, 443, 8080, 8443) if machine.allows("shop/app", "edge/proxy", port)] == open_ports


@pytest.mark.parametrize("is_external", [True, False])
def test_a_cilium_rule_reaches_backends_only_through_an_external_ip(is_external: bool) -> None:
    machine = resolved(files=CILIUM, frontend=replace(FRONTEND, is_external=is_external))
    assert machine.allows("shop/app", "edge/proxy", 8443) is is_external


def test_a_backend_does_not_become_a_trusted_dns_server() -> None:
    assert str(PROXY) not in resolved("sso.test:53").rules.sets[resolver_set_name(4)].elements


@pytest.mark.parametrize(("port", "index"), [(8443, 0), (22, 1)])
def test_a_verdict_names_the_rule_as_it_is_written(port: int, index: int) -> None:
    machine = resolved("sso.test:443, edge/proxy:22")
    verdict = evaluate(PolicyIndex(machine.cluster), machine.connection("shop/app", "edge/proxy", port))
    assert {result.rule_index for result in verdict.egress.stage_results} == {None, index}


@pytest.mark.parametrize("is_external", [True, False])
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_trace_to_a_service_evaluates_the_request_at_its_backend(method: str, is_external: bool) -> None:
    policies = PolicyIndex(resolved(files=ONLY_GET, frontend=replace(FRONTEND, is_external=is_external)).cluster)
    [connection] = resolve_connection_query(policies, "shop/app", str(VIP), parse_port("443"))
    assert (connection.destination.address, connection.port) == (PROXY, 8443)
    verdict = evaluate(policies, replace(connection, request=HttpRequest(method, "/")))
    assert verdict.is_allowed is (is_external and method == "GET")


def test_the_proxy_filters_the_requests_to_the_backends() -> None:
    machine = resolved(files=ONLY_GET)
    local = LocalPods({key: pod.addresses for key, pod in machine.cluster.pods.items()}, frozenset())
    ruleset = compile_http_rules(machine.cluster, local)
    rules = ruleset.egress_rules[machine.address("shop/app"), 8443]
    assert rules.allowed_requests_by_peer_group[ruleset.server_group_by_cidr[ip_network(PROXY)]]
    assert any(addresses.endswith(str(PROXY)) for addresses in rules.proxied_server_ranges)
