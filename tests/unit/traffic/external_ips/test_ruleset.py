"""The return path of external connections, and the relay of packets that this host does not track."""

from ipaddress import ip_address, ip_network

from weave.traffic.balancing.pools import BackendAddress, Frontend
from weave.traffic.external_ips.relay import ingress_relay_configs, ingress_relay_tables
from weave.traffic.external_ips.ruleset import ReturnPathConfig, return_path_tables

MAC = "02:00:00:00:00:01"
RANGES = (ip_network("10.32.0.0/12"), ip_network("fd00:32::/64"))
VIP, OTHER_VIP = ip_address("192.0.2.1"), ip_address("192.0.2.2")
WEB1, WEB2 = BackendAddress(ip_address("10.32.0.1"), 8080), BackendAddress(ip_address("10.40.0.1"), 8080)
MEMBERS = {Frontend(VIP, "tcp", 80): [WEB1, WEB2], Frontend(OTHER_VIP, "tcp", 80): [WEB2]}


def test_the_next_hop_of_a_connection_is_not_replaced_for_each_packet():
    """The kernel keeps each deleted element for a second, so thousands of them would slow down and break a transfer."""
    _, redirect = return_path_tables(ReturnPathConfig({}, (), RANGES, "weave", MAC))
    chains = {chain.name: chain.rules for chain in redirect.chains}
    for version in (network.version for network in RANGES):
        assert not any("delete @next_hops" in rule for rule in chains[f"request{version}"])
        assert chains[f"request{version}"][0].endswith(f" != @learned{version} jump learn{version}")
        assert f" add @learned{version} " in chains[f"learn{version}"][0]


def test_nat_is_reversed_only_for_a_backend_with_one_frontend():
    snat, _ = return_path_tables(ReturnPathConfig(MEMBERS, (), RANGES, "weave", MAC))
    assert {item.name: item.elements for item in snat.sets}["reverse_vips4"] == {"10.32.0.1 . tcp . 8080 : 192.0.2.1"}


def relay_rules(owner: str | None) -> str:
    hosts = {WEB1.address: "h1", WEB2.address: "h2"}
    gateways = {(f"h{number}", 4): ip_address(f"10.33.0.{number}") for number in (1, 2, 3)}
    relays = ingress_relay_configs(MEMBERS, {VIP: owner, OTHER_VIP: "h3"}, "h1", hosts, gateways)
    return "".join(table.text_without_elements for table in ingress_relay_tables(relays, RANGES, "weave"))


def test_orphan_replies_are_copied_to_the_owner():
    assert "ip saddr { 10.32.0.1 } tcp sport 8080 dup to 10.33.0.3" in relay_rules("h3")
    assert "icmp" not in relay_rules("h3")
    assert relay_rules("h1") == ""


def test_with_bgp_orphan_replies_and_icmp_errors_are_copied_to_all_hosts_with_backends():
    assert relay_rules(None).count("dup to 10.33.0.2") == 2


def test_only_dnated_connections_to_hairpin_vips_are_exempt_from_isolation():
    snat, _ = return_path_tables(ReturnPathConfig(MEMBERS, (), RANGES, "weave", MAC, hairpin_vips=frozenset({VIP})))
    without_dnat, *marking = {chain.name: chain.rules for chain in snat.chains}["mark_hairpin"]
    assert without_dnat == "ct status & dnat == 0 accept"
    assert all("daddr @hairpin_vips" in rule for rule in marking)
    assert {rule.split()[1] for rule in marking} == {'"docker_gwbridge"', '"weave"'}
    assert {nft_set.name: nft_set.elements for nft_set in snat.sets}["hairpin_vips4"] == {str(VIP)}
