"""Which peers get container traffic in plaintext, which get it encrypted, and how that is reported."""

from ipaddress import ip_address, ip_network

import pytest

from weave.api.report import MODE_NONE, MODE_SLEEVE, MODE_VXLAN
from weave.controllers.links.underlay import (
    LocalLinkCapabilities,
    PeerUnderlay,
    alternate_vxlan_sources,
    choose_link_mode,
    has_nat_on_path,
    sleeve_candidate_addresses,
)
from weave.mesh.views import ConnectionView
from weave.model.addresses import parse_host_ip
from weave.model.names import PeerName

HERE = ip_address("192.0.2.1")
THERE = ip_address("192.0.2.2")
SECOND_IP = ip_address("192.0.2.102")
LAN = ip_network("192.0.2.0/24")
ELSEWHERE = ip_network("203.0.113.0/24")


def peer(**changes):
    given = {
        "name": PeerName("02:00:00:00:00:02"),
        "nickname": "h2",
        "control_connection_address": THERE,
        "advertised_addresses": (THERE,),
        "encrypts": True,
        "trusts_local_host": True,
        "trusted_subnets": (LAN,),
        "supports_sleeve": True,
    }
    return PeerUnderlay(**{**given, **changes})


ABLE = LocalLinkCapabilities(supports_sleeve=True)


def decide(peer_, *, encrypts=True, trusted=(LAN,), own=(HERE,), ability=ABLE):
    return choose_link_mode(peer_, encrypts=encrypts, trusted_subnets=trusted, own_addresses=own, capabilities=ability)


@pytest.mark.parametrize(
    ("case", "mode", "says"),
    [
        (decide(peer()), MODE_VXLAN, "both ends trust"),
        (decide(peer(), trusted=()), MODE_SLEEVE, "not in --trusted-subnets of this host"),
        (decide(peer(), trusted=(ELSEWHERE,)), MODE_SLEEVE, "not in --trusted-subnets of this host"),
        (decide(peer(trusts_local_host=False)), MODE_SLEEVE, "of that peer"),
        (decide(peer(encrypts=False), encrypts=False, trusted=()), MODE_VXLAN, "encryption is off"),
        (decide(peer(encrypts=True, trusts_local_host=False), encrypts=False), MODE_SLEEVE, "of that peer"),
        (decide(peer(encrypts=False), encrypts=True, trusted=()), MODE_SLEEVE, "of this host"),
        (
            decide(peer(control_connection_address=None, trusts_local_host=None, verified_address=THERE)),
            MODE_VXLAN,
            "both ends trust",
        ),
        (
            decide(peer(control_connection_address=None, trusts_local_host=None)),
            MODE_SLEEVE,
            "has not proved that it is at 192.0.2.2",
        ),
        (
            decide(peer(control_connection_address=None, trusts_local_host=None, trusted_subnets=(ELSEWHERE,))),
            MODE_SLEEVE,
            "of that peer",
        ),
        (
            decide(peer(control_connection_address=None, trusts_local_host=None, trusted_subnets=())),
            MODE_SLEEVE,
            "of that peer",
        ),
        (decide(peer(control_connection_address=None, advertised_addresses=())), MODE_SLEEVE, "no underlay address"),
        (
            decide(peer(control_connection_address=None, advertised_addresses=(ip_address("2001:db8::2"),))),
            MODE_SLEEVE,
            "no underlay address",
        ),
    ],
)
def test_plain_traffic_needs_trust_on_both_ends_once_a_password_is_set(case, mode, says):
    assert case.mode == mode
    assert says in case.reason


@pytest.mark.parametrize(
    ("case", "says"),
    [
        (decide(peer(supports_sleeve=False), trusted=()), "that peer has no TAP devices"),
        (
            decide(peer(), trusted=(), ability=LocalLinkCapabilities(supports_sleeve=False)),
            "this host has no TAP devices",
        ),
        (
            decide(peer(control_connection_address=None, advertised_addresses=(), supports_sleeve=False)),
            "no underlay address",
        ),
    ],
)
def test_where_an_end_has_no_sleeve_nothing_is_sent(case, says):
    assert case.mode == MODE_NONE
    assert says in case.reason


@pytest.mark.parametrize(
    ("case", "says"),
    [
        (decide(peer(allows_vxlan=False)), "VXLAN is switched off on that peer"),
        (
            decide(peer(), ability=LocalLinkCapabilities(supports_sleeve=True, allows_vxlan=False)),
            "VXLAN is switched off on this host",
        ),
        (
            decide(
                peer(encrypts=False),
                encrypts=False,
                ability=LocalLinkCapabilities(supports_sleeve=True, allows_vxlan=False),
            ),
            "off on this host",
        ),
    ],
)
def test_either_operator_can_insist_on_the_sleeve(case, says):
    assert case.mode == MODE_SLEEVE
    assert says in case.reason


def test_the_address_of_a_live_connection_goes_before_what_is_advertised():
    assert decide(peer(advertised_addresses=(ip_address("192.0.2.99"),))).underlay_address == THERE


@pytest.mark.parametrize(
    ("text", "host"),
    [
        ("192.0.2.1:6783", "192.0.2.1"),
        ("[2001:db8::1]:6783", "2001:db8::1"),
        ("[fe80::1%eth0]:6783", "fe80::1"),
        ("[::ffff:192.0.2.7]:1", "192.0.2.7"),
        ("unknown", None),
        ("host:6783", None),
    ],
)
def test_the_host_of_an_address(text, host):
    assert parse_host_ip(text) == (None if host is None else ip_address(host))


GATEWAY = ip_address("203.0.113.1")


@pytest.mark.parametrize(
    ("case", "translated"),
    [
        (peer(), False),
        (peer(local_reflexive_address=HERE), False),
        (peer(control_connection_address=GATEWAY), True),
        (peer(local_reflexive_address=GATEWAY), True),
        (peer(control_connection_address=None, advertised_addresses=()), False),
        (peer(control_connection_address=GATEWAY, advertised_addresses=()), False),
    ],
)
def test_translation_is_noticed_by_both_ends(case, translated):
    assert has_nat_on_path(case, (HERE,)) == translated


def test_a_host_with_no_known_local_address_reports_no_nat():
    assert not has_nat_on_path(peer(local_reflexive_address=HERE), ())


@pytest.mark.parametrize(("outbound", "ports"), [(True, [7000, 6783]), (False, [6783])])
def test_the_sleeve_tries_the_public_port_that_the_control_connection_has_dialled(outbound, ports):
    connection = ConnectionView(1, PeerName("h2"), "h2", f"{GATEWAY}:7000", outbound, True, 0.0, None, False, {})
    expected = (*((str(GATEWAY), port) for port in ports), (str(THERE), 6783))
    assert sleeve_candidate_addresses(connection, [THERE], 6783) == expected


@pytest.mark.parametrize(("outbound", "expected"), [(True, ((str(GATEWAY), 7000),)), (False, ())])
def test_the_sleeve_gets_no_address_with_an_unknown_port(outbound, expected):
    connection = ConnectionView(1, PeerName("h2"), "h2", f"{GATEWAY}:7000", outbound, True, 0.0, None, False, {})
    assert sleeve_candidate_addresses(connection, [THERE], 0) == expected


@pytest.mark.parametrize(("last", "vtep"), [("203.0.113.2", "203.0.113.2"), ("203.0.113.9", "192.0.2.2")])
def test_a_disconnected_peer_keeps_its_vtep_while_it_advertises_that_address(last, vtep):
    multihomed = peer(
        encrypts=False,
        control_connection_address=None,
        advertised_addresses=(THERE, ip_address("203.0.113.2")),
        last_connection_address=ip_address(last),
    )
    assert decide(multihomed, encrypts=False).vtep == ip_address(vtep)


@pytest.mark.parametrize(
    ("encrypts", "changes", "sources"),
    [
        pytest.param(False, {}, {SECOND_IP}, id="connected"),
        pytest.param(False, {"control_connection_address": None}, {SECOND_IP}, id="not connected"),
        pytest.param(False, {"control_connection_address": ELSEWHERE[1]}, set(), id="behind NAT"),
        pytest.param(False, {"allows_vxlan": False}, set(), id="sleeve"),
        pytest.param(False, {"encrypts": True}, set(), id="remote password"),
        pytest.param(True, {}, set(), id="local password"),
    ],
)
def test_alternate_vxlan_sources_of_a_multihomed_peer(encrypts, changes, sources):
    advertised = (THERE, SECOND_IP, ip_address("2001:db8::2"))
    multihomed = peer(**{"encrypts": False, "advertised_addresses": advertised, **changes})
    assert alternate_vxlan_sources(multihomed, decide(multihomed, encrypts=encrypts), encrypts=encrypts) == sources
