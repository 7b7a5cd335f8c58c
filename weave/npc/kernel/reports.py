"""Read the denied packets that the kernel logs through NFLOG.

The rules rate-limit logging (`nft_text.REPORTS_PER_S`), and unread messages are lost. So the log is incomplete, and the
number of denied packets comes from nftables counters instead. If another process uses the NFLOG group, or the kernel
lacks NFLOG, only the counters are available.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from struct import Struct

import trio

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPAddress, ip_address
from weave.netlink.codec import Message, encode_message, read_error, split_datagram
from weave.netlink.constants import NETLINK_NETFILTER, NLM_F_ACK, NLMSG_ERROR
from weave.netlink.netfilter.packet_log import RECEIVE_BYTES, bind_log_group, parse_nflog_packets
from weave.nft.hooks import PROBE_TTLS
from weave.nft.routing import POLICY_REPORTS
from weave.npc.ruleset.nft_text import REPORT_BYTES

TRANSPORTS = {1: "ICMP", 6: "TCP", 17: "UDP", 58: "ICMPv6", 132: "SCTP"}
WITH_PORTS = frozenset({6, 17, 132})
_PORTS = Struct(">HH")


@dataclass(frozen=True, slots=True)
class DeniedPacket:
    """One denied packet."""

    nflog_tag: str
    source: IPAddress
    destination: IPAddress
    protocol: str
    source_port: int
    destination_port: int
    """0 if the protocol has no ports."""
    probe_id: int = 0
    """The source port or the echo identifier, if the packet has the TTL of a probe of `weave check`."""


@contextmanager
def open_nflog_socket(
    group: int = POLICY_REPORTS, copied_bytes: int = REPORT_BYTES, *, is_unbatched: bool = False
) -> Iterator[socket.socket]:
    """Provide a socket that receives the packets of an NFLOG group; raise `EnvironmentFailure` if this fails.

    With `is_unbatched`, the kernel delivers each packet immediately instead of in batches.
    """
    try:
        opened = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC, NETLINK_NETFILTER)
    except OSError as exc:
        raise EnvironmentFailure(f"cannot open a netlink socket for NFLOG: {exc.strerror}") from exc
    with opened:
        opened.bind((0, 0))
        opened.settimeout(5)
        for number, message in enumerate(bind_log_group(group, copied_bytes, is_unbatched=is_unbatched), 1):
            _configure_nflog(opened, group, message, number)
        opened.setblocking(False)
        yield opened


def _configure_nflog(nflog_socket: socket.socket, group: int, message: Message, number: int) -> None:
    try:
        nflog_socket.send(encode_message(message._replace(flags=message.flags | NLM_F_ACK), number))
        codes = [
            read_error(notice)[0]
            for notice in split_datagram(nflog_socket.recv(RECEIVE_BYTES))
            if notice.message_type == NLMSG_ERROR
        ]
    except OSError as exc:
        raise EnvironmentFailure(f"cannot subscribe to NFLOG: {exc.strerror or exc}") from exc
    if any(codes):
        raise EnvironmentFailure(
            f"cannot subscribe to NFLOG group {group}: {os.strerror(abs(codes[0]))}; check "
            "whether another process, such as ulogd, uses that group"
        )


async def receive_denied_packets(nflog_socket: socket.socket) -> list[DeniedPacket]:
    """Wait for logged packets, skipping invalid ones."""
    await trio.lowlevel.wait_readable(nflog_socket)
    try:
        data = nflog_socket.recv(RECEIVE_BYTES)
    except BlockingIOError, OSError:
        return []  # reports were lost; the counters are still correct
    return parse_denied_packets(data)


def parse_denied_packets(data: bytes) -> list[DeniedPacket]:
    """Parse the denied packets in one NFLOG datagram; raise `MalformedNetlink` if it is invalid."""
    reports = (
        _parse_denied_packet(tag.partition(b"\0")[0].decode(errors="replace").strip(), packet)
        for tag, packet in parse_nflog_packets(data)
    )
    return [report for report in reports if report is not None]


def _parse_denied_packet(tag: str, packet: bytes) -> DeniedPacket | None:
    """Parse the headers of an IP packet; None if they are invalid. IPv6 extension headers are not supported."""
    version = packet[0] >> 4 if packet else 0
    if version == 4 and len(packet) >= 20:
        start = (packet[0] & 15) * 4
        ttl = packet[8]
        protocol = packet[9]
        source = packet[12:16]
        destination = packet[16:20]
    elif version == 6 and len(packet) >= 40:
        start = 40
        protocol = packet[6]
        ttl = packet[7]
        source = packet[8:24]
        destination = packet[24:40]
    else:
        return None
    ports = (0, 0)
    if protocol in WITH_PORTS and len(packet) >= start + _PORTS.size:
        ports = _PORTS.unpack_from(packet, start)
    probe_id = ports[0] if protocol in WITH_PORTS else int.from_bytes(packet[start + 4 : start + 6])
    return DeniedPacket(
        tag,
        ip_address(source),
        ip_address(destination),
        TRANSPORTS.get(protocol, str(protocol)),
        *ports,
        probe_id=probe_id if ttl in PROBE_TTLS else 0,
    )
