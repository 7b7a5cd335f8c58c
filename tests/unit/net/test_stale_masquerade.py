"""Which conntrack entries are deleted after the masquerading of a subnet has begun or ended."""

from ipaddress import ip_address, ip_network
from socket import IPPROTO_TCP, IPPROTO_UDP

import pytest

from weave.net.firewall.ruleset import is_stale_masquerade
from weave.netlink.netfilter.conntrack import NatEntry

SUBNETS = [ip_network("10.32.0.0/12")]
CONTAINER, HOST, SERVER = map(ip_address, ("10.32.0.2", "192.0.2.1", "198.51.100.1"))


def flow(protocol: int, *, has_snat: bool) -> NatEntry:
    source = HOST if has_snat else CONTAINER
    return NatEntry(protocol, CONTAINER, 40000, SERVER, 53, SERVER, 53, source, 40000, has_seen_reply=has_snat)


@pytest.mark.parametrize(
    ("entry", "after_beginning", "after_end"),
    [
        (flow(IPPROTO_UDP, has_snat=False), True, False),
        (flow(IPPROTO_UDP, has_snat=True), False, True),
        (flow(IPPROTO_TCP, has_snat=True), False, False),
    ],
)
def test_udp_flows_follow_the_rules_and_tcp_connections_stay(
    entry: NatEntry, after_beginning: bool, after_end: bool
) -> None:
    assert is_stale_masquerade(SUBNETS, [], entry) == after_beginning
    assert is_stale_masquerade([], SUBNETS, entry) == after_end
