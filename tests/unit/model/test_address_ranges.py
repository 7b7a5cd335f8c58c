from ipaddress import ip_address

import pytest

from weave.errors import LocalError
from weave.model.address_ranges import parse_ranges


def test_ranges_are_written_in_three_ways():
    ranges = parse_ranges("192.168.1.50-192.168.1.60, 192.168.1.64/28,fd00::50")
    assert str(ranges) == "192.168.1.50-192.168.1.60, 192.168.1.64-192.168.1.79, fd00::50"
    assert ranges.families == {4, 6}
    inside = {
        text: ip_address(text) in ranges
        for text in (
            "192.168.1.49",
            "192.168.1.50",
            "192.168.1.60",
            "192.168.1.61",
            "192.168.1.79",
            "fd00::50",
            "fd00::51",
        )
    }
    assert [text for text, is_in in inside.items() if is_in] == [
        "192.168.1.50",
        "192.168.1.60",
        "192.168.1.79",
        "fd00::50",
    ]


def test_first_free_address_is_the_lowest_of_the_first_range_with_one():
    ranges = parse_ranges("192.168.1.60,192.168.1.50-192.168.1.51,fd00::/64")
    taken = set()
    for expected in ("192.168.1.60", "192.168.1.50", "192.168.1.51"):
        assert ranges.first_free(4, taken) == ip_address(expected)
        taken.add(ip_address(expected))
    assert ranges.first_free(4, taken) is None
    assert ranges.first_free(6, taken) == ip_address("fd00::")


def test_network_and_broadcast_addresses_are_in_a_range_but_not_chosen():
    ranges = parse_ranges("192.168.1.255-192.168.2.1")
    assert ip_address("192.168.2.0") in ranges
    assert ranges.first_free(4, set()) == ip_address("192.168.2.1")


def test_no_text_is_no_range():
    assert not parse_ranges(" , ")


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("192.168.1.60-192.168.1.50", "write the lower address first"),
        ("10.0.0.1-fd00::1", "not a range"),
        ("10.0.0.1-", "not an IP address"),
        ("10.0.0.1/24", "host bits"),
        ("lan", "not an IP address"),
    ],
)
def test_an_invalid_range_is_reported_with_the_reason(text, why):
    with pytest.raises(LocalError, match=why):
        parse_ranges(text)
