"""The NIC of a VIP, and the conditions under which a host may own a VIP."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.traffic.vip.lan_interfaces import lan
from weave.netlink.policy_routing import Rule
from weave.netlink.replies import KernelRoute
from weave.traffic.vip.core.election import VipClaim, VipRequest
from weave.traffic.vip.core.eligibility import (
    HostEligibilityState,
    Nic,
    forwarding_ineligibility_reason,
    outranked_reason,
)
from weave.traffic.vip.core.reasons import NO_INTERFACE, IneligibilityCode, IneligibilityReason
from weave.traffic.vip.gossip import MAX_REASON_CHARACTERS

VIP, VIP6 = ip_address("192.168.1.50"), ip_address("fd00:1::50")
DEFAULTS = (ip_network("10.32.0.0/16"), ip_network("fd00:32::/64"))
HOST = HostEligibilityState(
    frozenset(DEFAULTS), frozenset({4, 6}), frozenset({4, 6}), is_drained=False, nft_table_errors={}
)
ETH0 = Nic(2, "eth0", "02:00:00:00:00:02", ip_address("192.168.1.2"))


@pytest.mark.parametrize(
    ("sources", "table"),
    [
        (["192.168.1.0/24", "192.168.1.50/32"], 100),
        (["192.168.1.2/32", "192.168.1.50/32"], 101),
        (["fd00:1::/64", "192.168.1.2/32"], 101),
        (["192.168.2.0/24"], None),
    ],
)
def test_a_vip_follows_its_first_source_rule_or_else_that_of_its_nic(sources: list[str], table: int | None) -> None:
    rules = tuple(Rule(number, None, False, number, ip_network(text)) for number, text in enumerate(sources, 100))
    assert lan("eth0 192.168.1.2/24", rules=rules).find_source_routing_table(VIP, ETH0) == table


@pytest.mark.parametrize(
    ("addresses", "expected"),
    [
        (["eth0 192.168.1.2/24"], ETH0),
        (["down0 192.168.1.3/24"], IneligibilityReason(IneligibilityCode.NO_CARRIER, ("down0",))),
        (["down0 192.168.1.3/24", "eth0 192.168.1.2/24"], ETH0),
        (["eth0 10.0.0.2/24"], NO_INTERFACE),
        (["weave 192.168.1.2/24"], IneligibilityReason(IneligibilityCode.CONTAINER_SUBNET)),
        (
            ["eth0 192.168.1.2/24", "wlan0 192.168.1.50/24"],
            IneligibilityReason(IneligibilityCode.PERMANENT_ADDRESS, ("wlan0",)),
        ),
        (["eth0 192.168.1.50/32 expiring"], NO_INTERFACE),
        (["kube-ipvs0 192.168.1.50/32"], NO_INTERFACE),
        (["kube-ipvs0 192.168.1.50/32", "eth0 192.168.1.2/24"], ETH0),
    ],
)
def test_a_vip_belongs_to_the_nic_in_its_subnet(addresses, expected):
    assert lan(*addresses).find_nic(VIP) == expected


@pytest.mark.parametrize(
    ("own", "address", "expected"),
    [
        ("192.168.1.2/24", "192.168.1.0", "the network address of 192.168.1.0/24"),
        ("192.168.1.2/24", "192.168.1.255", "the broadcast address of 192.168.1.0/24"),
        ("192.168.1.2/16", "192.168.1.255", ""),
        ("192.168.1.2/31", "192.168.1.3", ""),
        ("fd00::2/64", "fd00::", "the subnet-router anycast address of fd00::/64"),
        ("fd00::2/120", "fd00::ff", ""),
    ],
)
def test_network_and_broadcast_addresses_are_reserved(own, address, expected):
    host = lan(f"eth0 {own}")
    assert host.describe_reserved_address(ip_address(address)) == expected
    assert isinstance(host.find_nic(ip_address(address)), Nic) == (not expected)


def test_a_host_knows_the_macs_of_all_its_interfaces_except_bridge_ports():
    assert [mac[-1] for mac in lan("wlan0 192.168.1.3/24").local_macs] == ["3", "1", "2", "4", "5"]


@pytest.mark.parametrize(
    ("vip", "host", "subnets", "expected"),
    [
        (VIP, HOST, DEFAULTS, ""),
        (VIP, replace(HOST, exposed_ip_versions=frozenset({6})), (), "run `weave expose`"),
        (VIP, replace(HOST, forwarding_ip_versions=frozenset()), (), "set net.ipv4.ip_forward=1"),
        (VIP6, replace(HOST, forwarding_ip_versions=frozenset()), (), "first set accept_ra=2"),
        (VIP, HOST, (ip_network("10.33.0.0/24"), DEFAULTS[1]), "run `weave expose net:10.33.0.0/24`"),
    ],
)
def test_an_eligible_host_forwards_to_the_subnet_of_the_service(vip, host, subnets, expected):
    reason = forwarding_ineligibility_reason(vip, VipRequest("", backend_subnets=frozenset(subnets)), host, DEFAULTS)
    message = "" if reason is None else reason.message
    assert (expected in message, bool(message)) == (True, bool(expected))
    assert len(message) <= MAX_REASON_CHARACTERS


def test_an_ipv6_vip_needs_an_ipv6_container_subnet():
    assert "no IPv6 subnet" in forwarding_ineligibility_reason(VIP6, VipRequest(""), HOST, DEFAULTS[:1]).message


@pytest.mark.parametrize(("gateway", "is_on_link"), [(None, True), (ip_address("fe80::1"), False)])
def test_with_stateful_dhcpv6_an_on_link_route_gives_the_subnet(gateway, is_on_link):
    host = lan("eth0 fd00:1::2/128", routes=(KernelRoute(254, ip_network("fd00:1::/64"), gateway, 2, 0),))
    assert host.find_nic(VIP6) == (replace(ETH0, address=ip_address("fd00:1::2")) if is_on_link else NO_INTERFACE)


ROUTED = VipClaim(has_default_route=True, reaches_gateway=True)
WITHOUT_GATEWAY = replace(ROUTED, reaches_gateway=False)
CORDONED = replace(ROUTED, is_cordoned=True)


@pytest.mark.parametrize(
    ("offer", "rival", "code"),
    [
        (ROUTED, ROUTED, None),
        (VipClaim(), ROUTED, IneligibilityCode.NO_DEFAULT_ROUTE),
        (VipClaim(), VipClaim(), None),
        (WITHOUT_GATEWAY, ROUTED, IneligibilityCode.GATEWAY_UNREACHABLE),
        (WITHOUT_GATEWAY, CORDONED, IneligibilityCode.GATEWAY_UNREACHABLE),
        (WITHOUT_GATEWAY, WITHOUT_GATEWAY, None),
        (WITHOUT_GATEWAY, VipClaim(), None),
        (CORDONED, ROUTED, IneligibilityCode.CORDONED),
        (CORDONED, CORDONED, None),
        (CORDONED, WITHOUT_GATEWAY, None),
        (CORDONED, VipClaim(), None),
    ],
)
def test_a_host_yields_only_to_a_better_host(offer, rival, code):
    reason = outranked_reason(VIP, offer, [rival], has_lost_gateway=offer.reaches_gateway is False)
    assert (reason and reason.code) == code
