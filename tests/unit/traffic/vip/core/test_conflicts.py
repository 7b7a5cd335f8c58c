"""Which host yields when two hosts that the mesh does not connect answer for one VIP."""

from ipaddress import ip_address

import pytest

from weave.model.names import PeerName
from weave.traffic.vip.core.conflicts import conflict_timeout_s
from weave.traffic.vip.core.election import VipClaim
from weave.traffic.vip.limits import RENEWAL_S

H1, H2 = PeerName("02:00:00:00:00:01"), PeerName("02:00:00:00:00:02")
VIP = ip_address("192.0.2.1")


@pytest.mark.parametrize(("old", "new"), [(H1, H2), (H2, H1)])
def test_the_previous_owner_yields_first_even_if_it_notices_two_renewals_later(old, new):
    yields_after_s = conflict_timeout_s(VIP, old, new, VipClaim()) + 2 * RENEWAL_S
    assert yields_after_s < conflict_timeout_s(VIP, new, old, VipClaim(1, is_owner=True))


def test_two_owners_in_the_same_position_yield_at_different_times():
    assert conflict_timeout_s(VIP, H1, H2, None) != conflict_timeout_s(VIP, H2, H1, None)
