"""The rules that forward DNS queries to other hosts."""

from collections import Counter
from ipaddress import ip_address

import pytest

from weave.model.addresses import IPAddress
from weave.net.bridge.dns_address import dns_forwarding_table
from weave.nft.table import Table

ADDRESSES = [ip_address("169.254.253.53"), ip_address("169.254.253.54")]
SERVERS = [ip_address("10.32.0.1"), ip_address("10.40.0.1")]


def rules(table: Table | None) -> list[tuple[str, str]]:
    assert table is not None
    return [(chain.name, rule) for chain in table.chains for rule in chain.rules]


def test_queries_are_forwarded_round_robin() -> None:
    forwarding = [
        (chain, rule) for chain, rule in rules(dns_forwarding_table(ADDRESSES, SERVERS)) if "dnat ip to" in rule
    ]
    assert Counter((chain, rule.split()[2]) for chain, rule in forwarding) == {
        ("prerouting", "169.254.253.53"): 2,
        ("prerouting", "169.254.253.54"): 2,
        ("output", "169.254.253.54"): 2,
    }
    assert all("numgen inc mod 2 map { 0 : 10.32.0.1, 1 : 10.40.0.1 }" in rule for _, rule in forwarding)


def test_listening_local_router_has_priority() -> None:
    first = [
        next(word for word in ("accept", "masquerade", "dnat") if word in rule)
        for _, rule in rules(dns_forwarding_table(ADDRESSES, SERVERS))
        if "169.254.253.53" in rule
    ]
    assert first == ["accept", "dnat", "accept", "dnat", "masquerade"]


def test_kernel_without_nft_socket_forwards_only_the_second_address() -> None:
    assert all(
        "169.254.253.54" in rule for _, rule in rules(dns_forwarding_table(ADDRESSES, SERVERS, has_socket_match=False))
    )


def test_other_servers_change_the_table() -> None:
    assert rules(dns_forwarding_table(ADDRESSES, SERVERS[:1])) != rules(dns_forwarding_table(ADDRESSES, SERVERS[1:]))


@pytest.mark.parametrize("servers", [[], [ip_address("fd00::1")]])
def test_without_servers_of_the_same_family_there_is_no_table(servers: list[IPAddress]) -> None:
    assert dns_forwarding_table(ADDRESSES, servers) is None
