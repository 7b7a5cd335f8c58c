"""Gossip about VIPs, which must survive a round trip, and ARP and NDP frames, whose replies must be valid."""

from contextlib import suppress
from ipaddress import ip_address

from weave.net.arp_ndp import decode_packet, encode_query, encode_reply
from weave.traffic.vip.core.election import VipClaim
from weave.traffic.vip.core.reasons import IneligibilityCode, IneligibilityReason
from weave.traffic.vip.gossip import HOST_ENTRY, HostGossipEntry, decode_claim, decode_vip, encode_claim
from weave.wire import WireError

KEY = ip_address("192.168.1.50").packed
MAC = "02:00:00:00:00:09"


def target(data: bytes) -> None:
    with suppress(WireError):
        assert decode_vip(data).packed == data
    with suppress(WireError):
        claim = decode_claim(data)
        assert decode_claim(encode_claim(claim)) == claim
    with suppress(WireError):
        host = HOST_ENTRY.unpack(data)
        assert HOST_ENTRY.unpack(HOST_ENTRY.pack(host)) == host
    if (packet := decode_packet(data)) is not None:
        assert decode_packet(encode_reply(packet, MAC, packet.sender_ip)) is not None


SEEDS: list[bytes] = [
    encode_claim(VipClaim(3, is_owner=True)),
    encode_claim(VipClaim(ineligibility_reason=IneligibilityReason(IneligibilityCode.ADDRESS_CONFLICT, (MAC,)))),
    HOST_ENTRY.pack(HostGossipEntry(frozenset({MAC}))),
    KEY,
    encode_query(MAC, ip_address(KEY), None),
    encode_query(MAC, ip_address("fd00::50"), ip_address("fd00::1")),
]
