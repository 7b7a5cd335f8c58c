"""The firewall rules and routes that assume a bridge network."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.runtimes.docker.connectivity_inputs import container, port
from tests.unit.runtimes.docker.test_primary_ip import GATEWAY, attachment
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.severity import WARNING
from weave.netlink.replies import KernelRoute
from weave.nft.foreign.ruleset import parse_iptables_save
from weave.runtimes.docker.connectivity.container_firewall import find_ipv6_bypass
from weave.runtimes.docker.primary_ip.findings import firewall_findings, route_findings
from weave.runtimes.docker.primary_ip.host_rules import host_rule_findings
from weave.runtimes.docker.primary_ip.state import plan_nat

WEB = attachment("ethwe0", "shop", "10.42.7.2/24")


def find(
    policy: str, rules: list[str], weave: str = "ethwe0", gateway: str = "eth0", version: int = 4
) -> list[Finding]:
    chains = "".join(f"\n:{chain} {policy} [0:0]" for chain in ("INPUT", "FORWARD", "OUTPUT"))
    ruleset = parse_iptables_save("\n-A ".join([f"*filter{chains}\n:user - [0:0]", *rules]), version)
    nat = plan_nat([WEB], [replace(GATEWAY, name=gateway)], (), ())
    return [*firewall_findings(container(port(8080)), nat, {weave: WEB.addresses}, ruleset)]


@pytest.mark.parametrize(
    ("policy", "rules"),
    [
        ("ACCEPT", ["OUTPUT -o eth0 -j REJECT"]),
        ("ACCEPT", ["OUTPUT -o ethwe0 -d 10.42.7.9 -j ACCEPT", "OUTPUT -o eth0 -j REJECT"]),
        ("ACCEPT", ["FORWARD -i wg0 -o eth0 -d 10.0.0.0/8 -j DROP"]),
        ("ACCEPT", ["INPUT -i eth0 -j user", "user -p udp --dport 53 -j DROP"]),
        ("DROP", ["OUTPUT ! -o eth0 -j ACCEPT"]),
        ("DROP", ["INPUT -i eth0 -s 10.0.0.0/8 -j DROP", "INPUT -p tcp -j ACCEPT"]),
    ],
)
def test_a_restriction_of_only_eth0_is_reported(policy: str, rules: list[str]) -> None:
    assert_replayed("container-firewall-bypassed", WARNING, find(policy, rules))
    assert find(policy, rules, version=6) == []


@pytest.mark.parametrize(
    ("policy", "rules"),
    [
        ("ACCEPT", ["OUTPUT -o eth+ -j REJECT", "INPUT -i eth0 -j LOG", "FORWARD -o eth0 -j ACCEPT"]),
        ("ACCEPT", ["OUTPUT ! -o wg0 -j REJECT"]),
        ("ACCEPT", ["INPUT -i eth0 -p udp -j DROP", "INPUT -i ethwe0 -p udp -j DROP"]),
        ("ACCEPT", ["INPUT -i ethwe0 -j ACCEPT", "INPUT -i eth0 -p udp -j DROP"]),
        ("DROP", ["OUTPUT -o eth0 -d 192.0.2.1 -j ACCEPT", "OUTPUT -o eth0 -j REJECT"]),
    ],
)
def test_a_firewall_that_covers_the_weave_interface_is_not_reported(policy: str, rules: list[str]) -> None:
    assert find(policy, rules) == []


def test_a_renamed_weave_interface_leaves_the_default_route_open() -> None:
    assert_replayed("container-firewall-bypassed", WARNING, find("ACCEPT", ["OUTPUT -o eth0 -j DROP"], "eth0", "eth1"))


@pytest.mark.parametrize("rule", ["OUTPUT -d 172.18.0.0/16 -j ACCEPT", "INPUT -i eth0 -p tcp --dport 80 -j ACCEPT"])
def test_a_kill_switch_that_allows_only_eth0_is_reported(rule: str) -> None:
    assert_replayed("container-firewall-blocks-network", WARNING, find("DROP", [rule]))
    assert find("DROP", [rule, "OUTPUT -d 10.42.7.0/24 -j ACCEPT", "INPUT -s 10.42.7.0/24 -j ACCEPT"]) == []


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("OUTPUT -o eth0", (True, 1)),
        ("INPUT -i eth0", (False, 1)),
        ("INPUT -i eth0 -p udp", (False, 0)),
        ("INPUT -i eth+", (False, 0)),
    ],
)
def test_only_the_bypassed_ipv6_is_withheld(rule: str, expected: tuple[bool, int]) -> None:
    rules = parse_iptables_save(f"*filter\n:INPUT ACCEPT [0:0]\n:OUTPUT ACCEPT [0:0]\n-A {rule} -j DROP", 6)
    bypass = find_ipv6_bypass(rules, "ethwe0", [port(8080)])
    assert (bypass.is_outbound, len(bypass.ports)) == expected


def test_a_route_through_a_guarded_container_is_reported() -> None:
    gateway = ip_address("10.42.7.9")
    routes = [KernelRoute(254, ip_network("192.0.2.0/24"), gateway, 2, 0)]
    assert_replayed("route-via-container", WARNING, route_findings(container(), routes, [WEB], [gateway]))
    assert [*route_findings(container(), routes, [WEB], [])] == []


def find_on_host(rule: str) -> list[Finding]:
    rules = parse_iptables_save(f"*filter\n:DOCKER-USER - [0:0]\n-A DOCKER-USER {rule}", 4)
    return host_rule_findings(rules, {WEB.addresses[0].network: "shop"})


@pytest.mark.parametrize("rule", ["-s 10.42.7.0/24 -d 10.0.0.0/8 -j REJECT", "-i eth0 -d 10.42.7.2/32 -j DROP"])
def test_a_rule_of_the_host_for_a_weave_subnet_is_reported(rule: str) -> None:
    assert_replayed("host-rule-misses-network", WARNING, find_on_host(rule))


@pytest.mark.parametrize(
    "match", ["-d 10.0.0.0/8", "! -s 10.42.7.0/24", "-i weave -s 10.42.7.0/24", "-s 10.42.7.2/32 -d 10.42.7.3/32"]
)
def test_other_rules_of_the_host_are_not_reported(match: str) -> None:
    assert find_on_host(f"{match} -j DROP") == []
