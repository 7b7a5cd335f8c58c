"""All hosts choose the same egress IP for each container, in whatever order the rules arrive."""

from dataclasses import replace
from ipaddress import ip_address, ip_interface, ip_network
from itertools import permutations

import pytest

from tests.unit.traffic.vip.lan_interfaces import lan
from weave.api.traffic.egress import LABEL, EgressRule, parse_egress_rule
from weave.api.traffic.vip import VipOwnerPolicy
from weave.controllers.containers.ips.addresses import EXPOSE_OWNER_ID
from weave.controllers.lww import LwwMap, VersionedValue
from weave.controllers.report_rows import EndpointRowCache
from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress
from weave.model.containers.labels import LABELS_UNKNOWN
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.netlink.policy_routing import Rule
from weave.traffic.egress.gossip import VIA_KEYS, decode_rule, encode_rule, parse_via_rules
from weave.traffic.egress.report import duplicate_selector_warnings, egress_reports
from weave.traffic.egress.state import (
    EgressClient,
    block_protected_egress_ips,
    egress_exempt_networks,
    find_bypass_ips,
    find_egress_clients,
    find_source_routes,
    find_unrouted_clients,
    source_route_limit_warnings,
    vip_requests,
)
from weave.traffic.egress.table_controller import EGRESS_CONTAINER
from weave.traffic.vip.gossip import decode_vip
from weave.wire import WireError, pack

H1, H2, H3 = (PeerName(f"00:00:00:00:00:0{number}") for number in (1, 2, 3))
FIXED, OTHER, SIX = map(ip_address, ("192.168.1.60", "192.168.1.61", "2001:db8::60"))
BANK, SHOP = (parse_egress_rule(str(FIXED), [f"label:app={name}"]) for name in ("bank", "shop"))


def container(name: str, *addresses: str, **labels: str) -> Endpoint:
    return Endpoint(
        "02:00:00:00:00:09",
        tuple(map(ip_interface, addresses)),
        name,
        "ethwe",
        H2,
        {LABEL if key == "egress" else key: value for key, value in labels.items()},
    )


def replica(*entries: tuple[PeerName, VersionedValue[EgressRule]]) -> LwwMap[IPAddress, EgressRule]:
    rules = LwwMap[IPAddress, EgressRule]()
    for peer, entry in entries:
        rules.set(peer, FIXED, decode_rule(FIXED, encode_rule(entry)))
    return rules


def test_the_newest_rule_wins_in_whatever_order_they_arrive() -> None:
    for order in permutations(
        [(H1, VersionedValue(1, BANK)), (H2, VersionedValue(2, None)), (H3, VersionedValue(3, SHOP))]
    ):
        rules = replica(*order)
        assert (rules.live_values(), rules.next_version(FIXED), rules.is_obsolete(FIXED, H1)) == (
            {FIXED: SHOP},
            4,
            True,
        )


def test_both_sides_of_a_partition_agree_when_it_heals() -> None:
    for order in permutations([(H1, VersionedValue(1, BANK)), (H2, VersionedValue(1, SHOP))]):
        rules = replica(*order)
        assert (rules.get(FIXED), rules.is_obsolete(FIXED, H2)) == (BANK, True)


@pytest.mark.parametrize(("remover", "changer"), [(H1, H2), (H2, H1)])
def test_a_change_survives_a_concurrent_removal(remover: PeerName, changer: PeerName) -> None:
    assert replica((remover, VersionedValue(2, None)), (changer, VersionedValue(2, BANK))).get(FIXED) == BANK


def test_a_tombstone_is_withdrawn_when_no_older_rule_is_left() -> None:
    rules = replica((H2, VersionedValue(1, BANK)), (H1, VersionedValue(2, None)))
    assert (rules.live_values(), rules.is_obsolete(FIXED, H1)) == ({}, False)
    rules.set(H2, FIXED, None)
    assert rules.is_obsolete(FIXED, H1)


def test_a_client_needs_an_egress_ip_of_its_ip_version() -> None:
    both = container("c1", "10.32.0.5/12", "fd00::5/64", app="bank")
    found = find_egress_clients([BANK], [both, container("c2", "10.32.0.6/12", app="web")])
    assert {str(client.address.ip): client.egress_ip for client in found} == {"10.32.0.5": FIXED, "fd00::5": None}
    six = parse_egress_rule(str(SIX), ["10.32.0.0/24"])
    assert [client.egress_ip for client in find_egress_clients([BANK, six], [both])] == [FIXED, SIX]


def test_the_label_of_a_container_overrides_rules() -> None:
    found = find_egress_clients([BANK], [container("c1", "10.32.0.5/12", app="bank", egress=str(OTHER))])
    assert [client.egress_ip for client in found] == [OTHER]


def test_with_an_invalid_label_there_is_no_egress_ip() -> None:
    found = find_egress_clients([], [container("c1", "10.32.0.5/12", egress="192.168.1.600")])
    assert [client.egress_ip for client in found] == [None]


def test_a_host_is_no_container() -> None:
    bridge = Endpoint("02:00:00:00:00:01", (ip_interface("10.32.0.1/12"),), EXPOSE_OWNER_ID, "", H1)
    assert find_egress_clients([parse_egress_rule(str(FIXED), ["10.32.0.0/12"])], [bridge]) == []


def test_a_subnet_does_not_select_the_forwarder_of_a_service() -> None:
    forwarder = container("via:nas:192.168.1.20@a1b2c3", "10.32.0.7/12", "10.42.25.254/24")
    assert find_egress_clients([parse_egress_rule(str(FIXED), ["10.42.25.0/24"])], [forwarder]) == []


def test_the_egress_mac_is_not_listed_as_a_container() -> None:
    gateway = Endpoint("02:00:00:00:00:02", (), EGRESS_CONTAINER, "", H2)
    rows = EndpointRowCache(H1).rows([], [gateway, container("c1", "10.32.0.5/12")], {})
    assert [row["ContainerID"] for row in rows] == ["c1"]


def test_rules_survive_the_wire() -> None:
    for definition in (VersionedValue(3, BANK), VersionedValue(4, None)):
        assert decode_rule(FIXED, encode_rule(definition)) == definition
    for value in ({"v": 1, "f": []}, {"v": 0}, {"v": 1, "f": ["web"]}):
        with pytest.raises(WireError):
            decode_rule(FIXED, pack(value))
    with pytest.raises(WireError, match="4 or 16 bytes"):
        decode_vip(b"elsewhere")


def test_hosts_and_containers_are_internal() -> None:
    peer = PeerView(
        H2,
        "h2",
        1,
        "",
        is_self=False,
        reachable=True,
        control_port=6783,
        protocol_min=3,
        protocol_max=3,
        addresses=("192.168.1.2", "strange"),
        trusted_subnets=(),
        features={},
        links=(),
    )
    internal = egress_exempt_networks(
        [ip_network("10.32.0.0/12")], [container("c1", "10.2.0.5/16")], [OTHER], [peer], []
    )
    assert internal == {*map(ip_network, ("10.32.0.0/12", "10.2.0.0/16", "192.168.1.61", "192.168.1.2"))}


def test_the_report_shows_the_owner_and_the_clients() -> None:
    found = find_egress_clients(
        [BANK], [container("c1", "10.32.0.5/12", app="bank"), container("c2", "10.32.0.6/12", egress=str(OTHER))]
    )
    by_rule, by_label = egress_reports([BANK], found, {FIXED: H1}.get, {H1: "h1", H2: "h2"}, H1)
    assert (by_rule["Address"], by_rule["From"], by_rule["Holder"]) == (str(FIXED), ["label:app=bank"], "h1")
    other, _ = egress_reports([BANK], found, {FIXED: H1}.get, {}, H1, bypassing={"c1", "c9"})
    assert ["c1 does not send outside" in problem for problem in other["Problems"]] == [True]
    assert by_rule["Clients"] == [{"ContainerID": "c1", "Address": "10.32.0.5", "NickName": "h2"}]
    assert not by_rule["Problems"]
    assert (by_label["From"], by_label["Holder"]) == ([LABEL], "")
    assert "no host owns this egress IP" in by_label["Problems"][0]


def test_a_container_in_an_internal_network_is_not_told_to_add_a_default_route() -> None:
    internal = replace(container("c1", "10.42.9.5/24", app="bank"), network_name="shop_back")
    found = find_egress_clients([BANK], [internal, container("c2", "10.32.0.6/12", app="bank")])
    [report] = egress_reports([BANK], found, {FIXED: H1}.get, {}, H1, {"c1", "c2"}, lambda _container: False)
    assert [problem.split()[0] for problem in report["Problems"]] == ["c2"]


def test_the_owner_policy_of_a_rule_survives_the_wire_and_reaches_the_vip_request() -> None:
    rule = parse_egress_rule(str(FIXED), ["label:app=bank"], VipOwnerPolicy(("h1",), ("h2", "h3")))
    assert decode_rule(FIXED, encode_rule(VersionedValue(1, rule))).value == rule
    request = vip_requests([rule], find_egress_clients([rule], [container("c", "10.32.0.2/12", app="bank")]), H1)[FIXED]
    assert (request.owner_policy, request.backend_hosts, request.allows_bgp) == (rule.owner_policy, {H2}, False)


def test_a_selector_in_two_rules_of_one_ip_version_is_reported() -> None:
    second, dual_stack = (parse_egress_rule(str(address), ["label:app=bank"]) for address in (OTHER, SIX))
    [warning] = duplicate_selector_warnings(second, [BANK, second, dual_stack])
    assert f"use the lower egress IP, {FIXED}" in warning


def test_unknown_labels_drop_outbound_traffic_if_a_rule_selects_by_label() -> None:
    unknown = container("lost", "10.32.0.5/12", **{LABELS_UNKNOWN: "true"})
    by_subnet = parse_egress_rule(str(OTHER), ["10.32.0.0/12"])
    assert find_egress_clients([], [unknown]) == []
    assert [client.egress_ip for client in find_egress_clients([by_subnet], [unknown])] == [OTHER]
    assert [client.egress_ip for client in find_egress_clients([by_subnet, BANK], [unknown])] == [None]


def test_a_routing_table_over_the_limit_is_reported() -> None:
    egress_ips = [FIXED + number for number in range(16)]
    rules = tuple(Rule(table, None, False, table, ip_network(ip)) for table, ip in enumerate(egress_ips, 100))
    host = lan("eth0 192.168.1.2/24", rules=rules)
    assert [route.table for route in find_source_routes(egress_ips, host)] == list(range(100, 115))
    [warning] = source_route_limit_warnings(egress_ips, host)
    assert warning.startswith("192.168.1.75: this host uses the main routing table instead of table 115")
    assert not list(source_route_limit_warnings(egress_ips[1:], host))


def test_clients_of_a_protected_egress_ip_are_blocked() -> None:
    endpoints = [container("a", "10.32.0.5/12", app="bank"), container("b", "10.32.0.6/12", egress=str(OTHER))]
    clients = find_egress_clients([BANK], endpoints)
    assert [client.egress_ip for client in block_protected_egress_ips(clients, {FIXED})] == [None, OTHER]
    assert [client.egress_ip for client in block_protected_egress_ips(clients, {OTHER})] == [FIXED, None]


def test_only_snat_clients_outside_the_subnets_of_the_bridge_need_a_host_route() -> None:
    cidrs = ("10.32.0.5/24", "10.32.2.5/24", "10.2.0.1/24", "10.32.3.5/24")
    clients = find_egress_clients([BANK], [container(cidr, cidr, app="bank") for cidr in cidrs])
    connected, unrouted, protected, _of_other_owner = (client.address for client in clients)
    snat_ips = {connected.ip, unrouted.ip, protected.ip}
    assert find_unrouted_clients(clients, snat_ips, {connected.network}, {protected.ip}) == [unrouted]


VIA_VPS, VIA_WEST = (parse_via_rules(host, ["label:app=bank"])[0] for host in ("VPS", "west"))


@pytest.mark.parametrize("rules", [*permutations([BANK, VIA_VPS, VIA_WEST])])
def test_the_first_via_host_wins_in_both_ip_versions_and_needs_no_vip(rules: tuple[EgressRule, ...]) -> None:
    clients = find_egress_clients(rules, [container("a", "10.32.0.5/12", "fd00::5/64", app="bank")])
    assert [client.via_host for client in clients] == ["vps", "vps"]
    assert vip_requests(rules, clients, H1).keys() == {FIXED}


def test_a_label_cannot_choose_a_via_host() -> None:
    label = VIA_VPS.egress_ip.exploded.replace(":", "-")
    [client] = find_egress_clients([VIA_VPS], [container("a", "fd00::5/64", app="bank", egress=label)])
    assert not client.via_host


def test_a_via_rule_survives_the_wire_under_a_key_in_the_discard_prefix() -> None:
    assert decode_rule(VIA_VPS.egress_ip, encode_rule(VersionedValue(1, VIA_VPS))).value == VIA_VPS
    assert VIA_VPS.egress_ip in VIA_KEYS


def test_the_report_of_a_via_rule_says_that_its_host_is_down() -> None:
    [report] = egress_reports([VIA_VPS], [], lambda _key: None, {}, H1)
    assert (report["Via"], report["Holder"]) == ("vps", "")
    assert "the host vps is unreachable" in report["Problems"][0]
    assert "use the address of vps" in next(duplicate_selector_warnings(BANK, [VIA_VPS]))


@pytest.mark.parametrize(
    ("own", "expected"), [("10.32.0.2/12", {"fd18::2"}), ("fd00::2/64", {"fd18::2", "172.18.0.2"})]
)
def test_the_ips_that_are_not_rerouted_would_bypass_the_via_host(own: str, expected: set[str]) -> None:
    client = EgressClient(container("mail", own), ip_interface(own), VIA_KEYS[1], "vps")
    ips = [("mail", ip_address(ip)) for ip in (client.address.ip, "172.18.0.2", "fd18::2")]
    assert set(map(str, find_bypass_ips([client], [*ips, ("other", ip_address("fd18::3"))]))) == expected
