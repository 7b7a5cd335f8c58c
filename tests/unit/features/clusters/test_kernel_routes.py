"""Which interfaces get routes to other clusters."""

from ipaddress import ip_interface, ip_network

import pytest

from weave.features.clusters.kernel_routes import source_ips_by_range

DEFAULT_SUBNETS = [ip_network("10.32.0.0/13"), ip_network("fd00:32::/64")]
RANGES = [ip_network("10.40.0.0/13"), ip_network("fd00:40::/64")]


@pytest.mark.parametrize(
    ("addresses", "routes"),
    [
        (["10.32.0.5/13"], {"10.40.0.0/13": "10.32.0.5"}),
        (["10.32.0.5/13", "fd00:32::5/64"], {"10.40.0.0/13": "10.32.0.5", "fd00:40::/64": "fd00:32::5"}),
        (["10.32.2.5/24"], {}),
        (["10.32.2.5/24", "10.33.0.1/13"], {"10.40.0.0/13": "10.33.0.1"}),
        (["192.168.9.1/24"], {}),
    ],
)
def test_only_the_default_subnet_reaches_other_clusters(addresses: list[str], routes: dict[str, str]) -> None:
    found = source_ips_by_range(map(ip_interface, addresses), DEFAULT_SUBNETS, RANGES)
    assert {str(range_): str(source) for range_, source in found.items()} == routes
