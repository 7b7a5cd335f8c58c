"""Intercept the DNS queries of a container before they reach its name server.

The kernel delivers the queries through an NFQUEUE in the container's network namespace (see `dns_ruleset`). The router
opens the sockets, and passes them to the DNS process. A full queue drops queries. If no socket is bound to the queue,
the queries continue to the name server, so that public names still resolve.
"""

import errno
import logging
import os
import socket
from collections.abc import Callable, Iterable
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from weave.controllers.dns.dns_queues import QueueSockets, open_raw_sockets, raise_netlink_error
from weave.controllers.dns.dns_ruleset import (
    BLOCK_CHAIN,
    dns_intercept_transaction,
    get_dns_chain,
    reply_log_transaction,
    resolver_block_transaction,
    resolver_unblock_transaction,
)
from weave.dns.limits import MAX_QUEUED_QUERIES, QUEUE_BUFFER_BYTES, QUEUE_DATAGRAM_BYTES
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.protocols import DNS_PORT
from weave.net.containers.veth import LOOPBACK
from weave.net.host import sysctl
from weave.net.host.namespace import namespace_identity, open_namespace, run_in_netns_async
from weave.netlink import policy_routing
from weave.netlink.codec import Message, encode_message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import AF_NETLINK, NETLINK_NETFILTER, NETLINK_NO_ENOBUFS, SOL_NETLINK
from weave.netlink.messages import set_link_up
from weave.netlink.netfilter.packet_log import bind_log_group
from weave.netlink.netfilter.packet_queue import bind_queue
from weave.nft.routing import DNS_FALLBACK_PRIORITY, DNS_FALLBACK_TABLE, RESOLVER_REPLIES
from weave.system.linux.sockets import set_buffer_size

log = logging.getLogger("weave.networks")


COPIED_BYTES = 2048
"""The copy range of the queue and the log, which exceeds the size of any DNS query and of unfragmented replies."""
_UNSUPPORTED = frozenset({errno.ENOENT, errno.EOPNOTSUPP})
"""The errors of a kernel that was built without one of the required nftables expressions."""
PURPOSE = "answer a container's DNS queries"


class InterceptedNamespace:
    """A container's network namespace. Call `close` when the container is detached, to release the namespace."""

    def __init__(self, path: Path, name_server: IPAddress | None, lock: trio.Lock) -> None:
        """Open the namespace, whose queries to `name_server` (None: any server) are to be intercepted.

        The namespaces share `lock`, so that a router's start does not create a thread for each container.
        """
        self.path = path
        self.name_server = name_server
        self.macs: set[str] = set()
        """The MACs of the interfaces that a runtime has connected."""
        self._lock = lock
        self._descriptor: int | None = open_namespace(path)
        _, self.inode = namespace_identity(self._descriptor)
        self._is_resolver_blocked: bool | None = None
        self._unsent_queue: tuple[int, QueueSockets] | None = None

    async def open_queue(self, number: int, *, logs_replies: bool = False) -> bool:
        """Redirect the queries to a queue, unless another socket is bound to it; return whether a queue is unsent.

        With `logs_replies`, also log the replies of Docker's resolver. Raise `EnvironmentFailure` on failure.
        """
        async with self._lock:
            if self._unsent_queue is None:
                sockets = await self._run_in_netns(
                    partial(open_dns_nfqueue, self.name_server, number, logs_replies=logs_replies)
                )
                self._unsent_queue = None if sockets is None else (number, sockets)
            if self._descriptor is None:  # the container was detached in the meantime
                self.close_unsent_queue()
            return self._unsent_queue is not None

    def take_unsent_queue(self) -> tuple[int, QueueSockets] | None:
        """Return the number and the sockets of the queue that `open_queue` has opened. The caller closes them."""
        unsent, self._unsent_queue = self._unsent_queue, None
        return unsent

    def close_unsent_queue(self) -> None:
        """Let the queries bypass a queue that no process reads."""
        if (unsent := self.take_unsent_queue()) is not None:
            unsent[1].close()

    async def block_resolver(self, *, is_blocked: bool) -> None:
        """Drop or admit the queries that weave does not answer; raise `EnvironmentFailure` on failure."""
        async with self._lock:
            if self.name_server is not None and is_blocked != self._is_resolver_blocked:
                await self._run_in_netns(partial(_load_resolver_block, self.name_server, is_blocked=is_blocked))
                self._is_resolver_blocked = is_blocked

    def close(self) -> None:
        """Release the namespace."""
        self.close_unsent_queue()
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None

    async def _run_in_netns[T](self, job: Callable[[], T]) -> T | None:
        if self._descriptor is None:
            return None
        descriptor = os.dup(self._descriptor)  # `close` may be called in the meantime
        try:
            return await run_in_netns_async(descriptor, lambda _cleanup: job())
        finally:
            os.close(descriptor)


def open_dns_nfqueue(name_server: IPAddress | None, number: int, *, logs_replies: bool = False) -> QueueSockets | None:
    """Queue the current namespace's queries; return None if the queue is in use, or raise `EnvironmentFailure`."""
    try:
        with ExitStack() as on_failure:
            queue = on_failure.enter_context(_open_netfilter_socket())
            sockets = open_raw_sockets(queue)
            on_failure.callback(sockets.close)
            if not _bind_nfqueue(queue, number):  # before the rules change, so that no query bypasses the queue
                return None
            with Netlink(NETLINK_NETFILTER) as rules:  # only one, because closing it can wait for an RCU grace period
                _redirect_queries(rules, name_server, number)
                if logs_replies and name_server is not None:
                    sockets = replace(sockets, reply_log=_open_reply_log(rules, name_server))
            on_failure.pop_all()
    except OSError as exc:
        raise NetlinkFailure(PURPOSE, exc.errno or 0) from exc
    return sockets


def _bind_nfqueue(queue: socket.socket, number: int) -> bool:
    """Bind a socket to an NFQUEUE; return False if another socket is bound to that queue."""
    set_buffer_size(queue, socket.SO_RCVBUF, QUEUE_BUFFER_BYTES)
    try:
        _bind_packet_socket(queue, bind_queue(number, COPIED_BYTES, MAX_QUEUED_QUERIES))
    except PermissionError:
        return False
    return True


def _open_reply_log(rules: Netlink, resolver: IPAddress) -> socket.socket | None:
    """Return the NFLOG socket for the resolver's replies. A failure is only logged, because DNS works without it."""
    try:
        with ExitStack() as on_failure:
            replies = on_failure.enter_context(_open_netfilter_socket())
            _bind_packet_socket(replies, bind_log_group(RESOLVER_REPLIES, COPIED_BYTES))
            rules.transact(reply_log_transaction(resolver), "add an NFLOG rule")
            on_failure.pop_all()
    except (OSError, NetlinkFailure) as exc:
        log.warning(
            "cannot read a container's DNS replies, so its flows have no names; load the modules nfnetlink_log and "
            "nft_log",
            extra=fields(reason=exc),
        )
        return None
    return replies


def _open_netfilter_socket() -> socket.socket:
    return socket.socket(AF_NETLINK, socket.SOCK_RAW | socket.SOCK_NONBLOCK, NETLINK_NETFILTER)


def _bind_packet_socket(reader: socket.socket, messages: Iterable[Message]) -> None:
    """Send the messages that bind a socket to an NFQUEUE or an NFLOG group; raise `OSError` on failure."""
    reader.bind((0, 0))
    reader.setsockopt(SOL_NETLINK, NETLINK_NO_ENOBUFS, 1)  # otherwise an overflow drops all until the buffer is empty
    reader.send(b"".join(encode_message(message, sequence) for sequence, message in enumerate(messages, 1)))
    with suppress(BlockingIOError):  # the kernel replies at once, and only with an error
        raise_netlink_error(reader.recv(QUEUE_DATAGRAM_BYTES, socket.MSG_PEEK))


def _load_resolver_block(resolver: IPAddress, *, is_blocked: bool) -> None:
    transaction = resolver_block_transaction if is_blocked else resolver_unblock_transaction
    with Netlink(NETLINK_NETFILTER) as rules:
        if is_blocked or _has_chain(rules, resolver.version, BLOCK_CHAIN):
            rules.transact(transaction(resolver), "filter a container's DNS queries")


def _has_chain(rules: Netlink, version: int, name: str) -> bool:
    try:
        rules.query(get_dns_chain(version, name), PURPOSE)
    except NetlinkFailure as exc:
        if exc.code != errno.ENOENT:
            raise
        return False
    return True


def _load_rules(rules: Netlink, version: int, name_server: IPAddress | None, queue: int) -> None:
    transaction = partial(dns_intercept_transaction, version, name_server, queue=queue)
    try:
        rules.transact(transaction(by_iptables=False), PURPOSE)
    except NetlinkFailure as exc:
        if exc.code not in _UNSUPPORTED:
            raise
        rules.transact(transaction(by_iptables=True), PURPOSE)


def _add_dns_fallback_route(version: int) -> None:
    """Route DNS queries to `lo` if no other route matches, because a packet without a route never reaches nftables.

    A container in internal networks has no route to its name server. If weave does not know the name, the query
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


def _redirect_queries(rules: Netlink, name_server: IPAddress | None, queue: int) -> None:
    """Load the nftables rules that send the DNS queries of the current namespace to an NFQUEUE."""
    if name_server is not None:
        _load_rules(rules, name_server.version, name_server, queue)
    else:
        for version in sysctl.enabled_ip_versions():
            _load_rules(rules, version, None, queue)
            _add_dns_fallback_route(version)
