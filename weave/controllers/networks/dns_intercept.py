"""Intercept the DNS queries of a container before they reach its name server.

The kernel delivers the queries through an NFQUEUE in the container's network namespace (see `dns_ruleset`). A query
continues to the name server if the router does not answer it, if the queue is full, or if no socket is bound
to the queue. The open socket keeps the namespace alive, so it must be closed when the container is detached.
"""

import errno
import socket
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from functools import partial

import trio

from weave.controllers.networks.dns_ruleset import (
    build_reply_packet,
    dns_intercept_transaction,
    extract_query,
    is_from_loopback_to_remote_ip,
    resolver_block_transaction,
    resolver_unblock_transaction,
)
from weave.dns.limits import QUEUE_BURST, QUEUE_DATAGRAM_BYTES
from weave.dns.message import BadQuery, NotAQuery, parse_query
from weave.dns.relay import build_servfail
from weave.model.addresses import IPAddress
from weave.model.protocols import DNS_PORT
from weave.net.containers.veth import LOOPBACK
from weave.net.host import sysctl
from weave.net.host.namespace import run_in_netns_async
from weave.netlink import policy_routing
from weave.netlink.codec import encode_message, read_error, split_datagram
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_NETLINK, NETLINK_NETFILTER, NLMSG_ERROR
from weave.netlink.messages import set_link_up
from weave.netlink.packet_queue import QueuedPacket, accept_packet, bind_queue, read_queued_packets, replace_packet
from weave.nft.routing import DNS_FALLBACK_PRIORITY, DNS_FALLBACK_TABLE, DNS_QUEUE, STANDBY_QUEUE

COPIED_BYTES = 2048
"""The copy range of the queue, which exceeds the size of any DNS query."""
MAX_QUEUED = 256
"""The queue length per container. Further queries bypass the queue and reach the name server."""
_UNSUPPORTED = frozenset({errno.ENOENT, errno.EOPNOTSUPP})
"""The errors of a kernel that was built without one of the required nftables expressions."""
PURPOSE = "answer a container's DNS queries"
BUSY_QUEUE_TIMEOUT_S = 2.0
"""The time in which the previous standby must close its queues, if the router stops right after it took them over."""
BUSY_QUEUE_INTERVAL_S = 0.05

Answer = Callable[[bytes], bytes | None]
"""Returns the reply to a query, or None to pass the query on to the name server."""


async def open_dns_nfqueue(
    namespace: int, name_server: IPAddress | None, *, is_handover: bool = False, is_blocked: bool = False
) -> socket.socket:
    """Queue a namespace's queries to `name_server` (None: any server); raise `EnvironmentFailure` on failure.

    `is_handover` means that the standby has answered the queries so far. `is_blocked` is as in `block_resolver`.
    """

    def intercept(_cleanup: ExitStack) -> socket.socket:
        with ExitStack() as on_failure:
            queue_socket = on_failure.enter_context(
                _bind_nfqueue(DNS_QUEUE)
            )  # first, so that no query bypasses the queue
            _redirect_queries(name_server, DNS_QUEUE, is_handover=is_handover)
            if name_server is not None and (is_blocked or is_handover):
                _load_resolver_block(name_server, is_blocked=is_blocked)
            on_failure.pop_all()
        return queue_socket

    return await run_in_netns_async(namespace, intercept)


async def block_resolver(namespace: int, resolver: IPAddress, *, is_blocked: bool) -> None:
    """Drop or admit the queries that the router does not answer; raise `EnvironmentFailure` on failure."""
    await run_in_netns_async(namespace, lambda _cleanup: _load_resolver_block(resolver, is_blocked=is_blocked))


def _load_resolver_block(resolver: IPAddress, *, is_blocked: bool) -> None:
    transaction = resolver_block_transaction if is_blocked else resolver_unblock_transaction
    with Netlink(NETLINK_NETFILTER) as rules:
        try:
            rules.transact(transaction(resolver), "filter a container's DNS queries")
        except NetlinkFailure as exc:
            if is_blocked or exc.code != errno.ENOENT:
                raise


async def bind_standby_nfqueues(namespaces: Sequence[int], stack: ExitStack) -> list[socket.socket]:
    """Bind the standby's queue in each namespace, until `stack` is closed; raise `EnvironmentFailure` on failure."""
    deadline = time.monotonic() + BUSY_QUEUE_TIMEOUT_S

    def bind_when_free(_cleanup: ExitStack) -> socket.socket:
        while True:
            try:
                return stack.enter_context(_bind_nfqueue(STANDBY_QUEUE))
            except NetlinkFailure as exc:
                if exc.code != errno.EPERM or time.monotonic() > deadline:  # EPERM: another socket has the queue
                    raise
            time.sleep(BUSY_QUEUE_INTERVAL_S)

    return [await run_in_netns_async(namespace, bind_when_free) for namespace in namespaces]


async def redirect_to_standby(namespace: int, name_server: IPAddress | None) -> None:
    """Send a namespace's queries to the standby's queue; raise `EnvironmentFailure` on failure."""
    await run_in_netns_async(
        namespace, lambda _cleanup: _redirect_queries(name_server, STANDBY_QUEUE, is_handover=True)
    )


async def serve_queries(queue_socket: socket.socket, answer: Answer, queue: int = DNS_QUEUE) -> None:
    """Answer the queued DNS queries until cancelled; raise `EnvironmentFailure` if the queue fails."""
    while True:
        await trio.lowlevel.wait_readable(queue_socket)
        answer_burst(queue_socket, _receive(queue_socket), answer, queue)


def answer_burst(queue_socket: socket.socket, datagram: bytes, answer: Answer, queue: int = DNS_QUEUE) -> None:
    """Answer a received netlink datagram and those that follow; raise `EnvironmentFailure` if the queue fails.

    A lookup sends its A and AAAA queries together, so one system call returns all verdicts.
    """
    packets: list[QueuedPacket] = []
    while datagram:
        _raise_netlink_error(datagram)
        packets += read_queued_packets(datagram)
        datagram = _receive(queue_socket) if len(packets) < QUEUE_BURST else b""
    if verdicts := [_encode_verdict(packet, answer, queue) for packet in packets]:
        try:
            queue_socket.send(b"".join(verdicts))
        except OSError as exc:
            check_queue_error(exc)


def check_queue_error(error: OSError) -> None:
    """Raise `EnvironmentFailure`, unless the queue is only empty or has overflowed."""
    if error.errno not in (errno.EAGAIN, errno.ENOBUFS):  # ENOBUFS: lost queries, which clients repeat
        raise NetlinkFailure(PURPOSE, error.errno or 0) from error


def _receive(queue_socket: socket.socket) -> bytes:
    """Return the next netlink datagram; empty if there is none."""
    try:
        return queue_socket.recv(QUEUE_DATAGRAM_BYTES)
    except OSError as exc:
        check_queue_error(exc)
        return b""


def _raise_netlink_error(datagram: bytes) -> None:
    for notice in split_datagram(datagram):
        if notice.message_type == NLMSG_ERROR and (code := read_error(notice)[0]) not in (0, errno.ENOENT):
            raise NetlinkFailure(PURPOSE, code)  # ENOENT: a packet was removed before its verdict


def _encode_verdict(packet: QueuedPacket, answer: Answer, queue: int) -> bytes:
    """Return the NFQUEUE verdict for a packet: accept it, or replace it with a DNS reply."""
    query = extract_query(packet.data)
    reply = answer(query) if query else None
    if reply is None and query and is_from_loopback_to_remote_ip(packet.data):
        reply = _build_servfail(query)
    if reply is None:
        return encode_message(accept_packet(queue, packet), 0)
    return encode_message(replace_packet(queue, packet, build_reply_packet(packet.data, reply)), 0)


def _build_servfail(query: bytes) -> bytes | None:
    try:
        return build_servfail(parse_query(query))
    except (NotAQuery, BadQuery):
        return None


def _load_rules(version: int, name_server: IPAddress | None, queue: int, *, is_handover: bool) -> None:
    transaction = partial(dns_intercept_transaction, version, name_server, queue=queue, is_handover=is_handover)
    with Netlink(NETLINK_NETFILTER) as rules:
        try:
            rules.transact(transaction(by_iptables=False), PURPOSE)
        except NetlinkFailure as exc:
            if exc.code not in _UNSUPPORTED:
                raise
            rules.transact(transaction(by_iptables=True), PURPOSE)


def _add_dns_fallback_route(version: int) -> None:
    """Route DNS queries to `lo` if no other route matches, because a packet without a route never reaches nftables.

    A container in internal networks has no route to its name server. If the router does not know the name, the query
    fails at once: with SERVFAIL in IPv4, and with an ICMP error in IPv6.
    """
    with Netlink() as netlink:
        for error in netlink.run_collecting_errors(
            [
                set_link_up(LOOPBACK),
                policy_routing.set_local_default_route(version, DNS_FALLBACK_TABLE, LOOPBACK),
                policy_routing.add_udp_port_rule(version, DNS_FALLBACK_PRIORITY, DNS_FALLBACK_TABLE, DNS_PORT),
            ]
        ):
            if error.code != errno.EEXIST and version == 4:  # a container may have IPv6 disabled
                raise NetlinkFailure(PURPOSE, error.code, error.reason)


def _redirect_queries(name_server: IPAddress | None, queue: int, *, is_handover: bool) -> None:
    """Load the nftables rules that send the DNS queries of the current namespace to an NFQUEUE."""
    if name_server is not None:
        _load_rules(name_server.version, name_server, queue, is_handover=is_handover)
    else:
        for version in sysctl.enabled_ip_versions():
            _load_rules(version, None, queue, is_handover=is_handover)
            _add_dns_fallback_route(version)


def _bind_nfqueue(queue: int) -> socket.socket:
    """Return a socket that is bound to an NFQUEUE of the current namespace."""
    opened = socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)
    try:
        opened.bind((0, 0))
        opened.send(
            b"".join(
                encode_message(message, number)
                for number, message in enumerate(bind_queue(queue, COPIED_BYTES, MAX_QUEUED), 1)
            )
        )
        with suppress(BlockingIOError):  # the kernel replies at once, and only with an error
            _raise_netlink_error(opened.recv(QUEUE_DATAGRAM_BYTES, socket.MSG_PEEK))
    except OSError as exc:
        opened.close()
        raise NetlinkFailure(PURPOSE, exc.errno or 0) from exc
    except NetlinkFailure:
        opened.close()
        raise
    return opened
