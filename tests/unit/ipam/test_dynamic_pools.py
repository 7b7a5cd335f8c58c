"""Dynamic IPs of an isolated network keep clear of both ends of its subnet, but can use all of it."""

from ipaddress import ip_interface, ip_network

import pytest

from tests.unit.ipam.cluster import Cluster
from tests.unit.ipam.scenes import allocated, answer, claimed, core_of, seeded, wait
from weave.model.addresses import IPNetwork

SHOP = ip_network("10.32.1.0/24")


def hosts_with_network(count: int, subnet: IPNetwork = SHOP) -> Cluster:
    """Host 1 owns the subnet."""
    cluster = seeded(count, network=ip_network("10.32.0.0/16"))
    for number in range(1, count + 1):
        core_of(cluster, number).set_exclusions([subnet], [], cluster.world.now)
    return cluster


def last_byte(address: str) -> int:
    return ip_interface(address).packed[-1]


def test_static_ips_at_both_ends_stay_free_on_any_number_of_hosts() -> None:
    cluster = hosts_with_network(6)
    dynamic = [allocated(cluster, 1 + index % 6, f"c{index}", SHOP) for index in range(128)]
    assert sorted(map(last_byte, dynamic)) == [*range(32, 160)]
    assert 16 <= last_byte(allocated(cluster, 1, "overflow", SHOP)) < 240
    for static in ("10.32.1.2/24", "10.32.1.254/24"):
        assert claimed(cluster, 2, static, static) == static


@pytest.mark.parametrize("length", [26, 28, 29, 30])
def test_concurrent_requests_get_each_address_once(length: int) -> None:
    subnet = ip_network(f"10.32.1.0/{length}")
    cluster = hosts_with_network(3, subnet)
    requests = [cluster.allocate(1 + index % 3, f"c{index}", subnet) for index in range(subnet.num_addresses - 2)]
    assert sorted(ip_interface(answer(cluster, request, 30)).ip for request in requests) == [*subnet.hosts()]
    assert allocated(cluster, 1, "surplus", subnet) == ""


def test_an_end_is_used_while_only_unreachable_hosts_own_the_middle() -> None:
    cluster = hosts_with_network(2)
    allocated(cluster, 2, "first", ip_network("10.32.1.240/28"))
    cluster.crash(1)
    wait(cluster, 30)
    assert last_byte(allocated(cluster, 2, "second", SHOP, within=0.5)) > 240


def test_an_ip_range_has_no_margins() -> None:
    assert last_byte(allocated(hosts_with_network(1), 1, "c", ip_network("10.32.1.128/25"))) == 254


def test_taken_over_space_is_allocated_from_the_other_side_of_the_pool() -> None:
    cluster = hosts_with_network(2)
    cluster.crash(1)
    wait(cluster, 30)
    answer(cluster, cluster.takeover(2, 1), 60)
    assert last_byte(allocated(cluster, 2, "c", SHOP, within=120)) == 32
