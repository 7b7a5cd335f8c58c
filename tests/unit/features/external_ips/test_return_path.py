"""Replies to external clients avoid hosts that no longer translate them."""

from weave.features.external_ips.return_path import GRACEFUL_RESTART_S, RETENTION_S, UnreachableHostTracker
from weave.names import PeerName

H1, H2, H3 = (PeerName(f"02:00:00:00:00:0{number}") for number in (1, 2, 3))
ALL = frozenset({H1, H2, H3})


def without(*lost: PeerName, known: frozenset[PeerName] = ALL) -> UnreachableHostTracker:
    hosts = UnreachableHostTracker()
    hosts.update(ALL, ALL, 0.0)
    hosts.update(known, ALL.difference(lost), 1.0)
    return hosts


def test_an_owner_with_a_crashed_router_still_forwards() -> None:
    assert without(H1).dead_ingress_hosts({H1}, (), 1.0) == frozenset()
    assert without(H1).dead_ingress_hosts({H2}, (), 1.0) == {H1}


def test_a_host_that_left_for_good_is_dead_though_the_mesh_forgets_it_at_once() -> None:
    hosts = without(H1, known=ALL - {H1})
    assert hosts.dead_ingress_hosts({H2}, (), 1.0) == {H1}
    hosts.update(ALL - {H1}, ALL - {H1}, 1.0 + RETENTION_S)
    assert hosts.dead_ingress_hosts({H2}, (), 1.0 + RETENTION_S) == frozenset()


def test_a_failed_host_is_dead_though_its_other_vip_has_no_standby() -> None:
    assert without(H1).dead_ingress_hosts({H1, H2}, {H1}, 1.0) == {H1}


def test_a_replaced_host_is_dead_before_the_mesh_notices_unless_it_has_another_address() -> None:
    assert without().dead_ingress_hosts({H2}, {H1}, 1.0) == {H1}
    assert without().dead_ingress_hosts({H1, H2}, {H1}, 1.0) == frozenset()


def test_bgp_neighbours_use_a_lost_host_for_some_time_where_bgp_announces_the_addresses() -> None:
    hosts = without(H1)
    assert hosts.dead_ingress_hosts({H2}, (), 1.0, {H1}) == frozenset()
    assert hosts.dead_ingress_hosts({H2}, (), 1.0 + GRACEFUL_RESTART_S, {H1}) == {H1}


def test_a_host_that_returns_is_not_dead() -> None:
    hosts = without(H1)
    hosts.update(ALL, ALL, 2.0)
    assert hosts.dead_ingress_hosts({H2}, (), 2.0) == frozenset()
