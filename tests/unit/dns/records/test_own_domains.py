"""Names and wildcards outside the weave domain, for containers and for the LAN."""

from ipaddress import ip_address

import pytest

from tests.unit.dns.support import OTHER, intercept, make_query, rcode, read, records, replicate, small_catalogue
from weave.dns.labels import labels_of
from weave.dns.records.own_domains import qualify_own_name
from weave.dns.records.record_store import RecordStore
from weave.dns.responder import Responder
from weave.errors import LocalError
from weave.model.addresses import ip_network

WEB = ip_address("10.32.0.5")


@pytest.fixture
def store() -> RecordStore:
    store = small_catalogue([(OTHER, "web.weave.local.", str(WEB))])
    store.set_own_names({"*.apps.home.arpa": ["web"], "nas.apps.home.arpa": [ip_address("192.0.2.9")]})
    store.set_site_names(
        {"a.apps.home.arpa": frozenset({ip_address("192.0.2.1")})}, {WEB: frozenset({ip_address("192.0.2.50")})}
    )
    return store


def ask(responder: Responder, name: str, qtype: str = "A", client: str = "127.0.0.1") -> str:
    query = make_query(name, qtype)
    reply = responder.handle_datagram(query.to_wire(), client)
    if not isinstance(reply, bytes):
        return "forwarded"
    return " ".join(records(read(reply, query))) or rcode(read(reply, query))


@pytest.mark.parametrize(
    ("name", "qtype", "for_containers", "for_lan"),
    [
        ("x.y.apps.home.arpa", "A", "A 10.32.0.5", "A 192.0.2.50"),
        ("NAS.apps.home.arpa", "A", "A 192.0.2.9", "A 192.0.2.9"),
        ("a.apps.home.arpa", "A", "A 192.0.2.1", "A 192.0.2.1"),
        ("a.apps.home.arpa", "AAAA", "NOERROR", "NOERROR"),
        ("_acme-challenge.apps.home.arpa", "TXT", "forwarded", "NOERROR"),
        ("apps.home.arpa", "A", "forwarded", "NOERROR"),
        ("other.home.arpa", "A", "forwarded", "NXDOMAIN"),
        ("www.example.net", "A", "forwarded", "REFUSED"),
        ("web.weave.local", "A", "A 10.32.0.5", "REFUSED"),
    ],
)
def test_answers(store: RecordStore, name: str, qtype: str, for_containers: str, for_lan: str) -> None:
    lan = Responder(store, clients=[ip_network("192.0.2.0/24")])
    lan.set_zones({labels_of("home.arpa"): ()})
    assert (ask(Responder(store), name, qtype), ask(lan, name, qtype, "192.0.2.77")) == (for_containers, for_lan)
    assert ask(lan, name, qtype, "198.51.100.1") == "REFUSED"


def test_the_dns_process_answers_containers(store: RecordStore) -> None:
    restored = replicate(store)
    query = make_query("x.apps.home.arpa", "A")
    assert records(read(intercept(restored, query.to_wire(), ""), query)) == ["A 10.32.0.5"]
    assert intercept(restored, make_query("other.home.arpa", "A").to_wire(), "") is None


@pytest.mark.parametrize("name", ["*", "a.*.example.com", "*.weave.local", "a.localhost", "a b.example.com"])
def test_an_invalid_name_is_refused(name: str) -> None:
    with pytest.raises(LocalError):
        qualify_own_name(name, "weave.local.")
