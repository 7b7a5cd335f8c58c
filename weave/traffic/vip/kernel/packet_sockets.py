"""Packet sockets that send ARP and NDP probes for VIPs, and answer the queries that the kernel does not answer.

Each socket has a BPF filter, so that other traffic on the LAN does not wake the router. The sockets stay open, because
the kernel takes milliseconds to close a packet socket.
"""

import logging
import socket
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from enum import Enum

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, mac_bytes
from weave.net import arp_ndp
from weave.net.arp_ndp import NeighbourPacket
from weave.net.containers.frames import ETHERTYPE_ARP, ETHERTYPE_IPV6, ICMPV6, gratuitous_arp_ndp_frame
from weave.system.linux.sockets import (
    JUMP_IF_EQUAL,
    LOAD_BYTE,
    LOAD_HALF,
    LOAD_WORD,
    RETURN,
    Instruction,
    attach_filter,
)
from weave.traffic.vip.core.eligibility import Nic

log = logging.getLogger("weave.vip")

FRAME_BYTES = 128
MAX_BURST = 512
"""The number of frames that one read takes from a socket: more than the default receive buffer holds."""
MAX_REPLIES = 1 << 14
"""The number of addresses whose last reply is remembered."""


class FrameFilter(Enum):
    """A packet socket filter: an EtherType, and a (load instruction, offset, value) tuple for each condition."""

    ARP_REPLIES = ETHERTYPE_ARP, ((LOAD_HALF, 20, arp_ndp.ARP_REPLY),)
    ARP_REQUESTS = ETHERTYPE_ARP, ((LOAD_HALF, 20, arp_ndp.ARP_REQUEST),)
    ARP_DAD = ETHERTYPE_ARP, ((LOAD_HALF, 20, arp_ndp.ARP_REQUEST), (LOAD_WORD, 28, 0))
    SOLICITATIONS = ETHERTYPE_IPV6, ((LOAD_BYTE, 20, ICMPV6), (LOAD_BYTE, 54, arp_ndp.SOLICITATION))
    ADVERTISEMENTS = ETHERTYPE_IPV6, ((LOAD_BYTE, 20, ICMPV6), (LOAD_BYTE, 54, arp_ndp.ADVERTISEMENT))


def _open_socket(nic: Nic, frames: FrameFilter) -> socket.socket:
    ethertype, conditions = frames.value
    program: list[Instruction] = []
    for number, (load, offset, value) in enumerate(conditions):
        program += [(load, 0, 0, offset), (JUMP_IF_EQUAL, 0, 2 * (len(conditions) - number) - 1, value)]
    program += [(RETURN, 0, 0, FRAME_BYTES), (RETURN, 0, 0, 0)]
    sock = None
    try:
        sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, 0)
        attach_filter(sock, program)
        sock.bind((nic.ifname, ethertype))
    except OSError as exc:
        if sock is not None:
            sock.close()
        fix = "; run the router with CAP_NET_RAW" if isinstance(exc, PermissionError) else ""
        raise EnvironmentFailure(f"cannot open a packet socket on {nic.ifname}: {exc.strerror}{fix}") from exc
    return sock


def _receive_packets(sock: socket.socket) -> Iterator[NeighbourPacket]:
    """Yield the queued packets. The socket stays usable after the one ENETDOWN that follows a link flap."""
    with suppress(OSError):
        for _ in range(MAX_BURST):
            frame, (_, _, kind, _, _) = sock.recvfrom(FRAME_BYTES)
            if kind != socket.PACKET_OTHERHOST and (packet := arp_ndp.decode_packet(frame)) is not None:
                yield packet


class ArpNdpProber:
    """Sends ARP and NDP probes and announcements. Replies are read only on demand."""

    def __init__(self, own_macs: Callable[[], Collection[str]]) -> None:
        """A reply from one of `own_macs` is ignored: it comes from another NIC of this host on the same LAN."""
        self._own_macs = own_macs
        self._sockets: dict[Nic, socket.socket] = {}
        self._replies: dict[IPAddress, tuple[int, NeighbourPacket]] = {}
        """The last reply for each address, with the number of probes that had been sent when the reply was read."""
        self._sent_probe_count = 0

    def send_probe(self, nic: Nic, address: IPAddress, *, with_dad: bool = False) -> int:
        """Send an ARP or NDP query for an address, and return the probe's number. `with_dad` adds a DAD query."""
        self._read_replies(nic)
        self._sent_probe_count += 1
        for source in (nic.address, None) if with_dad else (nic.address,):
            self._send_frame(nic, arp_ndp.encode_query(nic.mac, address, source), "probe", address)
        return self._sent_probe_count

    def read_reply(self, nic: Nic, address: IPAddress, probe: int) -> NeighbourPacket | None:
        """Return the ARP or NDP reply for `address` received since probe number `probe` was sent; None if none."""
        self._read_replies(nic)
        sent, packet = self._replies.get(address, (0, None))
        return packet if sent >= probe else None

    def announce(self, nic: Nic, address: IPAddress) -> None:
        """Send a gratuitous ARP or an unsolicited neighbour advertisement for an address."""
        self._send_frame(nic, gratuitous_arp_ndp_frame(mac_bytes(nic.mac), address.packed), "announce", address)

    def close_sockets_except(self, nics: Collection[Nic]) -> None:
        """Close the sockets of all NICs except `nics`."""
        for nic in self._sockets.keys() - nics:
            self._sockets.pop(nic).close()

    def _send_frame(self, nic: Nic, frame: bytes, verb: str, address: IPAddress) -> None:
        if nic not in self._sockets:
            self._sockets[nic] = _open_socket(
                nic, FrameFilter.ARP_REPLIES if nic.address.version == 4 else FrameFilter.ADVERTISEMENTS
            )
        try:
            self._sockets[nic].send(frame)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot {verb} {address} on {nic.ifname}: {exc.strerror}") from exc

    def _read_replies(self, nic: Nic) -> None:
        for packet in _receive_packets(self._sockets[nic]) if nic in self._sockets else ():
            if packet.sender_mac not in self._own_macs():
                self._replies.pop(packet.target_ip, None)
                self._replies[packet.target_ip] = self._sent_probe_count, packet
                if len(self._replies) > MAX_REPLIES:
                    del self._replies[next(iter(self._replies))]


class ArpNdpResponder:
    """Answers ARP and NDP queries on the NICs that carry a VIP."""

    def __init__(self, nursery: trio.Nursery, should_answer: Callable[[Nic, NeighbourPacket], bool]) -> None:
        self._nursery = nursery
        self._should_answer = should_answer
        self._listeners: dict[tuple[Nic, FrameFilter], trio.CancelScope] = {}

    def listen(self, nics: Mapping[Nic, FrameFilter]) -> None:
        """Listen on each NIC in `nics` with its frame filter, and stop listening on all other NICs."""
        for key in self._listeners.keys() - nics.items():
            self._listeners.pop(key).cancel()
        for nic, frames in nics.items() - self._listeners.keys():
            sock = _open_socket(nic, frames)
            self._listeners[nic, frames] = scope = trio.CancelScope()
            self._nursery.start_soon(self._answer_queries, nic, sock, scope)

    async def _answer_queries(self, nic: Nic, sock: socket.socket, scope: trio.CancelScope) -> None:
        with sock, scope:
            while True:
                await trio.lowlevel.wait_readable(sock)
                for packet in _receive_packets(sock):
                    if self._should_answer(nic, packet):
                        try:
                            sock.send(arp_ndp.encode_reply(packet, nic.mac, nic.address))
                        except OSError as exc:  # the client repeats its query
                            log.debug("cannot answer for a VIP", extra=fields(address=packet.target_ip, reason=exc))
