"""Replies to external clients avoid hosts that no longer translate them."""

from dataclasses import replace

import pytest

from tests.unit.controllers.presence.snapshots import connected_presence
from weave.model.names import PeerName
from weave.traffic.external_ips.return_path import IngressHostTracker

H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
ALL_UP = connected_presence(H3, (H1, H2))
ROUTER_DOWN = replace(ALL_UP, connected=frozenset({H2, H3}))
HOST_DOWN = replace(ROUTER_DOWN, carrying=frozenset({H2, H3}))


@pytest.mark.parametrize(
    ("presence", "owners", "superseded", "advertisers", "is_dead"),
    [
        pytest.param(ROUTER_DOWN, {H1}, (), (), False, id="an owner with a crashed router"),
        pytest.param(ROUTER_DOWN, {H2}, (), (), True, id="a former owner"),
        pytest.param(HOST_DOWN, {H1, H2}, {H1}, (), True, id="a failed owner whose other VIP has no standby"),
        pytest.param(ALL_UP, {H2}, {H1}, (), True, id="a replaced owner before the mesh notices"),
        pytest.param(ALL_UP, {H1, H2}, {H1}, (), False, id="a replaced owner that has another VIP"),
        pytest.param(ROUTER_DOWN, {H2}, (), {H1}, False, id="a BGP host whose router is down"),
        pytest.param(HOST_DOWN, {H2}, (), {H1}, True, id="a BGP host without power"),
    ],
)
def test_which_hosts_are_dead(presence, owners, superseded, advertisers, is_dead):
    dead = IngressHostTracker().dead_ingress_hosts(presence, owners, superseded, advertisers)
    assert dead == ({H1} if is_dead else set())


def test_a_host_that_has_left_stays_dead_until_it_returns():
    hosts, without = IngressHostTracker(), ALL_UP.without(frozenset({H1}))
    dead = [hosts.dead_ingress_hosts(presence, {H2}, ()) for presence in (ALL_UP, without, without, ALL_UP)]
    assert dead == [set(), {H1}, {H1}, set()]
