"""Find the containers whose packets the source guard drops because of a spoofed source MAC or address. Blocking.

The guard has one counter for all containers. Packets are captured to identify the senders only if it has increased.
"""

import json
import socket
import time
from collections.abc import Mapping
from contextlib import suppress

from weave.addresses import IPAddress, ip_address
from weave.features.diagnosis.facts import SpoofedSource
from weave.features.diagnosis.gather.frames import ETH_P_ALL, ETHERNET_BYTES, MAX_BYTES
from weave.features.diagnosis.gather.kernel import run
from weave.nft.hooks import PORTS

GUARD = ("nft", "-j", "list", "chain", PORTS.family, PORTS.name, "guard")
CAPTURE_S = 1.2
"""The duration of the packet capture: long enough for one retransmission, which typically takes a second."""
MAX_FRAMES = 20_000
"""The maximum number of frames that are captured on a busy host."""
MAX_SOURCES = 8
_PACKET_OUTGOING = 4
_SENDERS = {0x0800: (12, 4), 0x86DD: (8, 16), 0x0806: (14, 4)}
"""Offset and length of the sender's address in IPv4, IPv6 and ARP."""


def dropped() -> int:
    """Return how many packets the source guard has dropped since it was loaded."""
    try:
        rules = [item["rule"] for item in json.loads(run(*GUARD) or "{}").get("nftables", ()) if "rule" in item]
        return sum(int(part["counter"]["packets"]) for rule in rules for part in rule["expr"] if "counter" in part)
    except (ValueError, KeyError, TypeError):
        return 0


def capture(ports: Mapping[str, tuple[str, frozenset[IPAddress]]]) -> list[SpoofedSource]:
    """Capture packets and return the spoofed sources.

    `ports` has the assigned MAC and addresses of each bridge port.
    """
    found: dict[SpoofedSource, None] = {}
    with suppress(OSError), socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(ETH_P_ALL)) as sniffer:
        until = time.monotonic() + CAPTURE_S
        for _ in range(MAX_FRAMES):
            rest = until - time.monotonic()
            if rest <= 0 or len(found) >= MAX_SOURCES:
                break
            sniffer.settimeout(rest)
            frame, (port, _, direction, *_) = sniffer.recvfrom(MAX_BYTES)
            spoofed = None if direction == _PACKET_OUTGOING or port not in ports else spoofed_source(port, frame,
                                                                                                     *ports[port])
            if spoofed is not None:
                found[spoofed] = None
    return list(found)


def spoofed_source(port: str, frame: bytes, mac: str, addresses: frozenset[IPAddress]) -> SpoofedSource | None:
    """Return the spoofed source MAC or address of a frame; None if both are assigned to the port. No I/O."""
    sender, kind = frame[6:12].hex(":"), int.from_bytes(frame[12:14])
    if sender != mac:
        return SpoofedSource(port, mac=sender)
    if kind not in _SENDERS:
        return None
    start, length = _SENDERS[kind]
    packed = frame[ETHERNET_BYTES + start:ETHERNET_BYTES + start + length]
    if len(packed) < length:
        return None
    address = ip_address(packed)
    is_assigned = address in addresses or address.is_unspecified or (address.version == 6 and address.is_link_local)
    return None if is_assigned else SpoofedSource(port, address=address)
