"""A domain name rule for a name that resolves to the IP of a service."""

from dataclasses import replace
from ipaddress import ip_address

import pytest

from tests.unit.npc.containers import Host, compose, host
from weave.api.destinations import ServiceFrontend
from weave.api.services import ServicePort
from weave.model.policy_labels import EGRESS_LABEL
from weave.npc.policy.domain_backends import find_domain_frontends
from weave.npc.policy.evaluator import evaluate
from weave.npc.policy.matching import PolicyIndex
from weave.npc.ruleset.compiler import LocalPods, RulesetCompiler
from weave.npc.ruleset.model import resolver_set_name

VIP, PROXY = ip_address("192.0.2.50"), ip_address("10.32.0.2")
FRONTEND = ServiceFrontend(VIP, (ServicePort(443, 8443), ServicePort(53, 53)), (PROXY,), is_external=True)
CILIUM = """{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: p, namespace: shop},
    spec: {endpointSelector: {}, egress: [{toFQDNs: [{matchName: sso.test}]}]}}"""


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
