"""Decide how to handle each DNS query: answer from local records, return an error, or forward upstream. No I/O.

A reply from local records is encoded once for each round-robin rotation, and cached for the next identical query. The
cache is in C (`table`) if the native library is available, and otherwise in a dictionary. Any change to the records
flushes the cache. For a name outside the local zones, the result is `ForwardedQuery`, and the I/O layer forwards the
query.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import cycle

from weave.dns import rtypes
from weave.dns.alias import CnameQuery
from weave.dns.finding import LookupOutcome, LookupResult
from weave.dns.labels import Labels, find_zone, labels_to_wire
from weave.dns.limits import (
    MAX_ALIASES,
    MAX_CACHED_QUERY_BYTES,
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
    encode_error,
    encode_record,
    encode_reply,
    parse_query,
)
from weave.dns.own_domains import ZoneUpstreams
from weave.dns.record_store import RecordStore
from weave.dns.relay import adapt_public_reply
from weave.dns.reply_cache import FORWARDED, Kind, NativeReplyCache
from weave.model.addresses import IPNetwork, ip_address, ip_network

LOOPBACK: tuple[IPNetwork, ...] = (ip_network("127.0.0.0/8"), ip_network("::1/128"))
_ABOUT_A_ZONE = frozenset((rtypes.NS, rtypes.SOA, rtypes.DS, rtypes.DNSKEY))
"""The query types with which resolvers find a zone's servers. For these types, a single-label name is a TLD."""
_TRANSFERS = frozenset((rtypes.AXFR, rtypes.IXFR))
_BASE_OF_META_TYPES = 249
_AARDVARK_ZONE = (b"dns", b"podman")
"""The zone of Podman's bridge networks. After REFUSED, a container in such a network asks its next name server."""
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
    """The cached wire-format replies to one query, without message ids: one for each round-robin rotation."""

    __slots__ = ("hits", "kind", "rotation")

    def __init__(self, replies: Sequence[bytes], kind: tuple[str, str]) -> None:
        self.rotation: Iterator[bytes] = cycle(replies)
        self.hits = 0
        self.kind = kind


class Responder:
    """Decides whether to answer, refuse or forward each DNS query. All sockets of a server share one responder."""

    def __init__(
        self,
        record_store: RecordStore,
        *,
        clients: Sequence[IPNetwork] = (),
        native_cache: NativeReplyCache | None = None,
    ) -> None:
        self.native_cache = native_cache
        """The native reply cache, which answers repeated UDP queries before the responder.

        Call `flush_cache_if_stale` first.
        """
        self._record_store = record_store
        self._store_generation_at_last_flush = record_store.generation
        self._reply_cache: dict[bytes, RoundRobinReplies] = {}
        self._reply_cache_bytes = 0
        self._client_acl: tuple[IPNetwork, ...] = ()
        self._allowed_source_cache: set[str] = set()
        self._query_counts: Counter[tuple[str, str]] = Counter()
        self._cache_hits_before_last_flush = 0
        self._round_robin_offset = 0
        self._zones: ZoneUpstreams | None = None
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
        self._zones = zones
        self._flush_reply_cache()

    def flush_cache_if_stale(self) -> None:
        """Flush the cache of encoded replies if any DNS record has changed."""
        if self._store_generation_at_last_flush != self._record_store.generation:
            self._flush_reply_cache()

    def handle_datagram(self, data: bytes, source: str) -> bytes | ForwardedQuery | None:
        """Handle one UDP query from `source`; return the reply, a query to forward upstream, or None to ignore it.

        This method must be fast, because it handles every UDP query if the C reply cache is unavailable. A repeated
        query costs a single lookup in a dictionary of replies.
        """
        self.flush_cache_if_stale()
        cached = self._reply_cache.get(data[2:])
        if cached is not None and (source in self._allowed_source_cache or self._is_source_allowed(source)):
            cached.hits += 1
            return data[:2] + next(cached.rotation)
        return self._handle_query(data, source, is_datagram=True)

    def handle_tcp_query(self, data: bytes, source: str) -> bytes | ForwardedQuery | None:
        """Handle one TCP query from `source`; return the reply, a query to forward upstream, or None to ignore it."""
        return self._handle_query(data, source, is_datagram=False)

    @property
    def query_counts(self) -> Counter[tuple[str, str]]:
        """Return the number of locally answered queries, by query type and response code."""
        counts = self._query_counts.copy()
        for cached in self._reply_cache.values():
            counts[cached.kind] += cached.hits
        return counts + self._native_cache_hits

    @property
    def reply_cache_hits(self) -> int:
        """Return how many queries were answered from the cache of encoded replies."""
        return (
            self._native_cache_hits.total()
            + self._cache_hits_before_last_flush
            + sum(cached.hits for cached in self._reply_cache.values())
        )

    @property
    def upstream_cache_hits(self) -> int:
        """Return how many queries were answered from the cache of upstream replies."""
        return 0 if self.native_cache is None else self.native_cache.hits[FORWARDED]

    @property
    def _native_cache_hits(self) -> Counter[Kind]:
        hits = Counter() if self.native_cache is None else self.native_cache.hits
        del hits[FORWARDED]
        return hits

    # --- new questions ----------------------------------------------------------------------------------------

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
        finding = self._lookup(query)
        if finding.outcome is LookupOutcome.FOREIGN:
            return self._forward(query, limit, source)
        if finding.outcome is LookupOutcome.SERVFAIL:
            return self._encode_and_count(query, Reply(rtypes.SERVFAIL), limit)
        if finding.rtype == rtypes.CNAME:
            return self._follow_cname(CnameQuery(query, limit, finding.rdatas[0], self._record_store.ttl))
        if is_datagram and self._is_cacheable(query, data):
            return self._cache_round_robin_replies(query, finding, data)
        return self._encode_and_count(query, self._authoritative_reply(finding, self._next_round_robin_offset()), limit)

    def _forward(self, query: Query, max_reply_bytes: int, source: str) -> ForwardedQuery:
        if self._zones is None:
            return ForwardedQuery(query, max_reply_bytes)
        name_exists = self._record_store.own_names.exists(query.lower_case_name)
        adapt_reply = partial(adapt_public_reply, query, max_ttl_s=self._record_store.ttl, name_exists=name_exists)
        return ForwardedQuery(query, max_reply_bytes, excluded_server=source, adapt_reply=adapt_reply)

    def _error_reply(self, query: Query, source: str) -> Reply | None:
        """Return the error reply for a valid query that this server does not serve, otherwise None."""
        if not self._is_source_allowed(source) or (self._zones is not None and not self._find_zone(query)):
            return _REFUSED
        if query.edns is not None and query.edns.version != 0:
            return Reply(rtypes.BADVERS)
        if query.qclass != rtypes.CLASS_IN or query.qtype in _TRANSFERS or query.lower_case_name[-2:] == _AARDVARK_ZONE:
            return _REFUSED
        if query.qtype in (0, rtypes.OPT):
            return Reply(rtypes.FORMERR)
        if _BASE_OF_META_TYPES <= query.qtype < rtypes.ANY:
            return Reply(rtypes.NOTIMP)
        return None

    def _find_zone(self, query: Query) -> Labels:
        return find_zone(query.lower_case_name, self._zones or ())

    def _lookup(self, query: Query) -> LookupResult:
        name = query.lower_case_name
        if self._zones is not None:
            zone = self._find_zone(query)
            return self._record_store.lookup_for_lan(name, zone, query.qtype, is_public=bool(self._zones[zone]))
        finding = self._record_store.lookup(name, query.qtype)
        if finding.outcome is not LookupOutcome.FOREIGN or len(name) != 1 or query.qtype in _ABOUT_A_ZONE:
            return finding
        local_addresses = self._record_store.lookup_single_label(name, query.qtype)
        # Do not answer NXDOMAIN for `com`: resolvers would conclude that no name below it exists (RFC 8020).
        return finding if local_addresses.outcome is LookupOutcome.NXDOMAIN else local_addresses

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

    def _authoritative_reply(self, result: LookupResult, rotation: int) -> Reply:
        """Return the authoritative reply, with its records rotated round-robin by `rotation`."""
        ttl = self._record_store.ttl
        if result.outcome is not LookupOutcome.RECORDS:
            soa = encode_record(labels_to_wire(result.zone), rtypes.SOA, ttl, self._record_store.soa())
            rcode = rtypes.NXDOMAIN if result.outcome is LookupOutcome.NXDOMAIN else rtypes.NOERROR
            return Reply(rcode, is_authoritative=True, authority=(soa,) if result.zone else ())
        rotation %= len(result.rdatas)
        turned = result.rdatas[rotation:] + result.rdatas[:rotation]
        answers = [encode_record(OWNER_IS_QUESTION, result.rtype, ttl, rdata) for rdata in turned]
        return Reply(is_authoritative=True, answers=answers)

    def _cache_round_robin_replies(self, query: Query, result: LookupResult, data: bytes) -> bytes:
        """Encode and cache all round-robin rotations of the reply; return the first rotation."""
        size = len(result.rdatas) or 1
        count = min(size, MAX_ROTATIONS)
        start = self._next_round_robin_offset()
        turns = [start + step * size // count for step in range(count)]
        replies = [
            encode_reply(query, self._authoritative_reply(result, turn), query.max_udp_reply_bytes) for turn in turns
        ]
        rcode = rtypes.NXDOMAIN if result.outcome is LookupOutcome.NXDOMAIN else rtypes.NOERROR
        kind = rtypes.type_name(query.qtype), rtypes.rcode_name(rcode)
        self._query_counts[kind] += 1
        if self.native_cache is not None:
            self.native_cache.put(data, len(query.question) - 4, replies[1:] + replies[:1], kind)
            return replies[0]
        capacity = sum(map(len, replies))
        if (
            len(self._reply_cache) >= MAX_REPLY_CACHE_ENTRIES
            or self._reply_cache_bytes + capacity > MAX_REPLY_CACHE_BYTES
        ):
            self._flush_reply_cache()
        self._reply_cache_bytes += capacity
        cached = RoundRobinReplies([reply[2:] for reply in replies], kind)
        self._reply_cache[data[2:]] = cached
        return data[:2] + next(cached.rotation)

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

    def _next_round_robin_offset(self) -> int:
        self._round_robin_offset = (self._round_robin_offset + 1) % (1 << 16)
        return self._round_robin_offset

    def _flush_reply_cache(self) -> None:
        for cached in self._reply_cache.values():
            self._query_counts[cached.kind] += cached.hits
            self._cache_hits_before_last_flush += cached.hits
        self._reply_cache.clear()
        self._reply_cache_bytes = 0
        if self.native_cache is not None:
            self.native_cache.flush()
        self._store_generation_at_last_flush = self._record_store.generation
