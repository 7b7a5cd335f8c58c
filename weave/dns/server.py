"""The DNS server of one router.

The server listens on the bridge's IPs, which may be assigned long after the router has started. So `listen` can change
the listen addresses at any time. The server then opens and closes sockets to match, and tries again if an address
cannot be bound yet. `responder` decides the replies, and `upstream` resolves names outside the local zones.
"""

import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random, SystemRandom

import trio

from weave.dns.forwarder.relay import build_servfail
from weave.dns.forwarder.upstream import Forwarder
from weave.dns.labels import Labels, is_valid_fqdn
from weave.dns.limits import MAX_FORWARDED
from weave.dns.records.own_domains import ZoneUpstreams
from weave.dns.records.record_store import RecordStore
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import ForwardedQuery, Responder
from weave.dns.transport.listen_address import DnsListener, ListenSockets
from weave.dns.transport.tcp import TcpListener
from weave.dns.transport.udp import SendReply, UdpListener
from weave.logs import fields
from weave.model.addresses import IPAddress, IPNetwork

log = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True, kw_only=True)
class DnsConfig:
    """The settings of the DNS server."""

    port: int = 53
    """The port to which clients send queries."""
    listen_port: int | None = None
    """The port to bind instead of `port`, if the kernel rewrites the port of queries and replies."""
    clients: tuple[IPNetwork, ...] = ()
    """The client ACL: source addresses that may query, besides this host's addresses. Other clients are refused."""
    resolv_conf: Path = Path("/etc/resolv.conf")
    upstream_port: int = 53
    interface: str = ""
    """If set, only queries that arrive on this interface are received. Such a server is not in the zone's NS record."""
    is_authoritative_only: bool = False
    """The server answers only for the zones of `set_zones`, and never forwards to the servers of `resolv_conf`."""


class DnsServer:
    """The DNS server of this host."""

    def __init__(
        self,
        catalogue: RecordStore,
        config: DnsConfig,
        *,
        on_problem: Callable[[IPAddress, str | None], None] = lambda _address, _problem: None,
        rng: Random | None = None,
    ) -> None:
        """Create the server. `on_problem` gets the error when a listen address fails, and None when it recovers."""
        self._record_store = catalogue
        self._config = config
        self._on_listen_error = on_problem
        table = NativeReplyCache.create()
        self.has_fast_path = table is not None
        """False if all queries are answered in Python, because the C library is missing."""
        self.responder = Responder(catalogue, clients=config.clients, native_cache=table)
        self.intercepted_counts: Counter[str] = Counter()
        """The counters of the process that answers the intercepted queries of containers."""
        self._forwarder = Forwarder(config.resolv_conf, rng or SystemRandom(), port=config.upstream_port)
        if config.is_authoritative_only:
            self.set_zones(())
        self._desired_listen_addresses: tuple[IPAddress, ...] = ()
        self._addresses_changed = trio.Event()
        self._listeners: dict[IPAddress, DnsListener] = {}
        self._is_port_redirected = True
        self._fallback_listeners: dict[IPAddress, DnsListener] = {}
        """The listeners at the clients' port, while the kernel does not rewrite the port."""
        self._pending_forward_count = 0
        """Number of forwarded UDP queries that wait for a reply."""
        self._drop_counts: Counter[str] = Counter()
        self._tcp_connections: set[trio.SocketStream] = set()

    # --- settings -----------------------------------------------------------------------------------------------

    def listen(self, addresses: Sequence[IPAddress], *, shared: Sequence[IPAddress] = ()) -> None:
        """Set the listen addresses: the local addresses, and the `shared` addresses that other hosts also serve."""
        self._desired_listen_addresses = tuple(sorted({*addresses, *shared}, key=lambda a: (a.version, a)))
        self._forwarder.exclude_local_addresses({str(address) for address in self._desired_listen_addresses})
        if not (self._config.is_authoritative_only or self._config.interface):
            self._record_store.set_nameserver_ips(addresses or shared)
        self._addresses_changed.set()

    def set_zones(self, zones: Sequence[Labels] | ZoneUpstreams) -> None:
        """Set the domains of a server for the LAN. A mapping also names the upstream servers of each domain."""
        upstreams = zones if isinstance(zones, Mapping) else dict.fromkeys(zones, ())
        self.responder.set_zones(upstreams)
        self._forwarder.set_zones(upstreams)

    def set_port_redirected(self, is_rewritten: bool) -> None:
        """Record whether nftables redirects `DnsConfig.port` to `DnsConfig.listen_port`; if not, bind both ports."""
        if is_rewritten != self._is_port_redirected:
            self._is_port_redirected = is_rewritten
            self._addresses_changed.set()

    def serve(self, clients: Sequence[IPNetwork]) -> None:
        """Set the client ACL: the source addresses that may query, besides this host's addresses."""
        self.responder.set_client_acl(clients)

    # --- status -------------------------------------------------------------------------------------------------

    @property
    def bound_addresses(self) -> Mapping[IPAddress, int]:
        """Return the currently bound listen addresses, each with the port to which clients send queries."""
        ports = {address: served.bound_port for address, served in self._listeners.items()}
        return {address: self._config.port or port for address, port in ports.items() if port is not None}

    @property
    def problems(self) -> list[str]:
        """Return the error message of each failed listen address."""
        listeners = [*self._listeners.values(), *self._fallback_listeners.values()]
        return [served.error for served in listeners if served.error is not None]

    @property
    def upstreams(self) -> tuple[str, ...]:
        """Return the addresses of the upstream servers."""
        return self._forwarder.servers

    @property
    def last_answered_name(self) -> str:
        """Return the last host name for which an upstream server responded; empty if there is none."""
        name = b".".join((*self._forwarder.last_answered_name, b"")).decode("ascii", "replace")
        return name if is_valid_fqdn(name) else ""

    def last_unanswered_query(self, since: float) -> tuple[str, int] | None:
        """Return the name and the type of the last query that the upstream servers ignored, unless it is older."""
        if self._forwarder.last_unanswered_query is None:
            return None
        labels, qtype, failed_at = self._forwarder.last_unanswered_query
        name = b".".join((*labels, b"")).decode("ascii", "replace")
        return (name, qtype) if failed_at >= since and is_valid_fqdn(name) else None

    def counters(self) -> dict[str, int]:
        """Map the name of each DNS counter to its value."""
        totals = self.responder.counters()
        totals.update(self.intercepted_counts)
        totals["ignored"] = self.responder.ignored_message_counts.total()
        totals["refused_entries"] = self._record_store.refused.total()
        totals["upstream_latency_ms"] = int(self._forwarder.total_latency_s * 1000)
        totals.update(self._forwarder.query_counts_by_metric)
        totals["upstream_cached"] += self.responder.upstream_cache_hits
        totals.update({f"dropped_{what}": number for what, number in self._drop_counts.items()})
        return dict(sorted(totals.items()))

    # --- tasks --------------------------------------------------------------------------------------------------

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled. Signal readiness after one attempt to bind each address."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self._forwarder.run)
            self._apply_listen_addresses(nursery)
            task_status.started()
            while True:
                await self._addresses_changed.wait()
                self._apply_listen_addresses(nursery)

    def _apply_listen_addresses(self, nursery: trio.Nursery) -> None:
        """Reconcile the running listeners with the desired listen addresses."""
        self._addresses_changed = trio.Event()
        self._reconcile_listeners(
            nursery, self._listeners, self._desired_listen_addresses, self._config.listen_port or self._config.port
        )
        self._reconcile_listeners(
            nursery,
            self._fallback_listeners,
            () if self._is_port_redirected else self._desired_listen_addresses,
            self._config.port,
        )

    def _reconcile_listeners(
        self, nursery: trio.Nursery, listeners: dict[IPAddress, DnsListener], addresses: Sequence[IPAddress], port: int
    ) -> None:
        for address in sorted(set(listeners) - set(addresses), key=str):
            listeners.pop(address).stop()
        for address in addresses:
            if address in listeners:
                continue
            served = DnsListener(
                address,
                port,
                serve=partial(self._serve, nursery),
                on_problem=self._report_listen_error,
                interface=self._config.interface,
            )
            listeners[address] = served
            served.bind()
            nursery.start_soon(served.run)

    async def _serve(self, forwards: trio.Nursery, sockets: ListenSockets) -> None:
        """Serve DNS on a UDP and a TCP socket. Tasks in the nursery `forwards` forward UDP queries upstream."""

        def on_forward(forward: ForwardedQuery, data: bytes, send: SendReply) -> None:
            self._forward_datagram(forwards, forward, data, send)

        udp = UdpListener(sockets.udp, self.responder, on_forward, self._drop_counts)
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(sockets.tcp))
        tcp = TcpListener(
            listener, self.responder, self._resolve, drops=self._drop_counts, active=self._tcp_connections
        )
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(udp.run)
                nursery.start_soon(tcp.run)
        finally:
            udp.answer_queued_queries()

    def _forward_datagram(self, nursery: trio.Nursery, forward: ForwardedQuery, data: bytes, send: SendReply) -> None:
        known = self._forwarder.cached_reply(forward.query, forward.max_reply_bytes)
        if known is not None:
            reply = forward.build_client_reply(known[0])
            self.responder.cache_forwarded_reply(forward, data, reply, expires_at=known[1])
            send(reply)
        elif self._pending_forward_count >= MAX_FORWARDED:
            self._drop_counts["forwarded"] += 1
            send(forward.build_client_reply(build_servfail(forward.query)))
        else:
            self._pending_forward_count += 1
            nursery.start_soon(self._resolve_and_send_udp, forward, send)

    async def _resolve_and_send_udp(self, forward: ForwardedQuery, send: SendReply) -> None:
        try:
            send(await self._resolve_upstream(forward))
        finally:
            self._pending_forward_count -= 1

    async def _resolve(self, forward: ForwardedQuery) -> bytes:
        known = self._forwarder.cached_reply(forward.query, forward.max_reply_bytes)
        return await self._resolve_upstream(forward) if known is None else forward.build_client_reply(known[0])

    async def _resolve_upstream(self, forward: ForwardedQuery) -> bytes:
        reply = await self._forwarder.resolve(forward.query, forward.max_reply_bytes, forward.excluded_server)
        return forward.build_client_reply(reply)

    def _report_listen_error(self, address: IPAddress, problem: str | None) -> None:
        if problem is None:
            log.info("answering DNS queries again", extra=fields(address=address))
        else:
            log.warning("cannot answer DNS queries", extra=fields(address=address, reason=problem))
        self._on_listen_error(address, problem)
