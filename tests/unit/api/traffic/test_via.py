"""The targets of `--to` are validated without sending a packet."""

from dataclasses import replace

import pytest

from weave.api.traffic.services import parse_service_label
from weave.api.traffic.via import check_target_addresses, forwarder_selector, parse_targets
from weave.errors import LocalError
from weave.model.addresses import parse_network

NAS = replace(
    parse_service_label("nas 445"), selector=forwarder_selector("nas"), targets=("nas.lan",), via_hosts=("home1",)
)


def test_targets_are_normalised_and_deduplicated() -> None:
    assert parse_targets(["NAS.lan, 192.168.1.20", "192.168.1.20"]) == ("192.168.1.20", "nas.lan")
    assert parse_targets(["2001:DB8:0::1"]) == ("2001:db8::1",)


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("127.0.0.1", "loopback"),
        ("127.8.9.1", "loopback"),
        ("::1", "loopback"),
        ("localhost", "loopback"),
        ("a.localhost.", "loopback"),
        ("169.254.7.7", "link-local"),
        ("fe80::1", "link-local"),
        ("::ffff:127.0.0.1", "reserved"),
        ("0.0.0.0", "reserved"),
        ("::", "reserved"),
        ("255.255.255.255", "reserved"),
        ("224.0.0.1", "multicast"),
        ("127.1", "neither"),
        ("0x7f000001", "neither"),
        ("2130706433", "neither"),
        ("fe80::1%eth0", "neither"),
        ("192.168.1.0/24", "neither"),
        ("192.168.1.20:445", "neither"),
        ('nas"; flush ruleset', "neither"),
        ("nas.lan,", "neither"),
        ("nas.lan,2001:db8::1", "mixes"),
        (",".join(f"192.168.1.{number}" for number in range(1, 10)), "the limit is 8"),
    ],
)
def test_an_invalid_target_is_refused(text: str, error: str) -> None:
    with pytest.raises(LocalError, match=error):
        parse_targets([text])


def test_a_container_is_no_target() -> None:
    with pytest.raises(LocalError, match="container range"):
        check_target_addresses(["nas.lan", "10.40.0.1"], [parse_network("10.32.0.0/12")])


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"via_hosts": ()}, "add --via"),
        ({"targets": ()}, "add --to"),
        ({"selector": "web"}, "--to and --of"),
        ({"site": "a b"}, "not a valid host name"),
        ({"site": "nas.example.com", "targets": (), "via_hosts": ()}, "--site needs --to"),
    ],
)
def test_options_that_belong_together_are_required(changes: dict[str, object], error: str) -> None:
    with pytest.raises(LocalError, match=error):
        replace(NAS, **changes)


@pytest.mark.parametrize("option", ["to=192.168.1.20", "via=home1", "publish=vps"])
def test_a_label_cannot_open_a_lan(option: str) -> None:
    with pytest.raises(LocalError):
        parse_service_label(f"nas 445 {option}")
