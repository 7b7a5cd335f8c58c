"""Which VIPs a host advertises while it is drained or cordoned."""

from ipaddress import ip_address
from types import SimpleNamespace

import pytest

from weave.model.names import PeerName
from weave.traffic.bgp.announcer import BgpAnnouncer

ME, PEER = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
VIP, VIP_WITHOUT_BACKEND = ip_address("203.0.113.1"), ip_address("203.0.113.2")


@pytest.mark.parametrize(
    ("cordoned", "other_advertisers", "is_yielded"),
    [((), {PEER}, False), ({ME}, {PEER}, True), ({ME}, (), False), ({ME, PEER}, {PEER}, False)],
)
def test_a_cordoned_host_leaves_a_vip_to_a_host_that_is_not_cordoned(cordoned, other_advertisers, is_yielded):
    announcer = BgpAnnouncer(
        ME,
        SimpleNamespace(cordoned_hosts=lambda _vip: frozenset(cordoned)),
        SimpleNamespace(other_advertisers=lambda _vip: frozenset(other_advertisers)),
        vips_with_backend=lambda _containers: frozenset({VIP}),
        are_rules_up_to_date=lambda: True,
        is_drained=lambda: False,
    )
    announcer.announce(VIP)
    announcer.announce(VIP_WITHOUT_BACKEND)
    expected = (set(), {VIP}) if is_yielded else ({VIP}, set())
    assert (announcer.advertised_vips(()), announcer.draining_vips(())) == expected
