"""A small zone, and queries for it written and replies read by dnspython, which is strict."""

from collections.abc import Sequence
from ipaddress import ip_address, ip_network

import dns.edns
import dns.flags
import dns.message
import dns.rcode
import dns.rdatatype

from weave.dns.answer import ContainerView
from weave.dns.records.record_store import RecordStore
from weave.dns.records.replica import StoreReplica, export_rows, export_settings
from weave.dns.responder import ForwardedQuery, Responder
from weave.model.names import PeerName
from weave.model.networks import NetworkMap

ME = PeerName("7a:00:00:00:00:01")
OTHER = PeerName("7a:00:00:00:00:02")
GONE = PeerName("7a:00:00:00:00:03")
RANGES = (ip_network("10.32.0.0/12"), ip_network("fd00:32::/64"))
CLIENT = "10.32.0.9"
STRANGER = "192.0.2.9"

ZONE: tuple[tuple[PeerName, str, str], ...] = (
    (ME, "c1.weave.local.", "10.32.0.1"),
    (ME, "c1.weave.local.", "fd00:32::1"),
    (ME, "v4.weave.local.", "10.32.0.4"),
    (ME, "db.prod.weave.local.", "10.32.1.2"),
    (OTHER, "many.weave.local.", "10.33.0.1"),
    (OTHER, "many.weave.local.", "10.33.0.2"),
    (ME, "many.weave.local.", "10.33.0.3"),
    (GONE, "many.weave.local.", "10.33.0.4"),
    (GONE, "gone.weave.local.", "10.33.0.5"),
    (ME, "outside.weave.local.", "192.0.2.7"),
)


def register(record_store: RecordStore, owner: PeerName, fqdn: str, address: str, container: str = "") -> bytes:
    key, value = record_store.add(container or f"{fqdn}/{address}", fqdn, ip_address(address))
    record_store.entries_changed([(owner, key, value)])
    return key


def small_catalogue(zone: Sequence[tuple[PeerName, str, str]] = ZONE, **dependencies) -> RecordStore:
    record_store = RecordStore(me=ME, ranges=RANGES, **dependencies)
    for owner, fqdn, address in zone:
        register(record_store, owner, fqdn, address)
    record_store.reachable(frozenset((ME, OTHER)))
    return record_store


def small_responder() -> Responder:
    return Responder(small_catalogue(), clients=RANGES)


def make_query(name: str, qtype: str = "A", **options: object) -> dns.message.QueryMessage:
    return dns.message.make_query(name, qtype, **options)  # type: ignore[arg-type]


def ask(responder: Responder, name: str, qtype: str = "A", **options: object) -> dns.message.Message:
    """Return the reply to one datagram, as dnspython reads it."""
    query = make_query(name, qtype, **options)
    reply = responder.handle_datagram(query.to_wire(), CLIENT)
    assert isinstance(reply, bytes), "forwarded or ignored"
    return read(reply, query)


def intercept(record_store: RecordStore, query: bytes, *networks: str) -> bytes | None:
    """Return the reply to a query of a container in these networks; None if the query is passed on."""
    return Responder(record_store).handle_intercepted_query(query, ContainerView(frozenset(networks)))


def read(reply: bytes, query: dns.message.Message) -> dns.message.Message:
    """Return a reply that a strict parser takes, and that is one to this query, in its spelling."""
    message = dns.message.from_wire(reply, raise_on_truncation=False)
    assert query.is_response(message)
    if message.question:
        assert str(message.question[0].name) == str(query.question[0].name)
    assert message.to_wire(max_size=65535)
    return message


def is_forwarded(responder: Responder, name: str, qtype: str = "A") -> bool:
    return isinstance(responder.handle_datagram(make_query(name, qtype).to_wire(), CLIENT), ForwardedQuery)


def records(message: dns.message.Message, section: str = "answer") -> list[str]:
    """Return the records of a section, `TYPE data`, in the order of the wire."""
    return [
        f"{dns.rdatatype.to_text(rrset.rdtype)} {rdata.to_text()}"
        for rrset in getattr(message, section)
        for rdata in rrset
    ]


def rcode(message: dns.message.Message) -> str:
    return dns.rcode.to_text(message.rcode())


def has_flag(message: dns.message.Message, flag: dns.flags.Flag) -> bool:
    return bool(message.flags & flag)


def replicate(record_store: RecordStore, networks: NetworkMap | None = None) -> RecordStore:
    """Return the copy of a store that the DNS process has."""
    replica = StoreReplica(export_settings(record_store))
    replica.replace_rows(export_rows(record_store, networks or NetworkMap(), is_synced=True))
    return replica.store
