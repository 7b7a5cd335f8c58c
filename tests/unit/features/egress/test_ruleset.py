"""The content of the egress tables. The lab tests send packets through them."""

from ipaddress import ip_address, ip_network

from weave.features.egress.ruleset import Bridge, EgressState, block_clients, egress_tables

BRIDGE = Bridge("weave", "02:00:00:00:00:01", "02:00:00:00:00:ee")
CLIENT, CLIENT6, EGRESS_IP = map(ip_address, ("10.32.0.5", "fd00::5", "192.168.1.60"))
STATE = EgressState(
    gateways={CLIENT: "02:00:00:00:00:ff", CLIENT6: BRIDGE.egress_mac},
    snat={CLIENT: EGRESS_IP},
    internal=frozenset(map(ip_network, ("10.32.0.0/12", "10.32.0.0/24"))),
    egress_ips={CLIENT: EGRESS_IP, CLIENT6: None},
)


def digests(state: EgressState, bridge: Bridge) -> list[str]:
    return [table.digest for table in egress_tables(state, bridge)]


def test_the_state_changes_only_elements_and_the_bridge_changes_the_rules() -> None:
    assert digests(STATE, BRIDGE) == digests(EgressState(), BRIDGE)
    assert digests(STATE, BRIDGE) != digests(STATE, Bridge("other", BRIDGE.mac, BRIDGE.egress_mac))


def test_elements_give_each_client_its_gateway_and_egress_ip() -> None:
    bridge, inet = ({item.name: item.elements for item in table.sets} for table in egress_tables(STATE, BRIDGE))
    assert bridge["gateways4"] == {"10.32.0.5 : 02:00:00:00:00:ff"}
    assert bridge["gateways6"] == {"fd00::5 : 02:00:00:00:00:ee"}
    assert inet["allowed4"] == {"10.32.0.5 . 192.168.1.60"}
    assert inet["egress_ips4"] == {"192.168.1.60"}
    assert "10.32.0.0/12" in inet["internal4"]
    assert "10.32.0.0/24" not in inet["internal4"], "networks may not overlap in a set"


def test_a_new_client_is_added_to_the_existing_table() -> None:
    assert block_clients([CLIENT, CLIENT6]).splitlines() == [
        "add element bridge weave_egress clients4 { 10.32.0.5 }",
        "add element bridge weave_egress clients6 { fd00::5 }",
    ]
