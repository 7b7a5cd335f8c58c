"""An IPv6 zone identifier is almost arbitrary text, and must never reach an nftables ruleset."""

from collections.abc import Callable

import pytest

from weave.api.address_request import parse_address_requests
from weave.api.traffic.egress import parse_egress_rule
from weave.api.traffic.services import parse_external_ips
from weave.controllers.containers.gossip.endpoints import decode_endpoint
from weave.controllers.networks.registry import NETWORKS
from weave.errors import EnvironmentFailure, LocalError
from weave.mesh.dialing.dial_address import normalize_address, normalize_gossiped_address
from weave.model import addresses
from weave.model.dns.resolv_conf import parse_name_servers
from weave.model.names import PeerName
from weave.nft.hooks import quote_ifname
from weave.traffic.services.gossip import decode_definition
from weave.wire import WireError, pack

ZONES = ["eth0", "1", "x } ; table inet other {"]


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize(
    ("parse", "text"),
    [
        (addresses.ip_address, "fd00::50%{}"),
        (addresses.ip_interface, "fd00::50%{}/64"),
        (addresses.ip_network, "fd00::%{}/64"),
        (lambda text: addresses.ip_network((text, 64)), "fd00::%{}"),
        (lambda text: addresses.ip_network(text, strict=False), "fd00::50%{}/64"),
    ],
)
def test_low_level_parsers_reject_a_zone(parse: Callable[[str], object], text: str, zone: str) -> None:
    parse(text.replace("%{}", ""))
    with pytest.raises(ValueError, match="zone identifiers"):
        parse(text.format(zone))


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize(
    ("parse", "text"),
    [
        (addresses.parse_address, "fd00::50%{}"),
        (addresses.parse_ip_interface, "fd00::50%{}/64"),
        (addresses.parse_network, "fd00::%{}/64"),
        (lambda text: parse_external_ips([text]), "fd00::50%{}"),
        (lambda text: parse_address_requests([text]), "net:fd00::%{}/64"),
        (lambda text: parse_egress_rule(text, ["fd00:1::/64"]), "fd00::50%{}"),
        (lambda text: parse_egress_rule("fd00::50", [text]), "fd00:1::%{}/64"),
        (lambda text: normalize_address(text, 6783), "fd00::50%{}"),
    ],
)
def test_user_input_with_a_zone_is_rejected(parse: Callable[[str], object], text: str, zone: str) -> None:
    parse(text.replace("%{}", ""))
    with pytest.raises(LocalError):
        parse(text.format(zone))


@pytest.mark.parametrize(
    "decode",
    [
        lambda zone: decode_definition(
            "web",
            pack(
                {
                    "v": 1,
                    "a": ["10.32.0.9/12"],
                    "p": ["80"],
                    "m": "web",
                    "c": "none",
                    "o": [f"fd00::50{zone}"],
                    "w": ["any"],
                }
            ),
        ),
        lambda zone: decode_endpoint(
            PeerName("02:00:00:00:00:01"),
            b"\2\0\0\0\0\2",
            pack({"a": [f"fd00::50{zone}/64"], "c": "web", "i": "ethwe"}),
        ),
        lambda zone: NETWORKS.decode(pack({"n": "blue", "s": [f"fd00::{zone}/64"]})),
    ],
)
def test_gossip_with_a_zone_is_rejected(decode: Callable[[str], object]) -> None:
    decode("")
    with pytest.raises(WireError, match="zone identifiers"):
        decode("%eth0")


def test_only_an_operator_may_name_the_interface_of_a_link_local_peer() -> None:
    assert normalize_address("fe80::1%eth0", 6783) == "[fe80::1%eth0]:6783"
    assert normalize_gossiped_address("[fe80::1%eth0]:6783") is None
    with pytest.raises(LocalError):
        normalize_address("fe80::1%a;b", 6783)


def test_a_link_local_name_server_is_usable() -> None:
    servers = parse_name_servers("nameserver fe80::1%eth0\nnameserver 192.0.2.1")
    assert servers == ("fe80::1%eth0", "192.0.2.1")


@pytest.mark.parametrize("name", ['a"b', "eth*", "a\\b", "a\nb"])
def test_an_interface_name_cannot_be_nft_syntax(name: str) -> None:
    assert quote_ifname("2nd;nic") == '"2nd;nic"'
    with pytest.raises(EnvironmentFailure, match="rename the interface"):
        quote_ifname(name)
