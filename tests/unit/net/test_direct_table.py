"""The table of direct links bypasses VXLAN only for announced containers of verified hosts."""

from ipaddress import ip_address, ip_interface, ip_network

from weave.model.names import PeerName
from weave.net.direct.containers import DirectContainerMaps, NftMapUpdate
from weave.net.direct.lan import DirectPeer, untrusted_lan_reason
from weave.net.direct.limits import ELIGIBLE_AFTER_S
from weave.net.direct.service import DirectLinks
from weave.net.direct.table import DirectRuleInputs, LanRoute, direct_table
from weave.net.model import DatapathConfig, Endpoint, Mac, Packed
from weave.nft.table import table_replacement_script

PEER = PeerName("02:00:00:00:00:0b")
LAN = ip_network("192.0.2.0/24")
ROUTE = LanRoute("eth0", 2, ip_address("192.0.2.1"), "02:00:00:00:01:01", "02:00:00:00:01:02")
RULES = DirectRuleInputs(
    "02:00:00:00:00:0a", (("vxlan-6784", 7),), 9, (ip_network("10.32.0.0/12"), ip_network("fd00::/64")), {PEER: ROUTE}
)
HERE = Mac(b"\2\0\0\0\0\6")


def test_announced_containers_get_packets_directly_after_a_while() -> None:
    containers = DirectContainerMaps(RULES.container_networks)
    addresses = tuple(map(ip_interface, ("10.32.0.5/12", "10.32.0.5/16", "fd00::5/64", "192.168.7.7/24")))
    endpoint = Endpoint("02:00:00:00:00:05", addresses, "c5", "ethwe", PEER)
    host = Endpoint(PEER, (ip_interface("10.32.0.9/12"),), "weave:expose", "weave", PEER)
    containers.set_endpoints([endpoint, host], 0.0)
    assert containers.plan_update([PEER], {}, ELIGIBLE_AFTER_S / 2).added == []
    assert containers.next_endpoint_routable_at(1.0) == ELIGIBLE_AFTER_S
    found = containers.plan_update([PEER], {}, ELIGIBLE_AFTER_S)
    assert [item.set_name for item in found.added] == ["remote4", "remote6"]  # no external or host address
    text = table_replacement_script(direct_table(RULES, {}, containers.remote_nft_map_elements()))
    assert "remote4 { 02:00:00:00:00:05 . 10.32.0.5 : goto to-02000000000b }" in text
    assert all(f"chain {item.goto_chain} {{" in text and f"map {item.set_name} {{" in text for item in found.added)
    assert containers.plan_update([PEER], {}, ELIGIBLE_AFTER_S) == NftMapUpdate([], [])
    assert [item.key for item in containers.plan_update([], {}, ELIGIBLE_AFTER_S).removed] == [
        item.key for item in found.added
    ]


def test_addresses_of_this_host_are_never_sent_away() -> None:
    containers = DirectContainerMaps(RULES.container_networks)
    address = ip_interface("10.32.0.5/12")
    containers.set_endpoints([Endpoint("02:00:00:00:00:05", (address,), "c5", "ethwe", PEER)], 0.0)
    found = containers.plan_update([PEER], {Packed(address.packed): HERE}, ELIGIBLE_AFTER_S)
    assert [(item.set_name, item.value) for item in found.added] == [("local4", HERE)]
    assert f"local4 {{ 10.32.0.5 : {HERE.hex(':')} }}" in table_replacement_script(
        direct_table(RULES, containers.local_macs_by_ip, [])
    )


def test_table_has_no_hook_without_peers() -> None:
    text = direct_table(
        DirectRuleInputs(RULES.bridge_mac, RULES.vxlan_devices, 9, RULES.container_networks, {}), {}, []
    ).text_without_elements
    assert "hook" not in text


def test_both_hosts_must_allow_the_lan() -> None:
    wide, other = ip_network("192.0.0.0/16"), ip_network("198.51.100.0/24")
    peer = ip_address("192.0.2.2")
    assert untrusted_lan_reason(DirectPeer(peer, (LAN,), (other, wide), is_reachable=True), ROUTE.source) == ""
    assert "this host" in untrusted_lan_reason(DirectPeer(peer, (other,), (LAN,), is_reachable=True), ROUTE.source)
    assert "that host" in untrusted_lan_reason(DirectPeer(peer, (LAN,), (), is_reachable=True), ROUTE.source)
    half = ip_network("192.0.2.2/32")  # only one of the two addresses
    assert "this host" in untrusted_lan_reason(DirectPeer(peer, (half,), (LAN,), is_reachable=True), ROUTE.source)


async def test_removed_peer_has_a_reason() -> None:
    links = DirectLinks(DatapathConfig(PeerName(RULES.bridge_mac)), RULES.container_networks, dict)
    assert "has left" in links.link_unused_reason(PEER)
    links.set_peers({PEER: DirectPeer(ip_address("192.0.2.2"), (LAN,), (LAN,), is_reachable=True)}, (), 1450)
    assert links.inactive_reasons() == {PEER: links.link_unused_reason(PEER)}
