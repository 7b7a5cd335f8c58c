"""Query the host's upstream DNS servers for names outside the local zones.

Each query has its own random id and its own connected socket: the kernel picks a random port, and accepts datagrams of
that server only. If a server does not answer soon, the next server is queried too, and the first answer is used.
Identical questions at the same time are sent once. `relay` parses the replies, and `reply_cache` stores them.
"""

import logging
import socket
from collections import Counter
from collections.abc import Collection
from dataclasses import dataclass, field
from math import ceil
from pathlib import Path
from random import Random

import trio

from weave.clock import sleep_until_multiple_of
from weave.dns.forwarder.relay import (
    BadReply,
    QuestionKey,
    UpstreamQuery,
    UpstreamReply,
    build_client_reply,
    build_servfail,
    build_upstream_query,
    is_reply_to,
    parse_reply,
)
from weave.dns.forwarder.resolv_conf import UpstreamServers
from weave.dns.forwarder.upstream_cache import UpstreamCache
from weave.dns.labels import Labels, find_zone
from weave.dns.limits import (
    MAX_FORWARDED,
    MAX_RESOLV_CONF_BYTES,
    MAX_TCP_BYTES,
    RESOLV_CONF_INTERVAL_S,
    SECOND_TRY_AFTER_S,
    UPSTREAM_DEADLINE_S,
)
from weave.dns.message import Query
from weave.dns.records.own_domains import ZoneUpstreams
from weave.dns.rtypes import AAAA, FORMERR, NOTIMP, A
from weave.logs import fields
from weave.model.addresses import IPAddress, ip_address, strip_zone_id
from weave.model.dns.resolv_conf import parse_name_servers
from weave.system.daemon.resources import is_out_of_resources, max_concurrent_operations
from weave.system.text_files import StatSignature, read_file, stat_signature

log = logging.getLogger(__name__)

SYSTEMD_RESOLVED_STUB = "127.0.0.53"
SYSTEMD_RESOLVED_UPSTREAMS = Path("/run/systemd/resolve/resolv.conf")

ROUNDS = 2
"""How often a query is sent to each server, at most."""


@dataclass(slots=True)
class _PendingQuery:
    """An upstream query in flight. Clients with an identical query wait for `done`."""

    servers: UpstreamServers
    excluded_server: str
    done: trio.Event = field(default_factory=trio.Event)
    reply: UpstreamReply | None = None


class Forwarder:
    """The forwarder to this host's upstream DNS servers. `run` must be running while `resolve` is used."""

    def __init__(self, resolv_conf: Path, rng: Random, *, port: int = 53) -> None:
        self.query_counts_by_metric: Counter[str] = Counter()
        self.total_latency_s = 0.0
        """The total latency of all answered upstream queries."""
        self.last_answered_name: Labels = ()
        """The name in the last address query that an upstream server answered."""
        self.last_unanswered_query: tuple[Labels, int, float] | None = None
        """The name, the type and the time of the last query to which no upstream server responded."""
        self._resolv_conf_path = resolv_conf
        self._rng = rng
        self._port = port
        self._servers = UpstreamServers()
        self._zones: ZoneUpstreams = {}
        self._servers_by_zone: dict[Labels, UpstreamServers] = {}
        self._cache = UpstreamCache()
        self._pending_queries: dict[QuestionKey, _PendingQuery] = {}
        self._nursery: trio.Nursery | None = None
        self._resolv_conf_signature: StatSignature | None = None

    @property
    def servers(self) -> tuple[str, ...]:
        """Return the addresses of the servers, in the order of the resolv.conf."""
        return self._servers.servers

    def exclude_local_addresses(self, listen_addresses: Collection[str]) -> None:
        """Exclude the local listen addresses from the upstream servers, to prevent forwarding loops."""
        if self._servers.exclude_local_addresses(listen_addresses):
            self._cache.clear()

    def set_zones(self, zones: ZoneUpstreams) -> None:
        """Send the queries for these zones to their own servers, instead of those of the resolv.conf."""
        if zones == self._zones:
            return
        self._zones = zones
        self._servers_by_zone = {zone: UpstreamServers() for zone in zones}
        for zone, servers in self._servers_by_zone.items():
            servers.set_servers([str(address) for address in zones[zone]])
        self.last_unanswered_query = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Forward DNS queries upstream, and periodically check resolv.conf for changes, until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            await self._reload_resolv_conf()
            task_status.started()
            while True:
                await sleep_until_multiple_of(RESOLV_CONF_INTERVAL_S)
                await self._reload_resolv_conf()

    def cached_reply(self, query: Query, max_bytes: int) -> tuple[bytes, float] | None:
        """Return the cached reply to a query, and the time at which its TTLs next decrease; None on a cache miss."""
        now = trio.current_time()
        known = self._cache.get(build_upstream_query(query).key, now)
        if known is None:
            return None
        self.query_counts_by_metric["upstream_cached"] += 1
        reply, age_s = known
        return build_client_reply(query, reply, max_bytes, int(age_s)), now + 1 - age_s % 1

    async def resolve(self, query: Query, max_bytes: int, excluded_server: str = "") -> bytes:
        """Return the reply to a query; SERVFAIL if no server answers in time."""
        if query.qtype in (A, AAAA):
            self.query_counts_by_metric["upstream_address_queries"] += 1
        outgoing = build_upstream_query(query)
        pending = self._pending_queries.get(outgoing.key)
        if pending is None:
            servers = self._servers_by_zone.get(find_zone(query.lower_case_name, self._zones), self._servers)
            if len(self._pending_queries) >= self._max_pending_queries(len(servers.servers)):
                self.query_counts_by_metric["upstream_overload"] += 1
                return build_servfail(query)
            assert self._nursery is not None
            pending = self._pending_queries[outgoing.key] = _PendingQuery(servers, excluded_server)
            self._nursery.start_soon(self._resolve_upstream, outgoing, pending)
        else:
            self.query_counts_by_metric["upstream_coalesced"] += 1
        await pending.done.wait()
        if pending.reply is None:
            self.last_unanswered_query = query.lower_case_name, query.qtype, trio.current_time()
            return build_servfail(query)
        if query.qtype in (A, AAAA):
            self.last_answered_name = query.lower_case_name
        return build_client_reply(query, pending.reply, max_bytes)

    def _max_pending_queries(self, server_count: int) -> int:
        """Return how many queries may be in flight. If no server answers, each attempt of a query keeps its socket."""
        attempts = min(ROUNDS * server_count, ceil(UPSTREAM_DEADLINE_S / SECOND_TRY_AFTER_S))
        return max_concurrent_operations("dns_upstream", MAX_FORWARDED, descriptors_each=max(1, attempts))

    # --- one question -----------------------------------------------------------------------------------------

    async def _resolve_upstream(self, outgoing: UpstreamQuery, pending: _PendingQuery) -> None:
        """Resolve one query upstream on behalf of all waiting clients."""
        started = trio.current_time()
        self.query_counts_by_metric["upstream_asked"] += 1
        try:
            with trio.move_on_after(UPSTREAM_DEADLINE_S):
                await self._query_staggered(outgoing, pending)
        finally:
            del self._pending_queries[outgoing.key]
            pending.done.set()
        if pending.reply is None:
            self.query_counts_by_metric["upstream_failed"] += 1
            return
        self.query_counts_by_metric["upstream_answered"] += 1
        self.total_latency_s += trio.current_time() - started
        if pending.servers is self._servers:  # the LAN's resolver has a cache, and an ACME client waits for a change
            self._cache.put(outgoing.key, pending.reply, trio.current_time())

    async def _query_staggered(self, outgoing: UpstreamQuery, pending: _PendingQuery) -> None:
        """Send staggered queries to the upstream servers, up to two rounds, until a server gives a complete answer.

        `pending` keeps the first error or truncated reply, in case no server returns a better reply.
        """
        order = pending.servers.query_order(trio.current_time())
        refusing = {pending.excluded_server}
        async with trio.open_nursery() as nursery:
            for server in order * ROUNDS:
                if server in refusing:
                    continue
                over = trio.Event()
                nursery.start_soon(self._try_server, server, outgoing, pending, refusing, over, nursery.cancel_scope)
                with trio.move_on_after(SECOND_TRY_AFTER_S) as timeout:
                    await over.wait()
                if timeout.cancelled_caught:
                    pending.servers.mark_failed(server, trio.current_time())

    async def _try_server(
        self,
        server: str,
        outgoing: UpstreamQuery,
        pending: _PendingQuery,
        refusing_servers: set[str],
        attempt_done: trio.Event,
        cancel_scope: trio.CancelScope,
    ) -> None:
        try:
            reply = await self._query_server(server, outgoing)
        except (OSError, BadReply) as exc:
            log.debug("upstream failed", extra=fields(server=server, error=exc))
            if is_out_of_resources(exc):
                self.query_counts_by_metric["upstream_overload"] += 1
            else:
                self.query_counts_by_metric["upstream_errors"] += 1
                pending.servers.mark_failed(server, trio.current_time())
        else:
            if reply.is_final_answer or pending.reply is None:
                pending.reply = reply
            if reply.is_final_answer:
                pending.servers.mark_succeeded(server)
                cancel_scope.cancel()
            refusing_servers.add(server)
        attempt_done.set()

    async def _query_server(self, server: str, outgoing: UpstreamQuery) -> UpstreamReply:
        """Query one upstream DNS server, and return its reply.

        The query is sent over UDP. It is repeated without EDNS if the server rejects EDNS, and over TCP if the reply is
        truncated.
        """
        reply = await self._query_udp(server, outgoing, with_edns=True)
        knows_edns = reply.rcode not in (FORMERR, NOTIMP)
        if not knows_edns:
            reply = await self._query_udp(server, outgoing, with_edns=False)
        if not reply.is_truncated:
            return reply
        try:
            return await self._query_tcp(server, outgoing, with_edns=knows_edns)
        except OSError, trio.BrokenResourceError:
            return reply  # a truncated reply is better than none, and is marked as such

    async def _query_udp(self, server: str, outgoing: UpstreamQuery, *, with_edns: bool) -> UpstreamReply:
        query_id = self._rng.getrandbits(16)
        family, address = _socket_address(server, self._port)
        with trio.socket.socket(family, socket.SOCK_DGRAM) as sock:
            await sock.connect(address)
            await sock.send(outgoing.encode(query_id, with_edns=with_edns))
            while True:
                data = await sock.recv(MAX_TCP_BYTES)
                if is_reply_to(data, outgoing, query_id):
                    return parse_reply(data, outgoing)
                self.query_counts_by_metric["upstream_mismatched"] += 1

    async def _query_tcp(self, server: str, outgoing: UpstreamQuery, *, with_edns: bool) -> UpstreamReply:
        query_id = self._rng.getrandbits(16)
        family, address = _socket_address(server, self._port)
        with trio.socket.socket(family, socket.SOCK_STREAM) as sock:
            await sock.connect(address)
            stream = trio.SocketStream(sock)
            message = outgoing.encode(query_id, with_edns=with_edns)
            await stream.send_all(len(message).to_bytes(2) + message)
            data = await _receive_exactly(stream, int.from_bytes(await _receive_exactly(stream, 2)))
        if not is_reply_to(data, outgoing, query_id):
            raise BadReply("invalid reply: id or question does not match the query")
        return parse_reply(data, outgoing)

    # --- which servers ----------------------------------------------------------------------------------------

    async def _reload_resolv_conf(self) -> None:
        """Reload the upstream servers if resolv.conf has changed. A missing or unreadable file means no servers."""
        signature = stat_signature(self._resolv_conf_path)
        if signature == self._resolv_conf_signature:
            return  # unchanged: no thread is needed to read it
        try:
            text = await trio.to_thread.run_sync(_read_resolv_conf, self._resolv_conf_path)
        except OSError as exc:
            log.warning(
                "cannot read the upstream servers", extra=fields(file=self._resolv_conf_path, reason=exc.strerror)
            )
            if is_out_of_resources(exc):
                return  # keep the servers, and retry at the next check
            text = ""
        self._resolv_conf_signature = signature
        if self._servers.set_servers(parse_name_servers(text)):
            self._cache.clear()
            log.info(
                "upstream servers", extra=fields(file=self._resolv_conf_path, servers=",".join(self.servers) or "none")
            )


def read_host_resolvers(resolv_conf: Path) -> list[IPAddress]:
    """Return the servers in a resolv.conf. With systemd-resolved, also return its upstreams, which runtimes may use."""
    servers = _read_name_servers(resolv_conf)
    if SYSTEMD_RESOLVED_STUB in servers:
        servers += _read_name_servers(SYSTEMD_RESOLVED_UPSTREAMS)
    return [ip_address(strip_zone_id(server)) for server in dict.fromkeys(servers)]


def _read_name_servers(path: Path) -> tuple[str, ...]:
    try:
        return parse_name_servers(_read_resolv_conf(path))
    except OSError:  # the forwarder logs the error
        return ()


def _read_resolv_conf(path: Path) -> str:
    """Return the contents of a resolv.conf; empty if the file does not exist."""
    try:
        return read_file(path, MAX_RESOLV_CONF_BYTES).decode("ascii", "replace")
    except FileNotFoundError:
        return ""


def _socket_address(server: str, port: int) -> tuple[int, tuple[str, int] | tuple[str, int, int, int]]:
    if ":" not in server:
        return socket.AF_INET, (server, port)
    host, _, scope = server.partition("%")
    if not scope:
        return socket.AF_INET6, (host, port, 0, 0)
    index = int(scope) if scope.isdigit() else socket.if_nametoindex(scope)
    return socket.AF_INET6, (host, port, 0, index)


async def _receive_exactly(stream: trio.SocketStream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        part = await stream.receive_some(count - len(data))
        if not part:
            raise ConnectionResetError("the upstream DNS server closed the connection before its reply was complete")
        data += part
    return data
