"""Encode, rotate, cache and count the answers of `answer_query`, for all transports. No I/O.

A reply from local records is encoded once for each round-robin rotation, and cached for the next identical query from
the same view. The cache is in C if the native library is available, and otherwise in a dictionary. Any change to the
records flushes the cache. For a name outside the local zones, the server gets a `ForwardedQuery`, and a container's
query is passed on to its own name server.
"""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, cycle

from weave.dns import rtypes
from weave.dns.answer import PODMAN_DOMAIN, ContainerView, ServerView, answer_query
from weave.dns.forwarder.alias import CnameQuery
from weave.dns.forwarder.relay import adapt_public_reply
from weave.dns.labels import find_zone, labels_to_wire
from weave.dns.limits import (
    MAX_ALIASES,
    MAX_CACHED_QUERY_BYTES,
    MAX_CONTAINER_ROTATIONS,
    MAX_KNOWN_CLIENTS,
    MAX_REPLY_CACHE_BYTES,
    MAX_REPLY_CACHE_ENTRIES,
    MAX_ROTATIONS,
    MAX_TCP_BYTES,
)
from weave.dns.message import (
    OWNER_IS_QUESTION,
    BadQuery,
    NotAQuery,
    Query,
    Reply,
    clear_truncation,
    encode_error,
    encode_record,
    encode_reply,
    parse_query,
)
from weave.dns.records.finding import LookupOutcome, LookupResult
from weave.dns.records.own_domains import ZoneUpstreams
from weave.dns.records.record_store import RecordStore
from weave.dns.reply_cache import FORWARDED, Kind, NativeReplyCache
from weave.model.addresses import IPNetwork, ip_address, ip_network

LOOPBACK: tuple[IPNetwork, ...] = (ip_network("127.0.0.0/8"), ip_network("::1/128"))
_TRANSFERS = frozenset((rtypes.AXFR, rtypes.IXFR))
_BASE_OF_META_TYPES = 249
_RCODES = {LookupOutcome.NXDOMAIN: rtypes.NXDOMAIN, LookupOutcome.SERVFAIL: rtypes.SERVFAIL}
_PASSED_ON: Kind = ("passed on", "")
"""The counter key of the queries that are left to a container's own name server."""
_REFUSED = Reply(rtypes.REFUSED)


@dataclass(frozen=True, slots=True)
class ForwardedQuery:
    """A query to forward to the upstream servers."""

    query: Query
    max_reply_bytes: int
    """The size of the largest reply that the client accepts."""
    cname_query: CnameQuery | None = None
    """The client's original query, if `query` is for a CNAME target."""
    excluded_server: str = ""
    """The LAN's resolver that sent the query. As an upstream server, it would forward the query back."""
    adapt_reply: Callable[[bytes], bytes] | None = None

    def build_client_reply(self, reply: bytes) -> bytes:
        """Return the reply for the client: the upstream reply, preceded by the local CNAME chain if there is one."""
        if self.adapt_reply is not None:
            reply = self.adapt_reply(reply)
        return reply if self.cname_query is None else self.cname_query.build_client_reply(reply)


class RoundRobinReplies:
    """The cached wire-format replies to one query, without message ids: one for each round-robin rotation.

    Each reply is taken from `replies` at its first use. A query that is passed on has one empty reply.
    """

    __slots__ = ("hits", "kind", "rotation")

    def __init__(self, replies: Iterable[bytes], kind: Kind) -> None:
        self.rotation: Iterator[bytes] = cycle(reply[2:] for reply in replies)
        self.hits = 0
        self.kind = kind


class Responder:
    """Decides whether to answer, refuse or forward each DNS query. All transports share one responder."""

    def __init__(
        self,
        record_store: RecordStore,
        *,
        clients: Sequence[IPNetwork] = (),
        native_cache: NativeReplyCache | None = None,
        container_cache: NativeReplyCache | None = None,
    ) -> None:
        self.native_cache = native_cache
        """The native reply cache, which answers repeated UDP queries before the responder.

        Call `flush_cache_if_stale` first.
        """
        self.container_cache = container_cache
        """The native cache's table for intercepted queries. `QueueCache` answers from it."""
        self._record_store = record_store
        self._store_generation_at_last_flush = record_store.generation
        self._reply_cache: dict[tuple[ContainerView | None, bytes], RoundRobinReplies] = {}
        """The replies by view (None: the server's) and by query without its message id."""
        self._reply_cache_bytes = 0
        self._client_acl: tuple[IPNetwork, ...] = ()
        self._allowed_source_cache: set[str] = set()
        self._query_counts: Counter[Kind] = Counter()
        """The queries that were not answered from the cache."""
        self._evicted_cache_hits: Counter[Kind] = Counter()
        self._round_robin_offsets: Counter[int] = Counter()
        """By record type. With one offset, the A and AAAA queries of a lookup would skip every second address."""
        self._server_view = ServerView()
        self.ignored_message_counts: Counter[str] = Counter()
        """Number of messages that got no reply, by reason."""
        self.set_client_acl(clients)

    def set_client_acl(self, clients: Sequence[IPNetwork]) -> None:
        """Set the client ACL. The server answers these source addresses and all clients on this host."""
        self._client_acl = (*LOOPBACK, *clients)
        self._allowed_source_cache = set()
        if self.native_cache is not None:
            self.native_cache.set_client_acl(self._client_acl)

    def set_zones(self, zones: ZoneUpstreams) -> None:
        """Answer only for these domains outside the weave domain, as for the LAN, and refuse all others."""
        self._server_view = ServerView(lan_zones=zones)
        self.flush_cache()

    def flush_cache_if_stale(self) -> None:
        """Flush the cache of encoded replies if any DNS record has changed."""
        if self._store_generation_at_last_flush != self._record_store.generation:
            self.flush_cache()

    def handle_datagram(self, data: bytes, source: str) -> bytes | ForwardedQuery | None:
        """Handle one UDP query from `source`; return the reply, a query to forward upstream, or None to ignore it.

        This method must be fast, because it handles every UDP query if the C reply cache is unavailable. A repeated
        query costs a single lookup in a dictionary of replies.
        """
        self.flush_cache_if_stale()
        cached = self._reply_cache.get((None, data[2:]))
        if cached is not None and (source in self._allowed_source_cache or self._is_source_allowed(source)):
            cached.hits += 1
            return data[:2] + next(cached.rotation)
        return self._handle_query(data, source, is_datagram=True)

    def handle_tcp_query(self, data: bytes, source: str) -> bytes | ForwardedQuery | None:
        """Handle one TCP query from `source`; return the reply, a query to forward upstream, or None to ignore it."""
        return self._handle_query(data, source, is_datagram=False)

    def handle_intercepted_query(self, data: bytes, view: ContainerView, key_suffix: bytes = b"") -> bytes | None:
        """Handle one UDP query of a container; return the reply, or None to pass it on to the container's server.

        With the `key_suffix` of the container's queue, the reply is cached in `container_cache`.
        """
        self.flush_cache_if_stale()
        cached = self._reply_cache.get((view, data[2:]))
        if cached is None:
            return self._answer_container(data, view, key_suffix) or None
        cached.hits += 1
        reply = next(cached.rotation)
        return data[:2] + reply if reply else None

    def counters(self) -> Counter[str]:
        """Return the counts of answered and passed-on queries, under their names in the status report."""
        totals = Counter(prebuilt=self.reply_cache_hits, passed_on=self.passed_on_count)
        for (qtype, rcode), number in self.query_counts.items():
            totals["queries"] += number
            totals[f"queries_{qtype}"] += number
            totals[f"replies_{rcode}"] += number
        return totals

    @property
    def query_counts(self) -> Counter[Kind]:
        """Return the number of locally answered queries, by query type and response code."""
        counts = self._query_counts + self._cache_hits
        del counts[_PASSED_ON]
        return counts

    @property
    def passed_on_count(self) -> int:
        """Return how many queries of containers were passed on to their own name servers."""
        return self._query_counts[_PASSED_ON] + self._cache_hits[_PASSED_ON]

    @property
    def reply_cache_hits(self) -> int:
        """Return how many queries were answered from the cache of encoded replies."""
        hits = self._cache_hits
        return hits.total() - hits[_PASSED_ON]

    @property
    def upstream_cache_hits(self) -> int:
        """Return how many queries were answered from the cache of upstream replies."""
        return 0 if self.native_cache is None else self.native_cache.hits[FORWARDED]

    @property
    def _cache_hits(self) -> Counter[Kind]:
        hits = self._evicted_cache_hits.copy()
        for cached in self._reply_cache.values():
            hits[cached.kind] += cached.hits
        for table in filter(None, (self.native_cache, self.container_cache)):
            hits.update(table.hits)
        del hits[FORWARDED]
        return hits

    # --- cache misses -----------------------------------------------------------------------------------------

    def _answer_container(self, data: bytes, view: ContainerView, key_suffix: bytes) -> bytes:
        """Return the reply to an intercepted query; empty if the query is passed on."""
        try:
            query = parse_query(data)
        except NotAQuery, BadQuery:
            self._query_counts[_PASSED_ON] += 1
            return b""
        result = answer_query(self._record_store, query, view)
        replies: Iterator[bytes]
        if result.outcome is LookupOutcome.FOREIGN:
            kind, count, replies = _PASSED_ON, 1, iter([b""])
        else:
            kind, count = _counter_key(query, result), _count_rotations(result, MAX_CONTAINER_ROTATIONS)
            # After a reply with the TC bit, the client's retry over TCP would reach its name server instead of weave.
            replies = map(clear_truncation, self._encode_rotations(query, result, count, query.max_udp_reply_bytes))
        self._query_counts[kind] += 1
        if result.outcome is LookupOutcome.SERVFAIL or not self._is_cacheable(query, data):
            return next(replies)
        if self.container_cache is None or not key_suffix or count > MAX_ROTATIONS:
            return self._cache_replies(view, data, replies, count, kind)
        return _cache_natively(self.container_cache, data + key_suffix, query, replies, kind)

    def _handle_query(self, data: bytes, source: str, *, is_datagram: bool) -> bytes | ForwardedQuery | None:
        try:
            query = parse_query(data)
        except NotAQuery as exc:
            self.ignored_message_counts[str(exc)] += 1
            return None
        except BadQuery as bad:
            self._query_counts["other", rtypes.rcode_name(bad.rcode)] += 1
            return encode_error(data, bad.rcode)
        limit = query.max_udp_reply_bytes if is_datagram else MAX_TCP_BYTES
        error = self._error_reply(query, source)
        if error is not None:
            return self._encode_and_count(query, error, limit)
        result = self._lookup(query)
        if result.outcome is LookupOutcome.FOREIGN:
            return self._forward(query, limit, source)
        if result.rtype == rtypes.CNAME:
            return self._follow_cname(CnameQuery(query, limit, result.rdatas[0], self._record_store.ttl))
        kind, count = _counter_key(query, result), _count_rotations(result, MAX_ROTATIONS)
        self._query_counts[kind] += 1
        replies = self._encode_rotations(query, result, count, limit)
        if not is_datagram or result.outcome is LookupOutcome.SERVFAIL or not self._is_cacheable(query, data):
            return next(replies)
        if self.native_cache is None:
            return self._cache_replies(None, data, replies, count, kind)
        return _cache_natively(self.native_cache, data, query, replies, kind)

    def _forward(self, query: Query, max_reply_bytes: int, source: str) -> ForwardedQuery:
        if self._server_view.lan_zones is None:
            return ForwardedQuery(query, max_reply_bytes)
        name_exists = self._record_store.own_names.exists(query.lower_case_name)
        adapt_reply = partial(adapt_public_reply, query, max_ttl_s=self._record_store.ttl, name_exists=name_exists)
        return ForwardedQuery(query, max_reply_bytes, excluded_server=source, adapt_reply=adapt_reply)

    def _error_reply(self, query: Query, source: str) -> Reply | None:
        """Return the error reply for a valid query that this server does not serve, otherwise None."""
        name, zones = query.lower_case_name, self._server_view.lan_zones
        if not self._is_source_allowed(source) or (zones is not None and not find_zone(name, zones)):
            return _REFUSED
        if query.edns is not None and query.edns.version != 0:
            return Reply(rtypes.BADVERS)
        if query.qclass != rtypes.CLASS_IN or query.qtype in _TRANSFERS:
            return _REFUSED
        if name[-2:] == PODMAN_DOMAIN:
            return _REFUSED  # a container in a bridge network of Podman then asks its next name server
        if query.qtype in (0, rtypes.OPT):
            return Reply(rtypes.FORMERR)
        if _BASE_OF_META_TYPES <= query.qtype < rtypes.ANY:
            return Reply(rtypes.NOTIMP)
        return None

    def _lookup(self, query: Query) -> LookupResult:
        return answer_query(self._record_store, query, self._server_view)

    def _follow_cname(self, alias: CnameQuery) -> bytes | ForwardedQuery:
        """Follow a CNAME chain; return the reply, or a query to forward if the target is outside the local zones."""
        target = self._lookup(alias.target_query) if alias.needs_target_records else None
        while target is not None and target.rtype == rtypes.CNAME:
            if len(alias.intermediate_names) == MAX_ALIASES:
                return self._encode_and_count(alias.query, Reply(rtypes.SERVFAIL), alias.max_reply_bytes)
            alias = alias.with_next_target(target.rdatas[0])
            target = self._lookup(alias.target_query)
        if target is not None and target.outcome is LookupOutcome.FOREIGN:
            return ForwardedQuery(alias.target_query, MAX_TCP_BYTES, alias)
        if target is not None and target.outcome is LookupOutcome.SERVFAIL:
            return self._encode_and_count(alias.query, Reply(rtypes.SERVFAIL), alias.max_reply_bytes)
        answers = alias.cname_records
        if target is not None and target.outcome is LookupOutcome.RECORDS:
            answers += [encode_record(alias.target, target.rtype, alias.ttl, rdata) for rdata in target.rdatas]
        return self._encode_and_count(alias.query, Reply(is_authoritative=True, answers=answers), alias.max_reply_bytes)

    def _encode_rotations(self, query: Query, result: LookupResult, count: int, max_bytes: int) -> Iterator[bytes]:
        """Yield `count` encoded replies, whose first records are spread evenly over the records of `result`."""
        rotating_count = len(result.rdatas) - result.pinned_count
        if rotating_count <= 1:
            yield encode_reply(query, self._build_reply(result, 0), max_bytes)
            return
        self._round_robin_offsets[result.rtype] += 1
        start = self._round_robin_offsets[result.rtype]
        for step in range(count):
            rotation = (start + step * rotating_count // count) % rotating_count
            yield encode_reply(query, self._build_reply(result, rotation), max_bytes)

    def _build_reply(self, result: LookupResult, rotation: int) -> Reply:
        ttl = self._record_store.ttl
        if result.outcome is LookupOutcome.SERVFAIL:
            return Reply(rtypes.SERVFAIL)
        if result.outcome is not LookupOutcome.RECORDS:
            soa = encode_record(labels_to_wire(result.zone), rtypes.SOA, ttl, self._record_store.soa())
            return Reply(_rcode(result), is_authoritative=True, authority=(soa,) if result.zone else ())
        pinned, rotating = result.rdatas[: result.pinned_count], result.rdatas[result.pinned_count :]
        rdatas = pinned + rotating[rotation:] + rotating[:rotation]
        answers = [encode_record(OWNER_IS_QUESTION, result.rtype, ttl, rdata) for rdata in rdatas]
        return Reply(is_authoritative=True, answers=answers)

    def _cache_replies(
        self, view: ContainerView | None, data: bytes, replies: Iterator[bytes], count: int, kind: Kind
    ) -> bytes:
        """Cache the `count` rotations of a reply; return the first rotation."""
        first = next(replies)
        size = count * len(first)
        if len(self._reply_cache) >= MAX_REPLY_CACHE_ENTRIES or self._reply_cache_bytes + size > MAX_REPLY_CACHE_BYTES:
            self._evict_cached_replies()
        self._reply_cache_bytes += size
        self._reply_cache[view, data[2:]] = RoundRobinReplies(chain(replies, [first]), kind)
        return first

    def cache_forwarded_reply(self, forward: ForwardedQuery, data: bytes, reply: bytes, *, expires_at: float) -> None:
        """Cache the encoded reply to a forwarded query until the given expiry time."""
        query = forward.query if forward.cname_query is None else forward.cname_query.query
        if self.native_cache is not None and self._is_cacheable(query, data):
            self.native_cache.put(data, len(query.question) - 4, [reply], FORWARDED, expires_at=expires_at)

    def _is_cacheable(self, query: Query, data: bytes) -> bool:
        """Return whether the reply can be cached: the query is small and has no EDNS options, such as cookies."""
        return len(data) <= MAX_CACHED_QUERY_BYTES and not (query.edns is not None and query.edns.has_options)

    def _is_source_allowed(self, source: str) -> bool:
        if source in self._allowed_source_cache:
            return True
        address = ip_address(source.partition("%")[0])
        if not any(address in network for network in self._client_acl):
            return False
        if len(self._allowed_source_cache) >= MAX_KNOWN_CLIENTS:
            self._allowed_source_cache.clear()
        self._allowed_source_cache.add(source)
        return True

    def _encode_and_count(self, query: Query, reply: Reply, max_bytes: int) -> bytes:
        self._query_counts[rtypes.type_name(query.qtype), rtypes.rcode_name(reply.rcode)] += 1
        return encode_reply(query, reply, max_bytes)

    def _evict_cached_replies(self) -> None:
        for cached in self._reply_cache.values():
            self._evicted_cache_hits[cached.kind] += cached.hits
        self._reply_cache.clear()
        self._reply_cache_bytes = 0

    def flush_cache(self) -> None:
        """Flush the caches of encoded replies."""
        self._evict_cached_replies()
        for table in filter(None, (self.native_cache, self.container_cache)):
            table.flush()
        self._store_generation_at_last_flush = self._record_store.generation


def _cache_natively(table: NativeReplyCache, key: bytes, query: Query, replies: Iterable[bytes], kind: Kind) -> bytes:
    """Put all rotations of a reply into a native cache; return the first rotation."""
    first, *others = replies
    table.put(key, len(query.question) - 4, [*others, first], kind)
    return first


def _rcode(result: LookupResult) -> int:
    return _RCODES.get(result.outcome, rtypes.NOERROR)


def _counter_key(query: Query, result: LookupResult) -> Kind:
    return rtypes.type_name(query.qtype), rtypes.rcode_name(_rcode(result))


def _count_rotations(result: LookupResult, limit: int) -> int:
    return min(len(result.rdatas) - result.pinned_count, limit) or 1
