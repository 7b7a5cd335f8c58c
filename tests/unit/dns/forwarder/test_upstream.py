"""Names outside weave's domain are forwarded to upstream servers that answer, fail, lie or time out."""

from contextlib import closing
from ipaddress import ip_address
from pathlib import Path
from random import Random

import dns.flags
import dns.message
import dns.rcode
import pytest
import trio
from dns.flags import TC

from tests.unit.descriptors import free_descriptors
from tests.unit.dns.loopback import (
    RESET,
    UPSTREAMS,
    Served,
    address_reply,
    always,
    failing,
    running_server,
    silent,
    until,
)
from tests.unit.dns.support import has_flag, make_query, rcode, records
from weave.dns.forwarder.upstream import Forwarder
from weave.dns.message import parse_query
from weave.dns.transport.listen_address import ListenSockets, bind


@pytest.fixture(autouse=True)
def _timers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the upstream timers from expiring on a busy machine. A test that needs a timer shortens it."""
    monkeypatch.setattr("weave.dns.forwarder.upstream.SECOND_TRY_AFTER_S", 30.0)
    monkeypatch.setattr("weave.dns.forwarder.upstream.UPSTREAM_DEADLINE_S", 60.0)
    monkeypatch.setattr("weave.dns.forwarder.upstream.RESOLV_CONF_INTERVAL_S", 0.02)


@pytest.fixture
def quick_retry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.forwarder.upstream.SECOND_TRY_AFTER_S", 0.05)


@pytest.fixture
def quick_timeout(monkeypatch: pytest.MonkeyPatch, quick_retry: None) -> None:
    monkeypatch.setattr("weave.dns.forwarder.upstream.UPSTREAM_DEADLINE_S", 0.5)


async def test_a_foreign_name_is_asked_upstream_once_and_then_known(tmp_path: Path) -> None:
    async with running_server(tmp_path, [always()]) as served:
        for name in ("example.com.", "example.com.", "EXAMPLE.com.", "example.com."):
            assert records(await served.ask(make_query(name))) == ["A 192.0.2.1"]
        assert len(served.fakes[0].queries) == 1
        counters = served.server.counters()
        assert (counters["upstream_asked"], counters["upstream_answered"], counters["upstream_cached"]) == (1, 1, 3)


@pytest.mark.parametrize(
    ("name", "qtype", "expected"),
    [("example.com.", "A", 1), ("example.com.", "AAAA", 1), (".", "NS", 0), ("1.2.0.192.in-addr.arpa.", "PTR", 0)],
)
async def test_only_address_queries_count_as_lookups_of_external_names(
    tmp_path: Path, name: str, qtype: str, expected: int
) -> None:
    async with running_server(tmp_path, [always()]) as served:
        await served.ask(make_query(name, qtype))
        counters = served.server.counters()
        assert (counters["upstream_asked"], counters.get("upstream_address_queries", 0)) == (1, expected)
        assert served.server.last_answered_name == (name if expected else "")


async def test_our_query_is_our_own(tmp_path: Path) -> None:
    async with running_server(tmp_path, [always()]) as served:
        queries = [make_query(f"n{number}.example.com.", use_edns=-1) for number in range(8)]
        for query in queries:
            await served.ask(query)
        received = [query for _, query in served.fakes[0].queries]
        assert {query.id for query in received} != {query.id for query in queries}
        assert len(set(served.fakes[0].ports)) > 1
        assert all((query.edns, query.payload) == (0, 1232) for query in received)


async def test_equal_questions_at_one_time_are_one(tmp_path: Path) -> None:
    async with running_server(tmp_path, [always(ttl=0)]) as served:

        async def ask() -> None:
            assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.1"]

        async with trio.open_nursery() as nursery:
            for _ in range(20):
                nursery.start_soon(ask)
        assert len(served.fakes[0].queries) == 1


@pytest.mark.parametrize("first", [silent, failing(dns.rcode.SERVFAIL), failing(dns.rcode.REFUSED)])
@pytest.mark.usefixtures("quick_retry")
async def test_a_server_that_fails_is_replaced_by_the_next(tmp_path: Path, first: object) -> None:
    async with running_server(tmp_path, [first, always("192.0.2.2")]) as served:
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.2"]


@pytest.mark.usefixtures("quick_retry")
async def test_a_silent_server_is_asked_last_for_a_while(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_server(tmp_path, [silent, always()]) as served:
        for number in range(5):
            await served.ask(make_query(f"n{number}.example.com."))
            monkeypatch.setattr(
                "weave.dns.forwarder.upstream.SECOND_TRY_AFTER_S", 30.0
            )  # only the first query needs a retry
        assert [len({str(query.question[0]) for _, query in fake.queries}) for fake in served.fakes] == [1, 5]


@pytest.mark.usefixtures("quick_retry")
async def test_a_lost_datagram_is_sent_again(tmp_path: Path) -> None:
    async def test(served: Served) -> None:
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.1"]

    tries: list[int] = []

    def lose_first(query: dns.message.Message, _transport: str) -> list[bytes]:
        tries.append(query.id)
        return [address_reply(query)] if len(tries) > 1 else []

    async with running_server(tmp_path, [lose_first]) as served:
        await test(served)


@pytest.mark.slow
@pytest.mark.usefixtures("quick_retry")
def test_an_error_that_comes_together_with_an_answer_is_ignored(tmp_path: Path) -> None:
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.write_text(f"nameserver {UPSTREAMS[0]}\nnameserver {UPSTREAMS[1]}\n")
    query = make_query("example.com.")

    async def main(good: ListenSockets, bad: ListenSockets) -> None:
        upstream = Forwarder(resolv_conf, Random(1), port=good.udp.getsockname()[1])

        async def ask() -> None:
            reply = await upstream.resolve(parse_query(query.to_wire()), 512)
            assert records(dns.message.from_wire(reply)) == ["A 192.0.2.1"]
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            await nursery.start(upstream.run)
            nursery.start_soon(ask)
            await trio.lowlevel.wait_readable(bad.udp)
            for sock, behave in ((good.udp, always()), (bad.udp, failing(dns.rcode.SERVFAIL))):
                data, source = sock.recvfrom(4096)
                sock.sendto(behave(dns.message.from_wire(data), "udp")[0], source)

    first, second = (ip_address(address) for address in UPSTREAMS[:2])
    for _ in range(10):  # trio draws lots which of the two is read first
        with closing(bind(first, 0)) as good, closing(bind(second, good.udp.getsockname()[1])) as bad:
            trio.run(main, good, bad)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("behaviours", "expected"),
    [
        ([], "SERVFAIL"),
        ([failing(dns.rcode.REFUSED), failing(dns.rcode.REFUSED)], "REFUSED"),
        ([failing(dns.rcode.NXDOMAIN), always()], "NXDOMAIN"),
    ],
)
async def test_reply_to_the_client(tmp_path: Path, behaviours: list[object], expected: str) -> None:
    async with running_server(tmp_path, behaviours) as served:
        assert rcode(await served.ask(make_query("example.com."))) == expected
        assert not served.server._forwarder._pending_queries


@pytest.mark.slow
@pytest.mark.usefixtures("quick_timeout")
@pytest.mark.parametrize("behaviours", [[silent], [silent, silent], [silent, failing(dns.rcode.SERVFAIL)]])
async def test_a_timeout_is_a_server_failure(tmp_path: Path, behaviours: list[object]) -> None:
    async with running_server(tmp_path, behaviours) as served:
        assert rcode(await served.ask(make_query("example.com."))) == "SERVFAIL"
        assert not served.server._forwarder._pending_queries


async def test_lies_are_ignored(tmp_path: Path) -> None:
    def lie_first(query: dns.message.Message, _transport: str) -> list[bytes]:
        truth = address_reply(query)
        other = dns.message.make_query("example.org.", "A")
        other.id = query.id
        wrong_id = bytes((truth[0] ^ 1,)) + truth[1:]
        return [b"", b"x", query.to_wire(), wrong_id, address_reply(other, "192.0.2.66"), truth]

    async with running_server(tmp_path, [lie_first]) as served:
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.1"]
        assert served.server.counters()["upstream_mismatched"] == 5


def truncating(query: dns.message.Message, transport: str) -> list[bytes]:
    if transport == "tcp":
        return [address_reply(query, count=100)]
    reply = dns.message.make_response(query)
    reply.flags |= TC
    return [reply.to_wire()]


async def test_a_truncated_reply_is_fetched_by_stream(tmp_path: Path) -> None:
    async with running_server(tmp_path, [truncating]) as served:
        short = await served.ask(make_query("example.com.", use_edns=0, payload=1232))
        assert has_flag(short, TC)
        assert 60 < len(records(short)) < 80
        assert len(records(await served.ask_by_stream(make_query("example.com.")))) == 100


def without_streams(query: dns.message.Message, transport: str) -> list[bytes]:
    return [RESET] if transport == "tcp" else truncating(query, transport)


async def test_a_truncated_reply_is_a_last_resort(tmp_path: Path) -> None:
    async with running_server(tmp_path, [without_streams, always("192.0.2.2")]) as served:
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.2"]


async def test_a_reply_that_stays_truncated_always_has_the_tc_bit(tmp_path: Path) -> None:
    async with running_server(tmp_path, [without_streams]) as served:
        query = make_query("example.com.")
        for _ in range(2):
            reply = await served.ask(query)
            assert (rcode(reply), has_flag(reply, TC)) == ("NOERROR", True)
            assert rcode(await served.ask_by_stream(query)) == "SERVFAIL"
        assert served.server.counters()["upstream_asked"] == 4


async def test_a_server_that_resets_the_stream_harms_no_other_question(tmp_path: Path) -> None:
    async with running_server(tmp_path, [without_streams]) as served:
        await served.ask(make_query("example.com."))
        assert [transport for transport, _ in served.fakes[0].queries][:2] == ["udp", "tcp"]
        assert records(await served.ask(make_query("c1.weave.local."))) == ["A 10.32.0.1"]


async def test_a_server_without_edns_is_asked_plainly(tmp_path: Path) -> None:
    def plain_only(query: dns.message.Message, transport: str) -> list[bytes]:
        return always()(query, transport) if query.edns < 0 else failing(dns.rcode.FORMERR)(query, transport)

    async with running_server(tmp_path, [plain_only]) as served:
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.1"]
        assert [query.edns for _, query in served.fakes[0].queries] == [0, -1]


async def test_a_server_without_edns_is_asked_plainly_by_stream_too(tmp_path: Path) -> None:
    def plain_only(query: dns.message.Message, transport: str) -> list[bytes]:
        return truncating(query, transport) if query.edns < 0 else failing(dns.rcode.FORMERR)(query, transport)

    async with running_server(tmp_path, [plain_only]) as served:
        assert len(records(await served.ask_by_stream(make_query("example.com.")))) == 100


async def test_the_file_is_read_again_when_it_changes(tmp_path: Path) -> None:
    async with running_server(tmp_path, [always(), always("192.0.2.2")]) as served:
        assert served.server.upstreams == UPSTREAMS[:2]
        served.resolv_conf.write_text(f"nameserver {UPSTREAMS[1]}\n")
        await until(lambda: served.server.upstreams == UPSTREAMS[1:2])
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.2"]
        served.resolv_conf.unlink()
        await until(lambda: served.server.upstreams == ())
        assert rcode(await served.ask(make_query("example.org."))) == "SERVFAIL"
        served.resolv_conf.write_text(f"nameserver {UPSTREAMS[0]}\nnameserver 127.0.0.2\n")
        await until(lambda: served.server.upstreams == UPSTREAMS[:1])
        assert records(await served.ask(make_query("example.com."))) == ["A 192.0.2.1"]


@pytest.mark.slow
@pytest.mark.usefixtures("quick_timeout")
async def test_questions_in_flight_are_bounded(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.server.MAX_FORWARDED", 4)

    async with running_server(tmp_path, [silent]) as served:
        answers: list[str] = []

        async def ask(number: int) -> None:
            answers.append(rcode(await served.ask(make_query(f"n{number}.example.com."))))

        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(ask, number)
        assert answers == ["SERVFAIL"] * 8
        assert served.server.counters()["dropped_forwarded"] == 4
        assert len(served.fakes[0].queries) >= 4
        assert served.server._pending_forward_count == 0


async def test_silent_servers_use_no_more_sockets_than_the_budget(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "weave.system.daemon.resources.descriptor_limit", lambda: 32
    )  # 8 sockets: 2 queries of 4 attempts
    monkeypatch.setattr("weave.dns.forwarder.upstream.UPSTREAM_DEADLINE_S", 600.0)
    async with running_server(tmp_path, [silent, silent]) as served, trio.open_nursery() as nursery:
        for number in range(2):
            nursery.start_soon(served.ask, make_query(f"n{number}.example.com."))
        await until(lambda: len(served.fakes[0].queries) == 2)
        assert rcode(await served.ask(make_query("third.example.com."))) == "SERVFAIL"
        assert served.server.counters()["upstream_overload"] == 1
        nursery.cancel_scope.cancel()


async def test_a_lack_of_descriptors_is_not_a_failure_of_the_servers(tmp_path: Path) -> None:
    async with running_server(tmp_path, [always()]) as served:
        upstream = served.server._forwarder
        served.resolv_conf.write_text(served.resolv_conf.read_text() + "# changed\n")
        with free_descriptors(0):
            await upstream._reload_resolv_conf()
            await upstream.resolve(parse_query(make_query("example.com.").to_wire()), 512)
        assert upstream.servers == (UPSTREAMS[0],)
        assert (
            upstream.query_counts_by_metric["upstream_overload"],
            upstream.query_counts_by_metric["upstream_errors"],
        ) == (2, 0)
