"""Queries for the host's name servers are sent to weave DNS."""

from ipaddress import ip_address

import pytest

from weave.net.containers.dns_redirect import dns_redirect_nft_script


@pytest.mark.parametrize(
    ("servers", "asked"),
    [
        (["192.0.2.53", "127.0.0.53", "2001:db8::53", "192.0.2.9"], "{ 192.0.2.53, 192.0.2.9 }"),
        (["127.0.0.53"], "{ 8.8.4.4, 8.8.8.8 }"),
    ],
)
def test_docker_fallback_servers_are_redirected(servers: list[str], asked: str) -> None:
    rules = dns_redirect_nft_script(servers, ip_address("10.32.0.1"))
    assert f"ip daddr {asked} meta l4proto {{ tcp, udp }} th dport 53 dnat to 10.32.0.1" in rules
    assert "type nat hook output priority -100" in rules
