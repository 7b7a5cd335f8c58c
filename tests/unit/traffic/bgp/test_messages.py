"""The octets of BGP, compared with the RFCs and with what routers send."""

import struct
from ipaddress import IPv4Address, ip_address, ip_network
from random import Random

import pytest

from weave.traffic.bgp.messages import (
    MARKER,
    MAX_BYTES,
    BgpError,
    MessageReader,
    MessageType,
    OpenMessage,
    PathAttributes,
    decode_open,
    encode_end_of_rib,
    encode_message,
    encode_open,
    encode_routes,
    encode_withdrawal,
)
from weave.traffic.bgp.session import describe_notification

ME = OpenMessage(64513, 90, IPv4Address("192.0.2.1"), frozenset({4, 6}), has_route_refresh=True, restart_time_s=120)
V4 = PathAttributes(64513, is_ibgp=False, next_hop=ip_address("192.0.2.1"))


def body_of(data: bytes) -> bytes:
    ((_, body),) = MessageReader().feed(data)
    return body


def test_open_message_matches_the_rfc_encoding() -> None:
    capabilities = bytes.fromhex(
        "0104 0001 0001"  # routes of IPv4
        "0104 0002 0001"  # routes of IPv6
        "0200"  # route refresh
        "400a 0078 0001 01 80 0002 01 80"  # graceful restart: 120 s, forwarding went on
        "4104 0000 fc01"
    )  # AS number of four octets
    assert encode_open(ME) == (
        MARKER
        + struct.pack(">HB", 29 + 2 + len(capabilities), 1)
        + bytes.fromhex("04 fc01 005a c0000201")
        + bytes((len(capabilities) + 2, 2, len(capabilities)))
        + capabilities
    )


def test_open_survives_a_round_trip() -> None:
    large = OpenMessage(4_200_000_001, 30, IPv4Address("10.0.0.1"), frozenset({6}), restart_time_s=None)
    assert [decode_open(body_of(encode_open(each))) for each in (ME, large)] == [ME, large]


def test_open_without_capabilities_implies_ipv4_unicast() -> None:
    assert decode_open(bytes.fromhex("04 fc00 00b4 c0000209 00")) == OpenMessage(
        64512, 180, IPv4Address("192.0.2.9"), has_four_octet_as=False
    )


@pytest.mark.parametrize(
    ("body", "notification", "words"),
    [
        ("03 fc00 005a c0000209 00", (2, 1), "version 3"),
        ("04 fc00 0002 c0000209 00", (2, 6), "hold time of 2 s"),
        ("04 fc00 005a 00000000 00", (2, 3), "router ID"),
        ("04 fc00 005a c0000209 05", (2, 0), "malformed"),
        ("04 fc00 005a c0000209 04 02 09 01 00", (2, 0), "malformed"),
    ],
)
def test_bad_open_is_refused(body: str, notification: tuple[int, int], words: str) -> None:
    with pytest.raises(BgpError, match=words) as caught:
        decode_open(bytes.fromhex(body))
    assert tuple(body_of(caught.value.encoded_notification)) == notification


def test_encoding_of_an_ipv4_update() -> None:
    (update,) = encode_routes([ip_network("10.32.0.0/13"), ip_network("10.40.0.7/32")], V4)
    assert body_of(update) == bytes.fromhex(
        "0000 0014"
        "400101 00"  # origin: IGP
        "400206 0201 0000fc01"  # only the local AS
        "400304 c0000201"  # next hop
        "0d 0a20"  # 10.32.0.0/13
        "20 0a280007"
    )


def test_ibgp_routes_have_local_pref_and_an_empty_as_path() -> None:
    (update,) = encode_routes([ip_network("10.32.0.0/12")], PathAttributes(64513, is_ibgp=True, next_hop=V4.next_hop))
    assert bytes.fromhex("400200400504 00000064") in update


@pytest.mark.parametrize(
    ("asn", "expected"),
    [
        (64513, "400204 0201 fc01"),
        (4_200_000_001, "400204 0201 5ba0c01106 0201 fa56ea01"),  # 23456 stands for it, and AS4_PATH has it
    ],
)
def test_router_without_four_octet_as_support_gets_two_octet_numbers(asn: int, expected: str) -> None:
    path = PathAttributes(asn, is_ibgp=False, next_hop=V4.next_hop, has_four_octet_as=False)
    (update,) = encode_routes([ip_network("10.32.0.0/12")], path)
    assert bytes.fromhex(expected) in update


def test_open_sets_the_restart_bit_and_uses_as_trans_for_a_four_octet_as() -> None:
    me = OpenMessage(4_200_000_001, 90, IPv4Address("192.0.2.1"), restart_time_s=120, is_restarting=True)
    open_body = body_of(encode_open(me))
    assert open_body[1:3] == bytes.fromhex("5ba0")
    assert bytes.fromhex("4006 8078 0001 01 804104 fa56ea01") in open_body


def test_encoding_of_an_ipv6_update() -> None:
    (update,) = encode_routes(
        [ip_network("fd00:32::/64")], PathAttributes(1, is_ibgp=False, next_hop=ip_address("fd00::1"))
    )
    assert bytes.fromhex("800e 1e 0002 01 10 fd000000000000000000000000000001 00 40 fd00003200000000") in update


def test_encoding_of_withdrawals_and_end_of_rib() -> None:
    assert body_of(next(encode_withdrawal([ip_network("10.32.0.0/13")], 4))) == bytes.fromhex("0003 0d0a20 0000")
    assert body_of(next(encode_withdrawal([ip_network("fd00::/8")], 6))) == bytes.fromhex(
        "0000 0008 800f05 0002 01 08fd"
    )
    assert body_of(encode_end_of_rib(4)) == bytes(4)
    assert body_of(encode_end_of_rib(6)) == bytes.fromhex("0000 0006 800f03 0002 01")


def test_many_routes_fill_messages_of_legal_length() -> None:
    networks = [ip_network((0x0A20_0000 + number, 32)) for number in range(4096)]
    updates = list(encode_routes(networks, V4))
    assert max(map(len, updates)) <= MAX_BYTES
    assert sum(update.count(b"\x20\x0a\x20") for update in updates) == 4096
    assert len(updates) < 8


def test_messages_are_reassembled_from_arbitrary_chunks() -> None:
    stream = encode_open(ME) + encode_message(MessageType.KEEPALIVE) * 3
    rng = Random(5)
    for _ in range(50):
        reader, at, kinds = MessageReader(), 0, []
        while at < len(stream):
            size = rng.randint(1, 40)
            kinds += [kind for kind, _ in reader.feed(stream[at : at + size])]
            at += size
        assert kinds == [MessageType.OPEN, *[MessageType.KEEPALIVE] * 3]


@pytest.mark.parametrize(
    ("data", "notification"),
    [
        (b"GET / HTTP/1.1\r\nHost: router\r\n\r\n", (1, 1)),
        (MARKER + struct.pack(">HB", 5000, 2), (1, 2)),
        (MARKER + struct.pack(">HB", 18, 4), (1, 2)),
        (MARKER + struct.pack(">HB", 20, 4), (1, 2)),
        (MARKER + struct.pack(">HB", 19, 9), (1, 3)),
    ],
)
def test_bad_header_ends_the_session(data: bytes, notification: tuple[int, int]) -> None:
    with pytest.raises(BgpError) as caught:
        list(MessageReader().feed(data))
    assert tuple(body_of(caught.value.encoded_notification)) == notification


def test_notification_is_explained() -> None:
    assert "--bgp-as" in describe_notification(b"\x02\x02")
    assert describe_notification(b"\x06\x02\x07tonight") == (
        "the session is shut down on the neighbour: 'tonight'; enable the session there"
    )
    assert "code 3/9" in describe_notification(b"\x03\x09")
