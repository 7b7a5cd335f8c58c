"""The options of joined clusters."""

from ipaddress import ip_address, ip_network

import pytest

from weave.config.clusters import refuse_host_ip_in_network_range
from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.mesh.keys.invitations import JoinSettings
from weave.net.firewall.ruleset import nat_table, parse_masqueraded_subnets
from weave.router.invitation import network_wide_options

NAMED = "--cluster-name west --network-range 10.32.0.0/11"


def test_without_the_options_the_container_ranges_are_the_ipam_ranges() -> None:
    settings = parse_settings([], {})
    assert (settings.cluster, settings.container_ranges, network_wide_options(settings)) == (
        None,
        settings.ipalloc_range,
        {},
    )


def test_a_family_without_a_network_range_stays_in_the_cluster() -> None:
    settings = parse_settings(f"{NAMED} --ipalloc-range 10.32.0.0/13,fd00:32::/64".split(), {})
    assert str(settings.cluster) == "west 10.32.0.0/13"
    assert list(map(str, settings.container_ranges)) == ["10.32.0.0/11", "fd00:32::/64"]


def test_an_invited_host_gets_the_options_of_its_cluster() -> None:
    settings = parse_settings(f"{NAMED} --cluster-peer hub.example --cluster-peer [2001:db8::1]:7000".split(), {})
    options = JoinSettings.decode(JoinSettings("", (), network_wide_options(settings)).encode()).shared_options
    assert parse_settings([f"{name}={value}" for name, value in options.items()], {}) == settings


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("--cluster-name west", "needs a --network-range"),
        ("--network-range 10.32.0.0/11", "needs a --cluster-name"),
        ("--cluster-peer 192.0.2.1", "needs a --cluster-name"),
        ("--cluster-name West --network-range 10.32.0.0/11", "not a valid cluster name"),
        ("--cluster-name west --network-range 10.32.0.0/12", "use a range such as 10.32.0.0/11"),
        ("--cluster-name west --network-range 10.64.0.0/10", "must contain --ipalloc-range 10.32.0.0/12"),
        (f"{NAMED} --network-range 10.0.0.0/8", "--network-range .* has two ranges of one family"),
        (f"{NAMED} --dns-address 10.48.0.53", "is in the container range"),
        (f"{NAMED} --cluster-peer host:0", "host:0"),
    ],
)
def test_invalid_options_are_refused(words: str, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        parse_settings(words.split(), {})


def test_a_network_range_with_a_host_address_is_refused() -> None:
    own = {ip_address("10.1.2.3"): "eth0"}
    refuse_host_ip_in_network_range([ip_network("10.32.0.0/11")], own)
    with pytest.raises(LocalError, match=r"contains 10\.1\.2\.3, an address of this host \(eth0\)"):
        refuse_host_ip_in_network_range([ip_network("10.0.0.0/8")], own)


def test_other_clusters_are_exempt_from_masquerading() -> None:
    whole, own = ip_network("10.32.0.0/11"), ip_network("10.32.0.0/13")
    table = nat_table([own], bridge="weave", joined=[(whole, own)])
    assert table is not None
    chain = table.chains[0]
    assert chain.rules[0].startswith('oifname "weave" ip saddr 10.32.0.0/11 ip saddr != 10.32.0.0/13 accept')
    assert parse_masqueraded_subnets(rule.split('"')[-2] for rule in chain.rules) == {own}


def test_kube_proxy_cannot_masquerade_packets_to_other_clusters() -> None:
    whole, own = ip_network("10.32.0.0/11"), ip_network("10.32.0.0/12")
    table = nat_table([own, ip_network("fd00::/64")], bridge="weave", local=frozenset(), joined=[(whole, own)])
    assert table is not None
    assert [rule.partition(" comment ")[0] for rule in table.chains[0].rules if str(whole) in rule] == [
        'oifname "weave" ip saddr 10.32.0.0/12 ip daddr 10.32.0.0/11 ip daddr != 10.32.0.0/12 snat ip to ip saddr'
    ]
