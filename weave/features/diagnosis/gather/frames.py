"""Count probes and replies on network interfaces, with non-blocking packet sockets (packet(7)).

A probe packet is identified by its protocol, its source port or ICMP echo identifier, and one of its addresses: NAT may
have changed the other address. A BPF filter matches the ports, so that other traffic costs no time.
"""

import ctypes
import socket
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import product
from struct import Struct

import trio

from weave.addresses import IPAddress

ETH_P_ALL = 3
SO_ATTACH_FILTER = 26
ETHERNET_BYTES = 14
MAX_BYTES = 256
"""The snap length: an Ethernet header, the longest IPv4 header, and the start of the payload."""
_PROTOCOLS = {("icmp", 4): 1, ("icmp", 6): 58, ("tcp", 4): 6, ("tcp", 6): 6, ("udp", 4): 17, ("udp", 6): 17}
_TCP_FLAGS_AT, _RST = 13, 0x04
_INSTRUCTION = Struct("=HBBI")
_LOAD_HALF, _LOAD_BYTE, _JUMP_IF_EQUAL, _RETURN = 0x28, 0x30, 0x15, 0x06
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
        """Start counting. `devices` maps a description to an interface name; the name "" means all interfaces."""
        self._probe = probe
        self.answers: dict[int, str] = {}
        """After `counts`: the outcome of each probe whose reply was captured, by mark. A TCP reset is `refused`."""
        self._sockets: dict[str, socket.socket] = {}
        for place, device in devices.items():
            with suppress(OSError):  # the device has just been removed
                self._sockets[place] = _listen(device, probe)

    def counts(self) -> list[Count]:
        """Return the current probe and reply counts of each interface, in the order of `devices`."""
        return [Count(place, *self._seen(sniffer)) for place, sniffer in self._sockets.items()]

    def close(self) -> None:
        """Stop counting. Closing a packet socket blocks for an RCU grace period, so a thread closes the sockets."""
        stack = ExitStack()
        for sniffer in self._sockets.values():
            stack.enter_context(sniffer)
        trio.lowlevel.start_thread_soon(stack.close, lambda _: None)

    def _seen(self, sniffer: socket.socket) -> tuple[int, int]:
        seen: set[tuple[int, bool] | None] = set()
        with suppress(OSError):  # no more frames, or ENETDOWN: the interface is down, such as an unused sleeve
            while True:
                seen.add(found := read_mark(frame := sniffer.recv(MAX_BYTES), self._probe))
                if found and found[1]:
                    self.answers.setdefault(found[0], "refused" if _is_reset(frame, self._probe) else "answered")
        replies = sum(is_reply for _, is_reply in filter(None, seen))
        return len(seen - {None}) - replies, replies


def _listen(device: str, probe: ProbePacket) -> socket.socket:
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0 if device else socket.htons(ETH_P_ALL))
    try:
        program = _filter(probe)
        code = ctypes.create_string_buffer(b"".join(program))
        sniffer.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER,
                           Struct("@HP").pack(len(program), ctypes.addressof(code)))
        sniffer.setblocking(False)
        if device:
            sniffer.bind((device, ETH_P_ALL))
    except OSError:
        sniffer.close()
        raise
    return sniffer


def _filter(probe: ProbePacket) -> Sequence[bytes]:
    """Return a BPF program that accepts only packets whose port or ICMP id is one of `probe.marks`."""
    ethertype, protocol_at, body_at = (0x0800, 23, 34) if probe.source.version == 4 else (0x86DD, 20, 54)
    rows = [(_LOAD_HALF, 0, 0, 12), (_JUMP_IF_EQUAL, 0, 2, ethertype), (_LOAD_BYTE, 0, 0, protocol_at),
            (_JUMP_IF_EQUAL, 1, 0, _PROTOCOLS[probe.protocol, probe.source.version]), (_RETURN, 0, 0, 0)]
    for offset, mark in product((4,) if probe.protocol == "icmp" else (0, 2), probe.marks):
        rows += [(_LOAD_HALF, 0, 0, body_at + offset), (_JUMP_IF_EQUAL, 0, 1, mark), (_RETURN, 0, 0, MAX_BYTES)]
    return [_INSTRUCTION.pack(*row) for row in (*rows, (_RETURN, 0, 0, 0))]


def _is_reset(frame: bytes, probe: ProbePacket) -> bool:
    flags_at = ETHERNET_BYTES + (20 if probe.source.version == 4 else 40) + _TCP_FLAGS_AT
    return probe.protocol == "tcp" and bool(int.from_bytes(frame[flags_at:flags_at + 1]) & _RST)


def read_mark(frame: bytes, probe: ProbePacket) -> tuple[int, bool] | None:
    """Return a frame's source port or ICMP id, and whether the frame is a reply; None for unrelated traffic."""
    packet, is_v4 = frame[ETHERNET_BYTES:], probe.source.version == 4
    addresses, body = ((packet[12:16], packet[16:20]), packet[20:]) if is_v4 else (
        (packet[8:24], packet[24:40]), packet[40:])
    if len(body) < 8 or {probe.source.packed, probe.destination.packed}.isdisjoint(addresses):
        return None
    is_reply = body[0] in (0, 129) if probe.protocol == "icmp" else int.from_bytes(body[:2]) not in probe.marks
    mark = int.from_bytes(body[4:6] if probe.protocol == "icmp" else body[2:4] if is_reply else body[:2])
    return (mark, is_reply) if mark in probe.marks else None
