from ipaddress import ip_address

from weave.api.presence import HostState
from weave.controllers.names.name_servers import MAX_SERVERS, select_fallback_dns_servers, select_last_resort_hosts
from weave.controllers.presence.view import Presence
from weave.model.names import PeerName

A, B, C = (PeerName(f"7a:00:00:00:00:0{number}") for number in (1, 2, 3))


def test_only_a_restarting_host_is_a_last_resort_unless_dns_has_shared_addresses() -> None:
    presence = Presence(A, {B: HostState.RESTARTING, C: HostState.UNREACHABLE}, standby=frozenset({B, C}))
    assert select_last_resort_hosts(presence, has_shared_addresses=False) == {B}
    assert select_last_resort_hosts(presence, has_shared_addresses=True) == {B, C}


def test_each_host_queries_its_successors() -> None:
    servers = {A: ip_address("10.32.0.1"), B: ip_address("10.32.0.2"), C: ip_address("10.32.0.3")}
    assert select_fallback_dns_servers(servers, B) == [servers[C], servers[A]]
    assert select_fallback_dns_servers(servers, C) == [servers[A], servers[B]]


def test_the_list_of_hosts_is_bounded() -> None:
    servers = {PeerName(f"7a:00:00:00:01:{number:02x}"): ip_address(number) for number in range(100)}
    assert len(select_fallback_dns_servers(servers, A)) == MAX_SERVERS
