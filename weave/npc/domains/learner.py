"""Delay DNS replies until the kernel allows connections to the addresses in them.

    DNS server ──► chain `delay` ──► this module adds the addresses to nftables sets ──► kernel ──► pod

The rules divert only replies to pods with domain name rules, and only from the host's and the cluster's DNS servers.
Without Kubernetes, they also divert the resolvers' replies to the host, where Docker resolves names for containers.
Every reply is forwarded, so name resolution always works. A graceful shutdown ends the diversion at once. After a
crash, the diversion expires within `nft_text.DELAYING_S`. No new addresses are learned until the next process runs.
"""

import errno
import logging
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from socket import AF_INET, AF_INET6
from typing import Self

import trio

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress, ip_address
from weave.model.dns.dns_reply import DnsResolution, parse_dns_reply
from weave.model.protocols import IPPROTO_UDP
from weave.netlink.codec import Message, read_attributes
from weave.netlink.connection import Netlink
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.nftables import GENERIC
from weave.netlink.netfilter.packet_log import RECEIVE_BYTES, parse_nflog_packets
from weave.nft.marks import RESENT
from weave.nft.routing import NAME_REPLIES
from weave.npc.domains.addresses import LearnedAddressCache, Patterns, collect_domain_patterns
from weave.npc.domains.journal import LearnedAddressJournal, uptime
from weave.npc.domains.packets import ParsedPacket, parse_packet, prepare_for_reinjection
from weave.npc.domains.streams import TcpReassembler
from weave.npc.kernel.enforcer import RulesetEnforcer
from weave.npc.kernel.reports import open_nflog_socket
from weave.npc.policy.model import ClusterSnapshot
from weave.npc.ruleset.blocks import format_address
from weave.npc.ruleset.model import PolicyRuleset
from weave.system.linux.sockets import set_buffer_size

log = logging.getLogger("weave.npc")

COPIED_BYTES = 65535
BUFFER_BYTES = 1 << 23
"""The receive buffer for waiting replies; each needs up to 2 KiB."""
MAX_DELAY_S = 2.0
"""Clients retry after 5 s. A reply is forwarded after this delay even if the kernel lacks its addresses."""
MAX_WAITING = 1000
RENEW_INTERVAL_S = 0.5
EXPIRY_INTERVAL_S = 30.0
RETRY_S = 5.0
GET_CONNECTIONS = 1 << 8 | 1
TUPLE_REPLY = 2
TUPLE_IP = 1
SOURCE_AT = {AF_INET: 1, AF_INET6: 3}
SAFE_MTU = 1280
"""The minimum MTU of an IPv6 link."""
FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


class DnsReplySender:
    """Sends packets through raw sockets."""

    def __init__(self, bridge: str, *, is_routed: bool = False) -> None:
        """With `is_routed`, packets follow the host's routes. Otherwise they go to `bridge`, which needs no route."""
        self._mtu_file = Path("/sys/class/net") / bridge / "mtu"
        self._sockets: dict[int, socket.socket] = {}
        try:
            for version, family in FAMILIES.items():
                opened = self._sockets[version] = socket.socket(
                    family, socket.SOCK_RAW | socket.SOCK_CLOEXEC | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW
                )
                opened.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, RESENT.value)
                if not is_routed:
                    opened.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, bridge.encode())
        except OSError as exc:
            if exc.errno != errno.EAFNOSUPPORT:  # a kernel without IPv6 does not have these packets
                self.__exit__()
                raise EnvironmentFailure(
                    f"cannot send packets to {bridge}: {exc.strerror}; run weave-npc as root, "
                    "and start the router first"
                ) from exc

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc_info: object) -> None:
        for opened in self._sockets.values():
            opened.close()

    def send(self, packet: ParsedPacket) -> None:
        """Send a packet. A packet that cannot be sent is dropped."""
        mtu = self._mtu() if len(packet.data) > SAFE_MTU else SAFE_MTU
        destination = socket.inet_ntop(FAMILIES[packet.ip_version], packet.packed_destination_ip)
        try:
            for data in prepare_for_reinjection(packet, mtu):
                self._sockets[packet.ip_version].sendto(data, (destination, 0))
        except OSError as exc:
            log.debug("cannot forward a DNS reply", extra=fields(to=destination, reason=exc))

    def _mtu(self) -> int:
        try:
            return int(self._mtu_file.read_text())
        except OSError, ValueError:
            return SAFE_MTU


def conntrack_destinations() -> frozenset[IPAddress]:
    """Return the post-DNAT destination IPs of all conntrack entries. Blocks for about 0.3 s per 100,000 entries."""
    sources: set[bytes] = set()
    with Netlink(NETLINK_NETFILTER) as netlink:
        for family, source in SOURCE_AT.items():
            for body in netlink.dump(Message(GET_CONNECTIONS, 0, GENERIC.pack(family, 0, 0)), "list connections"):
                reply = read_attributes(body, GENERIC.size).get(TUPLE_REPLY, b"")
                sources.add(read_attributes(read_attributes(reply).get(TUPLE_IP, b"")).get(source, b""))
    return frozenset(ip_address(address) for address in sources if address)


@dataclass(slots=True)
class DomainLearner:
    """Intercepts DNS replies, learns the addresses in them, and then forwards the replies."""

    enforcer: RulesetEnforcer
    on_addresses_changed: Callable[[], None]
    """Called when the addresses for the next ruleset have changed."""
    wait_for_http_proxy_update: Callable[[Sequence[tuple[str, IPAddress]]], Awaitable[None]]
    """Waits until the HTTP proxy is also ready for the new addresses."""
    address_cache: LearnedAddressCache
    journal: LearnedAddressJournal
    learning_error: str = ""
    """The reason why learning fails; empty while it works."""
    socket_overflow_count: int = 0
    """The number of receive buffer overflows."""
    _dns_diversion_enabled_event: trio.Event = field(default_factory=trio.Event)
    _tcp_reassembler: TcpReassembler = field(default_factory=TcpReassembler)
    _weave_ips: Mapping[int, frozenset[str]] = field(default_factory=dict)
    _has_unreported_addresses: bool = False
    _pending_dns_reply_count: int = 0
    _last_seen_policies: tuple[object, object] = (None, None)

    def set_policies(self, cluster: ClusterSnapshot) -> None:
        """Set the domain names to look for in DNS replies. Call this before compiling the cluster's policies."""
        if (
            self._last_seen_policies[0] is not cluster.policies
            or self._last_seen_policies[1] is not cluster.cluster_policies
        ):
            self._last_seen_policies = (cluster.policies, cluster.cluster_policies)
            self.address_cache.set_policy_peer_patterns(collect_domain_patterns(cluster))

    def learn_router_answers(self, resolutions: Iterable[DnsResolution]) -> None:
        """Allow the IPs with which the router answers queries inside containers."""
        if self._learn(resolutions):
            self.on_addresses_changed()

    def _learn(self, resolutions: Iterable[DnsResolution]) -> list[tuple[str, IPAddress]]:
        """Cache and store addresses; return each pattern with an address that is new for it."""
        changes = [self.address_cache.learn(resolution, uptime()) for resolution in resolutions]
        self.journal.append(record for change in changes for record in change.new_or_renewed_records)
        return [pair for change in changes for pair in change.new_pattern_ip_pairs]

    def start_if_dns_diverted(self, rules: PolicyRuleset) -> None:
        """Start reading DNS replies if the ruleset diverts them."""
        self._weave_ips = rules.bridge_allowlist_ips
        if rules.diverts_dns_replies:
            self._dns_diversion_enabled_event.set()

    async def restore_learned_addresses(self, rules: PolicyRuleset) -> None:
        """Restore the addresses that the previous controller process learned, before `rules` replace its ruleset.

        The journal has them all, unless it is lost. The kernel's sets supply the rest.
        """
        self.journal.load()
        self.address_cache.import_nft_set_addresses(self._read_nft_set_addresses(rules), uptime())
        await self._expire_learned_addresses()
        self.journal.rewrite()

    def _read_nft_set_addresses(self, rules: PolicyRuleset) -> dict[Patterns, set[IPAddress]]:
        """Read the domain name sets of `rules` that the kernel already has. A set's name is a hash of its patterns."""
        patterns_of: dict[str, list[str]] = {}
        for (pattern, _), names in sorted(rules.set_names_by_domain.items()):
            for name in names:
                patterns_of.setdefault(name, []).append(pattern)
        sets: dict[Patterns, set[IPAddress]] = {}
        for name, patterns in patterns_of.items():
            if (addresses := self.enforcer.netlink.read_set_addresses(name)) is not None:
                sets.setdefault(tuple(patterns), set()).update(addresses)
        return sets

    async def run(self) -> None:
        """Start learning addresses from DNS replies once there are domain name rules; never returns."""
        await self._dns_diversion_enabled_event.wait()
        while True:
            try:
                await self._process_dns_replies()
            except* EnvironmentFailure as group:
                self.learning_error = "; ".join(map(str, group.exceptions))
                log.error(  # noqa: TRY400 - one line
                    "cannot learn the addresses of domain names; retrying", extra=fields(reason=self.learning_error)
                )
            await trio.sleep(RETRY_S)

    async def _process_dns_replies(self) -> None:
        bridge = self.enforcer.options.bridge
        with (
            open_nflog_socket(NAME_REPLIES, COPIED_BYTES, is_unbatched=True) as replies,
            DnsReplySender(bridge) as bridged,
            DnsReplySender(bridge, is_routed=True) as routed,
        ):
            set_buffer_size(replies, socket.SO_RCVBUF, BUFFER_BYTES)
            self.enforcer.is_reading_dns_replies = True
            self.learning_error = ""

            def forward_next_replies(nursery: trio.Nursery) -> bool:
                packets = self._receive_dns_replies(replies)
                for packet in packets:
                    self._forward_reply(packet, bridged if self._is_to_weave_ip(packet) else routed, nursery)
                return bool(packets)

            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._renew_dns_diversion)
                nursery.start_soon(self._run_address_expiry_loop)
                try:
                    while True:
                        await trio.lowlevel.wait_readable(replies)
                        forward_next_replies(nursery)
                finally:  # without a reader, the kernel would drop the diverted replies
                    self.enforcer.is_reading_dns_replies = False
                    self.enforcer.netlink.stop_dns_diversion()
                    while forward_next_replies(nursery):
                        pass

    def _is_to_weave_ip(self, packet: ParsedPacket) -> bool:
        """Return False for a reply to the host itself, or to a foreign interface."""
        return format_address(ip_address(packet.packed_destination_ip)) in self._weave_ips.get(packet.ip_version, ())

    async def _renew_dns_diversion(self) -> None:
        """Periodically renew the expiring nftables element that diverts DNS replies to this process."""
        while self.enforcer.is_reading_dns_replies:
            if self.enforcer.loaded_ruleset is not None and self.enforcer.loaded_ruleset.diverts_dns_replies:
                self.enforcer.netlink.renew_dns_diversion()
            if self._has_unreported_addresses:
                self._has_unreported_addresses = False
                self.on_addresses_changed()
            await trio.sleep(RENEW_INTERVAL_S)

    async def _run_address_expiry_loop(self) -> None:
        """Periodically forget the learned IPs that have expired and have no open connection; never returns."""
        while True:
            await trio.sleep(EXPIRY_INTERVAL_S)
            if await self._expire_learned_addresses():
                self.on_addresses_changed()
                self.journal.rewrite()
            elif self.journal.write_error:
                self.journal.rewrite()

    async def _expire_learned_addresses(self) -> bool:
        """Return whether any learned IPs were forgotten."""
        if not self.address_cache.has_expired_records(uptime()):
            return False
        in_use = await trio.to_thread.run_sync(conntrack_destinations)
        return self.address_cache.expire(in_use, uptime())

    def _receive_dns_replies(self, replies: socket.socket) -> Sequence[ParsedPacket]:
        try:
            data = replies.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return ()
        except OSError as exc:
            if exc.errno != errno.ENOBUFS:
                raise EnvironmentFailure(f"cannot read DNS replies: {exc.strerror}") from exc
            self.socket_overflow_count += 1  # the clients will repeat their queries
            return ()
        packets = (parse_packet(packet) for _, packet in parse_nflog_packets(data))
        return [packet for packet in packets if packet is not None]

    def _forward_reply(self, packet: ParsedPacket, sender: DnsReplySender, nursery: trio.Nursery) -> None:
        """Forward a DNS reply after its addresses are in the nftables sets, preserving the order of replies."""
        messages = [packet.payload] if packet.protocol == IPPROTO_UDP else self._tcp_reassembler.feed(packet)
        fresh = self._learn(filter(None, map(parse_dns_reply, messages)))
        self._has_unreported_addresses = self._has_unreported_addresses or bool(fresh)
        if (not fresh and not self._pending_dns_reply_count) or self._pending_dns_reply_count >= MAX_WAITING:
            sender.send(packet)
            return
        self._pending_dns_reply_count += 1
        nursery.start_soon(self._allow_addresses_and_forward, fresh, packet, sender)

    async def _allow_addresses_and_forward(
        self, fresh: Sequence[tuple[str, IPAddress]], packet: ParsedPacket, sender: DnsReplySender
    ) -> None:
        """Add the new addresses to the nftables sets, then forward the DNS reply."""
        try:
            with trio.move_on_after(MAX_DELAY_S):
                await self.enforcer.add_domain_addresses(fresh)
                await self.wait_for_http_proxy_update(fresh)
        except EnvironmentFailure as exc:
            log.warning(
                "cannot add a domain name's resolved IPs to the nftables sets; reloading the policy rules",
                extra=fields(reason=exc),
            )
            self.on_addresses_changed()
        finally:
            self._pending_dns_reply_count -= 1
            sender.send(packet)
