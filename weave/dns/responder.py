"""Decide how to handle each DNS query: answer from local records, return an error, or forward upstream. No I/O.

A reply from local records is encoded once for each round-robin rotation, and cached for the next identical query. The
cache is in C (`table`) if the native library is available, and otherwise in a dictionary. Any change to the records
flushes the cache. For a name outside the local zones, the result is `AskUpstream`, and the I/O layer forwards the
query.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import cycle

from weave.addresses import IPNetwork, ip_address, ip_network
from weave.dns import rtypes
from weave.dns.alias import Alias
from weave.dns.finding import LookupOutcome, LookupResult
from weave.dns.labels import wire_of
from weave.dns.limits import (
    MAX_ALIASES,
    MAX_KNOWN_CLIENTS,
    MAX_PREBUILT_BYTES,
    MAX_PREBUILT_QUERY_BYTES,
    MAX_PREBUILT_REPLIES,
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
    encode_reply,
    parse_query,
    record,
)
from weave.dns.prebuilt import FORWARDED, Kind, PrebuiltTable
from weave.dns.record_store import RecordStore

LOOPBACK: tuple[IPNetwork, ...] = (ip_network("127.0.0.0/8"), ip_network("::1/128"))
_ABOUT_A_ZONE = frozenset((rtypes.NS, rtypes.SOA, rtypes.DS, rtypes.DNSKEY))
"""The query types with which resolvers find a zone's servers. For these types, a single-label name is a TLD."""
_TRANSFERS = frozenset((rtypes.AXFR, rtypes.IXFR))
_BASE_OF_META_TYPES = 249
_REFUSED = Reply(rtypes.REFUSED)


@dataclass(frozen=True, slots=True)
class AskUpstream:
    """A query to forward to the upstream servers."""

    query: Query
    limit: int
    """The size of the largest reply that the client accepts."""
    alias: Alias | None = None
    """The client's original query, if `query` is for a CNAME target."""

    def finished(self, reply: bytes) -> bytes:
        """Return the reply for the client: the upstream reply, preceded by the local CNAME chain if there is one."""
        return reply if self.alias is None else self.alias.joined(reply)


class Prebuilt:
    """The cached wire-format replies to one query, without message ids: one for each round-robin rotation."""

    __slots__ = ("hits", "kind", "rotation")

    def __init__(self, replies: Sequence[bytes], kind: tuple[str, str]) -> None:
        self.rotation: Iterator[bytes] = cycle(replies)
        self.hits = 0
        self.kind = kind


class Responder:
    """Decides whether to answer, refuse or forward each DNS query. All sockets of a server share one responder."""

    def __init__(
        self, record_store: RecordStore, *, clients: Sequence[IPNetwork] = (), table: PrebuiltTable | None = None
    ) -> None:
        self.table = table
        """The native reply cache, which answers repeated UDP queries before the responder. Call `refresh` first."""
        self._record_store = record_store
        self._generation = record_store.generation
        self._prebuilt: dict[bytes, Prebuilt] = {}
        self._prebuilt_bytes = 0
        self._clients: tuple[IPNetwork, ...] = ()
        self._admitted: set[str] = set()
        self._counts: Counter[tuple[str, str]] = Counter()
        self._past_hits = 0
        self._turn = 0
        self.ignored: Counter[str] = Counter()
        """Number of messages that got no reply, by reason."""
        self.serve(clients)

    def serve(self, clients: Sequence[IPNetwork]) -> None:
        """Set the client ACL. The server answers these source addresses and all clients on this host."""
        self._clients = (*LOOPBACK, *clients)
        self._admitted = set()
        if self.table is not None:
            self.table.admit(self._clients)

    def refresh(self) -> None:
        """Flush the cache of encoded replies if any DNS record has changed."""
        if self._generation != self._record_store.generation:
            self._drop_prebuilt()

    def datagram(self, data: bytes, source: str) -> bytes | AskUpstream | None:
        """Handle one UDP query from `source`; return the reply, a query to forward upstream, or None to ignore it.

        This method must be fast, because it handles every UDP query if the C reply cache is unavailable. A repeated
        query costs a single lookup in a dictionary of replies.
        """
        self.refresh()
        prebuilt = self._prebuilt.get(data[2:])
        if prebuilt is not None and (source in self._admitted or self._admits(source)):
            prebuilt.hits += 1
            return data[:2] + next(prebuilt.rotation)
        return self._reply(data, source, is_datagram=True)

    def stream(self, data: bytes, source: str) -> bytes | AskUpstream | None:
        """Handle one TCP query from `source`; return the reply, a query to forward upstream, or None to ignore it."""
        return self._reply(data, source, is_datagram=False)

    @property
    def counts(self) -> Counter[tuple[str, str]]:
        """Return the number of locally answered queries, by query type and response code."""
        counts = self._counts.copy()
        for prebuilt in self._prebuilt.values():
            counts[prebuilt.kind] += prebuilt.hits
        return counts + self._table_hits

    @property
    def prebuilt_hits(self) -> int:
        """Return how many queries were answered from the cache of encoded replies."""
        return self._table_hits.total() + self._past_hits + sum(prebuilt.hits for prebuilt in self._prebuilt.values())

    @property
    def forwarded_hits(self) -> int:
        """Return how many queries were answered from the cache of upstream replies."""
        return 0 if self.table is None else self.table.hits[FORWARDED]

    @property
    def _table_hits(self) -> Counter[Kind]:
        hits = Counter() if self.table is None else self.table.hits
        del hits[FORWARDED]
        return hits

    # --- new questions ----------------------------------------------------------------------------------------

    def _reply(self, data: bytes, source: str, *, is_datagram: bool) -> bytes | AskUpstream | None:
        try:
            query = parse_query(data)
        except NotAQuery as exc:
            self.ignored[str(exc)] += 1
            return None
        except BadQuery as bad:
            self._counts["other", rtypes.rcode_name(bad.rcode)] += 1
            return encode_error(data, bad.rcode)
        limit = query.udp_limit if is_datagram else MAX_TCP_BYTES
        error = self._refusal(query, source)
        if error is not None:
            return self._counted(query, error, limit)
        finding = self._find(query)
        if finding.outcome is LookupOutcome.FOREIGN:
            return AskUpstream(query, limit)
        if finding.outcome is LookupOutcome.SERVFAIL:
            return self._counted(query, Reply(rtypes.SERVFAIL), limit)
        if finding.rtype == rtypes.CNAME:
            return self._follow(Alias(query, limit, finding.rdatas[0], self._record_store.ttl))
        if is_datagram and self._is_keepable(query, data):
            return self._prebuild(query, finding, data)
        return self._counted(query, self._authoritative(finding, self._next_turn()), limit)

    def _refusal(self, query: Query, source: str) -> Reply | None:
        """Return the error reply for a valid query that this server does not serve, otherwise None."""
        if not self._admits(source):
            return _REFUSED
        if query.edns is not None and query.edns.version != 0:
            return Reply(rtypes.BADVERS)
        if query.qclass != rtypes.CLASS_IN or query.qtype in _TRANSFERS:
            return _REFUSED
        if query.qtype in (0, rtypes.OPT):
            return Reply(rtypes.FORMERR)
        if _BASE_OF_META_TYPES <= query.qtype < rtypes.ANY:
            return Reply(rtypes.NOTIMP)
        return None

    def _find(self, query: Query) -> LookupResult:
        name = query.folded
        finding = self._record_store.lookup(name, query.qtype)
        if finding.outcome is not LookupOutcome.FOREIGN or len(name) != 1 or query.qtype in _ABOUT_A_ZONE:
            return finding
        ours = self._record_store.single_label(name, query.qtype)
        # Do not answer NXDOMAIN for `com`: resolvers would conclude that no name below it exists (RFC 8020).
        return finding if ours.outcome is LookupOutcome.NXDOMAIN else ours

    def _follow(self, alias: Alias) -> bytes | AskUpstream:
        """Follow a CNAME chain; return the reply, or a query to forward if the target is outside the local zones."""
        target = self._find(alias.question) if alias.needs_target else None
        while target is not None and target.rtype == rtypes.CNAME:
            if len(alias.via) == MAX_ALIASES:
                return self._counted(alias.query, Reply(rtypes.SERVFAIL), alias.limit)
            alias = alias.leading_to(target.rdatas[0])
            target = self._find(alias.question)
        if target is not None and target.outcome is LookupOutcome.FOREIGN:
            return AskUpstream(alias.question, MAX_TCP_BYTES, alias)
        if target is not None and target.outcome is LookupOutcome.SERVFAIL:
            return self._counted(alias.query, Reply(rtypes.SERVFAIL), alias.limit)
        answers = alias.records
        if target is not None and target.outcome is LookupOutcome.RECORDS:
            answers += [record(alias.target, target.rtype, alias.ttl, rdata) for rdata in target.rdatas]
        return self._counted(alias.query, Reply(is_authoritative=True, answers=answers), alias.limit)

    def _authoritative(self, finding: LookupResult, turn: int) -> Reply:
        """Return the authoritative reply, with its records rotated round-robin by `turn`."""
        ttl = self._record_store.ttl
        if finding.outcome is not LookupOutcome.RECORDS:
            soa = record(wire_of(finding.zone), rtypes.SOA, ttl, self._record_store.soa())
            rcode = rtypes.NXDOMAIN if finding.outcome is LookupOutcome.NXDOMAIN else rtypes.NOERROR
            return Reply(rcode, is_authoritative=True, authority=(soa,))
        turn %= len(finding.rdatas)
        turned = finding.rdatas[turn:] + finding.rdatas[:turn]
        answers = [record(OWNER_IS_QUESTION, finding.rtype, ttl, rdata) for rdata in turned]
        return Reply(is_authoritative=True, answers=answers)

    def _prebuild(self, query: Query, finding: LookupResult, data: bytes) -> bytes:
        """Encode and cache all round-robin rotations of the reply; return the first rotation."""
        size = len(finding.rdatas) or 1
        count = min(size, MAX_ROTATIONS)
        start = self._next_turn()
        turns = [start + step * size // count for step in range(count)]
        replies = [encode_reply(query, self._authoritative(finding, turn), query.udp_limit) for turn in turns]
        rcode = rtypes.NXDOMAIN if finding.outcome is LookupOutcome.NXDOMAIN else rtypes.NOERROR
        kind = rtypes.type_name(query.qtype), rtypes.rcode_name(rcode)
        self._counts[kind] += 1
        if self.table is not None:
            self.table.keep(data, len(query.question) - 4, replies[1:] + replies[:1], kind)
            return replies[0]
        room = sum(map(len, replies))
        if len(self._prebuilt) >= MAX_PREBUILT_REPLIES or self._prebuilt_bytes + room > MAX_PREBUILT_BYTES:
            self._drop_prebuilt()
        self._prebuilt_bytes += room
        prebuilt = Prebuilt([reply[2:] for reply in replies], kind)
        self._prebuilt[data[2:]] = prebuilt
        return data[:2] + next(prebuilt.rotation)

    def keep_forwarded(self, forward: AskUpstream, data: bytes, reply: bytes, *, until: float) -> None:
        """Cache the encoded reply to a forwarded query until the given expiry time."""
        query = forward.query if forward.alias is None else forward.alias.query
        if self.table is not None and self._is_keepable(query, data):
            self.table.keep(data, len(query.question) - 4, [reply], FORWARDED, until=until)

    def _is_keepable(self, query: Query, data: bytes) -> bool:
        """Return whether the reply can be cached: the query is small and has no EDNS options, such as cookies."""
        return len(data) <= MAX_PREBUILT_QUERY_BYTES and not (query.edns is not None and query.edns.has_options)

    def _admits(self, source: str) -> bool:
        if source in self._admitted:
            return True
        address = ip_address(source.partition("%")[0])
        if not any(address in network for network in self._clients):
            return False
        if len(self._admitted) >= MAX_KNOWN_CLIENTS:
            self._admitted.clear()
        self._admitted.add(source)
        return True

    def _counted(self, query: Query, reply: Reply, limit: int) -> bytes:
        self._counts[rtypes.type_name(query.qtype), rtypes.rcode_name(reply.rcode)] += 1
        return encode_reply(query, reply, limit)

    def _next_turn(self) -> int:
        self._turn = (self._turn + 1) % (1 << 16)
        return self._turn

    def _drop_prebuilt(self) -> None:
        for prebuilt in self._prebuilt.values():
            self._counts[prebuilt.kind] += prebuilt.hits
            self._past_hits += prebuilt.hits
        self._prebuilt.clear()
        self._prebuilt_bytes = 0
        if self.table is not None:
            self.table.forget()
        self._generation = self._record_store.generation
