"""Build UDP frames with valid checksums."""

import struct
from ipaddress import ip_address

from weave.net.sleeve.protocol.wire import RECORD_LENGTH

MACS = bytes.fromhex("02000000000b02000000000a")
ALONE = struct.Struct("<BBHHHH")
UDP, TCP = 17, 6


def checksum(length: bytes) -> int:
    total = sum(struct.unpack(f">{len(length) // 2}H", length))
    while total > 0xFFFF:
        total = (total & 0xFFFF) + (total >> 16)
    return total


def frame(
    payload: bytes,
    *,
    source: str = "10.32.0.1",
    port: int = 1000,
    protocol: int = UDP,
    number: int = 1,
    flags: int = 0x4000,
    has_checksum: bool = False,
    padding: bytes = b"",
    options: bytes = b"",
) -> bytes:
    """Return a frame as the bridge hands it over: the UDP checksum is that of the pseudo header alone."""
    here = ip_address(source)
    there = ip_address("10.32.0.2" if here.version == 4 else "fd00::2")
    ends, length = here.packed + there.packed, 8 + len(payload)
    udp = struct.pack(">HHHH", port, 2000, length, checksum(ends + struct.pack(">HH", protocol, length)))
    if here.version == 4:
        words = 5 + len(options) // 4
        head = struct.pack(">BBHHHBBH", 0x40 | words, 0, 4 * words + length, number, flags, 64, protocol, 0)
        ip = head[:10] + struct.pack(">H", 0xFFFF ^ checksum(head + ends + options)) + ends + options
        ethernet = MACS + b"\x08\0"
    else:
        ip = struct.pack(">IHBB", 0x6000_0000, length, protocol, 64) + ends
        ethernet = MACS + b"\x86\xdd"
    virtio = bytes(10) if has_checksum else ALONE.pack(1, 0, 0, 0, len(ethernet + ip), 6)
    return virtio + ethernet + ip + udp + payload + padding


def unit(frames: list[bytes]) -> memoryview:
    return memoryview(b"".join(RECORD_LENGTH.pack(len(each)) + each for each in frames))
