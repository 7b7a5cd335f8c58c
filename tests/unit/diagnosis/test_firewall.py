"""What a firewall does with a packet, from what nft and iptables-save print."""

from dataclasses import replace
from ipaddress import ip_address, ip_network
from typing import Any

import pytest

from tests.unit.diagnosis.nft_rules import ACCEPT, DROP, match, port, source
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.firewall.explanation import build_accept_command, describe_drop
from weave.diagnosis.firewall.required_flows import RequiredFlow, firewall_findings
from weave.nft.foreign.evaluator import (
    FirewallDrop,
    HookPoint,
    TracedPacket,
    find_client_specific_drop,
    find_partial_and_full_drops,
    find_rule_limiting_pings,
)
from weave.nft.foreign.ruleset import FirewallRuleset, iptables_nft_families, parse_iptables_save, parse_nft_ruleset

VXLAN = TracedPacket("udp", 6784, ip_address("10.0.0.1"), ip_address("10.0.0.2"))
INPUT = HookPoint(("ip", "inet"), "input", iif="eth0")


def arriving(device: str) -> Any:
    return match({"meta": {"key": "iifname"}}, device)


def table(*rules: list[Any], policy: str = "accept", name: str = "fw") -> FirewallRuleset:
    """Return an input chain with these rules, and one called `other` that drops all."""
    where = {"family": "inet", "table": name}
    hosts = [{"prefix": {"addr": "10.0.0.0", "len": 24}}, {"range": ["192.0.2.1", "192.0.2.9"]}]
    return parse_nft_ruleset(
        {
            "nftables": [
                {"metainfo": {}},
                {"table": {"family": "inet", "name": name}},
                {"set": {**where, "name": "hosts", "elem": hosts}},
                {"chain": {**where, "name": "in", "type": "filter", "hook": "input", "prio": 0, "policy": policy}},
                {"chain": {**where, "name": "other"}},
                {"rule": {**where, "chain": "other", "expr": [DROP]}},
                *({"rule": {**where, "chain": "in", "expr": rule}} for rule in rules),
            ]
        }
    )


def dropped(rules: FirewallRuleset, packet: TracedPacket = VXLAN) -> FirewallDrop | None:
    return find_partial_and_full_drops(rules, packet, [INPUT])[1]


DROPPED = [
    [port(6784), DROP],
    [port({"set": [53, {"range": [6783, 6785]}]}), {"counter": {"packets": 1, "bytes": 2}}, DROP],
    [arriving("eth0"), {"reject": {"type": "icmp"}}],
    [arriving("e*"), DROP],
    [source("@hosts"), DROP],
    [source("10.0.0.9", "!="), DROP],
    [match({"ct": {"key": "state"}}, ["new", "invalid"], "in"), DROP],
    [match({"meta": {"key": "l4proto"}}, {"set": ["tcp", "udp"]}), port(6784, "th"), DROP],
    [match({"meta": {"key": "l4proto"}}, 17), DROP],
    [port(6784), {"jump": {"target": "other"}}],
    [{"vmap": {"key": {"payload": {"protocol": "udp", "field": "dport"}}, "data": {"set": [[6784, DROP]]}}}],
    [port(6784), {"xt": {"type": "match", "name": "comment"}}, {"xt": {"type": "target", "name": "REJECT"}}],
]
PASSED = [
    [port(53), DROP],
    [port(6784, "tcp"), DROP],
    [arriving("eth1"), DROP],
    [source("192.0.2.1"), DROP],
    [match({"ct": {"key": "state"}}, "invalid", "in"), DROP],
    [port(6784), ACCEPT],
    [port(6784), {"return": None}],
    [match({"payload": {"protocol": "ip6", "field": "saddr"}}, "fd00::1"), DROP],
    [match({"meta": {"key": "mark"}}, 1), DROP],
    [{"limit": {"rate": 5}}, DROP],
]


@pytest.mark.parametrize("rule", DROPPED)
def test_a_rule_that_drops_the_packet_is_found(rule: list[Any]) -> None:
    found = dropped(table(rule))
    assert found is not None
    assert found.is_drop_certain


@pytest.mark.parametrize("rule", PASSED)
def test_a_rule_about_other_packets_is_no_alarm(rule: list[Any]) -> None:
    assert dropped(table(rule)) is None


def test_the_policy_drops_what_no_rule_accepts() -> None:
    found = dropped(table([port(53), ACCEPT], policy="drop"))
    assert found is not None
    assert found.is_drop_certain
    assert describe_drop(found, "VXLAN") == "the policy of chain in (inet fw) is drop and no rule accepts VXLAN"
    assert dropped(table([port(6784), ACCEPT], policy="drop")) is None


def test_a_rule_whose_text_is_unknown_is_named_by_its_number() -> None:
    found = dropped(table([port(53), ACCEPT], [DROP]))
    assert found is not None
    assert describe_drop(found, "VXLAN") == "a rule in chain in (inet fw) drops VXLAN: `rule 2`"


def test_an_unknown_match_makes_a_drop_uncertain() -> None:
    found = dropped(table([match({"meta": {"key": "mark"}}, 1), ACCEPT], policy="drop"))
    assert found is not None
    assert not found.is_drop_certain


def test_a_partial_drop_is_distinguished_from_a_drop() -> None:
    chance = match({"numgen": {"mode": "random", "mod": 100}}, 20, "<")
    for expression in (
        chance,
        {"limit": {"rate": 60, "per": "second", "inv": True}},
        {"xt": {"type": "match", "name": "statistic"}},
    ):
        rules = table([port(6784), expression, DROP])
        assert dropped(rules) is None
        found = find_partial_and_full_drops(rules, VXLAN, [INPUT])[0]
        assert found is not None
        assert not found.is_drop_certain
    assert find_partial_and_full_drops(table([port(53), chance, DROP]), VXLAN, [INPUT])[0] is None


def test_tables_of_weave_are_skipped() -> None:
    assert dropped(table([DROP], name="weave-npc")) is None


SAVED = """# Generated by iptables-save
*nat
:PREROUTING ACCEPT [0:0]
-A PREROUTING -j DROP
*filter
:INPUT ACCEPT [0:0]
:mine - [0:0]
-A INPUT -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
-A INPUT ! -i eth0 -j DROP
-A INPUT -s 10.0.0.0/8 -p udp -m multiport --dports 53,6783:6784 -m comment --comment "no vxlan" -j mine
-A mine -j REJECT --reject-with icmp-port-unreachable
COMMIT
"""


@pytest.mark.parametrize("legacy", [True, False])
def test_iptables_is_read_with_its_extensions(legacy: bool) -> None:
    rules = parse_iptables_save(SAVED, 4, legacy=legacy)
    found = dropped(rules)
    assert found is not None
    program = "iptables-legacy" if legacy else "iptables"
    quoted = "-A mine -j REJECT --reject-with icmp-port-unreachable"
    assert describe_drop(found, "VXLAN") == f"a rule in chain mine ({program} filter) rejects VXLAN: `{quoted}`"
    assert build_accept_command(found, VXLAN) == f"{program} -I mine -p udp --dport 6784 -j ACCEPT"
    assert dropped(rules, TracedPacket("tcp", 6784, VXLAN.source, VXLAN.destination)) is None


def test_a_rule_is_quoted_whole_as_nft_prints_it() -> None:
    where = {"family": "inet", "table": "fw"}
    text = f'udp dport 6784 log prefix "{"x" * 120}" drop comment "no tunnels"'
    chain = {"chain": {**where, "name": "in", "hook": "input"}}
    rule = {"rule": {**where, "chain": "in", "handle": 7, "expr": [port(6784), DROP]}}
    drop = dropped(
        parse_nft_ruleset({"nftables": [chain, rule]}, lambda *_: f"\tchain in {{ # handle 1\n\t\t{text} # handle 7\n")
    )
    assert drop is not None
    assert describe_drop(drop, "VXLAN").endswith(f"`{text}`")


SSH = TracedPacket("tcp", 22, VXLAN.source, VXLAN.destination)
NEW = match({"ct": {"key": "state"}}, "new", "in")
RATE = {"limit": {"rate": 12, "per": "minute"}}
UFW_LIMIT = """*filter
:INPUT DROP [0:0]
:ufw-user-limit - [0:0]
-A INPUT -p tcp -m tcp --dport 22 -m conntrack --ctstate NEW -m recent --set --name DEFAULT --rsource
-A INPUT -p tcp -m tcp --dport 22 -m recent --update --seconds 30 --hitcount 6 --name DEFAULT -j ufw-user-limit
-A INPUT -p tcp -m tcp --dport 22 -j ACCEPT
-A ufw-user-limit -j REJECT --reject-with icmp-port-unreachable
"""


@pytest.mark.parametrize(
    "rules",
    [
        parse_iptables_save(UFW_LIMIT, 4),
        table([{"set": {"op": "update", "set": "@clients", "stmt": [RATE]}}, DROP]),
        table([{"meter": {"name": "clients", "stmt": {"ct count": {"val": 5, "inv": True}}}}, DROP]),
        table([NEW, RATE, ACCEPT], policy="drop"),
    ],
    ids=["ufw", "dynamic set", "meter", "limited accept"],
)
def test_a_limit_on_new_connections_is_only_a_warning(rules: FirewallRuleset) -> None:
    findings = firewall_findings(rules, [RequiredFlow(SSH, (INPUT,), "SSH")])
    assert [(finding.code, severity_of(finding)) for finding in findings] == [("connection-limit", "doubt")]


@pytest.mark.parametrize(
    ("subnet", "matches"),
    [
        (ip_network("10.0.0.0/24"), ["ip saddr 10.0.0.0/24 ip daddr 10.0.0.0/24"]),
        (None, ["tcp dport 22", "tcp sport 22 ct state established"]),
    ],
)
def test_the_fix_accepts_both_directions(subnet: Any, matches: list[str]) -> None:
    [finding] = firewall_findings(
        table([DROP]),
        [RequiredFlow(packet, (INPUT,), "SSH", bridged_subnet=subnet) for packet in (SSH, SSH.reply_packet)],
    )
    assert finding.fix_command.split("; ") == [f"nft insert rule inet fw in {text} accept" for text in matches]


def test_extensions_that_an_old_nft_lists_as_null_are_not_evaluated() -> None:
    where = {"family": "ip", "table": "filter"}
    found = parse_nft_ruleset(
        {
            "nftables": [
                {"chain": {**where, "name": "INPUT", "type": "filter", "hook": "input", "prio": 0, "policy": "accept"}},
                {"rule": {**where, "chain": "INPUT", "expr": [{"xt": None}, DROP]}},
            ]
        }
    )
    assert iptables_nft_families(found) == ["ip"]


@pytest.mark.parametrize(
    ("rules", "is_certain"),
    [
        ("-A guard -m set --match-set peers src -j RETURN\n-A guard -j DROP", False),
        ("-A guard -m addrtype --dst-type LOCAL -j RETURN\n-A guard -j DROP", None),
        ("-A guard -j NFQUEUE --queue-num 1\n-A guard -j DROP", None),
        ("-A guard -m limit --limit 3/min -j LOG\n-A guard -j MARK --set-xmark 0x1\n-A guard -j DROP", True),
    ],
)
def test_a_drop_is_certain_only_if_no_earlier_rule_may_let_the_packet_pass(rules: str, is_certain: bool | None) -> None:
    drop = dropped(parse_iptables_save(f"*filter\n:INPUT ACCEPT\n:guard -\n-A INPUT -j guard\n{rules}", 4))
    assert (drop and drop.is_drop_certain) == is_certain


def test_a_verdict_map_with_an_unknown_key_may_accept_the_packet() -> None:
    drop = dropped(table([{"vmap": {"key": {"meta": {"key": "mark"}}, "data": {"set": [[1, ACCEPT]]}}}], policy="drop"))
    assert drop is not None
    assert not drop.is_drop_certain


def test_an_untracked_packet_matches_its_state() -> None:
    untracked = [match({"ct": {"key": "state"}}, "untracked"), ACCEPT]
    assert dropped(table([port(6784), {"notrack": None}], untracked, policy="drop")) is None
    assert dropped(table(untracked, policy="drop")) is not None


@pytest.mark.parametrize(
    ("rules", "is_limited"),
    [
        ("-A INPUT -p icmp -m icmp --icmp-type 8 -m limit --limit 1/sec -j ACCEPT\n-A INPUT -p icmp -j DROP", True),
        ("-A INPUT -p icmp -m length --length 1000:65535 -j DROP", True),
        ("-A INPUT -p icmp -m limit --limit 1/sec -j ACCEPT", False),
        ("-A INPUT -p icmp -m icmp --icmp-type 13 -j DROP", False),
        ("-A INPUT -m statistic --mode random --probability 0.2 -j DROP", False),
    ],
)
def test_only_a_rule_for_some_pings_distorts_a_measurement(rules: str, is_limited: bool) -> None:
    ping = replace(VXLAN, protocol="icmp", server_port=0)
    assert (
        bool(find_rule_limiting_pings(parse_iptables_save(f"*filter\n:INPUT ACCEPT\n{rules}", 4), ping, [INPUT]))
        == is_limited
    )


@pytest.mark.parametrize(
    ("target", "bound", "expected"),
    [
        ("NFQUEUE --queue-num 3", frozenset({0}), ["firewall-drops"]),
        ("NFQUEUE --queue-num 3", frozenset({3}), []),
        ("NFQUEUE --queue-num 3", None, []),
        ("NFQUEUE --queue-balance 3:4 --queue-bypass", frozenset(), []),
        ("TPROXY --on-port 3129 --on-ip 0.0.0.0 --tproxy-mark 0x1/0x1", None, ["firewall-may-drop"]),
    ],
)
def test_a_rule_that_passes_packets_to_a_process_needs_that_process(
    target: str, bound: frozenset[int] | None, expected: list[str]
) -> None:
    rules = parse_iptables_save(f"*mangle\n:INPUT ACCEPT [0:0]\n-A INPUT -p udp -j {target}", 4)
    findings = firewall_findings(replace(rules, bound_queues=bound), [RequiredFlow(VXLAN, (INPUT,), "VXLAN")])
    assert [finding.code for finding in findings] == expected


@pytest.mark.parametrize(
    ("rules", "is_specific"),
    [
        ("-m owner ! --gid-owner 1000 -j DROP", True),
        ("-m cgroup ! --path app -j deny", True),
        ("-m mark ! --mark 0x7 -j DROP", True),
        ("-p udp -m udp --sport 1024:65535 -j DROP", True),
        ("-m string --string key --algo bm -j DROP", True),
        ("-m time --timestart 01:00:00 -j DROP", True),
        ("-m ttl ! --ttl-eq 64 -j DROP", True),
        ("-m dscp --dscp 0x2e -j REJECT", True),
        ("-p udp -m length --length 28 -j DROP", True),
        ("-m owner --uid-owner 1000 -j ACCEPT", False),
        ("-p tcp -m owner --uid-owner 1000 -j ACCEPT; -j DROP", False),
        ("-m mark --mark 0x8000/0x8000 -j DROP", False),
        ("-m limit --limit 1/sec -j log; -j DROP", False),
        ("-m statistic --mode random --probability 0.5 -j DROP", False),
    ],
)
def test_a_rule_may_drop_the_packets_of_some_clients(rules: str, is_specific: bool) -> None:
    lines = "".join(f"-A INPUT {rule}\n" for rule in rules.split("; "))
    ruleset = parse_iptables_save(f"*filter\n:INPUT ACCEPT\n:deny -\n:log -\n-A deny -j DROP\n{lines}", 4)
    assert bool(find_client_specific_drop(ruleset, VXLAN, [INPUT])) == is_specific


@pytest.mark.parametrize(("bound", "is_specific"), [(frozenset({0}), True), (frozenset(), False)])
def test_the_listener_of_a_queue_may_drop_only_the_probes(bound: frozenset[int], is_specific: bool) -> None:
    rules = parse_iptables_save("*filter\n:INPUT ACCEPT\n-A INPUT -j NFQUEUE --queue-bypass", 4)
    assert bool(find_client_specific_drop(replace(rules, bound_queues=bound), VXLAN, [INPUT])) == is_specific


SYN = replace(VXLAN, protocol="tcp", server_port=80)
FLAGS = {"payload": {"protocol": "tcp", "field": "flags"}}


@pytest.mark.parametrize(
    ("options", "drops_syn", "drops_reply"),
    [
        ("-p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN", True, False),
        ("-p tcp -m tcp ! --tcp-flags FIN,SYN,RST,ACK SYN", False, True),
        ("-p tcp -m tcp ! --tcp-flags FIN,SYN,RST,ACK SYN -m state --state NEW", False, False),
        ("-p tcp -m tcp --tcp-flags FIN,SYN,RST,PSH,ACK,URG NONE", False, False),
        ("-p tcp -m tcp --tcp-flags SYN,RST SYN,RST", False, False),
        ("-m iprange --src-range 10.0.0.0-10.0.0.1", True, False),
        ("-m iprange ! --dst-range 10.0.0.2-10.0.0.9", False, True),
    ],
)
def test_iptables_flags_and_ranges_are_evaluated(options: str, drops_syn: bool, drops_reply: bool) -> None:
    rules = parse_iptables_save(f"*filter\n:INPUT ACCEPT [0:0]\n-A INPUT {options} -j DROP\n", 4)
    drops = [dropped(rules, packet) for packet in (SYN, SYN.reply_packet)]
    assert [drop is not None for drop in drops] == [drops_syn, drops_reply]
    assert all(options in describe_drop(drop, "tcp/80") for drop in drops if drop)


@pytest.mark.parametrize(
    ("flags", "is_dropped"),
    [
        (match(FLAGS, "syn", "in"), True),
        (match({"&": [FLAGS, {"|": [{"|": ["fin", "syn"]}, "ack"]}]}, "syn"), True),
        (match({"&": [FLAGS, "syn"]}, 0), False),
        (match(FLAGS, "@unusual"), False),
    ],
)
def test_nft_flags_are_evaluated(flags: Any, is_dropped: bool) -> None:
    assert (dropped(table([flags, DROP]), SYN) is not None) == is_dropped
    assert dropped(table([flags, DROP])) is None


@pytest.mark.parametrize(
    "lines",
    [
        "-A INPUT {syn} -m limit --limit 25/sec -j ACCEPT\n-A INPUT {syn} -j DROP",
        "-A INPUT {syn} -j flood\n-A flood -m limit --limit 25/sec -j RETURN\n-A flood -j DROP",
    ],
)
def test_a_syn_flood_filter_is_only_a_connection_limit(lines: str) -> None:
    lines = lines.format(syn="-p tcp -m tcp --tcp-flags FIN,SYN,RST,ACK SYN")
    rules = parse_iptables_save(f"*filter\n:INPUT ACCEPT [0:0]\n:flood - [0:0]\n{lines}\n", 4)
    limit, drop = find_partial_and_full_drops(rules, SYN, [INPUT])
    assert drop is None
    assert limit is not None
    assert limit.is_connection_limit
