"""Membership in networks whose subnets are nested."""

from ipaddress import ip_address, ip_network

import pytest

from weave.model.networks import COMMON, NetworkMap, outermost_subnets

RANGE, FRONT, BACK, ATTACHED = map(ip_network, ("10.32.0.0/12", "10.40.1.0/24", "10.40.2.0/24", "10.40.3.0/24"))
NETWORKS = NetworkMap({FRONT: "front", BACK: "back"})


def test_an_address_belongs_to_the_smallest_subnet() -> None:
    assert [NETWORKS.name_of(subnet[1]) for subnet in (RANGE, FRONT, ATTACHED)] == [COMMON, "front", COMMON]


@pytest.mark.parametrize(
    ("client", "destination", "can_reach", "is_isolated"),
    [
        ([RANGE], "10.32.0.1", True, False),
        ([RANGE], "10.40.1.1", False, True),
        ([RANGE], "10.40.3.1", True, False),
        ([RANGE, FRONT], "10.40.1.1", True, False),
        ([FRONT], "10.40.2.1", False, True),
        ([FRONT], "10.32.0.1", False, False),
        ([FRONT], "2001:db8::1", False, False),
    ],
)
def test_a_client_reaches_only_its_own_networks(
    client: list[object], destination: str, can_reach: bool, is_isolated: bool
) -> None:
    assert NETWORKS.can_reach(client, ip_address(destination)) is can_reach
    assert NETWORKS.is_isolated_from(client, ip_address(destination)) is is_isolated


def test_nested_subnets_are_isolated_as_one() -> None:
    inner, six = ip_network("10.40.1.128/25"), ip_network("fd00::/64")
    assert outermost_subnets([inner, six, BACK, FRONT, FRONT]) == [FRONT, BACK, six]
    assert NetworkMap({FRONT: "front", inner: "inner"}).can_reach([FRONT], inner[1])
