"""Encode and decode the control messages (cmsg) that carry the local IP of a datagram: IP_PKTINFO and IPV6_PKTINFO."""

import socket
from ipaddress import IPv4Address, IPv6Address
from struct import Struct

from weave.addresses import IPAddress

IP_PKTINFO = 8
CONTROL_BYTES = 64
"""Room for the control messages of one datagram: the GSO or GRO segment size (24), and IPV6_PKTINFO (40)."""
_HEADER = Struct("=Qii")
_IPV4 = Struct("=Qii4x4s8x")
"""The header, and `ipi_spec_dst` of `struct in_pktinfo`. The interface index stays 0, so that routing chooses it."""
_IPV6 = Struct("=Qii16s8x")
_IPV4_HEADER = (28, socket.IPPROTO_IP, IP_PKTINFO)
_IPV6_HEADER = (36, socket.IPPROTO_IPV6, socket.IPV6_PKTINFO)


def encode_source(source: IPAddress) -> bytes:
    """Return the control message that sets the source IP of a datagram."""
    if source.version == 4:
        return _IPV4.pack(*_IPV4_HEADER, source.packed)
    return _IPV6.pack(*_IPV6_HEADER, source.packed)


def to_ancillary_data(control: bytes) -> list[tuple[int, int, bytes]]:
    """Convert one control message to the form that `socket.sendmsg` takes."""
    length, level, kind = _HEADER.unpack_from(control)
    return [(level, kind, control[_HEADER.size : length])]


def decode_local_ip(control: bytes) -> IPAddress | None:
    """Return the local IP at which a datagram arrived, given its control messages; None if they contain no IP."""
    offset = 0
    while offset + _IPV4.size <= len(control):
        header = _HEADER.unpack_from(control, offset)
        if header == _IPV4_HEADER:
            return IPv4Address(_IPV4.unpack_from(control, offset)[3])
        if header == _IPV6_HEADER and offset + _IPV6.size <= len(control):
            return IPv6Address(_IPV6.unpack_from(control, offset)[3])
        offset += max(_HEADER.size, header[0] + 7 & ~7)
    return None
