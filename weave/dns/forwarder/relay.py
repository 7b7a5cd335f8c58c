"""Translate between clients and upstream servers: the upstream query, its reply, and the reply to the client.

A forwarded query is a new message, with a new id and the local OPT record. Only the boundaries and TTLs of the reply's
records are parsed. Before the reply goes to the client, its id, name case, size and OPT record are adjusted to match
the client's query. Name compression pointers are not followed, so the parsing time is linear in the length of the
reply.
"""

import struct
from dataclasses import dataclass

from weave.dns import rtypes
from weave.dns.limits import MAX_CACHED_S, MAX_LABEL_BYTES, MAX_NEGATIVE_CACHED_S, MAX_REPLY_RECORDS, MAX_TCP_BYTES
from weave.dns.message import AA, AD, CD, HEADER_BYTES, OPCODE, QR, RA, RCODE, RD, TC, Query, opt_record
from weave.errors import RemoteError

type QuestionKey = tuple[bytes, int, bool]

_HEADER = struct.Struct("!HHHHHH")
_RECORD = struct.Struct("!HHIH")
_TYPE_AND_CLASS_BYTES = 4
_SOA_TIMERS_BYTES = 20
_WITHOUT_QUESTION = frozenset((rtypes.FORMERR, rtypes.SERVFAIL, rtypes.NOTIMP, rtypes.REFUSED))
"""The response codes with which some servers omit the question section."""


class BadReply(RemoteError):  # noqa: N818 - named after the message
    """A reply that is invalid or truncated in the middle of a record."""


@dataclass(frozen=True, slots=True)
class UpstreamQuery:
    """A query as it is sent to an upstream server."""

    question: bytes
    flags: int
    wants_dnssec: bool

    @property
    def qtype(self) -> int:
        """Return the record type (QTYPE) that the query asks for."""
        return int.from_bytes(self.question[-4:-2])

    @property
    def key(self) -> QuestionKey:
        """Return the query's cache key. Queries with the same key can share one upstream reply."""
        return lower_case_question(self.question), self.flags, self.wants_dnssec

    def encode(self, query_id: int, *, with_edns: bool = True) -> bytes:
        """Encode the query in DNS wire format, for sending to an upstream server."""
        opt = opt_record(0, wants_dnssec=self.wants_dnssec) if with_edns else b""
        return _HEADER.pack(query_id, self.flags, 1, 0, 0, 1 if opt else 0) + self.question + opt


@dataclass(frozen=True, slots=True)
class UpstreamReply:
    """An upstream reply without its OPT record."""

    data: bytes
    rcode: int
    question_size_bytes: int
    record_end_offsets: tuple[tuple[int, ...], ...]
    """The offset of the end of each record, by section: answer, authority, additional."""
    ttl_offsets: tuple[int, ...]
    """The offsets of the TTLs."""
    cache_ttl_s: int
    """How long the reply may be cached, in seconds."""

    @property
    def is_truncated(self) -> bool:
        """Return whether the reply is truncated (TC bit)."""
        return bool(self.data[2] & TC >> 8)

    @property
    def is_final_answer(self) -> bool:
        """Return whether the reply is a complete answer, so that no other server has to be queried."""
        return self.rcode in (rtypes.NOERROR, rtypes.NXDOMAIN) and not self.is_truncated


def build_upstream_query(query: Query) -> UpstreamQuery:
    """Return the upstream query for a client's query."""
    return UpstreamQuery(query.question, query.flags & (RD | CD), query.edns is not None and query.edns.wants_dnssec)


def lower_case_question(question: bytes) -> bytes:
    """Return a DNS question section with the QNAME in lower case."""
    return question[:-_TYPE_AND_CLASS_BYTES].lower() + question[-_TYPE_AND_CLASS_BYTES:]


def is_reply_to(data: bytes, query: UpstreamQuery, query_id: int) -> bool:
    """Return whether `data` matches a query's id and, if `data` has a question section, its question."""
    if len(data) < HEADER_BYTES:
        return False
    got, flags, questions, *_ = _HEADER.unpack_from(data)
    if got != query_id or not flags & QR or flags & OPCODE:
        return False
    if questions == 0:
        return flags & RCODE in _WITHOUT_QUESTION
    repeated = data[HEADER_BYTES : HEADER_BYTES + len(query.question)]
    return questions == 1 and lower_case_question(repeated) == lower_case_question(query.question)


# --- reading a reply ------------------------------------------------------------------------------------------------


def parse_reply(data: bytes, query: UpstreamQuery) -> UpstreamReply:
    """Parse a reply that `is_reply_to` has accepted; raise `BadReply` if it is invalid."""
    _, flags, questions, *counts = _HEADER.unpack_from(data)
    question_bytes = len(query.question) if questions else 0
    if sum(counts) > MAX_REPLY_RECORDS:
        raise BadReply(f"{sum(counts)} records")
    try:
        return _ReplyParser(data, HEADER_BYTES + question_bytes, query.qtype).parse(flags, question_bytes, counts)
    except (struct.error, IndexError) as exc:
        raise BadReply("cut off") from exc


class _ReplyParser:
    """Parses the records of one reply."""

    def __init__(self, data: bytes, start: int, qtype: int) -> None:
        self._data = data
        self._offset = start
        self._qtype = qtype
        self._rtypes: list[int] = []
        self._ttl_offsets: list[int] = []
        self._negative_ttl_s = 0
        self._min_ttl_s = MAX_CACHED_S
        self._extended_rcode = 0
        self._opt_offset: int | None = None

    def parse(self, flags: int, question_bytes: int, counts: list[int]) -> UpstreamReply:
        ends: list[tuple[int, ...]] = []
        for count in counts:
            section = []
            for _ in range(count):
                end = self._parse_record()
                if self._opt_offset is None:
                    section.append(end)
            ends.append(tuple(section))
        if self._offset > len(self._data):
            raise BadReply("cut off")
        rcode = flags & RCODE | self._extended_rcode << 4
        data = self._data if self._opt_offset is None else self._data[: self._opt_offset]
        return UpstreamReply(
            data,
            rcode,
            question_bytes,
            tuple(ends),
            tuple(self._ttl_offsets),
            self._cache_ttl_s(rcode, self._rtypes[: len(ends[0])]),
        )

    def _parse_record(self) -> int:
        """Parse one resource record and return its end offset. Discard the OPT record and any later records."""
        start = self._offset
        fixed = self._skip_name(start)
        rtype, _, ttl, length = _RECORD.unpack_from(self._data, fixed)
        end: int = fixed + _RECORD.size + length
        self._offset = end
        if rtype == rtypes.OPT:
            self._opt_offset = start if self._opt_offset is None else self._opt_offset
            self._extended_rcode = ttl >> 24
        elif self._opt_offset is None:
            self._rtypes.append(rtype)
            self._ttl_offsets.append(fixed + 4)
            ttl = 0 if ttl >> 31 else ttl  # RFC 2181, section 8
            self._min_ttl_s = min(self._min_ttl_s, ttl)
            if rtype == rtypes.SOA and length > _SOA_TIMERS_BYTES:
                minimum = int.from_bytes(self._data[self._offset - 4 : self._offset])
                self._negative_ttl_s = min(ttl, minimum, MAX_NEGATIVE_CACHED_S)
        return end

    def _skip_name(self, offset: int) -> int:
        while length := self._data[offset]:
            if length >= 0xC0:
                return offset + 2
            if length > MAX_LABEL_BYTES:
                raise BadReply("invalid reply: unknown label type")
            offset += 1 + length
        return offset + 1

    def _cache_ttl_s(self, rcode: int, answers: list[int]) -> int:
        """Return how many seconds an upstream reply may be cached. `answers` holds its answer record types.

        The SOA record sets the lifetime of a negative reply (RFC 2308). A CNAME chain that ends without a record of the
        requested type also counts as a negative reply.
        """
        is_positive = self._qtype in answers or (self._qtype == rtypes.ANY and bool(answers))
        if rcode == rtypes.NOERROR and is_positive:
            return self._min_ttl_s
        return min(self._min_ttl_s, self._negative_ttl_s) if rcode in (rtypes.NOERROR, rtypes.NXDOMAIN) else 0


# --- replying to the client -----------------------------------------------------------------------------------------


def build_client_reply(query: Query, reply: UpstreamReply, max_bytes: int, age_s: int = 0) -> bytes:
    """Build the client's reply from an upstream reply: reduce the TTLs by `age_s`, and truncate to `max_bytes` bytes.

    The upstream's AD bit, "verified by DNSSEC", is removed, because this server does not validate (RFC 4035, 3.2.3).

    If the upstream reply is truncated, a TCP client gets SERVFAIL, because it would treat the reply as complete.
    """
    is_stream = max_bytes == MAX_TCP_BYTES
    if not reply.question_size_bytes or reply.rcode > RCODE or (reply.is_truncated and is_stream):
        return build_servfail(query)
    wants_dnssec = query.edns is not None and query.edns.wants_dnssec
    opt = b"" if query.edns is None else opt_record(reply.rcode, wants_dnssec=wants_dnssec)
    counts, end = _count_fitting_records(reply, max_bytes - len(opt))
    flags = int.from_bytes(reply.data[2:4]) & ~(AA | AD | RD | CD) | query.flags & (RD | CD) | QR | RA
    if counts[:2] != [len(section) for section in reply.record_end_offsets[:2]]:
        flags |= TC
    header = _HEADER.pack(query.id, flags, 1, counts[0], counts[1], counts[2] + (1 if opt else 0))
    body = _reduce_ttls(reply, age_s) if age_s else reply.data
    return header + query.question + body[HEADER_BYTES + reply.question_size_bytes : end] + opt


def adapt_public_reply(query: Query, reply: bytes, max_ttl_s: int, *, name_exists: bool) -> bytes:
    """Change a result of `build_client_reply`, so that no resolver's cached copy hides a name of weave.

    A cached NXDOMAIN or CNAME applies to all types of a name, and NXDOMAIN also to the names below it (RFC 8020). So if
    weave has the name, NXDOMAIN becomes NODATA, and the TTLs are 0. Any other name may become a site at any time.
    """
    _, flags, _, *counts = _HEADER.unpack_from(reply)  # the added OPT record may exceed the limit of `parse_reply`
    question_bytes = len(query.question)
    parsed = _ReplyParser(reply, HEADER_BYTES + question_bytes, query.qtype).parse(flags, question_bytes, counts)
    data = bytearray(reply)
    if name_exists and parsed.rcode == rtypes.NXDOMAIN:
        data[3] &= ~RCODE
    for at in parsed.ttl_offsets:
        ttl = 0 if name_exists else min(int.from_bytes(data[at : at + 4]), max_ttl_s)
        data[at : at + 4] = ttl.to_bytes(4)
    return bytes(data)


def build_servfail(query: Query) -> bytes:
    """Return the SERVFAIL reply to a query that no server answered."""
    opt = b"" if query.edns is None else opt_record(0, wants_dnssec=query.edns.wants_dnssec)
    flags = QR | RA | query.flags & (RD | CD) | rtypes.SERVFAIL
    return _HEADER.pack(query.id, flags, 1, 0, 0, 1 if opt else 0) + query.question + opt


def _count_fitting_records(reply: UpstreamReply, max_bytes: int) -> tuple[list[int], int]:
    """Return how many records of each DNS section fit into `max_bytes` bytes, and the offset at which they end."""
    last = HEADER_BYTES + reply.question_size_bytes
    counts = []
    is_full = False
    for section in reply.record_end_offsets:
        fitting = [] if is_full else [end for end in section if end <= max_bytes]
        is_full = is_full or len(fitting) < len(section)
        last = fitting[-1] if fitting else last
        counts.append(len(fitting))
    return counts, last


def _reduce_ttls(reply: UpstreamReply, age_s: int) -> bytes:
    data = bytearray(reply.data)
    for at in reply.ttl_offsets:
        ttl = int.from_bytes(data[at : at + 4])
        data[at : at + 4] = max(0, ttl - age_s).to_bytes(4)
    return bytes(data)
