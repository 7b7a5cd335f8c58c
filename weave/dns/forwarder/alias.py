"""Resolve a CNAME whose target is outside the local zones: a Kubernetes service of type ExternalName.

Stub resolvers do not follow CNAMEs, so the reply must also contain the target's addresses. The server sends a separate
query for the target, and this module combines that answer with the CNAME. The reply contains every local CNAME in the
chain. CNAMEs from upstream servers are flattened: their final addresses are returned under the target's name.
"""

from dataclasses import dataclass, replace

from weave.dns import rtypes
from weave.dns.forwarder.relay import BadReply, build_servfail, build_upstream_query, parse_reply
from weave.dns.labels import labels_to_wire
from weave.dns.message import OWNER_IS_QUESTION, RD, Query, Reply, encode_record, encode_reply

_RDATA_AFTER_TTL = 6
_ADDRESSES = (rtypes.A, rtypes.AAAA)


@dataclass(frozen=True, slots=True)
class CnameQuery:
    """A client's query for an alias (CNAME), and the alias's target."""

    query: Query
    max_reply_bytes: int
    """The size of the largest reply that the client accepts."""
    target: bytes
    """The CNAME target, in wire format."""
    ttl: int
    intermediate_names: tuple[bytes, ...] = ()
    """The intermediate local names of the CNAME chain, in order."""

    @property
    def needs_target_records(self) -> bool:
        """Return whether the client needs the target's records, and not only the alias."""
        return self.query.qtype in _ADDRESSES

    def with_next_target(self, target: bytes) -> CnameQuery:
        """Return a copy of this alias whose CNAME chain is extended to `target`."""
        return replace(self, target=target, intermediate_names=(*self.intermediate_names, self.target))

    @property
    def target_query(self) -> Query:
        """Return the query for the CNAME target."""
        tail = self.query.qtype.to_bytes(2) + self.query.qclass.to_bytes(2)
        return replace(
            self.query,
            name=_wire_to_labels(self.target),
            question=self.target + tail,
            edns=None,
            flags=self.query.flags | RD,
        )

    def build_client_reply(self, reply: bytes) -> bytes:
        """Build the client's reply: the CNAME chain, followed by the answer for the CNAME target."""
        outgoing = build_upstream_query(self.target_query)
        try:
            upstream_reply = parse_reply(reply, outgoing)
        except BadReply:
            return build_servfail(self.query)
        if upstream_reply.rcode not in (rtypes.NOERROR, rtypes.NXDOMAIN):
            return build_servfail(self.query)
        answers = self.cname_records
        for end, at in zip(upstream_reply.record_end_offsets[0], upstream_reply.ttl_offsets, strict=False):
            if int.from_bytes(upstream_reply.data[at - 4 : at - 2]) == self.query.qtype:
                ttl = int.from_bytes(upstream_reply.data[at : at + 4])
                answers.append(
                    encode_record(self.target, self.query.qtype, ttl, upstream_reply.data[at + _RDATA_AFTER_TTL : end])
                )
        return encode_reply(
            self.query, Reply(upstream_reply.rcode, is_authoritative=True, answers=answers), self.max_reply_bytes
        )

    @property
    def cname_records(self) -> list[bytes]:
        """Return the CNAME records."""
        owners = (OWNER_IS_QUESTION, *self.intermediate_names)
        targets = (*self.intermediate_names, self.target)
        return [
            encode_record(owner, rtypes.CNAME, self.ttl, target) for owner, target in zip(owners, targets, strict=True)
        ]


def _wire_to_labels(wire: bytes) -> tuple[bytes, ...]:
    labels = []
    at = 0
    while wire[at]:
        labels.append(wire[at + 1 : at + 1 + wire[at]])
        at += 1 + wire[at]
    assert labels_to_wire(tuple(labels)) == wire
    return tuple(labels)
