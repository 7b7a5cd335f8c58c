"""Build IGMP and MLD general queries, to which containers reply with their multicast groups. No I/O.

The versions are IGMPv2 (RFC 2236) and MLDv1 (RFC 2710), as in the kernel's bridge. If several hosts send queries, a
bridge elects the querier with the lowest source address. All weave routers use the same source address, so bridges
accept the queries of every router.
"""

from ipaddress import IPv4Address, IPv6Address
from struct import Struct

from weave.net.bridge.groups import multicast_mac
from weave.net.containers.frames import ETHERTYPE_IPV4, ICMPV6, icmpv6_all_nodes_frame
from weave.system.checksum import with_checksum

MAX_RESPONSE_S = 10
_ALL_SYSTEMS = IPv4Address("224.0.0.1")
_LOWEST = IPv6Address("fe80::1").packed
"""The source of MLD queries must be a link-local address. No reply is sent to it."""
_IP4 = Struct(">BBHHHBBH4s4s4s")
_IGMP = 2
_IGMP_QUERY = 0x11
_MLD_QUERY = 130
_ROUTER_ALERT4 = bytes([148, 4, 0, 0])
_ROUTER_ALERT6 = bytes([ICMPV6, 0, 5, 2, 0, 0, 1, 0])
_NETWORK_CONTROL = 0xC0


def general_query_frames(mac: bytes) -> tuple[bytes, bytes]:
    """Return an IGMP and an MLD general query as Ethernet frames with this source MAC."""
    mld = bytes([_MLD_QUERY, 0, 0, 0]) + (MAX_RESPONSE_S * 1000).to_bytes(2) + bytes(18)
    return (
        multicast_mac(_ALL_SYSTEMS) + mac + ETHERTYPE_IPV4.to_bytes(2) + _igmp_query(),
        icmpv6_all_nodes_frame(mac, _LOWEST, mld, hop_limit=1, options=_ROUTER_ALERT6),
    )


def _igmp_query() -> bytes:
    message = with_checksum(bytes([_IGMP_QUERY, MAX_RESPONSE_S * 10]) + bytes(6), offset=2)
    length = _IP4.size + len(message)
    header = _IP4.pack(
        4 << 4 | _IP4.size // 4,
        _NETWORK_CONTROL,
        length,
        0,
        0,
        1,
        _IGMP,
        0,
        bytes(4),
        _ALL_SYSTEMS.packed,
        _ROUTER_ALERT4,
    )
    return with_checksum(header, offset=10) + message
