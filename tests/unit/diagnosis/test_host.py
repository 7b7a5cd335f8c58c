"""The findings about one host, derived from its facts."""

from collections.abc import Iterable
from dataclasses import replace
from ipaddress import ip_address
from typing import Any

import pytest

from tests.unit.api.fake import report
from tests.unit.diagnosis.host_facts import C2, FINE, H2, PORTS, conntrack, dropping, with_rule
from tests.unit.diagnosis.hosts import HOST1
from weave.api.diagnosis.severity import is_broken, severity_of
from weave.api.report import LinkCondition
from weave.diagnosis.facts import DiskFacts, HostFacts, HostNetnsFacts, ProcessFacts, RouteLookup
from weave.diagnosis.findings.hosts.host import host_findings, idle_timeout_findings, peer_hosts_by_underlay_ip
from weave.diagnosis.findings.hosts.offline import (
    router_down_finding,
    status_without_router,
    unresponsive_router_finding,
)
from weave.diagnosis.firewall.required_flows import (
    RequiredFlow,
    firewall_findings,
    forward_hooks,
    tunnel_flows,
    wireguard_flows,
)
from weave.diagnosis.status import Bridge, PeerLink, parse_status
from weave.model.addresses import ip_interface
from weave.nft.foreign.evaluator import TracedPacket
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset


def found(facts: HostFacts) -> list[str]:
    return [
        f"{severity_of(item)} {item.category}: {item.text}"
        for item in host_findings(parse_status(report()), facts, vxlan_port=6784, is_gateway=True)
    ]


def ports(name: str, **changes: Any) -> HostFacts:
    return replace(
        FINE, host_netns=replace(FINE.host_netns, bridge_ports={**PORTS, name: replace(PORTS[name], **changes)})
    )


def filtered(facts: HostFacts) -> HostFacts:
    return replace(facts, host_netns=replace(facts.host_netns, sysctls={"bridge.bridge-nf-call-iptables": "1"}))


BROKEN = [
    (replace(FINE, disk=DiskFacts("/x", 1 << 10, is_read_only=False)), "disk: the disk of /x has 0 MiB free"),
    (replace(FINE, disk=DiskFacts("/x", 1 << 40, is_read_only=True)), "disk: the file system of /x is read-only"),
    (
        replace(FINE, host_netns=HostNetnsFacts(sysctls=conntrack(65000), conntrack_drop_count=3)),
        "settings: the conntrack table has 65000 of at most 65536 entries",
    ),
    (
        replace(FINE, routes_by_destination={H2: RouteLookup("lo", connected_subnet_device="eth0")}),
        "route: this host routes packets for h2 at 10.0.0.9 via lo",
    ),
    (
        replace(FINE, routes_by_destination={H2: RouteLookup(error="Network is unreachable")}),
        "route: this host has no usable route",
    ),
    (ports("vethwe1", is_isolated=True), "forwarding: the bridge port vethwe1 is isolated"),
    (
        ports("vxlan-6784", is_up=False),
        "forwarding: the bridge port vxlan-6784 is down, so other hosts are unreachable",
    ),
    (ports("vethwe1", is_up=False), "container: the bridge port vethwe1 is down, so a container is unreachable"),
    (dropping("input"), "firewall: a rule in chain x (inet fw) drops UDP 6784 (vxlan) from h2"),
    (dropping("output"), "firewall: a rule in chain x (inet fw) drops UDP 6784 (vxlan) to h2"),
    (filtered(dropping("forward")), "drops packets between containers: `rule 1`, and bridge-nf-call-iptables is 1"),
    (
        replace(FINE, router_process=ProcessFacts(7, "S", 1020, 1024)),
        "router: the router process 7 has 1020 of at most 1024",
    ),
    (replace(FINE, is_npc_stopped=True), "policy: weave-npc is not running on this host"),
]
UNCONFIRMED = [
    (replace(FINE, host_netns=HostNetnsFacts(sysctls={"ipv4.ip_forward": "0"})), "settings: net.ipv4.ip_forward is 0"),
    (
        replace(FINE, host_netns=HostNetnsFacts(sysctls={"ipv4.ip_forward": "1", "ipv4.conf.eth0.forwarding": "0"})),
        "settings: net.ipv4.conf.eth0.forwarding is 0",
    ),
    (with_rule("prerouting", "notrack"), "disables connection tracking, and thus masquerading, for outbound"),
    (replace(FINE, sleeve_process=ProcessFacts(8, "T")), "sleeve: the sleeve process 8 is stopped (state T)"),
]


@pytest.mark.parametrize(("facts", "text"), BROKEN + UNCONFIRMED, ids=[text for _, text in BROKEN + UNCONFIRMED])
def test_each_fault_is_found_with_a_remedy(facts: HostFacts, text: str) -> None:
    [line] = [line for line in found(facts) if text in line]
    assert line.startswith("broken " if (facts, text) in BROKEN else "doubt ")
    assert "; " in line


def forwarding_with(*rules: list[Any]) -> HostFacts:
    chain = FirewallChain("inet", "fw", "x", rules, "forward")
    ruleset = FirewallRuleset({("inet", "fw", "x"): chain})
    return filtered(replace(FINE, host_netns=replace(FINE.host_netns, firewall_ruleset=ruleset)))


def tcp_port(port: int) -> Any:
    return {"match": {"op": "==", "left": {"payload": {"protocol": "tcp", "field": "dport"}}, "right": port}}


@pytest.mark.parametrize(
    "facts",
    [
        forwarding_with([tcp_port(80), {"drop": None}]),
        forwarding_with([tcp_port(5432), {"accept": None}], [{"drop": None}]),
        dropping("input", "bridge"),
        replace(FINE, router_process=ProcessFacts(7, "S", 950, 1024)),
        replace(FINE, host_netns=HostNetnsFacts(sysctls=conntrack(65000))),
        replace(FINE, routes_by_destination={C2: RouteLookup("tun0")}),
        replace(FINE, host_netns=HostNetnsFacts(sysctls={"ipv4.icmp_ratemask": "88089"})),
    ],
    ids=["one port", "allow list", "unused DNS", "many descriptors", "no conntrack drops", "host route", "ICMP rate"],
)
def test_a_setting_that_may_spare_real_traffic_is_a_warning(facts: HostFacts) -> None:
    assert {line.split()[0] for line in found(facts)} == {"doubt"}


def test_a_healthy_host_has_no_findings() -> None:
    assert found(FINE) == []
    assert found(replace(FINE, router_scheduling_delay_s=1.5)) == []  # a busy host is no broken one


def test_high_scheduling_latency_is_a_warning() -> None:
    assert found(replace(FINE, router_scheduling_delay_s=2.5)) == [
        "doubt cpu: the router waited 2.5 s for CPU time; add CPU capacity to this host, or raise the priority of "
        "the router"
    ]


@pytest.mark.parametrize(
    ("process", "text"),
    [
        (None, "the router is not running"),
        (ProcessFacts(7, "T"), "process 7 is stopped (state T)"),
        (ProcessFacts(7, "S"), "process 7 does not respond, although it is idle (state S)"),
    ],
)
def test_the_reason_for_an_unresponsive_router_is_reported(process: ProcessFacts | None, text: str) -> None:
    assert text in unresponsive_router_finding(HOST1, process, "/run/weave/weave.sock").text


def test_no_route_to_refused_hosts_is_needed() -> None:
    seen = report()
    seen["Router"]["Connections"] = [
        {
            "Address": "10.32.0.2:40000",
            "Outbound": False,
            "State": "failed",
            "Name": None,
            "Info": "it closed the connection",
            "Failure": {"Code": "other", "Cause": "it closed the connection", "Remedy": ""},
            "NickName": None,
            "Attrs": {},
        }
    ]
    assert ip_address("10.32.0.2") not in peer_hosts_by_underlay_ip(parse_status(seen))


def test_the_kernel_is_checked_without_a_router() -> None:
    assert "still forwards traffic for 1 container," in router_down_finding(HOST1, FINE).text
    without = status_without_router(HOST1, Bridge("weave", addresses=[ip_interface("10.32.0.1/12")]), [H2])
    texts: Iterable[str] = (
        item.text for item in host_findings(without, dropping("input"), vxlan_port=6784, is_gateway=False)
    )
    assert any("from 10.0.0.9" in text for text in texts)


def test_an_underlay_mtu_that_is_too_small_is_reported() -> None:
    [reported] = found(replace(FINE, mtu_by_device={"eth0": 1300}))
    assert reported.startswith("doubt mtu: eth0 has MTU 1300, but VXLAN needs 1500")
    assert found(replace(FINE, mtu_by_device={"eth0": 1500})) == []


def test_notrack_is_harmless_if_the_host_masquerades_nothing() -> None:
    assert not list(
        host_findings(parse_status(report()), with_rule("prerouting", "notrack"), vxlan_port=6784, is_gateway=False)
    )


@pytest.mark.parametrize(
    ("source", "device", "count"),
    [("10.0.0.111", "lo", 1), ("10.0.0.1", "lo", 0), ("10.0.0.111", "eth0", 0)],
    ids=["other", "same", "NAT"],
)
def test_a_source_address_that_the_peer_does_not_expect_is_reported(source: str, device: str, count: int) -> None:
    seen = report()
    seen["Links"][0]["Codes"] = [LinkCondition.VXLAN_FAILED]
    [peer] = [peer for peer in seen["Router"]["Peers"] if peer["Name"] == seen["Links"][0]["Peer"]]
    peer["Connections"] = [
        {
            "Name": seen["Router"]["Name"],
            "NickName": "h1",
            "Address": "10.0.0.1:6783",
            "Outbound": True,
            "Established": True,
        }
    ]
    facts = replace(
        FINE,
        routes_by_destination={
            H2: RouteLookup("eth0", source=ip_address(source)),
            ip_address("10.0.0.1"): RouteLookup(device),
        },
    )
    texts = [item.text for item in host_findings(parse_status(seen), facts, vxlan_port=6784, is_gateway=True)]
    assert ["from 10.0.0.111" in text and "`src 10.0.0.1`" in text for text in texts] == [True] * count


def test_a_fix_matches_only_the_interfaces_that_its_hook_knows() -> None:
    flow = RequiredFlow(
        TracedPacket("tcp", 443, C2, H2), forward_hooks(4, "weave", "eth0"), "", iif="weave", oif="eth0"
    )
    [drop] = firewall_findings(dropping("prerouting").host_netns.firewall_ruleset, [flow])
    assert drop.fix_command == "nft insert rule inet fw x iifname weave tcp dport 443 accept"


def test_an_ipv6_only_network_needs_no_ipv4_forwarding() -> None:
    ipv6_only = report()
    ipv6_only["Bridge"]["Addresses"] = ["fd00:32::1/64"]
    facts = replace(FINE, host_netns=HostNetnsFacts(sysctls={"ipv4.ip_forward": "0"}))
    assert not list(host_findings(parse_status(ipv6_only), facts, vxlan_port=6784, is_gateway=True))


def test_a_route_through_a_vpn_is_an_error_only_if_the_link_fails() -> None:
    def severities(*conditions: str) -> list[str]:
        seen = report()
        seen["Links"][0]["Codes"] = [*conditions]
        facts = replace(FINE, routes_by_destination={H2: RouteLookup("tun0", connected_subnet_device="eth0")})
        return [
            severity_of(finding)
            for finding in host_findings(parse_status(seen), facts, vxlan_port=6784, is_gateway=True)
        ]

    assert (severities(), severities(LinkCondition.VXLAN_FAILED)) == (["note"], ["broken"])


def test_a_table_or_a_disk_that_is_nearly_full_is_only_a_warning() -> None:
    facts = replace(FINE, host_netns=HostNetnsFacts(sysctls=conntrack(60000)), disk=DiskFacts("/x", 8 << 20, False))
    assert [line.partition(":")[0] for line in found(facts)] == ["doubt settings", "doubt disk"]


@pytest.mark.parametrize(("rtt_ms", "count"), [(1.0, 0), (None, 1)])
def test_a_stateful_firewall_passes_a_sleeve_that_this_host_has_opened(rtt_ms: float | None, count: int) -> None:
    link = PeerLink("x", "h2", "sleeve", H2, rtt_ms=rtt_ms)
    established = {"match": {"op": "in", "left": {"ct": {"key": "state"}}, "right": "established"}}
    chain = FirewallChain("inet", "fw", "x", ([established, {"accept": None}],), "input", policy="drop")
    flows = tunnel_flows(link, H2, RouteLookup("eth0"), 6783, 6784)
    assert len(list(firewall_findings(FirewallRuleset({("inet", "fw", "x"): chain}), flows))) == count


@pytest.mark.parametrize(
    ("mode", "conditions", "severities"),
    [("vxlan+wireguard", [], ["broken"]), ("sleeve", ["wireguard-failed"], ["doubt"]), ("sleeve", [], [])],
)
def test_a_rule_that_drops_vxlan_inside_wireguard_is_named(
    mode: str, conditions: list[str], severities: list[str]
) -> None:
    link = PeerLink("02:00:00:00:00:02", "h2", mode, H2, condition_codes=conditions)
    rules = FirewallRuleset({("ip6", "fw", "x"): FirewallChain("ip6", "fw", "x", (), "input", policy="drop")})
    findings = list(firewall_findings(rules, wireguard_flows(link, "02:00:00:00:00:01", 6784)))
    assert [severity_of(finding) for finding in findings] == severities
    assert all("weave-wg" in str(finding) for finding in findings)


@pytest.mark.parametrize(("timeout_s", "severities"), [(10, ["doubt"]), (120, ["doubt"]), (600, []), (0, [])])
def test_a_short_conntrack_timeout_is_a_warning(timeout_s: int, severities: list[str]) -> None:
    assert [severity_of(finding) for finding in idle_timeout_findings(timeout_s, "h1")] == severities


def test_a_stopped_sleeve_is_an_error_if_a_link_uses_it() -> None:
    seen = report()
    seen["Links"][0]["Mode"] = "sleeve"
    facts = replace(FINE, sleeve_process=ProcessFacts(8, "T"))
    [stopped] = host_findings(parse_status(seen), facts, vxlan_port=6784, is_gateway=True)
    assert is_broken(stopped)


@pytest.mark.parametrize(
    ("cidrs", "severity"),
    [([], "doubt"), (["10.32.0.9/12", "fd00::9/64"], "doubt"), (["fd00:1::9/64"], "doubt"), (["fd00::9/64"], "broken")],
    ids=["no container", "dual stack", "another subnet", "IPv6 only"],
)
def test_a_dropped_subnet_is_an_error_only_if_a_local_container_depends_on_it(cidrs: list[str], severity: str) -> None:
    seen = report()
    seen["Bridge"]["Addresses"] = ["fd00::1/64"]
    seen["Endpoints"] = [{**seen["Endpoints"][1], "Addresses": cidrs}] if cidrs else []
    [drop] = host_findings(parse_status(seen), dropping("forward", "bridge"), vxlan_port=6784, is_gateway=False)
    assert severity_of(drop) == severity


@pytest.mark.parametrize(("family", "hook"), [("inet", "input"), ("inet", "output"), ("bridge", "input")])
def test_a_limit_on_pings_is_found_in_both_directions(family: str, hook: str) -> None:
    icmp = {"match": {"op": "==", "left": {"meta": {"key": "l4proto"}}, "right": "icmp"}}
    rule: list[Any] = [icmp, {"limit": {"rate": 5, "per": "second", "inv": True}}, {"drop": None}]
    ruleset = FirewallRuleset({(family, "fw", "x"): FirewallChain(family, "fw", "x", (rule,), hook)})
    [line] = found(replace(FINE, host_netns=HostNetnsFacts(ruleset)))
    assert line.startswith("doubt ping: ")
