"""Count probes and replies on network interfaces, with non-blocking packet sockets (packet(7)).

A probe packet is identified by its addresses, its protocol, and its source port or ICMP echo identifier. A BPF filter
matches the addresses, so that other traffic costs no time.
"""

import ctypes
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from struct import Struct

from weave.addresses import IPAddress

ETH_P_ALL = 3
SO_ATTACH_FILTER = 26
ETHERNET_BYTES = 14
MAX_BYTES = 256
"""The snap length: an Ethernet header, the longest IPv4 header, and the start of the payload."""
_PROTOCOLS = {("icmp", 4): 1, ("icmp", 6): 58, ("tcp", 4): 6, ("tcp", 6): 6, ("udp", 4): 17, ("udp", 6): 17}
_INSTRUCTION = Struct("=HBBI")
_LOAD_HALF, _LOAD_BYTE, _LOAD_WORD, _JUMP_IF_EQUAL, _RETURN = 0x28, 0x30, 0x20, 0x15, 0x06
"""Instructions of classic BPF: linux/bpf_common.h."""


@dataclass(frozen=True, slots=True)
class ProbePacket:
    """Identifies the packets of a probe."""

    protocol: str
    source: IPAddress
    destination: IPAddress
    marks: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class Count:
    """The number of probes and replies that were captured on one interface."""

    place: str
    probes: int
    replies: int


class PacketCounter:
    """Counts probe packets with one packet socket per interface, in the network namespace of the creating thread."""

    def __init__(self, probe: ProbePacket, devices: Mapping[str, str]) -> None:
        """Start counting. `devices` maps the description of each interface to its name."""
        self._probe = probe
        self._sockets: dict[str, socket.socket] = {}
        for place, device in devices.items():
            with suppress(OSError):  # the device has just been removed
                self._sockets[place] = _listen(device, probe)

    def counts(self) -> list[Count]:
        """Return the current probe and reply counts of each interface, in the order of `devices`."""
        return [Count(place, *self._seen(sniffer)) for place, sniffer in self._sockets.items()]

    def close(self) -> None:
        """Stop counting."""
        for sniffer in self._sockets.values():
            sniffer.close()

    def _seen(self, sniffer: socket.socket) -> tuple[int, int]:
        probes: set[int] = set()
        replies: set[int] = set()
        with suppress(BlockingIOError):
            while True:
                found = read_mark(sniffer.recv(MAX_BYTES), self._probe)
                if found is not None:
                    (replies if found[1] else probes).add(found[0])
        return len(probes), len(replies)


def _listen(device: str, probe: ProbePacket) -> socket.socket:
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    try:
        program = _filter(probe)
        code = ctypes.create_string_buffer(b"".join(program))
        sniffer.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER,
                           Struct("@HP").pack(len(program), ctypes.addressof(code)))
        sniffer.setblocking(False)
        sniffer.bind((device, ETH_P_ALL))
    except OSError:
        sniffer.close()
        raise
    return sniffer


def _filter(probe: ProbePacket) -> Sequence[bytes]:
    """Return a BPF program that accepts packets between the probe's addresses.

    For IPv6, it compares the last 32 bits.
    """
    is_v4 = probe.source.version == 4
    ethertype, protocol_at, source_at, destination_at = (0x0800, 23, 26, 30) if is_v4 else (0x86DD, 20, 34, 50)
    one, other = (int(address) & 0xFFFFFFFF for address in (probe.source, probe.destination))
    return [_INSTRUCTION.pack(*row) for row in (
        (_LOAD_HALF, 0, 0, 12), (_JUMP_IF_EQUAL, 0, 10, ethertype),
        (_LOAD_BYTE, 0, 0, protocol_at), (_JUMP_IF_EQUAL, 0, 8, _PROTOCOLS[probe.protocol, probe.source.version]),
        (_LOAD_WORD, 0, 0, source_at), (_JUMP_IF_EQUAL, 0, 2, one),
        (_LOAD_WORD, 0, 0, destination_at), (_JUMP_IF_EQUAL, 3, 4, other),
        (_JUMP_IF_EQUAL, 0, 3, other),
        (_LOAD_WORD, 0, 0, destination_at), (_JUMP_IF_EQUAL, 0, 1, one),
        (_RETURN, 0, 0, MAX_BYTES), (_RETURN, 0, 0, 0))]


def read_mark(frame: bytes, probe: ProbePacket) -> tuple[int, bool] | None:
    """Return a frame's source port or ICMP id, and whether the frame is a reply; None for unrelated traffic."""
    packet = frame[ETHERNET_BYTES:]
    is_v4 = probe.source.version == 4
    if (len(packet) < 40 and not is_v4) or len(packet) < 28:
        return None
    header = (packet[0] & 15) * 4 if is_v4 else 40
    source = packet[12:16] if is_v4 else packet[8:24]
    is_answer = source == probe.destination.packed
    body = packet[header:header + 8]
    if probe.protocol == "icmp":
        mark = int.from_bytes(body[4:6])
    else:
        mark = int.from_bytes(body[2:4] if is_answer else body[0:2])
    return (mark, is_answer) if mark in probe.marks else None
