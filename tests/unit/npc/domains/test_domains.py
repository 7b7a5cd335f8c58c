"""Rules by domain name: replies are read, addresses kept as long as they are needed, packets sent on as they were."""

from ipaddress import ip_address
from struct import pack, unpack

import pytest
from dnslib import AAAA, CNAME, RR, A, DNSQuestion, DNSRecord
from hypothesis import given
from hypothesis import strategies as st

from weave.model.dns.dns_reply import DnsResolution, parse_dns_reply
from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.npc.domains.packets import parse_packet, prepare_for_reinjection
from weave.npc.domains.streams import TcpReassembler
from weave.npc.policy.domains import matching_patterns

ONE, TWO = ip_address("192.0.2.1"), ip_address("2001:db8::1")


def reply(name, *records):
    """Return a DNS reply: records are (owner, data, ttl)."""
    types = {A: 1, CNAME: 5, AAAA: 28}
    answer = DNSRecord(q=DNSQuestion(name)).reply()
    for owner, data, ttl in records:
        answer.add_answer(RR(owner, types[type(data)], ttl=ttl, rdata=data))
    return bytes(answer.pack())


# Messages


def test_addresses_of_a_name_and_of_its_aliases():
    output = parse_dns_reply(
        reply(
            "API.example.org",
            ("api.example.org", CNAME("x.cdn.example"), 300),
            ("x.cdn.example", A("192.0.2.1"), 20),
            ("x.cdn.example", AAAA("2001:db8::1"), 60),
            ("evil.example", A("192.0.2.9"), 60),
        )
    )
    assert output == DnsResolution("api.example.org", (ONE, TWO), 20)


@pytest.mark.parametrize("address", ["127.0.0.1", "169.254.169.254", "224.0.0.1", "0.0.0.0"])
def test_addresses_of_the_host_itself_and_of_its_link_do_not_count(address):
    assert parse_dns_reply(reply("a.org", ("a.org", A(address), 60))) is None


def test_what_has_no_addresses():
    query, error = DNSRecord(q=DNSQuestion("a.org")), DNSRecord(q=DNSQuestion("a.org")).reply()
    error.header.rcode = 3
    assert [parse_dns_reply(one.pack()) for one in (query, error, query.reply())] == [None, None, None]


@given(st.binary(max_size=80), st.integers(0, 90))
def test_garbled_replies_have_no_addresses_and_do_no_harm(junk, length):
    whole = reply("a.org", ("a.org", A("192.0.2.1"), 60))
    assert parse_dns_reply(whole[:length] + junk) is None or length >= 12
    parse_packet(junk)


def test_names_that_a_policy_may_write():
    assert list(matching_patterns("a.b.org")) == ["a.b.org", "?.b.org", "*.b.org", "*.org"]


# Packets


def packet(protocol, payload, version=4, sequence=7, flags=0x18):
    """Return an IP packet without checksums, from port 53."""
    transport = (
        pack(">HHHH", 53, 4000, 8 + len(payload), 0)
        if protocol == IPPROTO_UDP
        else pack(">HHIIBBHHH", 53, 4000, sequence, 0, 5 << 4, flags, 100, 0, 0)
    ) + payload
    if version == 4:
        head = pack(">BBHHHBBH4s4s", 0x45, 0, 20 + len(transport), 1, 0, 64, protocol, 0, ONE.packed, ONE.packed)
    else:
        head = pack(">IHBB16s16s", 6 << 28, len(transport), protocol, 64, TWO.packed, TWO.packed)
    return parse_packet(head + transport)


def checksum_is_right(data):
    """Sum up as a receiver does."""
    found = parse_packet(data)
    body = data[found.transport_offset :]
    covered = found.packed_src_and_dst_ips + pack(">II", found.protocol, len(body)) + body + bytes(len(body) % 2)
    total = sum(unpack(f">{len(covered) // 2}H", covered))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return total == 0xFFFF


@pytest.mark.parametrize("version", [4, 6])
@pytest.mark.parametrize("protocol", [IPPROTO_UDP, IPPROTO_TCP])
@pytest.mark.parametrize("size", [31, 500])
def test_a_packet_is_sent_as_it_was_with_its_checksum(version, protocol, size):
    [sent] = prepare_for_reinjection(packet(protocol, bytes(range(31)) * (size // 31), version), 1280)
    assert checksum_is_right(sent)
    assert parse_packet(sent).payload == bytes(range(31)) * (size // 31)


@pytest.mark.parametrize("version", [4, 6])
def test_a_long_segment_is_cut(version):
    whole = bytes(range(250)) * 20
    sent = [parse_packet(data) for data in prepare_for_reinjection(packet(IPPROTO_TCP, whole, version), 1280)]
    assert all(len(one.data) <= 1280 and checksum_is_right(one.data) for one in sent)
    assert b"".join(one.payload for one in sent) == whole
    assert [one.tcp_sequence_number - 7 for one in sent] == [
        sum(len(one.payload) for one in sent[:at]) for at in range(len(sent))
    ]


def test_a_long_datagram_sends_its_receiver_to_tcp():
    message = reply("a.org", *(("a.org", A(f"192.0.2.{number}"), 60) for number in range(200)))
    [sent] = prepare_for_reinjection(packet(IPPROTO_UDP, message), 1280)
    answer = DNSRecord.parse(parse_packet(sent).payload)
    assert (answer.header.tc, len(answer.rr), str(answer.q.qname)) == (1, 0, "a.org.")
    assert checksum_is_right(sent)


def test_messages_within_a_stream_also_out_of_order():
    one, other = b"first message", b"second"
    whole = b"".join(len(part).to_bytes(2) + part for part in (one, other))
    streams = TcpReassembler()
    assert not list(streams.feed(packet(IPPROTO_TCP, b"", sequence=99, flags=0x12)))
    assert not list(streams.feed(packet(IPPROTO_TCP, whole[5:9], sequence=105)))
    assert not list(streams.feed(packet(IPPROTO_TCP, whole[:5], sequence=100)))
    assert list(streams.feed(packet(IPPROTO_TCP, whole[9:], sequence=109))) == [one, other]
    assert not list(streams.feed(packet(IPPROTO_TCP, whole[9:], sequence=109)))
