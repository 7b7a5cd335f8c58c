"""The tables that isolate container networks. Lab tests send packets through them."""

from dataclasses import replace
from ipaddress import ip_network

from weave.controllers.networks.firewall.isolation_ruleset import HostIsolationConfig, isolation_tables
from weave.model.addresses import IPNetwork

FRONT, BACK = ip_network("10.40.1.0/24"), ip_network("10.40.2.0/24")
HOST = HostIsolationConfig("weave", "02:00:00:00:00:01")


def test_tables_depend_on_subnets_and_ports_but_not_on_their_order() -> None:
    tables = isolation_tables([FRONT, BACK], {FRONT: ["vethwe1"]}, HOST)
    assert tables == isolation_tables([BACK, FRONT], {FRONT: ["vethwe1"]}, HOST)
    assert len({table.digest for table in [*tables, *isolation_tables([FRONT], {}, HOST)]}) == 4
    assert isolation_tables([], {}, HOST) == []


def routed_rules(*subnets: IPNetwork, exposed: str = "") -> str:
    host = replace(
        HOST, exposed_subnets=frozenset(map(ip_network, exposed.split())), lan_facing_bridges=frozenset({"br0"})
    )
    return isolation_tables(subnets, {}, host)[-1].text_without_elements


def test_other_bridges_reach_only_exposed_subnets() -> None:
    assert 'iifkind "bridge" iifname != { "br0", "weave" } counter drop' in routed_rules()
    assert "daddr { 10.32.0.0/12 } accept" in routed_rules(exposed="10.32.0.0/12")


def test_an_isolated_subnet_is_closed_unless_that_subnet_is_exposed() -> None:
    assert f"daddr {{ {BACK} }} counter drop" in routed_rules(FRONT, BACK, exposed=f"10.32.0.0/12 {FRONT}")


def test_a_closed_range_drops_the_lan_except_in_exposed_subnets() -> None:
    host = HostIsolationConfig(
        "weave", "02:00:00:00:00:01", frozenset({FRONT}), ranges_blocked_from_lan=(ip_network("10.32.0.0/12"),)
    )
    [table] = isolation_tables([], {}, host)
    [chain] = table.chains
    drop = f'iifname != "weave" ip daddr 10.32.0.0/12 ip daddr != {FRONT} counter drop'
    assert any(text.startswith(drop) for text in chain.rules)
