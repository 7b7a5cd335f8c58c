"""What `reply_cache.c` answers, beside the same responder without it, through real sockets."""

import random
import re
import socket
from collections.abc import Iterator
from ipaddress import ip_network
from itertools import count
from pathlib import Path

import dns.message
import pytest

from tests.unit.dns.loopback import address_reply
from tests.unit.dns.support import ME, RANGES, make_query, read, records, register, small_catalogue
from weave.dns import limits, reply_cache
from weave.dns.reply_cache import NativeReplyCache
from weave.dns.responder import LOOPBACK, ForwardedQuery, Responder
from weave.dns.transport.datagram_batch import DatagramBatch

SOURCE = Path(reply_cache.__file__).with_suffix(".c")


class Asked:
    """A responder with a table behind a socket, and its client."""

    def __init__(self, family: int, address: str, table: NativeReplyCache) -> None:
        self.server, self.client = (socket.socket(family, socket.SOCK_DGRAM) for _ in range(2))
        self.server.bind((address, 0))
        self.client.connect(self.server.getsockname())
        self.client.settimeout(5)
        self.record_store = small_catalogue()
        self.table = table
        self.responder = Responder(self.record_store, clients=RANGES, native_cache=table)
        self.bursts = DatagramBatch(self.server, table)

    def ask(self, query: bytes, now: float = 0) -> bytes | ForwardedQuery | None:
        """Return the reply to one datagram, from the library or from Python."""
        self.client.send(query)
        self.responder.flush_cache_if_stale()
        for place, data, source in self.bursts.receive(now):
            assert data == query
            reply = self.responder.handle_datagram(data, source)
            if not isinstance(reply, bytes):
                return reply
            self.bursts.queue_reply(place, reply)
        assert self.bursts.send() == 0
        return self.client.recv(limits.MAX_QUERY_BYTES)

    def records(self, query: dns.message.QueryMessage, now: float = 0) -> list[str]:
        """Return the records of the reply to one query."""
        reply = self.ask(query.to_wire(), now)
        assert isinstance(reply, bytes)
        return records(read(reply, query))


@pytest.fixture(params=[(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")], ids=["IPv4", "IPv6"])
def asked(request: pytest.FixtureRequest) -> Iterator[Asked]:
    table = NativeReplyCache.create()
    if table is None:
        pytest.fail("weave was installed without its C library; remove .venv and run `make setup`")
    asked = Asked(*request.param, table)
    yield asked
    asked.server.close()
    asked.client.close()


def test_the_limits_in_c_are_those_of_python() -> None:
    text = SOURCE.read_text()
    in_c = {name: int(value) for name, value in re.findall(r"(\w+) = (\d+)", text)}
    python = {**vars(limits), **vars(reply_cache)}
    same = {name: value for name, value in in_c.items() if name in python}
    assert same == {name: python[name] for name in same}
    assert same.keys() == {
        "MAX_CACHED_QUERY_BYTES",
        "MAX_ROTATIONS",
        "MAX_TABLE_BYTES",
        "UDP_BURST",
        "MAX_QUICK_BURSTS",
        "KINDS",
        "NETWORKS",
    }


def in_any_case(rng: random.Random, name: str) -> str:
    return "".join(rng.choice((letter.lower(), letter.upper())) for letter in name)


def queries(rng: random.Random) -> Iterator[bytes]:
    """Yield queries of all kinds; some are damaged."""
    names = (
        "c1.weave.local.",
        "v4.weave.local.",
        "many.weave.local.",
        "nope.weave.local.",
        "c1.",
        "example.com.",
        "1.0.32.10.in-addr.arpa.",
        "prod.weave.local.",
        "a1.weave.local.",
        "A1.weave.local.",
        "localhost.",
    )
    for _ in range(1000):
        edns = rng.choice(({"use_edns": -1}, {"use_edns": 0, "payload": rng.choice((512, 1232))}))
        data = bytearray(
            make_query(in_any_case(rng, rng.choice(names)), rng.choice(("A", "AAAA", "HTTPS", "PTR")), **edns).to_wire()
        )
        if rng.random() < 0.3:
            data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        if rng.random() < 0.1:
            del data[rng.randrange(len(data)) :]
        yield bytes(data)


def text_of(reply: bytes) -> list[str]:
    """Return a reply as text; only the order of addresses does not count."""
    return sorted(dns.message.from_wire(reply).to_text().splitlines())


@pytest.mark.slow
def test_the_table_answers_as_the_responder_alone(asked: Asked) -> None:
    alone = Responder(asked.record_store, clients=RANGES)
    for query in queries(random.Random(7)):
        local, expected = asked.ask(query), alone.handle_datagram(query, "127.0.0.1")
        if not isinstance(expected, bytes):
            assert local == expected
            continue
        assert isinstance(local, bytes)
        assert local[:12] == expected[:12]
        assert text_of(local) == text_of(expected)
    assert asked.responder.query_counts == alone.query_counts
    assert asked.responder.reply_cache_hits > alone.reply_cache_hits


def test_the_table_answers_whatever_the_case_of_a_name(asked: Asked) -> None:
    assert asked.records(make_query("c1.weave.local.")) == ["A 10.32.0.1"]
    assert asked.records(make_query("C1.wEAVe.loCAL.")) == ["A 10.32.0.1"]
    assert asked.responder.reply_cache_hits == 1


def test_several_bursts_are_answered_before_python_has_to_act(asked: Asked) -> None:
    query = make_query("c1.weave.local.")
    reply = asked.ask(query.to_wire())
    for _ in range(2 * limits.UDP_BURST):
        asked.client.send(query.to_wire())
    assert list(asked.bursts.receive()) == []
    assert [asked.client.recv(4096) for _ in range(2 * limits.UDP_BURST)] == [reply] * 2 * limits.UDP_BURST


def test_addresses_take_turns(asked: Asked) -> None:
    answers = [asked.records(make_query("many.weave.local.")) for _ in range(6)]
    assert len({answer[0] for answer in answers[:3]}) == 3
    assert answers[:3] == answers[3:]


def test_a_change_is_seen_at_once(asked: Asked) -> None:
    for address in ("10.32.0.5", "10.32.0.6"):
        before = [asked.records(make_query("v4.weave.local.")) for _ in range(2)][-1]
        register(asked.record_store, ME, "v4.weave.local.", address)
        assert sorted(asked.records(make_query("v4.weave.local."))) == sorted([*before, f"A {address}"])


def test_unauthorised_clients_get_no_cached_reply(asked: Asked) -> None:
    query = make_query("c1.weave.local.")
    asked.records(query)
    hits = count(1)
    no_networks, all_networks = ("127.0.0.0/32", "::/128"), ("0.0.0.0/0", "::/0")
    for networks, is_served in (
        (RANGES, False),
        (LOOPBACK, True),
        (map(ip_network, no_networks), False),
        (map(ip_network, all_networks), True),
    ):
        expected = next(hits) if is_served else asked.responder.reply_cache_hits
        asked.table.set_client_acl(tuple(networks))
        asked.records(query)
        assert asked.responder.reply_cache_hits == expected


def test_a_forwarded_reply_is_kept_until_it_expires(asked: Asked) -> None:
    query = make_query("example.com.", use_edns=-1)
    data = query.to_wire()
    for address, until in (("192.0.2.1", 10), ("192.0.2.2", 20)):
        forward = asked.ask(data, until - 10)
        assert isinstance(forward, ForwardedQuery)
        asked.responder.cache_forwarded_reply(forward, data, address_reply(query, address), expires_at=until)
        assert asked.records(query, until - 0.1) == [f"A {address}"]
    assert isinstance(asked.ask(data, 20), ForwardedQuery)
    assert (
        asked.responder.upstream_cache_hits,
        asked.responder.query_counts.total(),
        asked.responder.reply_cache_hits,
    ) == (2, 0, 0)


@pytest.mark.slow
def test_a_full_table_starts_again(asked: Asked) -> None:
    long = [bytes(limits.EDNS_UDP_BYTES)] * limits.MAX_ROTATIONS
    query = make_query("c1.weave.local.")
    for number in range(1000):
        name = f"n{number}.weave.local."
        asked.table.put(make_query(name).to_wire(), len(name) + 1, long, ("A", "NOERROR"))
        if number == 0:
            asked.records(query)
            asked.records(query)
    assert asked.responder.reply_cache_hits == 1
    asked.records(query)
    assert asked.responder.reply_cache_hits == 1, "dropped with all others"
    asked.records(query)
    assert asked.responder.reply_cache_hits == 2
