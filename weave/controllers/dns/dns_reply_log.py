"""Learn the names that a Docker container resolves, from copies of its DNS replies. This runs in the DNS process.

    Docker's resolver ──► reply ──► container
                            └── NFLOG, in batches ──► `ReplyLog` ──► `Status` ──► the router's flows

The process outlives the router, so no name is lost in a restart: each new router receives the whole table.
Replies over TCP are not read.
"""

import socket
import time
from collections.abc import Iterable, Iterator
from functools import lru_cache

from weave.controllers.dns.dns_ruleset import extract_udp_payload
from weave.dns.answer import ContainerView
from weave.dns.limits import MAX_PARSED_REPLIES, MAX_STATUS_NAME_BYTES, REPLY_LOG_BURST_S, REPLY_LOG_CPU_SHARE
from weave.dns.resolved_names import ResolvedIp, ResolvedNames
from weave.model.dns.dns_reply import parse_dns_reply
from weave.model.dns.domain_names import is_host_name
from weave.netlink.codec import encode_message
from weave.netlink.netfilter.packet_log import RECEIVE_BYTES, parse_nflog_packets, unbind_log_group
from weave.nft.routing import RESOLVER_REPLIES

_MESSAGE_ID = bytes(2)


class ReplyLog:
    """Reads the NFLOG socket of one container, and keeps its names."""

    def __init__(self, nflog_socket: socket.socket, view: ContainerView) -> None:
        self.socket = nflog_socket
        self._container = view.container
        self._bridge_names = view.bridge_names
        self._names = ResolvedNames()
        self._unsent = ResolvedNames()
        self._budget_s = REPLY_LOG_BURST_S
        self._refilled_at = time.monotonic()

    @property
    def unsent_count(self) -> int:
        """Return the number of IPs to send to the router. They wait until the container's ID is known."""
        return len(self._unsent) if self._container else 0

    def set_view(self, view: ContainerView) -> None:
        """Change the view.

        A container that started while Docker's API did not answer gets its real ID late. The view of a stopping
        container has no ID, but its last names must still reach the router.
        """
        self._bridge_names = view.bridge_names
        if view.container not in ("", self._container):
            self._container = view.container
            self.resend_all()

    def resend_all(self) -> None:
        """Mark all names as unsent."""
        for packed_ip, names in self._names:
            self._unsent.add(packed_ip, names)

    def take_unsent(self) -> Iterator[ResolvedIp]:
        """Yield the unsent IPs, and mark each as sent."""
        while self.unsent_count:
            yield ResolvedIp(self._container, *self._unsent.pop_oldest())

    def read_batch(self) -> bool:
        """Read one batch of replies; return False if there is none, or raise `OSError` if the socket fails.

        Beyond its CPU budget, a container's replies are discarded, so that a flood delays no other container's queries.
        """
        try:
            datagram = self.socket.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return False
        now = time.monotonic()
        self._budget_s = min(REPLY_LOG_BURST_S, self._budget_s + (now - self._refilled_at) * REPLY_LOG_CPU_SHARE)
        self._refilled_at = now
        if self._budget_s > 0:
            started = time.thread_time()
            self._learn(datagram)
            self._budget_s -= time.thread_time() - started
        return True

    def drain(self) -> None:
        """End the logging, and read the remaining replies; raise `OSError` if the socket fails."""
        self.socket.send(encode_message(unbind_log_group(RESOLVER_REPLIES), 0))
        while self.read_batch():
            pass

    def _learn(self, datagram: bytes) -> None:
        replies = (extract_udp_payload(packet)[len(_MESSAGE_ID) :] for _, packet in parse_nflog_packets(datagram))
        for reply in dict.fromkeys(replies):
            name, packed_ips = _parse_reply(reply)
            if name in self._bridge_names:  # Docker has answered itself, so no domain name rule would match
                continue
            for packed_ip in packed_ips:
                self._names.add(packed_ip, (name,))
                self._unsent.add(packed_ip, (name,))


@lru_cache(maxsize=MAX_PARSED_REPLIES)
def _parse_reply(reply_without_id: bytes) -> tuple[str, tuple[bytes, ...]]:
    """Return the queried name and its packed IPs; no IPs unless the name is a host name."""
    resolution = parse_dns_reply(_MESSAGE_ID + reply_without_id)
    if resolution is None or not is_host_name(resolution.name):
        return "", ()
    return resolution.name, tuple(address.packed for address in resolution.addresses)


def take_unsent_names(logs: Iterable[ReplyLog]) -> tuple[ResolvedIp, ...]:
    """Return the unsent IPs that fit into one `Status`. Short backlogs go first, so that a flood delays only itself."""
    taken = []
    size = 0
    for log in sorted(logs, key=lambda log: log.unsent_count):
        for resolved in log.take_unsent():
            taken.append(resolved)
            size += len(resolved.container) + len(resolved.packed_ip) + sum(map(len, resolved.names))
            if size > MAX_STATUS_NAME_BYTES:
                return tuple(taken)
    return tuple(taken)
