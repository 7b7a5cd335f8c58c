"""Parse IP packets with DNS replies, and prepare them for reinjection. No I/O.

NFLOG delivers packets without valid checksums, and may coalesce TCP segments into a packet above the MTU. This module
computes the checksums and splits such packets.
"""

from collections.abc import Iterator
from struct import Struct
from typing import NamedTuple

from weave.model.protocols import IPPROTO_TCP, IPPROTO_UDP
from weave.system.checksum import MOST, checksum

IPV6_HEADER = 40
UDP_HEADER = 8
_PORTS = Struct(">HH")
_SHORT = Struct(">H")
_LONG = Struct(">I")
_CHECKSUM_AT = {IPPROTO_TCP: 16, IPPROTO_UDP: 6}
_FIN = 0x01
_SYN = 0x02
_PSH = 0x08
_TRUNCATED = 0x02
DNS_HEADER = 12


class ParsedPacket(NamedTuple):
    """One packet with its parsed headers."""

    data: bytes
    ip_version: int
    protocol: int
    transport_offset: int
    payload_offset: int

    @property
    def packed_src_and_dst_ips(self) -> bytes:
        """Return the bytes of the source and destination addresses."""
        return self.data[12:20] if self.ip_version == 4 else self.data[8:40]

    @property
    def packed_destination_ip(self) -> bytes:
        """Return the destination address."""
        return self.data[16:20] if self.ip_version == 4 else self.data[24:40]

    @property
    def payload(self) -> bytes:
        """Return the payload of TCP or UDP."""
        return self.data[self.payload_offset :]

    @property
    def stream_id(self) -> bytes:
        """Return the identifier of the TCP connection."""
        return self.packed_src_and_dst_ips + self.data[self.transport_offset : self.transport_offset + _PORTS.size]

    @property
    def tcp_sequence_number(self) -> int:
        """Return the TCP sequence number of the first byte of the payload."""
        number: int = _LONG.unpack_from(self.data, self.transport_offset + 4)[0]
        return number + self.is_syn & 0xFFFFFFFF

    @property
    def is_syn(self) -> bool:
        """Return whether the packet has the TCP SYN flag."""
        return bool(self.data[self.transport_offset + 13] & _SYN)


def parse_packet(data: bytes) -> ParsedPacket | None:
    """Parse a packet; None if it is neither TCP nor UDP, or truncated."""
    try:
        version = data[0] >> 4
        protocol, at = (data[9], (data[0] & 15) * 4) if version == 4 else (data[6], IPV6_HEADER)
        if protocol not in _CHECKSUM_AT:
            return None
        size = UDP_HEADER if protocol == IPPROTO_UDP else (data[at + 12] >> 4) * 4
        if not len(data) >= at + size >= at + UDP_HEADER:
            return None
        return ParsedPacket(data, version, protocol, at, at + size)
    except IndexError:
        return None


def prepare_for_reinjection(packet: ParsedPacket, mtu: int) -> Iterator[bytes]:
    """Yield a diverted DNS reply ready for reinjection, with valid checksums.

    If the packet exceeds the MTU, a TCP packet is split into segments, and a UDP reply is truncated.
    """
    if len(packet.data) <= mtu:
        yield _update_checksums(packet, bytearray(packet.data))
    elif packet.protocol == IPPROTO_UDP:
        yield _truncate_reply(packet)
    else:
        yield from _split_into_segments(packet, mtu)


def _truncate_reply(packet: ParsedPacket) -> bytes:
    """Return a copy of a DNS reply without answers and with the TC flag, so the client retries over TCP (RFC 1035)."""
    header = bytearray(packet.payload[:DNS_HEADER])
    header[2] |= _TRUNCATED
    header[6:] = bytes(len(header) - 6)  # keep only the question section
    question = packet.payload[DNS_HEADER:]
    end = question.find(0) + 5
    return _replace_payload(packet, bytes(header) + question[:end], 0, is_last=True)


def _split_into_segments(packet: ParsedPacket, mtu: int) -> Iterator[bytes]:
    room = mtu - packet.payload_offset
    for start in range(0, len(packet.payload), room):
        part = packet.payload[start : start + room]
        yield _replace_payload(packet, part, start, is_last=start + room >= len(packet.payload))


def _replace_payload(packet: ParsedPacket, payload: bytes, offset: int, *, is_last: bool) -> bytes:
    """Return a copy of the packet with a new payload. For TCP, `offset` is added to the sequence number."""
    data = bytearray(packet.data[: packet.payload_offset] + payload)
    at = packet.transport_offset
    if packet.ip_version == 4:
        _SHORT.pack_into(data, 2, len(data))
    else:
        _SHORT.pack_into(data, 4, len(data) - IPV6_HEADER)
    if packet.protocol == IPPROTO_UDP:
        _SHORT.pack_into(data, at + 4, UDP_HEADER + len(payload))
    else:
        number: int = _LONG.unpack_from(data, at + 4)[0]
        _LONG.pack_into(data, at + 4, number + offset & 0xFFFFFFFF)
        if not is_last:
            data[at + 13] &= ~(_FIN | _PSH)
    return _update_checksums(packet, data)


def _update_checksums(packet: ParsedPacket, data: bytearray) -> bytes:
    at = packet.transport_offset
    place = packet.transport_offset + _CHECKSUM_AT[packet.protocol]
    data[place : place + 2] = b"\0\0"
    length = len(data) - at
    covered = (
        packet.packed_src_and_dst_ips + _LONG.pack(packet.protocol) + _LONG.pack(length) + data[at:] + bytes(length % 2)
    )
    _SHORT.pack_into(data, place, checksum(covered) or MOST)  # in UDP, 0 means no checksum
    return bytes(data)
