"""Connections move or are reset when their backend drains, fails or is removed."""

from dataclasses import replace
from ipaddress import ip_network

import pytest

from weave.model.addresses import IPAddress, parse_address
from weave.netlink.netfilter.conntrack import NatEntry
from weave.traffic.balancing.connections import BackendPoolSnapshot, BackendTracker, build_missing_dnat_predicate
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, BackendAddress, Frontend, Pool, PoolRegistry

CLIENT, SHOP, READY, STANDBY, DRAINING, REMOVED = (parse_address(f"10.32.0.{number}") for number in range(1, 7))
TCP, UDP = Frontend(SHOP, "tcp", 80), Frontend(SHOP, "udp", 80)
POOL = Pool(
    (BackendAddress(READY, 8080),),
    standby_backends=frozenset({BackendAddress(STANDBY, 8080)}),
    draining_backends=frozenset({BackendAddress(DRAINING, 8080)}),
)
NOW = BackendPoolSnapshot({TCP: POOL, UDP: POOL}, (), {READY, DRAINING})


def connection(protocol: str, server: IPAddress, *, has_seen_reply: bool = True) -> NatEntry:
    return NatEntry(PROTOCOL_NUMBERS[protocol], CLIENT, 40000, SHOP, 80, server, 8080, CLIENT, 40000, has_seen_reply)


@pytest.mark.parametrize(
    ("server", "unanswered_moves", "udp_moves", "tcp_is_reset"),
    [
        (READY, False, False, False),
        (STANDBY, True, False, False),
        (DRAINING, True, True, False),
        (REMOVED, True, True, True),
    ],
)
def test_the_state_of_the_backend_decides(
    server: IPAddress, unanswered_moves: bool, udp_moves: bool, tcp_is_reset: bool
) -> None:
    for protocol in ("tcp", "udp"):
        new = connection(protocol, server, has_seen_reply=False)
        assert (NOW.needs_rebalancing(new), NOW.needs_tcp_reset(new)) == (unanswered_moves, False)
    udp, tcp = connection("udp", server), connection("tcp", server)
    assert (NOW.needs_rebalancing(udp), NOW.needs_tcp_reset(udp)) == (udp_moves, False)
    assert (NOW.needs_rebalancing(tcp), NOW.needs_tcp_reset(tcp)) == (False, tcp_is_reset)


def test_answered_connections_to_unknown_backends_stay_until_all_hosts_have_reported() -> None:
    waiting = replace(NOW, are_all_backends_known=False)
    assert not waiting.needs_tcp_reset(connection("tcp", REMOVED))
    assert not waiting.needs_rebalancing(connection("udp", REMOVED))
    assert waiting.needs_rebalancing(connection("tcp", REMOVED, has_seen_reply=False))
    assert waiting.needs_rebalancing(connection("udp", DRAINING))


def test_udp_flows_follow_a_service_that_was_changed_or_removed() -> None:
    assert replace(NOW, pools={UDP: Pool((BackendAddress(READY, 9090),))}).needs_rebalancing(connection("udp", READY))
    assert replace(NOW, pools={}, removed_frontends={SHOP: [UDP]}).needs_rebalancing(connection("udp", READY))


def test_a_removed_frontend_leaves_the_other_ports_of_its_address_alone() -> None:
    now = replace(NOW, pools={}, removed_frontends={SHOP: [Frontend(SHOP, "udp", 81, 90), TCP]})
    assert not now.needs_rebalancing(connection("udp", REMOVED))


@pytest.mark.parametrize(("cidr", "is_stale"), [("10.32.0.0/12", True), ("10.48.0.0/12", False)])
def test_an_unknown_server_outside_the_container_ranges_keeps_its_flows(cidr: str, is_stale: bool) -> None:
    now = replace(NOW, container_ranges=[ip_network(cidr)])
    assert now.needs_tcp_reset(connection("tcp", REMOVED)) == is_stale
    assert now.needs_rebalancing(connection("udp", REMOVED)) == is_stale


def test_an_adopted_frontend_without_a_pool_is_removed_once_all_hosts_have_reported() -> None:
    tracker = BackendTracker()
    tracker.adopt_frontends([TCP, UDP])
    tracker.update({TCP: POOL})
    removed = [tracker.take_snapshot(set, is_complete=known).removed_frontends for known in (False, True, True)]
    assert removed == [{}, {SHOP: {UDP}}, {}]


def test_connections_that_other_programs_translate_are_ignored() -> None:
    assert not replace(NOW, pools={}).needs_rebalancing(connection("udp", REMOVED, has_seen_reply=False))


def test_flows_to_a_port_range_move_only_with_their_backend() -> None:
    ports = Frontend(SHOP, "udp", 50, 9000)
    now = BackendPoolSnapshot({ports: Pool((BackendAddress(READY, 50),))}, [ports], ())
    assert [now.needs_rebalancing(connection("udp", server)) for server in (READY, REMOVED)] == [False, True]


def test_untranslated_flows_to_a_frontend_are_stale_except_answered_tcp() -> None:
    is_stale = build_missing_dnat_predicate([TCP, Frontend(SHOP, "udp", 50, 90)])
    udp, tcp = (connection(protocol, SHOP)._replace(server_port=80) for protocol in ("udp", "tcp"))
    assert is_stale(udp)
    assert is_stale(tcp._replace(has_seen_reply=False))
    assert not is_stale(tcp)
    assert not is_stale(udp._replace(original_destination_port=91, server_port=91))
    assert not is_stale(connection("udp", READY))


def test_a_former_backend_keeps_its_connections_until_its_container_is_removed() -> None:
    tracker = BackendTracker()
    tracker.update({TCP: Pool((BackendAddress(REMOVED, 8080),))})
    tracker.update({TCP: POOL})
    tracker.prune_backends_without_container({REMOVED})
    assert tracker.former_backends == {TCP: {BackendAddress(REMOVED, 8080)}}
    assert not tracker.take_snapshot(lambda: {REMOVED}, is_complete=False).needs_tcp_reset(connection("tcp", REMOVED))
    tracker.prune_backends_without_container(())
    assert (tracker.former_backends, tracker.needs_conntrack_scan) == ({}, True)
    assert tracker.take_snapshot(set, is_complete=False).needs_tcp_reset(connection("tcp", REMOVED))


def test_a_new_backend_needs_no_scan() -> None:
    tracker = BackendTracker()
    tracker.take_snapshot(set, is_complete=True)
    tracker.update({TCP: POOL})
    assert not tracker.needs_conntrack_scan


def test_the_registry_returns_only_changed_frontends_and_resolves_conflicts_by_name() -> None:
    registry = PoolRegistry()
    registry.set_pools("b", {TCP: POOL, UDP: POOL})
    registry.take_changes()
    registry.set_pools("a", {TCP: Pool(())})
    registry.set_pools("b", {TCP: POOL, UDP: POOL})
    assert registry.take_changes() == {TCP: Pool(())}
    registry.set_pools("a", {})
    registry.set_pools("b", {TCP: POOL})
    assert registry.take_changes() == {TCP: POOL, UDP: None}
