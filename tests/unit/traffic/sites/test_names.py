"""The DNS server for the LAN, in a domain that has a public zone. The host's own resolver must get no query."""

from collections.abc import AsyncIterator
from ipaddress import ip_address
from pathlib import Path

import dns.message
import dns.rcode
import dns.rrset
import pytest

from tests.unit.codes.assertions import assert_replayed
from tests.unit.dns.loopback import UPSTREAMS, Served, running_server, silent
from tests.unit.dns.support import make_query, rcode, records
from weave.api.diagnosis.severity import WARNING
from weave.dns.labels import labels_of
from weave.traffic.sites.names import list_server_warnings

ZONE = labels_of("example.com")
SOA = "SOA ns.example.net. admin.example.net. 1 2 3 4 3600"
CHALLENGE = "_acme-challenge.photos.lan.example.com"
PUBLIC_RECORDS = {
    "example.com": SOA,
    CHALLENGE: 'TXT "token"',
    "www.example.com": "A 198.51.100.1",
    "blog.example.com": "CNAME vps.example.net.",
}


def public_zone(query: dns.message.Message, _transport: str) -> list[bytes]:
    reply, name = dns.message.make_response(query), query.question[0].name
    if record := PUBLIC_RECORDS.get(name.to_text(omit_final_dot=True)):
        reply.answer.append(dns.rrset.from_text(name, 3600, "IN", *record.split(" ", 1)))
    else:
        reply.set_rcode(dns.rcode.NXDOMAIN)
        reply.authority.append(dns.rrset.from_text("example.com.", 3600, "IN", *SOA.split(" ", 1)))
    return [reply.to_wire()]


@pytest.fixture
async def lan(tmp_path: Path) -> AsyncIterator[Served]:
    async with running_server(tmp_path, [silent, public_zone]) as served:
        proxy = frozenset({ip_address("192.0.2.50")})
        served.record_store.set_site_names({"photos.lan.example.com": proxy, "blog.example.com": proxy}, {})
        served.server.set_zones({ZONE: (ip_address(UPSTREAMS[1]),), labels_of("private.example.com"): ()})
        yield served
        assert served.fakes[0].queries == []


@pytest.mark.parametrize(
    ("name", "qtype", "expected", "is_forwarded"),
    [
        ("blog.example.com", "A", "A 192.0.2.50", False),
        ("blog.example.com", "AAAA", "NOERROR", False),
        ("blog.example.com", "HTTPS", "NOERROR", False),
        ("example.com", "SOA", SOA, True),
        (CHALLENGE, "TXT", 'TXT "token"', True),
        ("www.example.com", "A", "A 198.51.100.1", True),
        ("other.example.com", "A", "NXDOMAIN", True),
        ("photos.lan.example.com", "SOA", "NOERROR", True),
        ("lan.example.com", "A", "NOERROR", True),
        ("a.private.example.com", "A", "NXDOMAIN", False),
        ("www.example.net", "A", "REFUSED", False),
    ],
)
async def test_answers(lan: Served, name: str, qtype: str, expected: str, is_forwarded: bool) -> None:
    for ask in (lan.ask, lan.ask_by_stream):
        reply = await ask(make_query(name, qtype))
        assert (" ".join(records(reply)) or rcode(reply), bool(lan.fakes[1].queries)) == (expected, is_forwarded)
        lan.fakes[1].queries.clear()


async def test_a_list_of_zones_has_no_upstream_servers(lan: Served) -> None:
    lan.server.set_zones([ZONE])
    assert rcode(await lan.ask(make_query("www.example.com", "A"))) == "NXDOMAIN"


async def test_weave_invents_no_soa(lan: Served) -> None:
    assert (await lan.ask(make_query("blog.example.com", "AAAA"))).authority == []


async def test_no_cached_public_answer_hides_a_site(lan: Served) -> None:
    assert (await lan.ask(make_query("blog.example.com", "MX"))).answer[0].ttl == 0
    assert (await lan.ask(make_query("new.example.com", "A"))).authority[0].ttl == lan.record_store.ttl


async def test_a_query_never_returns_to_the_resolver_that_sent_it(lan: Served) -> None:
    client = ip_address("127.0.0.1")
    lan.server.set_zones({ZONE: (client,)})
    assert rcode(await lan.ask(make_query(CHALLENGE, "TXT"))) == "SERVFAIL"
    assert_replayed("site-upstream-unresponsive", WARNING, list_server_warnings(lan.server))
    lan.server.set_zones({ZONE: (client, ip_address(UPSTREAMS[1]))})
    assert records(await lan.ask(make_query(CHALLENGE, "TXT"))) == ['TXT "token"']
    assert (list_server_warnings(lan.server), lan.server.counters().get("upstream_errors")) == ([], None)
