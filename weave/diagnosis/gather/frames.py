"""Capture frames with packet sockets (packet(7)): count probes and their replies, and find spoofed sources.

A probe packet is identified by its protocol, its source port or ICMP echo identifier, and one of its addresses: NAT may
have changed the other address. A BPF filter matches the ports, so that other traffic costs no time.
"""

import socket
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from itertools import islice, product

import trio

from weave.api.diagnosis.check import HopKind
from weave.diagnosis.facts import SpoofedSource
from weave.diagnosis.findings.paths.packets import ANSWERED, REFUSED
from weave.diagnosis.results import HTTP_PROXY_PORT, CapturePoint, HopPacketCounts
from weave.model.addresses import IPAddress, ip_address
from weave.model.protocols import ETHERNET_BYTES
from weave.system.linux.sockets import JUMP_IF_EQUAL, LOAD_BYTE, LOAD_HALF, RETURN, Instruction, attach_filter

ETH_P_ALL = 3
MAX_BYTES = 256
"""The snap length: an Ethernet header, the longest IPv4 header, and the start of the payload."""
_PROTOCOLS = {("icmp", 4): 1, ("icmp", 6): 58, ("tcp", 4): 6, ("tcp", 6): 6, ("udp", 4): 17, ("udp", 6): 17}
_TCP_FLAGS_AT, _RST = 13, 0x04
CAPTURE_S = 1.2
"""The duration of the packet capture: long enough for one retransmission, which typically takes a second."""
MAX_FRAMES = 20_000
"""The maximum number of frames that are captured on a busy host."""
MAX_SOURCES = 8
_SENDERS = {0x0800: (12, 4), 0x86DD: (8, 16), 0x0806: (14, 4)}
"""Offset and length of the sender's address in IPv4, IPv6 and ARP."""
_ARP_REPLY = bytes.fromhex("0806 0001 0800 06 04 0002")
"""The EtherType, and the ARP header up to its operation."""


@dataclass(frozen=True, slots=True)
class ProbeCaptureFilter:
    """Identifies the packets of a probe."""

    protocol: str
    source: IPAddress
    destination: IPAddress
    source_ports_or_echo_ids: tuple[int, ...]


class ProbePacketCounter:
    """Counts probe packets with one packet socket per interface, in the network namespace of the creating thread."""

    def __init__(self, probe: ProbeCaptureFilter, devices: Mapping[CapturePoint, str]) -> None:
        """Start counting. `devices` has the interface of each capture point; the name "" means all interfaces."""
        self._probe_filter = probe
        self.probe_outcomes: dict[int, str] = {}
        """After `counts_per_hop`: the outcome of each answered probe, by mark. A TCP reset is `refused`."""
        self.other_reply_source: IPAddress | None = None
        """After `counts_per_hop`: the source of a reply that did not come from the destination of the probes."""
        self.reply_source_port = 0
        """After `counts_per_hop`: the source port of a UDP reply at the first interface; 0 if there was none."""
        self._sockets: dict[CapturePoint, socket.socket] = {}
        for point, device in devices.items():
            with suppress(OSError):  # the device does not exist
                self._sockets[point] = _open_packet_socket(device, probe)

    def counts_per_hop(self, host: str) -> list[HopPacketCounts]:
        """Return the counts of each interface of `host`, in order. Omit the HTTP proxy unless it answered a probe."""
        hops = [self._count_frames(host, point) for point in self._sockets]
        return [hop for hop in hops if hop.capture_point != HTTP_PROXY_PORT or (hop.probe_count and hop.reply_count)]

    def close(self) -> None:
        """Stop counting. Closing a packet socket blocks for an RCU grace period, so a thread closes the sockets."""
        stack = ExitStack()
        for sniffer in self._sockets.values():
            stack.enter_context(sniffer)
        trio.lowlevel.start_thread_soon(stack.close, lambda _: None)

    def _count_frames(self, host: str, point: CapturePoint) -> HopPacketCounts:
        probes: set[int] = set()
        replies: set[int] = set()
        with suppress(OSError):  # no more frames, or ENETDOWN: the interface is down, such as an unused sleeve
            while True:
                frame = self._sockets[point].recv(MAX_BYTES)
                if (parsed := parse_source_port_or_echo_id(frame, self._probe_filter)) is None:
                    continue
                probe_id, is_reply = parsed
                if not is_reply:
                    probes.add(probe_id)
                # The LAN's capture is on all interfaces, so it also sees a local backend's replies to the VIP's owner.
                elif point.kind is not HopKind.LAN or _is_from_destination(frame, self._probe_filter):
                    replies.add(probe_id)
                    if self._probe_filter.protocol == "udp" and not self.reply_source_port:
                        self.reply_source_port = _source_port(frame, self._probe_filter.source.version)
                    if not _is_from_destination(frame, self._probe_filter):
                        self.other_reply_source = _source_ip(frame, self._probe_filter.source.version)
                    self.probe_outcomes.setdefault(
                        probe_id, REFUSED if _is_tcp_reset(frame, self._probe_filter) else ANSWERED
                    )
        return HopPacketCounts(host, point, len(probes), len(replies))


def receive_frames(sniffer: socket.socket, seconds: float) -> Iterator[tuple[bytes, str, int]]:
    """Yield each frame that arrives within `seconds`, with its interface and packet type. May raise `TimeoutError`."""
    until = time.monotonic() + seconds
    while (rest := until - time.monotonic()) > 0:
        sniffer.settimeout(rest)
        frame, (device, _, kind, *_) = sniffer.recvfrom(MAX_BYTES)
        yield frame, device, kind


def _open_packet_socket(device: str, probe: ProbeCaptureFilter) -> socket.socket:
    socket.if_nametoindex(device or "lo")  # fail early: closing a packet socket blocks
    sniffer = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0 if device else socket.htons(ETH_P_ALL))
    try:
        attach_filter(sniffer, _build_bpf_filter(probe))
        sniffer.setblocking(False)
        if device:
            sniffer.bind((device, ETH_P_ALL))
    except OSError:
        sniffer.close()
        raise
    return sniffer


def _build_bpf_filter(probe: ProbeCaptureFilter) -> list[Instruction]:
    """Return a BPF program that accepts only packets whose port or ICMP id is one of `probe.marks`."""
    ethertype, protocol_at, body_at = (0x0800, 23, 34) if probe.source.version == 4 else (0x86DD, 20, 54)
    rows = [
        (LOAD_HALF, 0, 0, 12),
        (JUMP_IF_EQUAL, 0, 2, ethertype),
        (LOAD_BYTE, 0, 0, protocol_at),
        (JUMP_IF_EQUAL, 1, 0, _PROTOCOLS[probe.protocol, probe.source.version]),
        (RETURN, 0, 0, 0),
    ]
    for offset, mark in product((4,) if probe.protocol == "icmp" else (0, 2), probe.source_ports_or_echo_ids):
        rows += [(LOAD_HALF, 0, 0, body_at + offset), (JUMP_IF_EQUAL, 0, 1, mark), (RETURN, 0, 0, MAX_BYTES)]
    return [*rows, (RETURN, 0, 0, 0)]


def _is_from_destination(frame: bytes, probe: ProbeCaptureFilter) -> bool:
    return _source_ip(frame, probe.source.version) == probe.destination


def _source_ip(frame: bytes, version: int) -> IPAddress:
    packet = frame[ETHERNET_BYTES:]
    return ip_address(packet[12:16] if version == 4 else packet[8:24])


def _source_port(frame: bytes, version: int) -> int:
    port_at = ETHERNET_BYTES + (20 if version == 4 else 40)
    return int.from_bytes(frame[port_at : port_at + 2])


def _is_tcp_reset(frame: bytes, probe: ProbeCaptureFilter) -> bool:
    flags_at = ETHERNET_BYTES + (20 if probe.source.version == 4 else 40) + _TCP_FLAGS_AT
    return probe.protocol == "tcp" and bool(int.from_bytes(frame[flags_at : flags_at + 1]) & _RST)


def parse_source_port_or_echo_id(frame: bytes, probe: ProbeCaptureFilter) -> tuple[int, bool] | None:
    """Return a frame's source port or ICMP id, and whether the frame is a reply; None for unrelated traffic."""
    packet, is_v4 = frame[ETHERNET_BYTES:], probe.source.version == 4
    addresses, body = (
        ((packet[12:16], packet[16:20]), packet[20:]) if is_v4 else ((packet[8:24], packet[24:40]), packet[40:])
    )
    if len(body) < 8 or {probe.source.packed, probe.destination.packed}.isdisjoint(addresses):
        return None
    if probe.protocol == "icmp":
        is_reply = body[0] in (0, 129)
        mark = int.from_bytes(body[4:6])
    else:
        is_reply = int.from_bytes(body[:2]) not in probe.source_ports_or_echo_ids
        mark = int.from_bytes(body[2:4] if is_reply else body[:2])
    return (mark, is_reply) if mark in probe.source_ports_or_echo_ids else None


def capture_spoofed_sources(ports: Mapping[str, tuple[str, frozenset[IPAddress]]]) -> list[SpoofedSource]:
    """Capture packets and return the spoofed sources, which the source guard drops. Blocking.

    `ports` has the assigned MAC and addresses of each bridge port.
    """
    sources: dict[SpoofedSource, None] = {}
    with suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) as sniffer:
        for frame, port, kind in islice(receive_frames(sniffer, CAPTURE_S), MAX_FRAMES):
            if (
                kind != socket.PACKET_OUTGOING
                and port in ports
                and (spoofed := find_spoofed_source(port, frame, *ports[port]))
            ):
                sources[spoofed] = None
                if len(sources) == MAX_SOURCES:
                    break
    return list(sources)


def find_spoofed_source(port: str, frame: bytes, mac: str, addresses: frozenset[IPAddress]) -> SpoofedSource | None:
    """Return the spoofed source MAC or address of a frame; None if both are assigned to the port. No I/O."""
    sender, kind = frame[6:12].hex(":"), int.from_bytes(frame[12:14])
    if sender != mac:
        return SpoofedSource(port, mac=sender)
    if kind not in _SENDERS:
        return None
    start, length = _SENDERS[kind]
    packed = frame[ETHERNET_BYTES + start : ETHERNET_BYTES + start + length]
    if len(packed) < length:
        return None
    address = ip_address(packed)
    is_assigned = address in addresses or address.is_unspecified or (address.version == 6 and address.is_link_local)
    return None if is_assigned else SpoofedSource(port, address=address, is_arp_reply=frame[12:22] == _ARP_REPLY)
