"""Which routes a host announces."""

from ipaddress import ip_address, ip_network

import pytest

from weave.traffic.bgp.prefixes import MAX_BLOCKS, MAX_ROUTES, next_hops_by_ip_version, prefixes_to_advertise


def test_containers_outside_the_ipam_blocks_get_host_routes() -> None:
    blocks = [ip_network("10.32.0.0/13"), ip_network("fd00:32::/65")]
    containers = [ip_address(each) for each in ("10.32.0.1", "10.40.0.9", "fd00:32::1", "fd00:32::8000:0:0:1")]
    assert prefixes_to_advertise(blocks, containers).prefixes == {
        *blocks,
        ip_network("10.40.0.9/32"),
        ip_network("fd00:32::8000:0:0:1/128"),
    }


@pytest.mark.slow
def test_only_the_largest_blocks_are_advertised_and_other_containers_get_host_routes() -> None:
    pieces = [ip_network((0x0A20_0000 + 512 * number, 32 - number % 8)) for number in range(1000)]
    containers = [piece.network_address for piece in pieces]
    routes = prefixes_to_advertise(pieces, containers).prefixes
    assert len([route for route in routes if route.prefixlen < 32]) == MAX_BLOCKS
    assert all(any(address in route for route in routes) for address in containers)
    crowd = prefixes_to_advertise(pieces, [ip_address(0x0B00_0000 + each) for each in range(9000)])
    assert len(crowd.prefixes) == MAX_ROUTES
    assert crowd.unadvertised_reasons[0].startswith(f"{9000 + MAX_BLOCKS - MAX_ROUTES} containers are not announced")


def test_only_services_with_a_local_backend_are_advertised() -> None:
    shop, bank = ip_address("10.32.0.9"), ip_address("fd00::9")
    routes = prefixes_to_advertise([], [], [shop], [("bank", bank)])
    assert routes.prefixes == {ip_network("10.32.0.9/32")}
    assert routes.unadvertised_reasons == ("fd00::9 (bank) is not announced: no backend is up on this host",)


def test_the_next_hop_is_the_most_stable_address_on_the_interface_of_the_session() -> None:
    addresses = {
        ip_address(text): interface
        for text, interface in (
            ("192.0.2.1", "eth0"),
            ("192.0.2.2", "eth0"),
            ("fd01::1", "eth1"),
            ("fe80::1", "eth0"),
            ("fd00::9", "eth0"),
            ("fd00::1", "eth0"),
        )
    }
    assert next_hops_by_ip_version(ip_address("192.0.2.2"), addresses) == {
        4: ip_address("192.0.2.2"),
        6: ip_address("fd00::9"),
    }
