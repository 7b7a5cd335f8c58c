"""Encode and decode the control messages (cmsg) of a datagram: its local IP (pktinfo), and its TOS or traffic class."""

import socket
from ipaddress import IPv4Address, IPv6Address
from struct import Struct

from weave.model.addresses import IPAddress
from weave.net.sleeve.protocol.ecn import mark_of

IP_PKTINFO = 8
CONTROL_BYTES = 88
"""Room for the control messages of one datagram: GSO or GRO segment size (24), IPV6_PKTINFO (40) and TOS (24)."""
TOS_FROM_END = 8
"""The kernel writes the TOS as the last control message, so its value is this many bytes before their end."""
_HEADER = Struct("=Qii")
_IPV4 = Struct("=Qii4x4s8x")
"""The header, and `ipi_spec_dst` of `struct in_pktinfo`. The interface index stays 0, so that routing chooses it."""
_IPV6 = Struct("=Qii16s8x")
_IPV4_HEADER = (28, socket.IPPROTO_IP, IP_PKTINFO)
_IPV6_HEADER = (36, socket.IPPROTO_IPV6, socket.IPV6_PKTINFO)
_TOS = Struct("=Qiii4x")
_TOS_LENGTH = 20
_TOS_TYPES = {4: (socket.IPPROTO_IP, socket.IP_TOS), 6: (socket.IPPROTO_IPV6, socket.IPV6_TCLASS)}


def encode_source(source: IPAddress) -> bytes:
    """Return the control message that sets the source IP of a datagram."""
    if source.version == 4:
        return _IPV4.pack(*_IPV4_HEADER, source.packed)
    return _IPV6.pack(*_IPV6_HEADER, source.packed)


def encode_ecn(ecn: int, ip_version: int) -> bytes:
    """Return the control message that sets the ECN field of a datagram."""
    return _TOS.pack(_TOS_LENGTH, *_TOS_TYPES[ip_version], ecn)


def to_ancillary_data(control: bytes) -> list[tuple[int, int, bytes]]:
    """Convert control messages to the form that `socket.sendmsg` takes."""
    messages = []
    while control:
        length, level, kind = _HEADER.unpack_from(control)
        messages.append((level, kind, control[_HEADER.size : length]))
        control = control[length + 7 & ~7 :]
    return messages


def decode_ecn_mark(control: memoryview) -> int:
    """Return the ECN mark of a received datagram, given exactly its control messages."""
    if len(control) < _TOS.size or not (mark := mark_of(control[-TOS_FROM_END])):
        return 0
    return mark if _HEADER.unpack_from(control, len(control) - _TOS.size)[1:] in _TOS_TYPES.values() else 0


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
