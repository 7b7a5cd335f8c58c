from ipaddress import ip_address

from weave.controllers.names.name_servers import (
    MAX_SERVERS,
    RESTART_S,
    RETURNED_S,
    RecentlyReachablePeers,
    select_fallback_dns_servers,
)
from weave.names import PeerName

A, B, C = (PeerName(f"7a:00:00:00:00:0{number}") for number in (1, 2, 3))


def test_a_peer_is_recent_for_a_minute_after_it_went() -> None:
    peers = RecentlyReachablePeers()
    assert peers.update(frozenset((A, B)), 0) == frozenset()
    assert peers.update(frozenset((A,)), 10) == {B}
    assert peers.next_expiry_time(11) == 10 + RESTART_S
    assert peers.update(frozenset((A,)), 10 + RESTART_S - 1) == {B}
    assert peers.update(frozenset((A,)), 10 + RESTART_S) == frozenset()


def test_a_peer_that_returned_is_not_recent() -> None:
    peers = RecentlyReachablePeers()
    for number, reachable in enumerate(((A, B), (A,), (A, B))):
        recent = peers.update(frozenset(reachable), number)
    assert recent == frozenset()


def test_a_reconnected_peer_is_queried_again_once_its_names_are_synced() -> None:
    peers = RecentlyReachablePeers()
    for number, reachable in enumerate(((A, B), (A,), (A, B, C))):
        peers.update(frozenset(reachable), number)
    assert peers.recently_reconnected_peers(2) == {B}, "a new peer is not queried before its address is known"
    assert peers.recently_reconnected_peers(2 + RETURNED_S) == frozenset()


def test_each_host_queries_its_successors() -> None:
    servers = {A: ip_address("10.32.0.1"), B: ip_address("10.32.0.2"), C: ip_address("10.32.0.3")}
    assert select_fallback_dns_servers(servers, B) == [servers[C], servers[A]]
    assert select_fallback_dns_servers(servers, C) == [servers[A], servers[B]]


def test_the_list_of_hosts_is_bounded() -> None:
    servers = {PeerName(f"7a:00:00:00:01:{number:02x}"): ip_address(number) for number in range(100)}
    assert len(select_fallback_dns_servers(servers, A)) == MAX_SERVERS
