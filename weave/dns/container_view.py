"""Answer the DNS queries of Docker and Podman containers before the queries reach their name server.

Only names that weave knows get a reply. All other queries go to the name server, as they would without weave. A name
may be written as in a compose file (`db`, `db.example.org`, `db.shop_back`) or in the weave domain. Its reply has only
addresses in the container's own networks. As with Docker, addresses on this host are preferred to remote addresses.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from itertools import count

from weave.dns import rtypes
from weave.dns.finding import LookupOutcome, LookupResult
from weave.dns.labels import Labels, labels_to_wire, reverse_name_to_subnet
from weave.dns.message import (
    OWNER_IS_QUESTION,
    BadQuery,
    NotAQuery,
    Query,
    Reply,
    encode_record,
    encode_reply,
    parse_query,
)
from weave.dns.own_domains import ADDRESS_QUERIES
from weave.dns.record_store import RecordStore
from weave.model.addresses import IPAddress
from weave.model.networks import COMMON

VERSIONS = {rtypes.A: 4, rtypes.AAAA: 6}
ARPA = b"arpa"
HOME_ARPA: Labels = (b"home", ARPA)
"""The domain for home networks (RFC 8375)."""
PODMAN_DOMAIN: Labels = (b"dns", b"podman")
"""The search domain of Podman's bridge networks. Podman puts it before or after weave's domain at random."""
TC_AT = 2
TC_BIT = 0x02


class ContainerDnsView:
    """Answers a container's DNS queries with the names that are visible in the container's networks."""

    def __init__(self, record_store: RecordStore) -> None:
        self._record_store = record_store
        self._round_robin_offsets = count()

    def answer_query(
        self, data: bytes, networks: Collection[str], bridge_names: Collection[str] = (), project: str = ""
    ) -> bytes | None:
        """Answer a DNS query from a container on `networks`; return None if its name server should answer.

        `bridge_names` are the lower-case names in the container's other networks, for which its name server answers.
        `project` is the container's Compose project.
        """
        try:
            query = parse_query(data)
        except (NotAQuery, BadQuery):
            return None
        if query.qclass != rtypes.CLASS_IN or not query.name:
            return None
        name = query.lower_case_name
        if name[-1] == ARPA and name[-2:] != HOME_ARPA:
            return self._reverse_lookup_reply(query, name, networks)
        clusterset = self._record_store.clusterset
        if clusterset is not None and COMMON in networks and name[-len(clusterset.apex) :] == clusterset.apex:
            return self._clusterset_reply(query, self._record_store.lookup(name, query.qtype))
        apex = self._record_store.apex
        is_weave = name[-len(apex) :] == apex
        if not is_weave and b".".join(name).decode(errors="replace") in bridge_names:
            return None
        if not is_weave and name[1:][-len(PODMAN_DOMAIN) :] == PODMAN_DOMAIN:
            name = name[: -len(PODMAN_DOMAIN)]
        matches = self._record_store.resolve_in_networks(
            name if is_weave else name + apex, networks, None if is_weave else networks, project
        )
        here = {match.address for match in matches if match.is_local}
        addresses = sorted(here or {match.address for match in matches}, key=lambda a: (a.version, a))
        if addresses:
            return self._address_reply(query, addresses)
        if not is_weave:
            own = self._record_store.resolve_own_name(query.lower_case_name, networks)
            if own is None or query.qtype not in ADDRESS_QUERIES:
                return None
            return self._address_reply(query, own, has_soa=False)
        return self._zone_reply(query, name, networks)

    def _address_reply(self, query: Query, addresses: Sequence[IPAddress], *, has_soa: bool = True) -> bytes:
        """Build the reply for an existing name, with its addresses rotated round-robin."""
        fitting = [address.packed for address in addresses if address.version == VERSIONS.get(query.qtype)]
        turn = next(self._round_robin_offsets) % len(fitting) if fitting else 0
        ttl = self._record_store.ttl
        answers = [
            encode_record(OWNER_IS_QUESTION, query.qtype, ttl, rdata) for rdata in fitting[turn:] + fitting[:turn]
        ]
        if has_soa and not answers:
            return self._encode(query, self._negative_reply())
        return self._encode(query, Reply(is_authoritative=True, answers=answers))

    def _zone_reply(self, query: Query, name: Labels, networks: Collection[str]) -> bytes:
        """Answer a query that matches no container: the zone's own records, or a negative reply."""
        result = self._record_store.lookup(name, query.qtype)
        if (
            name in (self._record_store.apex, self._record_store.name_server)
            and result.outcome is LookupOutcome.RECORDS
        ):
            return self._encode(query, self._positive_reply(result))
        is_hidden = COMMON not in networks and self._record_store.resolve_in_networks(name, (COMMON,))
        # after NODATA, musl would not try the next search domain
        return self._encode(query, self._negative_reply(LookupOutcome.NXDOMAIN if is_hidden else result.outcome))

    def _clusterset_reply(self, query: Query, result: LookupResult) -> bytes:
        """Answer a query in `clusterset.local`, with the records rotated round-robin."""
        if result.outcome is not LookupOutcome.RECORDS:
            return self._encode(query, self._negative_reply(result.outcome, result.zone))
        turn = next(self._round_robin_offsets) % len(result.rdatas)
        return self._encode(
            query, self._positive_reply(replace(result, rdatas=result.rdatas[turn:] + result.rdatas[:turn]))
        )

    def _reverse_lookup_reply(self, query: Query, name: Labels, networks: Collection[str]) -> bytes | None:
        """Return the reply to a PTR query; None if the address has no record, or is in another isolated network."""
        subnet = reverse_name_to_subnet(name)
        if subnet and subnet.num_addresses == 1 and self._record_store.network_of(subnet[0]) not in (COMMON, *networks):
            return None
        result = self._record_store.lookup(name, query.qtype)
        return self._encode(query, self._positive_reply(result)) if result.outcome is LookupOutcome.RECORDS else None

    def _positive_reply(self, result: LookupResult) -> Reply:
        return Reply(
            is_authoritative=True,
            answers=[
                encode_record(OWNER_IS_QUESTION, result.rtype, self._record_store.ttl, rdata) for rdata in result.rdatas
            ],
        )

    def _negative_reply(self, outcome: LookupOutcome = LookupOutcome.NODATA, zone: Labels = ()) -> Reply:
        if outcome is LookupOutcome.SERVFAIL:
            return Reply(rtypes.SERVFAIL)
        rcode = rtypes.NXDOMAIN if outcome is LookupOutcome.NXDOMAIN else rtypes.NOERROR
        soa = encode_record(
            labels_to_wire(zone or self._record_store.apex),
            rtypes.SOA,
            self._record_store.ttl,
            self._record_store.soa(),
        )
        return Reply(rcode, is_authoritative=True, authority=(soa,))

    def _encode(self, query: Query, reply: Reply) -> bytes:
        """Encode the reply, omitting records that do not fit.

        The TC bit is cleared, because the client's retry over TCP would reach its name server instead of weave.
        """
        encoded = bytearray(encode_reply(query, reply, query.max_udp_reply_bytes))
        encoded[TC_AT] &= ~TC_BIT
        return bytes(encoded)
