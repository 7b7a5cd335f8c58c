"""Encode and decode the Ethernet frames of ARP (RFC 826) and NDP (RFC 4861). No I/O.

A *query* is an ARP request or a neighbour solicitation. A query without a sender IP is duplicate address detection
(DAD; RFC 5227, RFC 4862): its sender is about to use the address.
"""

from dataclasses import dataclass
from ipaddress import IPv4Address, IPv6Address
from struct import Struct

from weave.model.addresses import IPAddress, mac_bytes
from weave.net.containers.frames import ETHERTYPE_ARP, ETHERTYPE_IPV4, ETHERTYPE_IPV6, ICMPV6, gratuitous_arp_ndp_frame
from weave.system.checksum import with_checksum

ARP_REQUEST = 1
ARP_REPLY = 2
SOLICITATION = 135
ADVERTISEMENT = 136
_ARP = Struct(">6s6sH HHBBH 6s4s6s4s")
_ARP_HEADER = (ETHERTYPE_ARP, 1, ETHERTYPE_IPV4, 6, 4)
"""The EtherType, then hardware type, protocol, and the lengths of their addresses."""
_IP6 = Struct(">6s6sH IHBB 16s16s")
_NDP = Struct(">BBHI16s")
_BROADCAST = b"\xff" * 6
_SOLICITED_NODE = IPv6Address("ff02::1:ff00:0").packed[:13]
_HOP_LIMIT = 255
"""The hop limit that NDP requires, which proves that a packet was not routed."""
_SOLICITED = 0x40000000
_SOURCE_MAC_OPTION = b"\x01\x01"
_TARGET_MAC_OPTION = b"\x02\x01"


@dataclass(frozen=True, slots=True)
class NeighbourPacket:
    """An ARP or NDP query or reply."""

    is_query: bool
    target_ip: IPAddress
    """The address that is being resolved."""
    sender_mac: str
    """The MAC of the sender."""
    sender_ip: IPAddress
    """The IP address of the sender; unspecified for DAD."""


def encode_query(mac: str, address: IPAddress, source: IPAddress | None) -> bytes:
    """Return an ARP request or neighbour solicitation. Without `source`, it is an ARP probe or a DAD solicitation."""
    own = mac_bytes(mac)
    sender = bytes(len(address.packed)) if source is None else source.packed
    if address.version == 4:
        return _ARP.pack(_BROADCAST, own, *_ARP_HEADER, ARP_REQUEST, own, sender, bytes(6), address.packed)
    group = _SOLICITED_NODE + address.packed[13:]
    option = b"" if source is None else _SOURCE_MAC_OPTION + own
    return _encode_icmpv6(
        b"\x33\x33" + group[12:], own, sender, group, _NDP.pack(SOLICITATION, 0, 0, 0, address.packed) + option
    )


def encode_reply(received: NeighbourPacket, mac: str, source: IPAddress) -> bytes:
    """Return the ARP reply or neighbour advertisement that answers a query, sent from this MAC and IP address.

    As for any NDP proxy, the override flag of the advertisement is not set. So a late reply from a stalled router
    cannot overwrite the neighbour entry for the VIP's next owner.
    """
    own = mac_bytes(mac)
    client = mac_bytes(received.sender_mac)
    address = received.target_ip.packed
    if received.target_ip.version == 4:
        return _ARP.pack(client, own, *_ARP_HEADER, ARP_REPLY, own, address, client, received.sender_ip.packed)
    if received.sender_ip.is_unspecified:
        return gratuitous_arp_ndp_frame(own, address)
    return _encode_icmpv6(
        client,
        own,
        source.packed,
        received.sender_ip.packed,
        _NDP.pack(ADVERTISEMENT, 0, 0, _SOLICITED, address) + _TARGET_MAC_OPTION + own,
    )


def _encode_icmpv6(to_mac: bytes, from_mac: bytes, source: bytes, destination: bytes, message: bytes) -> bytes:
    pseudo = source + destination + len(message).to_bytes(4) + ICMPV6.to_bytes(4)
    return _IP6.pack(
        to_mac, from_mac, ETHERTYPE_IPV6, 6 << 28, len(message), ICMPV6, _HOP_LIMIT, source, destination
    ) + with_checksum(message, offset=2, pseudo_header=pseudo)


def decode_packet(frame: bytes) -> NeighbourPacket | None:
    """Decode a query or a reply; return None for any other frame."""
    if len(frame) >= _ARP.size and frame[12:14] == ETHERTYPE_ARP.to_bytes(2):
        _, _, *header, operation, mac, sender, _, target = _ARP.unpack_from(frame)
        if tuple(header) != _ARP_HEADER or operation not in (ARP_REQUEST, ARP_REPLY):
            return None
        is_query = operation == ARP_REQUEST
        return NeighbourPacket(is_query, IPv4Address(target if is_query else sender), mac.hex(":"), IPv4Address(sender))
    if len(frame) < _IP6.size + _NDP.size:
        return None
    _, mac, ethertype, _, _, protocol, hop_limit, source, _ = _IP6.unpack_from(frame)
    kind, code, _, _, target = _NDP.unpack_from(frame, _IP6.size)
    if (ethertype, protocol, hop_limit, code) != (ETHERTYPE_IPV6, ICMPV6, _HOP_LIMIT, 0) or kind not in (
        SOLICITATION,
        ADVERTISEMENT,
    ):
        return None
    return NeighbourPacket(kind == SOLICITATION, IPv6Address(target), mac.hex(":"), IPv6Address(source))
