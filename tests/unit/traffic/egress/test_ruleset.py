"""The content of the egress tables. The lab tests send packets through them."""

from dataclasses import replace
from ipaddress import ip_address, ip_network

import pytest

from weave.model.addresses import IPAddress
from weave.netlink.netfilter.conntrack import NatEntry
from weave.traffic.egress.ruleset import (
    EgressBridge,
    EgressTableContents,
    build_stale_conntrack_filter,
    egress_tables,
    nft_commands_to_block_clients,
)

BRIDGE = EgressBridge("weave", "02:00:00:00:00:01", "02:00:00:00:00:ee")
CLIENT, CLIENT6, EGRESS_IP = map(ip_address, ("10.32.0.5", "fd00::5", "192.168.1.60"))
STATE = EgressTableContents(
    gateway_mac_by_client={CLIENT: "02:00:00:00:00:ff", CLIENT6: BRIDGE.egress_mac},
    snat_ip_by_client={CLIENT: EGRESS_IP},
    exempt_networks=frozenset(map(ip_network, ("10.32.0.0/12", "10.32.0.0/24"))),
    egress_ip_by_client={CLIENT: EGRESS_IP, CLIENT6: None},
)


def digests(state: EgressTableContents, bridge: EgressBridge) -> list[str]:
    return [table.digest for table in egress_tables(state, bridge)]


def test_the_state_changes_only_elements_and_the_bridge_changes_the_rules() -> None:
    assert digests(STATE, BRIDGE) == digests(EgressTableContents(), BRIDGE)
    assert digests(STATE, BRIDGE) != digests(STATE, EgressBridge("other", BRIDGE.mac, BRIDGE.egress_mac))


def test_elements_give_each_client_its_gateway_and_egress_ip() -> None:
    bridge, inet = ({item.name: item.elements for item in table.sets} for table in egress_tables(STATE, BRIDGE))
    assert bridge["gateways4"] == {"10.32.0.5 : 02:00:00:00:00:ff"}
    assert bridge["gateways6"] == {"fd00::5 : 02:00:00:00:00:ee"}
    assert inet["allowed4"] == {"10.32.0.5 . 192.168.1.60"}
    assert inet["egress_ips4"] == {"192.168.1.60"}
    assert "10.32.0.0/12" in inet["internal4"]
    assert "10.32.0.0/24" not in inet["internal4"], "networks may not overlap in a set"


@pytest.mark.parametrize(
    ("client", "source", "server", "is_stale"),
    [
        ("10.32.0.5", "192.168.1.60", "203.0.113.1", False),
        ("10.32.0.5", "192.168.1.1", "203.0.113.1", True),  # masqueraded
        ("10.32.0.5", "10.32.0.5", "203.0.113.1", True),  # untranslated
        ("10.32.0.5", "10.32.0.5", "10.32.0.9", False),
        ("10.32.0.5", "192.168.1.50", "203.0.113.1", False),  # a reply from an external IP
        ("10.32.0.6", "192.168.1.1", "203.0.113.1", False),
        ("10.32.0.6", "192.168.1.60", "203.0.113.1", True),  # no longer selected
        ("10.32.0.6", "192.168.1.61", "203.0.113.1", True),  # the rule is removed
        ("10.32.0.7", "192.168.1.60", "203.0.113.1", False),  # its host has not reported yet
    ],
)
def test_a_flow_with_another_source_than_its_egress_ip_is_stale(
    client: str, source: str, server: str, is_stale: bool
) -> None:
    test = build_stale_conntrack_filter(
        STATE,
        frozenset({ip_address("192.168.1.61")}),
        frozenset({ip_address("192.168.1.50")}),
        frozenset({CLIENT, CLIENT + 1}),
    )
    remote = ip_address(server)
    entry = NatEntry(17, ip_address(client), 1, remote, 2, remote, 2, ip_address(source), 1, has_seen_reply=True)
    assert test(entry) is is_stale
    assert not test(entry._replace(zone=1))


IN_TRANSIT = replace(STATE, snat_ip_by_client={})
REMOVED = EgressTableContents(exempt_networks=STATE.exempt_networks)


@pytest.mark.parametrize(
    ("state", "source", "server", "is_stale"),
    [
        (STATE, EGRESS_IP, "203.0.113.1", False),
        (STATE, CLIENT, "203.0.113.1", True),
        (IN_TRANSIT, CLIENT, "203.0.113.1", False),
        (IN_TRANSIT, EGRESS_IP, "203.0.113.1", True),
        (REMOVED, CLIENT, "203.0.113.1", True),
        *((state, CLIENT, "10.32.0.9", False) for state in (STATE, IN_TRANSIT, REMOVED)),
    ],
)
def test_only_the_owner_snats_a_flow_to_a_cluster_ip(
    state: EgressTableContents, source: IPAddress, server: str, is_stale: bool
) -> None:
    test = build_stale_conntrack_filter(state, frozenset({EGRESS_IP, CLIENT}), frozenset(), frozenset({CLIENT}))
    entry = NatEntry(17, CLIENT, 1, ip_address("10.96.0.1"), 2, ip_address(server), 2, source, 1, has_seen_reply=True)
    assert test(entry) is is_stale


def test_a_new_client_is_added_to_the_existing_table() -> None:
    assert nft_commands_to_block_clients([CLIENT, CLIENT6]).splitlines() == [
        "add element bridge weave_egress clients4 { 10.32.0.5 }",
        "add element bridge weave_egress clients6 { fd00::5 }",
    ]


VIA_KEY = ip_address("100::1")
MASQUERADING = replace(REMOVED, egress_ip_by_client={CLIENT: VIA_KEY}, masqueraded_clients=frozenset({CLIENT}))


@pytest.mark.parametrize(
    ("state", "source", "is_stale"),
    [
        (MASQUERADING, "172.31.0.10", False),
        (MASQUERADING, CLIENT, True),
        (MASQUERADING, EGRESS_IP, True),
        (REMOVED, "172.31.0.10", True),
    ],
)
def test_the_via_host_keeps_only_the_flows_that_it_masquerades(
    state: EgressTableContents, source: str, is_stale: bool
) -> None:
    former = frozenset({EGRESS_IP, VIA_KEY, CLIENT})
    test = build_stale_conntrack_filter(state, former, frozenset(), frozenset({CLIENT}))
    server = ip_address("203.0.113.1")
    assert test(NatEntry(17, CLIENT, 1, server, 2, server, 2, ip_address(source), 1, has_seen_reply=True)) is is_stale
