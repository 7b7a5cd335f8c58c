"""A NIC that receives requests for external IPs, but does not have the default route, is a secondary uplink."""

import pytest

from weave.model.addresses import parse_address, parse_ip_interface, parse_network
from weave.netlink.replies import Address, KernelRoute
from weave.nft.routing import FIRST_UPLINK_TABLE
from weave.traffic.external_ips.uplinks import Uplink, find_secondary_uplinks, uplink_fwmark_table

MAIN = 254
ADDRESSES = [Address(2, parse_ip_interface("198.51.100.1/24"), 0), Address(3, parse_ip_interface("203.0.113.1/24"), 0)]
VIP, ROUTER = parse_address("203.0.113.50"), parse_address("203.0.113.254")
DEFAULT = KernelRoute(MAIN, parse_network("0.0.0.0/0"), parse_address("198.51.100.254"), 2, 0)


def uplinks(vip: str = str(VIP), peers: tuple = (), routes: tuple = ()) -> list[Uplink]:
    return find_secondary_uplinks(
        [parse_address(vip)], peers, {2: "eth0", 3: "eth1"}, ADDRESSES, [DEFAULT, *routes], MAIN
    )


def test_the_nic_of_the_default_route_needs_no_rules() -> None:
    assert uplinks("198.51.100.50") == []


@pytest.mark.parametrize(("table", "gateway"), [(MAIN, ROUTER), (100, ROUTER), (FIRST_UPLINK_TABLE, None)])
def test_the_gateway_comes_from_any_route_that_weave_has_not_added(table: int, gateway: object) -> None:
    route = KernelRoute(table, parse_network("10.9.0.0/16"), ROUTER, 3, 0)
    assert uplinks(routes=(route,)) == [Uplink(1, "eth1", 3, 4, gateway)]


def test_a_bgp_peer_on_a_second_nic_is_its_gateway() -> None:
    assert uplinks("198.18.0.50", peers=(ROUTER,)) == [Uplink(1, "eth1", 3, 4, ROUTER)]


def test_replies_are_marked_only_if_the_gateway_is_known() -> None:
    assert "ct direction reply" not in uplink_fwmark_table(uplinks(), [VIP]).text_without_elements
    assert "ct direction reply" in uplink_fwmark_table(uplinks(peers=(ROUTER,)), [VIP]).text_without_elements


def test_an_address_from_dhcpv6_has_the_subnet_of_its_on_link_route() -> None:
    router = parse_address("2001:db8:2::254")
    routes = [
        KernelRoute(MAIN, parse_network("::/0"), parse_address("2001:db8:1::254"), 2, 0),
        KernelRoute(MAIN, parse_network("2001:db8:2::/64"), None, 3, 0),
        KernelRoute(100, parse_network("::/0"), router, 3, 0),
    ]
    addresses = [Address(3, parse_ip_interface("2001:db8:2::1/128"), 0)]
    vips = [parse_address("2001:db8:2::50")]
    assert find_secondary_uplinks(vips, (), {2: "eth0", 3: "eth1"}, addresses, routes, MAIN) == [
        Uplink(1, "eth1", 3, 6, router)
    ]
