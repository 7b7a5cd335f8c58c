"""The subnets of one network reach each other, and no other network."""

import re
from ipaddress import ip_interface, ip_network

import pytest

from weave.controllers.networks.firewall.isolation_ruleset import HostIsolationConfig, isolation_tables
from weave.model.addresses import IPNetwork
from weave.model.networks import MAX_CONNECTED_SUBNETS, NetworkMap, find_siblings
from weave.net.firewall.ruleset import parse_sibling_subnets, vxlan_filter_table
from weave.nft.table import table_replacement_script

COMMON = ip_network("10.32.0.0/12")
FIRST, SECOND, BLOG = (ip_network(f"10.40.{number}.0/24") for number in (1, 2, 4))
NAMED = [("shop", FIRST), ("shop", SECOND), ("shop", ip_network("fd00::/80")), ("blog", BLOG)]
NETWORKS = NetworkMap({subnet: name for name, subnet in NAMED}, find_siblings(NAMED))


def test_only_clients_of_the_same_network_reach_a_sibling() -> None:
    assert NETWORKS.siblings == {FIRST: (SECOND,), SECOND: (FIRST,)}
    assert [client for client in (COMMON, FIRST, BLOG) if NETWORKS.can_reach([client], SECOND[9])] == [FIRST]
    assert not NETWORKS.is_isolated_from([FIRST], SECOND[9])


@pytest.mark.parametrize("overlapping", [SECOND, SECOND.supernet(), next(SECOND.subnets())])
def test_a_subnet_that_another_network_overlaps_has_no_siblings(overlapping: IPNetwork) -> None:
    assert not find_siblings([*NAMED, ("wiki", overlapping)])


def test_networks_whose_names_are_unknown_change_nothing() -> None:
    assert find_siblings([*NAMED, ("", SECOND), ("", BLOG)]) == NETWORKS.siblings


def test_the_number_of_siblings_is_limited() -> None:
    assert len(find_siblings([("shop", subnet) for subnet in COMMON.subnets(5)])) == MAX_CONNECTED_SUBNETS


def test_a_route_names_its_source_only_if_the_kernel_could_choose_another_network() -> None:
    common, first, second = map(ip_interface, ("10.32.0.1/12", "10.40.1.9/24", "10.40.2.9/24"))
    assert NETWORKS.sibling_routes([first]) == {SECOND: None}
    assert NETWORKS.sibling_routes([common, first]) == {SECOND: first.ip}
    assert NETWORKS.sibling_routes([first, second]) == NETWORKS.sibling_routes([common]) == {}


def test_isolation_passes_unicast_and_multicast_from_a_sibling() -> None:
    host = HostIsolationConfig("weave", "02:00:00:00:00:01")
    bridged, _ = isolation_tables([FIRST, SECOND, BLOG], {FIRST: ["web"]}, host, siblings=NETWORKS.siblings)
    rules = {chain.name: "\n".join(chain.rules) for chain in bridged.chains}
    for rule in (f"ip daddr {FIRST} accept", 'oifname { "web" } accept'):
        assert rule in rules["from_10-40-2-0_24"]
        assert rule not in rules["from_10-40-4-0_24"]


def test_the_next_router_process_reads_the_siblings_from_the_firewall() -> None:
    table = vxlan_filter_table([], bridge="weave", mac="02:00:00:00:00:01", port=6784, siblings=NETWORKS.siblings)
    comments = re.findall('comment "(.*?)"', table_replacement_script(table))
    assert parse_sibling_subnets([*comments, "siblings", "siblings of mine"]) == NETWORKS.siblings
