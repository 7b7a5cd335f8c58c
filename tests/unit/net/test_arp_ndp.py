"""ARP and NDP frames, and the confirmation of an owner's failure."""

from ipaddress import ip_address

import pytest

from weave.net.arp_ndp import NeighbourPacket, decode_packet, encode_query, encode_reply

CLIENT_MAC, OWNER_MAC = "02:00:00:00:00:01", "02:00:00:00:00:02"
FAMILIES = pytest.mark.parametrize(
    ("vip", "client", "owner"),
    [
        tuple(map(ip_address, ("192.168.1.50", "192.168.1.1", "192.168.1.2"))),
        tuple(map(ip_address, ("fd00::1:2:3", "fd00::1", "fd00::2"))),
    ],
)


@FAMILIES
@pytest.mark.parametrize("is_dad", [False, True])
def test_a_query_gets_a_reply_with_the_mac_of_the_owner(vip, client, owner, is_dad):
    received = decode_packet(encode_query(CLIENT_MAC, vip, None if is_dad else client))
    assert received == NeighbourPacket(True, vip, CLIENT_MAC, type(vip)(0) if is_dad else client)
    source = vip if is_dad or vip.version == 4 else owner
    assert decode_packet(encode_reply(received, OWNER_MAC, owner)) == NeighbourPacket(False, vip, OWNER_MAC, source)


@FAMILIES
def test_a_truncated_frame_is_ignored(vip, client, owner):
    frame = encode_query(CLIENT_MAC, vip, None)
    assert not any(decode_packet(frame[:length]) for length in range(len(frame)))


def test_a_solicitation_goes_to_the_solicited_node_group_and_must_not_be_routed():
    frame = encode_query(CLIENT_MAC, ip_address("fd00::1:2:3"), None)
    assert (frame[:6].hex(":"), ip_address(frame[38:54])) == ("33:33:ff:02:00:03", ip_address("ff02::1:ff02:3"))
    assert decode_packet(frame[:21] + b"\xfe" + frame[22:]) is None
