"""Parse DNS queries and encode replies. This module is the adapter for dnslib.

A plain query (one question, at most an OPT record without options) is parsed here in about two microseconds. For all
other queries, dnslib parses the additional section, and this module catches all dnslib errors. An invalid message
raises `NotAQuery` if it must be ignored, or `BadQuery` if it needs an error reply from `encode_error`. Replies are
encoded here. The message layout, with the byte offset before each field:

     0  id      2  flags   4  QDCOUNT 6  ANCOUNT 8  NSCOUNT 10 ARCOUNT
    12  question: name, type, class; then records: name, type, class, TTL, length, data
"""

import struct
from collections.abc import Sequence
from dataclasses import dataclass

from weave.dns import rtypes
from weave.dns.labels import Labels
from weave.dns.limits import (
    EDNS_UDP_BYTES,
    MAX_ADDITIONAL_RECORDS,
    MAX_LABEL_BYTES,
    MAX_NAME_BYTES,
    MAX_QUERY_BYTES,
    MAX_TCP_BYTES,
    PLAIN_UDP_BYTES,
)
from weave.errors import RemoteError

HEADER_BYTES = 12
QR = 0x8000
AA = 0x0400
TC = 0x0200
RD = 0x0100
RA = 0x0080
AD = 0x0020
CD = 0x0010
OPCODE = 0x7800
RCODE = 0x000F
DO = 0x8000
"""The DNSSEC OK bit, in the lower 16 bits of the OPT record's TTL field."""
OWNER_IS_QUESTION = b"\xc0\x0c"
"""A compression pointer to the QNAME, which directly follows the header."""

_HEADER = struct.Struct("!HHHHHH")
_TYPE_AND_CLASS = struct.Struct("!HH")
_RECORD = struct.Struct("!HHIH")
_PLAIN_OPT_BYTES = 11


class NotAQuery(RemoteError):  # noqa: N818 - it is ignored, not answered with an error
    """A DNS message that must be ignored, because it is shorter than a header or is itself a reply."""


class BadQuery(RemoteError):  # noqa: N818 - named after the message
    """A query that is answered with an error code only."""

    def __init__(self, rcode: int, reason: str) -> None:
        super().__init__(reason)
        self.rcode = rcode


@dataclass(frozen=True, slots=True)
class Edns:
    """The contents of a client's OPT record (RFC 6891)."""

    udp_payload_size: int
    version: int
    wants_dnssec: bool
    has_options: bool


@dataclass(frozen=True, slots=True)
class Query:
    """One well-formed query."""

    id: int
    flags: int
    name: Labels
    """The labels as in the query, with the client's upper and lower case."""
    qtype: int
    qclass: int
    question: bytes
    """The unchanged question section, to be repeated in the reply."""
    edns: Edns | None

    @property
    def lower_case_name(self) -> Labels:
        """Return the labels of the QNAME in lower case."""
        return tuple(label.lower() for label in self.name)

    @property
    def max_udp_reply_bytes(self) -> int:
        """Return the size of the largest UDP reply that both the client and this server support."""
        return (
            PLAIN_UDP_BYTES
            if self.edns is None
            else min(max(PLAIN_UDP_BYTES, self.edns.udp_payload_size), EDNS_UDP_BYTES)
        )


# --- queries --------------------------------------------------------------------------------------------------------


def parse_query(data: bytes) -> Query:
    """Parse a DNS query that fills all of `data`; raise `NotAQuery` or `BadQuery` if it is invalid."""
    if len(data) < HEADER_BYTES:
        raise NotAQuery("invalid query: shorter than the DNS header")
    query_id, flags, questions, answers, authority, additional = _HEADER.unpack_from(data)
    if flags & QR:
        raise NotAQuery("a reply")
    if flags & OPCODE:
        raise BadQuery(rtypes.NOTIMP, "unsupported opcode: only QUERY is implemented")
    if len(data) > MAX_QUERY_BYTES:
        raise BadQuery(rtypes.FORMERR, "query exceeds the size limit")
    if questions != 1 or answers or authority or additional > MAX_ADDITIONAL_RECORDS:
        raise BadQuery(rtypes.FORMERR, "invalid query: QDCOUNT must be 1")
    name, end = _parse_name(data)
    qtype, qclass = _TYPE_AND_CLASS.unpack_from(data, end)
    end += 4
    edns = _parse_additional(data, end, additional)
    return Query(query_id, flags, name, qtype, qclass, data[HEADER_BYTES:end], edns)


def _parse_name(data: bytes) -> tuple[Labels, int]:
    """Parse the QNAME; return its labels and the offset of QTYPE."""
    labels: list[bytes] = []
    at = HEADER_BYTES
    capacity = len(data) - 4
    while at < capacity:
        length = data[at]
        at += 1
        if not length:
            if at - HEADER_BYTES > MAX_NAME_BYTES:
                raise BadQuery(rtypes.FORMERR, "invalid query: QNAME exceeds 255 bytes")
            return tuple(labels), at
        if length > MAX_LABEL_BYTES:
            raise BadQuery(rtypes.FORMERR, "invalid query: compression pointer or unknown label type in QNAME")
        labels.append(data[at : at + length])
        at += length
    raise BadQuery(rtypes.FORMERR, "invalid query: truncated question section")


def _parse_additional(data: bytes, offset: int, count: int) -> Edns | None:
    if not count:
        if offset != len(data):
            raise BadQuery(rtypes.FORMERR, "trailing bytes")
        return None
    is_plain = count == 1 and offset + _PLAIN_OPT_BYTES == len(data) and data[offset] == 0
    if is_plain:
        rtype, payload, ttl, length = _RECORD.unpack_from(data, offset + 1)
        if rtype == rtypes.OPT and not length:
            return Edns(payload, ttl >> 16 & 0xFF, bool(ttl & DO), has_options=False)
    return _parse_with_dnslib(data, offset, count)


def _parse_with_dnslib(data: bytes, offset: int, count: int) -> Edns | None:
    """Parse the additional section with dnslib, and return the EDNS OPT record.

    Fuzzing made dnslib raise `UnicodeDecodeError`, `RecursionError` and others, so every exception is caught.
    """
    try:
        from dnslib import RR  # fails while the package is being replaced; the client then retries without EDNS
        from dnslib.label import DNSBuffer

        buffer = DNSBuffer(data)
        buffer.offset = offset
        records = [RR.parse(buffer) for _ in range(count)]
        rest = buffer.remaining()
        opts = [record for record in records if record.rtype == rtypes.OPT]
    except Exception as exc:
        raise BadQuery(rtypes.FORMERR, f"undecodable records: {type(exc).__name__}") from exc
    if rest:
        raise BadQuery(rtypes.FORMERR, "trailing bytes")
    if len(opts) > 1 or any(record.rname.label for record in opts):
        raise BadQuery(rtypes.FORMERR, "invalid query: duplicate OPT record, or OPT owner name is not the root")
    if not opts:
        return None
    opt = opts[0]
    return Edns(int(opt.rclass), opt.ttl >> 16 & 0xFF, bool(opt.ttl & DO), has_options=bool(opt.rdata))


# --- replies --------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Reply:
    """The contents of a reply. Its records are in wire form (`encode_record`)."""

    rcode: int = rtypes.NOERROR
    is_authoritative: bool = False
    answers: Sequence[bytes] = ()
    authority: Sequence[bytes] = ()


def encode_record(owner: bytes, rtype: int, ttl: int, rdata: bytes) -> bytes:
    """Return one record of class IN; `owner` is a name in wire form, or `OWNER_IS_QUESTION`."""
    return owner + _RECORD.pack(rtype, rtypes.CLASS_IN, ttl, len(rdata)) + rdata


def opt_record(rcode: int, *, wants_dnssec: bool) -> bytes:
    """Return an EDNS OPT record with the UDP payload size, the extended RCODE and the client's DO bit."""
    ttl = (rcode >> 4) << 24 | (DO if wants_dnssec else 0)
    return b"\0" + _RECORD.pack(rtypes.OPT, EDNS_UDP_BYTES, ttl, 0)


def encode_reply(query: Query, reply: Reply, max_bytes: int = MAX_TCP_BYTES) -> bytes:
    """Encode a reply of at most `max_bytes` bytes; set the TC bit if records are dropped.

    The question and the OPT record are always included. Records are never split or reordered.
    """
    opt = b"" if query.edns is None else opt_record(reply.rcode, wants_dnssec=query.edns.wants_dnssec)
    capacity = max_bytes - HEADER_BYTES - len(query.question) - len(opt)
    answers, capacity = _truncate_records(reply.answers, capacity)
    authority, _ = _truncate_records(reply.authority, capacity if len(answers) == len(reply.answers) else 0)
    flags = QR | RA | query.flags & (RD | CD) | reply.rcode & RCODE
    if reply.is_authoritative:
        flags |= AA
    if len(answers) < len(reply.answers) or len(authority) < len(reply.authority):
        flags |= TC
    header = _HEADER.pack(query.id, flags, 1, len(answers), len(authority), 1 if opt else 0)
    return b"".join((header, query.question, *answers, *authority, opt))


def _truncate_records(records: Sequence[bytes], capacity: int) -> tuple[Sequence[bytes], int]:
    """Return the leading records that fit into `capacity` bytes, and the number of bytes left."""
    for count, encoded in enumerate(records):
        capacity -= len(encoded)
        if capacity < 0:
            return records[:count], 0
    return records, capacity


def clear_truncation(reply: bytes) -> bytes:
    """Return an encoded reply without its TC bit."""
    flags = int.from_bytes(reply[2:4]) & ~TC
    return reply[:2] + flags.to_bytes(2) + reply[4:]


def encode_error(data: bytes, rcode: int) -> bytes:
    """Encode a header-only error reply that echoes the query's id, opcode and RD bit."""
    query_id, flags, *_ = _HEADER.unpack_from(data)
    return _HEADER.pack(query_id, QR | RA | flags & (OPCODE | RD) | rcode, 0, 0, 0, 0)
