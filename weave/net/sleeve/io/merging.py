"""Coalesce consecutive UDP frames of the same flow and size into one large frame, as the kernel's GRO does. No I/O.

The kernel's cost for a small frame is far higher than the sleeve's: each frame passes the bridge, the filters and a
veth pair. So datagrams of the same flow and size with an offloaded checksum are merged into one frame. The virtio
header of the merged frame specifies where the kernel must split that frame if a receiver needs single datagrams. All
other frames stay unchanged, and the order is kept.

Layout of a frame in a frame batch, with each field shown as `offset name (size in bytes)`:

    0 length (4) · 4 virtio header (10) · 14 Ethernet (14) · 28 IPv4 without options (20) or IPv6 (40) · UDP · payload
"""

from collections.abc import Iterator, Sequence
from struct import Struct

from weave.model.protocols import ETHERNET_BYTES, IPPROTO_UDP
from weave.net.sleeve.limits import MAX_SEGMENTS, TAP_HEADER
from weave.net.sleeve.protocol.wire import RECORD_HEAD, frame_end_offset
from weave.system.checksum import checksum, ones_complement_sum

_MAX_MERGED_BYTES = 65_000
_VIRTIO = Struct("<BBHHHH")
_NEEDS_CHECKSUM = 1
_GSO_UDP = 5
_CHECKSUM_AT = 6
_UDP_BYTES = 8
_TYPE = slice(12, 14)
_V4_PLAIN = 0x45
"""The first byte of an IPv4 header without options."""
_ID = slice(RECORD_HEAD + TAP_HEADER + 18, RECORD_HEAD + TAP_HEADER + 20)
_WHOLE = (b"\0\0", b"\x40\0")
"""Flags and offset of an unfragmented IPv4 packet, with and without "don't fragment"."""


class _UdpLayout:
    """The header layout of a UDP frame for one IP version, used to detect frames of the same flow.

    `header_struct` unpacks these parts, in order: the record length, the virtio header, the bytes before the IP length,
    the IP length, the bytes up to the IP addresses, the addresses and ports, and the UDP length.
    """

    def __init__(self, fields: Struct, ip_bytes: int, ethertype: bytes) -> None:
        self.header_struct = fields
        self.ip_header_bytes = ip_bytes
        self.ethertype = ethertype
        self.udp_offset = ETHERNET_BYTES + ip_bytes
        self.payload_offset = RECORD_HEAD + TAP_HEADER + self.udp_offset + _UDP_BYTES
        self.non_gso_virtio_header = _VIRTIO.pack(_NEEDS_CHECKSUM, 0, 0, 0, self.udp_offset, _CHECKSUM_AT)
        """The virtio header of a single frame with an offloaded checksum."""


_V4 = _UdpLayout(Struct("<4s10s16s2s2x4s2x12s2s"), 20, b"\x08\0")
_V6 = _UdpLayout(Struct("<4s10s18s2s2s36s2s"), 40, b"\x86\xdd")


def coalesced_frames(batch: memoryview) -> Iterator[Sequence[bytes | memoryview]]:
    """Yield a `writev` buffer list for each frame of a frame batch, after coalescing UDP frames of the same flow.

    Raise `SleeveError` if the batch is truncated.
    """
    at = 0
    end = len(batch)
    while at < end:
        start = at
        at = frame_end_offset(batch, at)
        stride = at - start
        count, family = _count_coalescible_frames(batch, start, stride)
        if family is None:
            yield (batch[start + RECORD_HEAD : at],)
            continue
        at = start + count * stride
        header = _coalesced_header(
            family, batch[start : start + family.payload_offset], stride - family.payload_offset, count
        )
        yield [header, *(batch[place + family.payload_offset : place + stride] for place in range(start, at, stride))]


def _count_coalescible_frames(batch: memoryview, start: int, stride: int) -> tuple[int, _UdpLayout | None]:
    """Return how many consecutive UDP frames can be coalesced, and their header layout."""
    virtio = batch[start + RECORD_HEAD : start + RECORD_HEAD + TAP_HEADER]
    if virtio == _V4.non_gso_virtio_header:
        family = _V4
    elif virtio == _V6.non_gso_virtio_header:
        family = _V6
    else:
        return 1, None
    if stride <= family.payload_offset:
        return 1, None
    unpack = family.header_struct.unpack_from
    first = unpack(batch, start)
    end = min(len(batch), start + stride * min(MAX_SEGMENTS, _MAX_MERGED_BYTES // (stride - family.payload_offset)))
    at = start + stride
    while at + stride <= end and unpack(batch, at) == first:
        at += stride
    count = (at - start) // stride
    return count, family if count > 1 and _is_coalescible_udp(family, first, stride - family.payload_offset) else None


def _is_coalescible_udp(family: _UdpLayout, fields: tuple[bytes, ...], size: int) -> bool:
    """Return whether a frame is unfragmented UDP with `size` payload bytes, and no IP options or extension headers."""
    _, _, first, length, second, _, udp_length = fields
    if first[_TYPE] != family.ethertype or udp_length != _pack_u16(size + _UDP_BYTES):
        return False
    if family is _V6:
        return length == udp_length and second[0] == IPPROTO_UDP
    return (
        length == _pack_u16(size + _UDP_BYTES + family.ip_header_bytes)
        and first[ETHERNET_BYTES] == _V4_PLAIN
        and second[:2] in _WHOLE
        and second[3] == IPPROTO_UDP
    )


def _coalesced_header(family: _UdpLayout, header: memoryview, size: int, count: int) -> bytes:
    """Return the headers of the coalesced frame."""
    _, _, first, _, second, ends, _ = family.header_struct.unpack_from(header)
    data = _UDP_BYTES + size * count
    length = _pack_u16(data)
    virtio = _VIRTIO.pack(
        _NEEDS_CHECKSUM, _GSO_UDP, family.udp_offset + _UDP_BYTES, size, family.udp_offset, _CHECKSUM_AT
    )
    udp = ends + length + _pack_u16(ones_complement_sum(ends[:-4] + b"\0\x11" + length))
    if family is _V6:
        return b"".join((virtio, first, length, second, udp))
    before: bytes = first + _pack_u16(data + family.ip_header_bytes) + bytes(header[_ID]) + second
    return b"".join((virtio, before, _pack_u16(checksum(before[ETHERNET_BYTES:] + ends[:8])), udp))


def _pack_u16(number: int) -> bytes:
    return number.to_bytes(2, "big")
