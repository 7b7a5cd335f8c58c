"""What `weave check` finds for a container whose default route is Docker's gateway bridge.

c1 ── eth0 172.18.0.2, MTU 1500 ── docker_gwbridge ── h1 ── eth0 ── server
"""

from dataclasses import replace

import pytest

from tests.unit.codes.network_readings import container, runtime
from tests.unit.codes.probe_readings import LOST
from tests.unit.codes.simulated_hosts import NO_FINDINGS, SERVER, Change, c1, everywhere, h1, h2, run_check
from tests.unit.diagnosis.docker_rules import ETH0, GATEWAY, SOURCE, docker_rules
from weave.api.diagnosis.severity import BROKEN, WARNING, severity_of
from weave.diagnosis.facts import HostNetnsFacts, RouteLookup
from weave.diagnosis.findings.hosts.host import EXTERNAL
from weave.diagnosis.findings.hosts.runtime_bridges import RoutedContainer, runtime_bridge_findings
from weave.model.addresses import ip_address
from weave.model.containers.runtime_containers import PublishedPort
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.foreign.ruleset import FirewallRuleset, parse_iptables_save

HTTP = PublishedPort("tcp", ip_address("0.0.0.0"), 8080, 80)
WEB = RoutedContainer("docker_gwbridge", SOURCE, GATEWAY, (HTTP,))
PUBLISH = "-A FORWARD -d 172.18.0.2/32 -o docker_gwbridge -p tcp --dport 80 -j ACCEPT"
ESTABLISHED = "-m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT"
OUTBOUND = "-i docker_gwbridge -j ACCEPT"
VIA_BRIDGE = RouteLookup("eth0", GATEWAY, source=SOURCE)
ON_BRIDGE = h1(foreign_interfaces=[replace(ETH0, container="c1")])
NO_FORWARDING = {"ipv4.ip_forward": "0", "ipv4.conf.docker_gwbridge.forwarding": "0"}


def nat(*rules: str) -> FirewallRuleset:
    saved = "*nat\n:POSTROUTING ACCEPT\n:zone -\n-A POSTROUTING -j zone\n" + "".join(
        f"-A zone {rule}\n" for rule in rules
    )
    return parse_iptables_save(saved, 4, legacy=True)


def docker_after(*rules: str) -> FirewallRuleset:
    """Return Docker's rules, preceded by some of the operator."""
    masquerade = nat("-s 172.18.0.0/16 ! -o docker_gwbridge -j MASQUERADE")
    return docker_rules("\n".join([*(f"-A FORWARD {rule}" for rule in rules), PUBLISH])).merge(masquerade)


def second_firewall(*rules: str) -> FirewallRuleset:
    """Return Docker's rules, and another forward chain with the policy drop."""
    chain = "*mangle\n:FORWARD DROP\n" + "".join(f"-A FORWARD {rule}\n" for rule in rules)
    return docker_after().merge(parse_iptables_save(chain, 4))


def severities(rules: FirewallRuleset, web: RoutedContainer = WEB) -> list[str]:
    host = HostNetnsFacts(rules, route_to_external_ip=RouteLookup("eth0"))
    return [severity_of(finding) for finding in runtime_bridge_findings(host, [web])]


def check(command: str, *changes: Change) -> list[tuple[str, str]]:
    report = run_check(command, ON_BRIDGE, h2(rpc_responses={"host": NO_FINDINGS}), *changes)
    return [
        (finding["Code"], finding["State"]) for finding in report["Findings"] if finding["Code"] != "ingress-not-tested"
    ]


@pytest.mark.parametrize(
    "rules",
    [
        docker_after(),
        docker_after("-s 172.18.0.2/32 -j DROP"),
        docker_after("-d 192.0.2.0/24 -j DROP"),
        docker_after("-p tcp --dport 443 -j REJECT"),
        docker_after("-i eth0 -m conntrack --ctstate NEW -j DROP"),
        second_firewall(ESTABLISHED, OUTBOUND, "-m conntrack --ctstate DNAT -j ACCEPT"),
        second_firewall(ESTABLISHED, OUTBOUND, "-s 10.0.0.0/8 -j ACCEPT"),
        second_firewall("-m set --match-set bridges dst -j ACCEPT"),
    ],
    ids=["Docker", "one container", "bogons", "one port", "ports only for a VPN", "DNAT", "some clients", "ipset"],
)
def test_a_firewall_that_may_be_intended_causes_no_finding(rules: FirewallRuleset) -> None:
    assert severities(rules) == []


@pytest.mark.parametrize(
    ("rules", "severity"),
    [
        (second_firewall(), BROKEN),
        (second_firewall(ESTABLISHED), BROKEN),
        (docker_after("-i eth0 -j DROP"), BROKEN),
        (second_firewall(ESTABLISHED, OUTBOUND), WARNING),
        (second_firewall(ESTABLISHED, "-p tcp --dport 80 -j ACCEPT"), WARNING),
    ],
)
def test_a_drop_is_an_error_if_it_stops_both_directions(rules: FirewallRuleset, severity: str) -> None:
    assert severities(rules) == [severity]


@pytest.mark.parametrize(
    ("rule", "expected"),
    [
        ("-s 172.17.0.0/16 -j MASQUERADE", [WARNING]),
        ("-o wg0 -j MASQUERADE", [WARNING]),
        ("-o eth0 -j SNAT --to-source 192.0.2.1", []),
        ("! -d 224.0.0.0/4 -j MASQUERADE", []),
    ],
)
def test_a_bridge_needs_a_snat_rule_that_may_match(rule: str, expected: list[str]) -> None:
    assert severities(nat(rule)) == expected


def test_lost_probes_that_have_left_without_snat_name_the_runtime() -> None:
    server = ip_address(SERVER)
    entry = NatEntry(6, SOURCE, 40_000, server, 80, server, 80, SOURCE, 40_000, has_seen_reply=False)
    host = h1(find_conntrack_entry=entry, routes={str(SOURCE): RouteLookup("docker_gwbridge")})
    report = run_check(f"c1 {SERVER} 80", ON_BRIDGE, host, LOST, c1(routes={SERVER: VIA_BRIDGE}))
    assert "left eth0 as 172.18.0.2, without SNAT" in report["Findings"][0]["Text"]


def test_a_port_on_loopback_needs_no_forwarding() -> None:
    local = replace(WEB, published_ports=[replace(HTTP, host_ip=ip_address("127.0.0.1"))])
    assert severities(second_firewall(ESTABLISHED, OUTBOUND), local) == []


@pytest.mark.parametrize(
    ("route", "expected"),
    [(VIA_BRIDGE, [("firewall-drops-routed", BROKEN)]), (RouteLookup(error="Network is unreachable"), [])],
    ids=["default route", "internal network"],
)
def test_the_plain_check_evaluates_the_bridge_of_the_default_route(route: RouteLookup, expected: object) -> None:
    docker = runtime(container("c1", published_ports=(HTTP,)))
    firewall = h1(read_ruleset=second_firewall())
    assert check("", docker, firewall, c1(routes={str(EXTERNAL[4]): route})) == expected


def test_disabled_forwarding_fails_the_plain_check() -> None:
    changes = h1(host_netns={"sysctls": NO_FORWARDING}), c1(routes={str(EXTERNAL[4]): VIA_BRIDGE})
    assert ("forwarding-disabled", BROKEN) in check("", *changes)


@pytest.mark.parametrize(
    ("path_mtu", "mss", "expected"), [(1500, 1448, []), (1492, 1448, [("mtu-black-hole", BROKEN)]), (1492, 1440, [])]
)
def test_large_pings_have_the_mtu_of_the_outgoing_interface(path_mtu: int, mss: int, expected: object) -> None:
    def lose_large_pings(size: int) -> dict[str, int]:
        return {"large_reply_count": 0, "back_to_back_reply_count": 0} if size > path_mtu else {}

    uplink = everywhere(ping_burst=lose_large_pings, mss=mss, path_mtu=1500)
    assert check(f"c1 {SERVER} 80", uplink, c1(routes={SERVER: VIA_BRIDGE})) == expected
