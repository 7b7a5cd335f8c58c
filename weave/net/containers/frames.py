"""Build the frames that announce the addresses of a new interface. No I/O.

These are gratuitous ARP (RFC 5227 section 3, an announcement) and unsolicited neighbour advertisements (RFC 4861
section 7.2.6). A host that knows the address with another MAC updates its neighbour entry at once.
"""

from ipaddress import IPv6Address
from struct import Struct

from weave.system.checksum import with_checksum

_IPV4_BYTES = 4
_BROADCAST = b"\xff" * 6
_ALL_NODES_MAC = bytes.fromhex("333300000001")
_ALL_NODES = IPv6Address("ff02::1").packed
_ARP = Struct(">6s6sH HHBBH 6s4s6s4s")
_IP6 = Struct(">6s6sH IHBB 16s16s")
_ADVERTISEMENT = Struct(">BBHI16s BB6s")
ETHERTYPE_ARP = 0x0806
ETHERTYPE_IPV4 = 0x0800
ETHERTYPE_IPV6 = 0x86DD
_ETHERNET = 1
_REQUEST = 1
ICMPV6 = 58
_HOP_BY_HOP = 0
_HOPS = 255
_NEIGHBOUR_ADVERTISEMENT = 136
_OVERRIDE = 0x20000000
_TARGET_LINK_ADDRESS = 2


def gratuitous_arp_ndp_frame(mac: bytes, packed_address: bytes) -> bytes:
    """Return a gratuitous ARP frame for an IPv4 address, or an unsolicited neighbour advertisement for IPv6."""
    if len(packed_address) == _IPV4_BYTES:
        return _ARP.pack(
            _BROADCAST,
            mac,
            ETHERTYPE_ARP,
            _ETHERNET,
            ETHERTYPE_IPV4,
            6,
            4,
            _REQUEST,
            mac,
            packed_address,
            bytes(6),
            packed_address,
        )
    message = _ADVERTISEMENT.pack(
        _NEIGHBOUR_ADVERTISEMENT, 0, 0, _OVERRIDE, packed_address, _TARGET_LINK_ADDRESS, 1, mac
    )
    return icmpv6_all_nodes_frame(mac, packed_address, message, hop_limit=_HOPS)


def icmpv6_all_nodes_frame(mac: bytes, source: bytes, message: bytes, *, hop_limit: int, options: bytes = b"") -> bytes:
    """Return the Ethernet frame of an ICMPv6 message to all nodes on the link, with these hop-by-hop `options`."""
    pseudo = source + _ALL_NODES + len(message).to_bytes(4) + bytes([0, 0, 0, ICMPV6])
    header = _IP6.pack(
        _ALL_NODES_MAC,
        mac,
        ETHERTYPE_IPV6,
        6 << 28,
        len(options) + len(message),
        _HOP_BY_HOP if options else ICMPV6,
        hop_limit,
        source,
        _ALL_NODES,
    )
    return header + options + with_checksum(message, offset=2, pseudo_header=pseudo)
