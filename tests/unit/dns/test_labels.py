from ipaddress import ip_address, ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.dns.labels import (
    is_valid_fqdn,
    labels_of,
    labels_to_wire,
    qualify_name,
    reverse_name_of,
    reverse_name_to_subnet,
    reverse_zone_label_count,
)
from weave.errors import LocalError

DOMAIN = "weave.local."
ADDRESSES = st.ip_addresses()


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("c1", "c1.weave.local."),
        ("c1.", "c1.weave.local."),
        (" C1 ", "c1.weave.local."),
        ("my_project_web_1", "my_project_web_1.weave.local."),
        ("c1.weave.local", "c1.weave.local."),
        ("C1.Weave.Local.", "c1.weave.local."),
        ("db.prod.weave.local", "db.prod.weave.local."),
        ("7", "7.weave.local."),
        ("a" * 63, "a" * 63 + ".weave.local."),
    ],
)
def test_names_are_completed_and_folded(text: str, name: str) -> None:
    assert qualify_name(text, DOMAIN) == name


@pytest.mark.parametrize(
    ("text", "says"),
    [
        ("c1.example.com", "is not in the weave domain"),
        ("web.prod", r"ends in \.weave\.local"),
        ("xweave.local.", "is not in the weave domain"),
        ("weave.local.", "is not in the weave domain"),
        ("", "empty label"),
        (".", "empty label"),
        ("a..weave.local", "empty label"),
        ("-c1", "not a valid host name"),
        ("c1-", "not a valid host name"),
        ("c 1", "not a valid host name"),
        ("küche", "not a valid host name"),
        ("c1\n", None),
        ("*", "not a valid host name"),
        ("a" * 64, "longer than 63"),
        (".".join(["a" * 63] * 4) + ".weave.local", "characters"),
    ],
)
def test_invalid_names_are_refused_with_a_message(text: str, says: str | None) -> None:
    if says is None:
        assert qualify_name(text, DOMAIN) == "c1.weave.local."
        return
    with pytest.raises(LocalError, match=says):
        qualify_name(text, DOMAIN)


@pytest.mark.slow
@given(st.text(max_size=300))
def test_what_is_accepted_every_peer_accepts(text: str) -> None:
    try:
        name = qualify_name(text, DOMAIN)
    except LocalError:
        return
    assert is_valid_fqdn(name)
    assert len(labels_to_wire(labels_of(name))) <= 255
    assert qualify_name(name, DOMAIN) == name


@pytest.mark.slow
@given(ADDRESSES)
def test_reverse_names_stand_for_their_address(address: object) -> None:
    ip = ip_address(str(address).partition("%")[0])
    assert reverse_name_to_subnet(reverse_name_of(ip)) == ip_network(ip)


@pytest.mark.parametrize(
    ("name", "network"),
    [
        ("in-addr.arpa", "0.0.0.0/0"),
        ("10.in-addr.arpa", "10.0.0.0/8"),
        ("32.10.in-addr.arpa", "10.32.0.0/16"),
        ("d.f.ip6.arpa", "fd00::/8"),
        ("256.in-addr.arpa", None),
        ("01.in-addr.arpa", None),
        ("0001.in-addr.arpa", None),
        ("1.1.1.1.1.in-addr.arpa", None),
        ("fd.ip6.arpa", None),
        ("g.ip6.arpa", None),
        ("example.com", None),
        ("arpa", None),
    ],
)
def test_reverse_network(name: str, network: str | None) -> None:
    assert reverse_name_to_subnet(labels_of(name)) == (None if network is None else ip_network(network))


@pytest.mark.parametrize(
    ("served", "depth"),
    [
        ("10.32.0.0/12", 4),
        ("10.0.0.0/8", 3),
        ("10.1.2.0/24", 5),
        ("10.1.2.0/26", 6),
        ("0.0.0.0/0", 2),
        ("fd00::/8", 4),
        ("fd00::/62", 18),
    ],
)
def test_zones_start_at_the_next_octet_or_nibble_boundary(served: str, depth: int) -> None:
    assert reverse_zone_label_count(ip_network(served)) == depth
