"""The rules of the VXLAN guard and of the NAT table."""

from ipaddress import ip_address, ip_interface, ip_network

from weave.model.addresses import IPAddress
from weave.net.firewall.ruleset import nat_table, parse_masqueraded_subnets, vxlan_filter_table
from weave.nft.table import Table, element_diff_script

ONE, TWO, SIX = ip_address("192.0.2.1"), ip_address("192.0.2.2"), ip_address("2001:db8::1")
SUBNET = ip_network("10.32.0.0/12")
MAC = "02:00:00:00:00:01"


def guard(*vteps: IPAddress) -> Table:
    return vxlan_filter_table(vteps, bridge="weave", mac=MAC, port=6784)


def rules(table: Table | None, *chains: str) -> list[tuple[str, str]]:
    """Return the last word and the comment of each rule in these chains."""
    assert table is not None
    parts = [rule.partition(" comment ") for chain in table.chains if chain.name in chains for rule in chain.rules]
    return [(text.split()[-1], comment.strip('"')) for text, _, comment in parts]


def test_unchanged_peers_need_no_transaction() -> None:
    assert element_diff_script(guard(ONE, SIX), guard(SIX, ONE)) == ""


def test_a_change_of_peers_changes_elements_only() -> None:
    assert (
        guard(TWO, SIX).digest == guard(ONE).digest != vxlan_filter_table([ONE], bridge="other", mac=MAC, port=1).digest
    )
    assert element_diff_script(guard(ONE), guard(TWO, SIX)).splitlines() == [
        "delete element inet weave vteps4 { 192.0.2.1 }",
        "add element inet weave vteps4 { 192.0.2.2 }",
        "add element inet weave vteps6 { 2001:db8::1 }",
    ]


def test_host_routes_within_each_subnet_but_not_between_subnets() -> None:
    blue, red = ip_network("10.33.1.0/24"), ip_network("fd00::/64")
    assert rules(vxlan_filter_table([ONE], [red, blue], bridge="weave", mac=MAC, port=6784), "forward") == [
        ("drop", "VXLAN from containers to other hosts"),
        ("accept", "within 10.33.1.0/24"),
        ("accept", "within fd00::/64"),
        ("accept", "through a published port"),
        ("drop", "between subnets"),
    ]
    assert len(rules(guard(ONE), "forward")) == 1, "unless routing between subnets is enabled"


def test_host_sends_no_redirects_while_it_isolates_subnets() -> None:
    assert rules(vxlan_filter_table([ONE], [SUBNET], bridge="weave", mac=MAC, port=6784), "redirects") == [
        ("drop", "ICMP redirects"),
        ("drop", "ICMPv6 redirects"),
    ]
    assert "redirects" not in guard(ONE).text_without_elements


def test_forwarded_vxlan_is_never_masqueraded() -> None:
    assert [verdict for verdict, _ in rules(guard(ONE), "untracked", "forward")] == [*["accept"] * 3, "notrack", "drop"]


def test_no_exposed_subnet_means_no_nat_table() -> None:
    assert nat_table((), bridge="weave") is None
    assert nat_table((), bridge="weave", local=frozenset({ONE})) is None


def test_masqueraded_subnets_are_read_back_from_comments() -> None:
    found = rules(nat_table([SUBNET, ip_network("fd00::/64")], bridge="weave"), "snat_inbound", "source_nat")
    assert parse_masqueraded_subnets(comment for _, comment in found) == {SUBNET, ip_network("fd00::/64")}
    assert {flag for flag, _ in found} == {"fully-random"}
    assert parse_masqueraded_subnets([f"masquerade {SUBNET} in, ports at random 0a1b2c3d"]) == {SUBNET}, (
        "as older versions wrote"
    )
    assert parse_masqueraded_subnets(["masquerade nonsense in 1", "masquerade", "y", ""]) == frozenset()


def test_local_containers_are_exempt_before_masquerading() -> None:
    table, more = (nat_table([SUBNET], bridge="weave", local=frozenset(local)) for local in ([ONE], [ONE, TWO]))
    comments = [comment for _, comment in rules(table, "keep_source", "snat_inbound", "source_nat")]
    assert [comment.split(" ")[0] for comment in comments] == ["keep", "keep", "keep", "masquerade", "masquerade"]
    assert parse_masqueraded_subnets(comments) == {SUBNET}
    assert table is not None
    assert more is not None
    assert element_diff_script(table, more) == "add element inet weave_nat local4 { 192.0.2.2 }\n"


def test_containers_of_a_covering_subnet_are_not_masqueraded() -> None:
    inner, *others = map(ip_network, ("10.33.1.0/24", "10.32.0.0/12", "10.0.0.0/16", "fd00::/16"))
    addresses = [ip_interface(f"{subnet[1]}/{subnet.prefixlen}") for subnet in (inner, *others)]
    chain = rules(nat_table([inner], bridge="weave", bridge_addresses=addresses), "snat_inbound", "source_nat")
    assert chain[0] == ("accept", "keep sources within 10.32.0.0/12")
    assert [verdict for verdict, _ in chain[1:]] == ["snat_to_host", "fully-random"]


def test_an_external_client_gets_the_host_ip_of_the_destinations_network() -> None:
    addresses = [*map(ip_interface, ("10.32.0.1/12", "10.33.1.1/24"))]
    table = nat_table([address.network for address in addresses], bridge="weave", bridge_addresses=addresses)
    assert table is not None
    [chain] = [chain for chain in table.chains if chain.name == "snat_to_host"]
    assert chain.rules == ("ip daddr 10.33.1.0/24 snat ip to 10.33.1.1 fully-random", "masquerade fully-random")
