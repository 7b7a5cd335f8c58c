"""Elements as octets for the kernel, and its answers read without trust."""

from contextlib import suppress
from ipaddress import ip_address

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.netlink.codec import MalformedNetlink, Message, attribute, encode_message
from weave.netlink.netfilter.packet_log import PAYLOAD, PREFIX, ULOG_PACKET
from weave.nft.hooks import ADMISSION, POLICY
from weave.npc.kernel.netlink import encode_element_key, encode_transaction
from weave.npc.kernel.reports import DeniedPacket, parse_denied_packets
from weave.npc.ruleset.changes import RulesetChange, SetElement
from weave.npc.ruleset.model import SetType

KEYS = [
    (SetType.IPV4, "10.32.0.1", "0a200001"),
    (SetType.IPV4_PAIR, "10.32.0.1 . 10.32.0.2", "0a2000010a200002"),
    (SetType.IPV4_PORT, "10.32.0.1 . 80", "0a20000100500000"),
    (SetType.IPV6, "fd00::1", "fd000000000000000000000000000001"),
    (SetType.IPV6_PORT, "fd00::1 . 443", "fd00000000000000000000000000000101bb0000"),
]


@pytest.mark.parametrize(("kind", "key", "octets"), KEYS, ids=lambda value: getattr(value, "name", None))
def test_keys_are_as_the_kernel_has_them(kind: SetType, key: str, octets: str) -> None:
    assert encode_element_key(kind, key) == bytes.fromhex(octets)


def test_a_change_goes_to_the_tables_of_its_elements() -> None:
    admitted = SetElement(ADMISSION, "admitted4", SetType.IPV4, "10.32.0.1")
    profile = SetElement(POLICY, "ingress4", SetType.IPV4, "10.32.0.1", "ingress-abc")
    [_, removed, added, _] = encode_transaction(RulesetChange({}, {}, (admitted,), (profile,), (), ()))
    assert (removed.body[0], added.body[0]) == (7, 1)
    assert b"admitted4\0" in removed.body
    assert b"ingress-abc\0" in added.body


@given(st.binary(max_size=80))
def test_garbled_answers_are_refused(data: bytes) -> None:
    with suppress(MalformedNetlink):
        parse_denied_packets(data)


def report_of(packet: str, tag: bytes = b"abc\0") -> list[DeniedPacket]:
    body = bytes(4) + attribute(PREFIX, tag) + attribute(PAYLOAD, bytes.fromhex(packet))
    return parse_denied_packets(encode_message(Message(ULOG_PACKET, 0, body), 0))


IPV4 = "4500003c000040004006000" + "00a2000010a200002"
IPV6 = "6000000000141140" + "fd000000000000000000000000000001" + "fd000000000000000000000000000002"


def test_nflog_message_identifies_the_connection() -> None:
    [report] = report_of(IPV4 + "c3500050")
    assert report == DeniedPacket("abc", ip_address("10.32.0.1"), ip_address("10.32.0.2"), "TCP", 50000, 80)
    [report] = report_of(IPV6 + "c3500035")
    assert report == DeniedPacket("abc", ip_address("fd00::1"), ip_address("fd00::2"), "UDP", 50000, 53)


def test_only_a_packet_with_the_ttl_of_a_probe_has_a_probe_id() -> None:
    tcp, ping = IPV4.replace("40004006", "4000c706") + "c3500050", IPV4.replace("40004006", "4000c601") + "0800aaaa0007"
    udp = IPV6.replace("1140", "11c7") + "c3500035"
    assert [report_of(packet)[0].probe_id for packet in (tcp, ping, udp, IPV4 + "c3500050")] == [50000, 7, 50000, 0]


@pytest.mark.parametrize("packet", ["", "45", IPV4[:38], "60" + "00" * 38, "ff" * 60])
def test_a_report_of_no_packet_is_left_out(packet: str) -> None:
    assert report_of(packet) == []


def test_a_report_without_room_for_ports_has_none() -> None:
    [report] = report_of(IPV4)
    assert (report.source_port, report.destination_port) == (0, 0)
