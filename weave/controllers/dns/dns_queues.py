"""Answer the DNS queries in the containers' NFQUEUEs. This module runs in the DNS process, and imports little.

    NFQUEUE socket ──► cached in C, or else `Responder` ──► a reply through a raw socket, and the verdict NF_DROP
                                                       └──► not weave's name: the verdict NF_ACCEPT

Without the C library, `Responder` answers every query.
"""

import errno
import os
import socket
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from select import POLLIN, poll

from weave.controllers.dns.dns_ruleset import build_reply_packet, extract_udp_payload, is_from_loopback_to_remote_ip
from weave.dns.answer import ContainerView
from weave.dns.forwarder.relay import build_servfail
from weave.dns.limits import MAX_QUEUED_QUERIES, QUEUE_BURST, QUEUE_DATAGRAM_BYTES
from weave.dns.message import BadQuery, NotAQuery, parse_query
from weave.dns.queue_cache import QueueCache, cache_key_suffix
from weave.dns.responder import Responder
from weave.netlink.codec import encode_message, read_error, split_datagram
from weave.netlink.constants import NLMSG_ERROR
from weave.netlink.netfilter.packet_queue import NF_ACCEPT, NF_DROP, QueuedPacket, read_queued_packets, set_verdict

_FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}
_DESTINATION = {4: slice(16, 20), 6: slice(24, 40)}


@dataclass(frozen=True, slots=True)
class QueueSockets:
    """The sockets in one container's network namespace. They keep the namespace alive."""

    queue: socket.socket
    raw_ipv4: socket.socket
    raw_ipv6: socket.socket | None = None
    reply_log: socket.socket | None = None
    """The NFLOG socket. It is closed first, so that the next reader of the queue can bind the NFLOG group too."""

    def __iter__(self) -> Iterator[socket.socket]:
        return filter(None, (self.reply_log, self.queue, self.raw_ipv4, self.raw_ipv6))

    def close(self) -> None:
        """Close the sockets."""
        for opened in self:
            opened.close()


def open_raw_sockets(queue: socket.socket) -> QueueSockets:
    """Open the sockets for the replies to a queue, in the current network namespace; raise `OSError` on failure."""
    kind = socket.SOCK_RAW | socket.SOCK_NONBLOCK
    raw_ipv4 = socket.socket(socket.AF_INET, kind, socket.IPPROTO_RAW)
    try:
        return QueueSockets(queue, raw_ipv4, socket.socket(socket.AF_INET6, kind, socket.IPPROTO_RAW))
    except OSError as exc:
        if exc.errno == errno.EAFNOSUPPORT:
            return QueueSockets(queue, raw_ipv4)
        raw_ipv4.close()
        raise


def raise_netlink_error(datagram: bytes) -> None:
    """Raise `OSError` if a netlink datagram of a queue reports an error."""
    for notice in split_datagram(datagram):
        if notice.message_type == NLMSG_ERROR and (code := read_error(notice)[0]) not in (0, errno.ENOENT):
            raise OSError(code, os.strerror(code))  # ENOENT: a packet was removed before its verdict


class DnsQueueServer:
    """Gives the verdicts and the replies for all queues."""

    def __init__(self, responder: Responder) -> None:
        self._responder = responder
        self._cache = QueueCache.create(responder.container_cache)
        self._lost_reply_count = 0

    def counters(self) -> Counter[str]:
        """Return the counts of queries, under their names in the status report."""
        counters = self._responder.counters()
        counters["dropped_udp_replies"] = self._lost_reply_count + (self._cache.lost_reply_count if self._cache else 0)
        return counters

    def serve_burst(self, sockets: QueueSockets, view: ContainerView) -> None:
        """Answer some of a container's queued queries; raise `OSError` if the queue fails."""
        try:
            if self._cache is None:
                datagram = _receive(sockets.queue)
            else:
                datagram = self._cache.serve_burst(sockets.queue.fileno(), sockets.raw_ipv4.fileno())
            if datagram:
                self._answer_in_python(sockets, view, datagram)
        except OSError as exc:
            if exc.errno != errno.ENOBUFS:  # the kernel has dropped queries, which clients repeat
                raise

    def drain(self, sockets: QueueSockets, view: ContainerView) -> None:
        """Answer all queued queries; raise `OSError` if the queue fails."""
        readable = poll()
        readable.register(sockets.queue, POLLIN)
        for _ in range(MAX_QUEUED_QUERIES):
            if not readable.poll(0):
                return
            self.serve_burst(sockets, view)

    def _answer_in_python(self, sockets: QueueSockets, view: ContainerView, datagram: bytes) -> None:
        """Answer a datagram and those that follow. A lookup's A and AAAA queries get their verdicts in one call."""
        verdicts: list[bytes] = []
        try:
            while datagram:
                raise_netlink_error(datagram)
                verdicts += [self._answer_packet(sockets, view, packet) for packet in read_queued_packets(datagram)]
                datagram = _receive(sockets.queue) if len(verdicts) < QUEUE_BURST else b""
        finally:
            if verdicts:
                sockets.queue.send(b"".join(verdicts))

    def _answer_packet(self, sockets: QueueSockets, view: ContainerView, packet: QueuedPacket) -> bytes:
        """Send the reply if weave has one; return the verdict."""
        query = extract_udp_payload(packet.data)
        key_suffix = b"" if self._cache is None else cache_key_suffix(sockets.queue.fileno())
        reply = self._responder.handle_intercepted_query(query, view, key_suffix) if query else None
        if reply is None and query and is_from_loopback_to_remote_ip(packet.data):
            reply = _build_servfail(query)
        if reply is None:
            return encode_message(set_verdict(packet, NF_ACCEPT), 0)
        self._send_reply(sockets, build_reply_packet(packet.data, reply))
        return encode_message(set_verdict(packet, NF_DROP), 0)

    def _send_reply(self, sockets: QueueSockets, packet: bytes) -> None:
        version = packet[0] >> 4
        raw_socket = sockets.raw_ipv4 if version == 4 else sockets.raw_ipv6
        assert raw_socket is not None, "a kernel without IPv6 queues no IPv6 packet"
        try:
            raw_socket.sendto(packet, (socket.inet_ntop(_FAMILIES[version], packet[_DESTINATION[version]]), 0))
        except OSError:  # the container's own firewall or routes reject the reply
            self._lost_reply_count += 1


def _receive(queue_socket: socket.socket) -> bytes:
    """Return the next netlink datagram; empty if there is none."""
    try:
        return queue_socket.recv(QUEUE_DATAGRAM_BYTES)
    except BlockingIOError:
        return b""


def _build_servfail(query: bytes) -> bytes | None:
    try:
        return build_servfail(parse_query(query))
    except NotAQuery, BadQuery:
        return None
