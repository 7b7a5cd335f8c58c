"""What a firewall does with a packet, from what nft and iptables-save print."""

from ipaddress import ip_address
from typing import Any

import pytest

from weave.features.diagnosis.firewall.evaluator import DroppedAt, HookPoint, TracedPacket, find_drops
from weave.features.diagnosis.firewall.explanation import cause, remedy, rule_text
from weave.features.diagnosis.firewall.ruleset import ListedRuleset, read_nft, read_saved, uses_extensions

VXLAN = TracedPacket("udp", 6784, ip_address("10.0.0.1"), ip_address("10.0.0.2"))
INPUT = HookPoint(("ip", "inet"), "input", iif="eth0")
DROP, ACCEPT = {"drop": None}, {"accept": None}


def match(left: Any, right: Any, op: str = "==") -> Any:
    return {"match": {"op": op, "left": left, "right": right}}


def port(number: Any, protocol: str = "udp") -> Any:
    return match({"payload": {"protocol": protocol, "field": "dport"}}, number)


def source(text: Any, op: str = "==") -> Any:
    return match({"payload": {"protocol": "ip", "field": "saddr"}}, text, op)


def arriving(device: str) -> Any:
    return match({"meta": {"key": "iifname"}}, device)


def table(*rules: list[Any], policy: str = "accept", name: str = "fw") -> ListedRuleset:
    """Return an input chain with these rules, and one called `other` that drops all."""
    where = {"family": "inet", "table": name}
    hosts = [{"prefix": {"addr": "10.0.0.0", "len": 24}}, {"range": ["192.0.2.1", "192.0.2.9"]}]
    return read_nft(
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


def dropped(rules: ListedRuleset, packet: TracedPacket = VXLAN) -> DroppedAt | None:
    return find_drops(rules, packet, [INPUT])[1]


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


@pytest.mark.parametrize("rule", DROPPED, ids=rule_text)
def test_a_rule_that_drops_the_packet_is_found(rule: list[Any]) -> None:
    found = dropped(table(rule))
    assert found is not None
    assert found.is_certain


@pytest.mark.parametrize("rule", PASSED, ids=rule_text)
def test_a_rule_about_other_packets_is_no_alarm(rule: list[Any]) -> None:
    assert dropped(table(rule)) is None


def test_the_policy_drops_what_no_rule_accepts() -> None:
    found = dropped(table([port(53), ACCEPT], policy="drop"))
    assert found is not None
    assert found.is_certain
    assert cause(found, "VXLAN") == "the policy of chain in (inet fw) is drop and no rule accepts VXLAN"
    assert dropped(table([port(6784), ACCEPT], policy="drop")) is None


def test_an_unknown_match_makes_a_drop_uncertain() -> None:
    found = dropped(table([match({"meta": {"key": "mark"}}, 1), ACCEPT], policy="drop"))
    assert found is not None
    assert not found.is_certain


def test_a_partial_drop_is_distinguished_from_a_drop() -> None:
    chance = match({"numgen": {"mode": "random", "mod": 100}}, 20, "<")
    for expression in (
        chance,
        {"limit": {"rate": 60, "per": "second", "inv": True}},
        {"xt": {"type": "match", "name": "statistic"}},
    ):
        rules = table([port(6784), expression, DROP])
        assert dropped(rules) is None
        found = find_drops(rules, VXLAN, [INPUT])[0]
        assert found is not None
        assert not found.is_certain
    assert rule_text([port(6784), chance, DROP]) == "udp dport 6784 numgen random mod 100 < 20 drop"
    assert rule_text([{"limit": {"rate": 60, "per": "second", "inv": True}}, DROP]) == "limit rate over 60/second drop"
    assert find_drops(table([port(53), chance, DROP]), VXLAN, [INPUT])[0] is None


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
    rules = read_saved(SAVED, 4, legacy=legacy)
    found = dropped(rules)
    assert found is not None
    program = "iptables-legacy" if legacy else "iptables"
    assert cause(found, "VXLAN") == f"a rule in chain mine ({program} filter) rejects VXLAN: `reject`"
    assert remedy(found, VXLAN) == f"{program} -I mine -p udp --dport 6784 -j ACCEPT"
    assert dropped(rules, TracedPacket("tcp", 6784, VXLAN.source, VXLAN.destination)) is None


def test_what_nft_does_not_show_of_iptables_is_known() -> None:
    assert uses_extensions(table([{"xt": {"type": "match", "name": "multiport"}}, DROP])) == ["inet"]
    assert not uses_extensions(table([{"xt": {"type": "match", "name": "comment"}}, DROP]))


def test_extensions_that_an_old_nft_lists_as_null_are_not_evaluated() -> None:
    where = {"family": "ip", "table": "filter"}
    found = read_nft(
        {
            "nftables": [
                {"chain": {**where, "name": "INPUT", "type": "filter", "hook": "input", "prio": 0, "policy": "accept"}},
                {"rule": {**where, "chain": "INPUT", "expr": [{"xt": None}, DROP]}},
            ]
        }
    )
    assert uses_extensions(found) == ["ip"]
