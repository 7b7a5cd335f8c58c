"""Weave masquerades a tunnel's packets towards the primary network only if the container does so towards `eth0`."""

from ipaddress import collapse_addresses, ip_address

import pytest

from weave.errors import EnvironmentFailure
from weave.netlink.netfilter.conntrack import NatEntry
from weave.nft.foreign.ruleset import parse_iptables_save
from weave.runtimes.docker.primary_ip.vpn import VpnEndpoint, find_masqueraded_sources, has_stale_snat

DOCKER = """*nat
:POSTROUTING ACCEPT [0:0]
:DOCKER_POSTROUTING - [0:0]
:user - [0:0]
-A POSTROUTING -d 127.0.0.11/32 -j DOCKER_POSTROUTING
-A DOCKER_POSTROUTING -s 127.0.0.11/32 -p tcp -m tcp --sport 40001 -j SNAT --to-source :53"""
WG_EASY = "POSTROUTING -s 10.8.0.0/24 -o eth0 -j MASQUERADE"
WEAVE_IP, SERVER_IP, CLIENT_IP = map(ip_address, ("10.42.7.2", "10.8.0.1", "10.64.0.2"))


def endpoint(*rules: str) -> VpnEndpoint:
    """Return a container that serves VPN clients on wg0, and is a provider's client on tun0."""
    ruleset = parse_iptables_save("\n-A ".join([DOCKER, *rules]), 4, legacy=True)
    tunnel_ips = {"wg0": [SERVER_IP], "tun0": [CLIENT_IP]}
    return VpnEndpoint(ruleset, tunnel_ips, "ethwe0", [WEAVE_IP], {WEAVE_IP, SERVER_IP, CLIENT_IP})


@pytest.mark.parametrize(
    ("rules", "expected"),
    [
        ([], []),
        (["POSTROUTING -o tun0 -j MASQUERADE"], []),
        (["POSTROUTING ! -o eth0 -j MASQUERADE"], []),
        (["POSTROUTING -o eth0 -j LOG"], []),
        (["POSTROUTING -d 192.168.1.0/24 -o eth0 -j MASQUERADE"], []),
        (["POSTROUTING -o eth0 -m mark --mark 0x30 -j MASQUERADE"], []),
        (["user -o eth0 -j MASQUERADE"], []),
        ([WG_EASY], ["10.8.0.0/24"]),
        (["POSTROUTING -s 10.8.0.0/25 -j RETURN", WG_EASY], ["10.8.0.128/25"]),
        (["POSTROUTING -o eth0 -j user", "user -s 10.8.0.2/32 -j SNAT --to-source 172.18.0.2"], ["10.8.0.2/32"]),
        (["POSTROUTING -o eth0 -m comment --comment vpn -j MASQUERADE --random-fully"], ["0.0.0.0/0"]),
    ],
)
def test_only_the_sources_of_the_own_rules_for_eth0_are_masqueraded(rules: list[str], expected: list[str]) -> None:
    sources = find_masqueraded_sources(endpoint(*rules))["wg0"]
    assert [*map(str, collapse_addresses(source for source in sources if source.version == 4))] == expected


def test_without_an_ipv6_rule_only_the_tunnel_of_the_server_has_its_ipv6_masqueraded() -> None:
    sources = find_masqueraded_sources(endpoint(WG_EASY))
    assert [tunnel for tunnel in sources if any(source.version == 6 for source in sources[tunnel])] == ["wg0"]


def test_too_many_rules_are_reported() -> None:
    with pytest.raises(EnvironmentFailure, match="too many"):
        find_masqueraded_sources(endpoint(*(f"user -s 10.9.0.{last}/32 -j RETURN" for last in range(250))))


@pytest.mark.parametrize(
    ("rules", "client", "is_masqueraded", "is_stale"),
    [
        ([], "10.64.0.1", True, True),
        ([WG_EASY], "10.64.0.1", True, True),
        ([WG_EASY], "10.8.0.2", False, True),
        ([WG_EASY], "10.8.0.2", True, False),
        (["POSTROUTING -m mark --mark 0x30 -j MASQUERADE"], "10.64.0.1", True, False),
        ([], str(WEAVE_IP), True, False),
    ],
)
def test_a_flow_with_outdated_snat_is_stale(
    rules: list[str], client: str, is_masqueraded: bool, is_stale: bool
) -> None:
    vpn, source, db = endpoint(*rules), ip_address(client), ip_address("10.42.7.3")
    entry = NatEntry(6, source, 4000, db, 80, db, 80, WEAVE_IP if is_masqueraded else source, 4000, is_masqueraded)
    assert has_stale_snat(vpn, find_masqueraded_sources(vpn), entry) == is_stale
