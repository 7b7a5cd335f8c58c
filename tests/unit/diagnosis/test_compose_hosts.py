"""What the check finds on a Compose host: Docker's bridge, Docker's resolver, and containers that are not attached.

web ── eth0 172.18.0.2 ── docker_gwbridge ── h1 ── eth0 ── 203.0.113.9
"""

from dataclasses import replace
from typing import Any

import pytest

from tests.unit.diagnosis.docker_rules import ETH0, GATEWAY, SOURCE, docker_rules
from tests.unit.diagnosis.hosts import host_of
from tests.unit.diagnosis.trace_inputs import KERNEL, network
from weave.api.diagnosis.severity import OK, severity_of
from weave.diagnosis.facts import DOCKER_DNS, HostNetnsFacts, NetnsFactsForDestination, RouteLookup
from weave.diagnosis.findings.absent_containers import absent_container_findings
from weave.diagnosis.findings.names import DnsResponse, dns_resolution_findings, parse_resolv_conf
from weave.diagnosis.status import parse_status
from weave.diagnosis.trace.endpoints import find_endpoints
from weave.diagnosis.trace.path import TraceContext
from weave.diagnosis.trace.steps import trace_steps
from weave.model.containers.labels import COMPOSE_PROJECT, COMPOSE_SERVICE
from weave.runtimes.docker.containers.container import parse_container
from weave.runtimes.docker.containers.inventory import to_runtime_container

HOST = HostNetnsFacts(docker_rules(), route_to_external_ip=RouteLookup("eth0"))


def problems(host: HostNetnsFacts, destination: str = "203.0.113.9") -> dict[str, str]:
    """Return the text of each trace step that does not pass, by code."""
    netns = NetnsFactsForDestination(RouteLookup("eth0", GATEWAY, source=SOURCE))
    kernel = replace(KERNEL, next_hop=None, sender_netns_facts=netns, host_netns_facts=host, foreign_interface=ETH0)
    status = parse_status(network())
    steps = trace_steps(TraceContext(status, kernel, *find_endpoints(status, "10.32.0.9", destination)))
    return {step.code: step.text for step in steps if severity_of(step) != OK}


def test_the_rules_of_docker_pass_the_traffic_of_its_bridge() -> None:
    assert problems(HOST) == {}


@pytest.mark.parametrize(
    ("changes", "code", "text"),
    [
        ({"sysctls": {"ipv4.ip_forward": "0"}}, "forwarding-disabled", "ip_forward"),
        (
            {"firewall_ruleset": docker_rules("-A FORWARD -i eth0 -j DROP")},
            "firewall-drops-routed",
            "-o docker_gwbridge",
        ),
        (
            {"firewall_ruleset": docker_rules(input_policy="DROP"), "route_to_external_ip": RouteLookup("lo")},
            "firewall-drops",
            "-I INPUT -i docker_gwbridge",
        ),
        (
            {"route_to_external_ip": RouteLookup("tun0", table=52), "devices_without_carrier": frozenset({"tun0"})},
            "host-route-dead",
            "table 52",
        ),
    ],
)
def test_a_fault_of_the_host_is_found_on_the_path_through_docker_s_bridge(changes: Any, code: str, text: str) -> None:
    [(found, message)] = problems(replace(HOST, **changes)).items()
    assert (found, text in message) == (code, True)


def test_localhost_is_the_client_itself() -> None:
    assert "loopback-of-client" in problems(HOST, "127.0.0.1")


@pytest.mark.parametrize(
    ("error", "known", "code", "text"),
    [
        ("SERVFAIL", [], "dns-docker-upstream-failed", "from 192.0.2.53, 1.1.1.1 (SERVFAIL)"),
        ("NXDOMAIN", [], "dns-no-record", "has no record"),
        ("NXDOMAIN", ["10.40.0.1"], "dns-foreign-server", "not weave DNS"),
    ],
)
def test_docker_s_resolver_is_foreign_only_if_it_misses_a_weave_name(
    error: str, known: list[str], code: str, text: str
) -> None:
    conf = parse_resolv_conf(f"nameserver {DOCKER_DNS}\n# ExtServers: [host(192.0.2.53) 1.1.1.1]\n")
    responses = [DnsResponse(DOCKER_DNS, "db.", lookup_error=error)]
    [step] = dns_resolution_findings("web", "db", conf, responses, known, ["10.32.0.1"], is_requested=True)
    assert (step.code, text in step.cause) == (code, True)


@pytest.mark.parametrize("name", ["db", "shop/db", "shop-db-1"])
@pytest.mark.parametrize(
    ("state", "network", "attached", "expected"),
    [
        ("exited", "bridge", [], ["container-not-running"]),
        ("restarting", "shop_default", [], ["container-not-running"]),
        ("running", "shop_default", [], ["container-not-running"]),
        ("running", "bridge", [], ["container-outside-weave"]),
        ("running", "bridge", ["c0ffee"], []),
    ],
)
def test_a_container_that_is_not_on_the_network_is_explained(
    name: str, state: str, network: str, attached: list[str], expected: list[str]
) -> None:
    entry = {
        "Id": "c0ffee",
        "Names": ["/shop-db-1"],
        "State": state,
        "Labels": {COMPOSE_PROJECT: "shop", COMPOSE_SERVICE: "db"},
        "NetworkSettings": {"Networks": {network: {}}},
    }
    containers = [to_runtime_container(parse_container(entry), ["shop_default"], has_userland_proxy=True)]
    assert [
        finding.code for finding in absent_container_findings(host_of("h2"), name, containers, attached)
    ] == expected
    assert not [*absent_container_findings(host_of("h2"), "blog/db", containers, attached)]


@pytest.mark.parametrize(
    ("labels", "is_site"),
    [({"traefik.enable": "false"}, False), ({"traefik.enable": "true"}, True), ({"weave.site": "a.example"}, True)],
)
def test_a_stopped_container_is_a_site_only_if_its_labels_are_enabled(labels, is_site):
    entry = {"Id": "id", "Names": ["/migrate"], "State": "exited", "Labels": labels}
    assert to_runtime_container(parse_container(entry), has_userland_proxy=True).has_site_labels == is_site
