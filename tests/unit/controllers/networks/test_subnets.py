"""Which subnet a Docker network gets that is to have one of its own."""

from ipaddress import ip_interface, ip_network

import pytest
from trio.testing import MockClock

from tests.unit.controllers import host
from weave.api.address_request import DynamicIpRequest
from weave.controllers.networks.subnets import choose_subnet, dedicated_subnet_prefix_length

RANGE = ip_network("10.32.0.0/12")


@pytest.mark.parametrize(
    ("range_", "length"),
    [
        ("10.32.0.0/12", 22),
        ("10.2.0.0/16", 24),
        ("10.2.0.0/20", 24),
        ("10.2.0.0/24", 28),
        ("10.2.0.0/26", None),
        ("fd00:32::/48", 64),
        ("fd00:32::/64", 80),
        ("fd00:32::/112", 120),
        ("fd00:32::/120", None),
    ],
)
def test_the_size_follows_from_the_range(range_: str, length: int | None) -> None:
    assert dedicated_subnet_prefix_length(ip_network(range_)) == length


def test_a_name_has_the_same_subnet_on_every_host_and_avoids_what_is_used() -> None:
    first = choose_subnet("shop_front", RANGE, [], [])
    assert first is not None
    assert first.subnet_of(RANGE)
    assert first == choose_subnet("shop_front", RANGE, [ip_network("fd00::/64")], [ip_interface("10.32.0.1/12")])
    second = choose_subnet("shop_front", RANGE, [first], [])
    third = choose_subnet("shop_front", RANGE, [first], [ip_interface(f"{second[9]}/12")])  # type: ignore[index]
    assert len({first, second, third}) == 3
    assert choose_subnet("shop_back", RANGE, [], []) != first
    just_created = ip_interface(f"{first[9]}/{first.prefixlen}")  # type: ignore[index,union-attr]
    assert choose_subnet("shop_front", RANGE, [], [just_created]) == first, "another host has just created it"


def test_every_block_is_found_before_the_range_is_full() -> None:
    small, taken = ip_network("10.2.0.0/24"), []
    while (found := choose_subnet("shop", small, taken, [])) is not None:
        taken.append(found)
    assert sorted(taken) == list(small.subnets(new_prefix=28))


async def test_a_recreated_network_gets_the_subnet_of_its_service_ip(autojump_clock: MockClock) -> None:
    async with host.fake_host() as home:
        subnet = choose_subnet("shop", host.RANGE, [], home.address_manager.allocated_interfaces())
        await home.address_manager.allocate("weave:service/shop", DynamicIpRequest(subnet))
        assert choose_subnet("shop", host.RANGE, [], home.address_manager.allocated_interfaces()) == subnet
