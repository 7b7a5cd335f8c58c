"""Egress rules are parsed, validated and rendered."""

import pytest

from weave.api.traffic.egress import (
    LABEL,
    check_egress_ip,
    encode_egress_label,
    parse_egress_label,
    parse_egress_rule,
    parse_selector,
    render_egress_rules,
)
from weave.errors import LocalError
from weave.model.addresses import parse_address
from weave.model.containers.labels import check_labels


def test_containers_are_chosen_by_all_labels_or_by_a_subnet() -> None:
    rule = parse_egress_rule("192.168.1.60", ["label:app=bank,tier=web", "10.32.2.0/24"])
    inside = [parse_address("10.32.2.9")]
    assert rule.selects({"app": "bank", "tier": "web", "more": "x"}, [])
    assert not rule.selects({"app": "bank"}, [parse_address("10.32.3.9")])
    assert rule.selects({}, inside)


@pytest.mark.parametrize("text", ["web", "label:", "label:app", "10.32.2.1/24", ""])
def test_an_invalid_selector_is_rejected(text: str) -> None:
    with pytest.raises(LocalError):
        parse_selector(text)


@pytest.mark.parametrize("text", ["127.0.0.1", "224.0.0.1", "0.0.0.0", "fe80::1"])
def test_special_purpose_addresses_are_rejected(text: str) -> None:
    with pytest.raises(LocalError, match="special-purpose address"):
        check_egress_ip(parse_address(text))


def test_an_annotation_becomes_a_valid_label_and_back() -> None:
    labels = check_labels({LABEL: encode_egress_label("192.168.1.60, 2001:db8::60")})
    assert parse_egress_label(labels) == (parse_address("192.168.1.60"), parse_address("2001:db8::60"))
    assert parse_egress_label({}) is None
    assert parse_egress_label({LABEL: "here"}) == ()
    with pytest.raises(LocalError, match="one IPv4 and one IPv6"):
        encode_egress_label("192.168.1.60,192.168.1.61")


def test_the_table_shows_problems() -> None:
    assert "weave egress add --help" in render_egress_rules([])
    text = render_egress_rules(
        [
            {
                "Address": "192.168.1.60",
                "From": ["label:app=bank"],
                "Holder": "",
                "Clients": [],
                "Problems": ["no host has this address"],
            }
        ]
    )
    assert "192.168.1.60  label:app=bank  none  0" in text
    assert text.endswith("192.168.1.60: no host has this address\n")
