"""The server on real sockets: datagrams, streams, and addresses that come and go."""

import socket
from contextlib import closing, suppress
from errno import ENETDOWN
from ipaddress import ip_address
from pathlib import Path

import dns.message
import pytest
import trio
from dns.flags import TC
from trio.testing import MockClock

from tests.unit.dns.loopback import SERVER, Served, address_reply, running_server, until
from tests.unit.dns.support import ME, has_flag, make_query, rcode, records, register, small_catalogue
from weave.dns.limits import BIND_RETRY_MAX_S, UDP_BURST
from weave.dns.records.record_store import RecordStore
from weave.dns.server import DnsConfig, DnsServer
from weave.dns.transport.listen_address import DnsListener, ListenSockets, bind


async def send_framed(stream: trio.SocketStream, *queries: dns.message.Message) -> None:
    wires = [query.to_wire() for query in queries]
    await stream.send_all(b"".join(len(wire).to_bytes(2) + wire for wire in wires))


async def receive_exactly(stream: trio.SocketStream, count: int) -> bytes:
    data = b""
    while len(data) < count:
        part = await stream.receive_some(count - len(data))
        if not part:
            raise EOFError
        data += part
    return data


async def receive_framed(stream: trio.SocketStream) -> dns.message.Message:
    length = int.from_bytes(await receive_exactly(stream, 2))
    return dns.message.from_wire(await receive_exactly(stream, length))


async def test_datagrams_are_answered_from_the_address_that_was_asked(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
            await sock.sendto(make_query("c1.weave.local.").to_wire(), (SERVER, served.port))
            reply, source = await sock.recvfrom(4096)
        assert source == (SERVER, served.port)
        assert records(dns.message.from_wire(reply)) == ["A 10.32.0.1"]


async def test_the_port_of_the_clients_is_bound_only_while_it_is_not_rewritten(tmp_path: Path) -> None:
    address = ip_address(SERVER)
    with closing(bind(address, 0)) as first, closing(bind(address, 0)) as second:
        port, listen_port = first.udp.getsockname()[1], second.udp.getsockname()[1]

    def is_free() -> bool:
        with suppress(OSError), closing(bind(address, port)):
            return True
        return False

    server = DnsServer(small_catalogue(), DnsConfig(port=port, listen_port=listen_port, resolv_conf=tmp_path / "none"))
    server.listen([address])
    async with trio.open_nursery() as nursery:
        await nursery.start(server.run)
        assert (server.bound_addresses, is_free()) == ({address: port}, True)
        server.set_port_redirected(False)
        await until(lambda: not is_free())
        server.set_port_redirected(True)
        await until(is_free)
        nursery.cancel_scope.cancel()


async def test_a_burst_is_answered_completely(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
            await sock.connect((SERVER, served.port))
            queries = [make_query("c1.weave.local.", use_edns=-1) for _ in range(150)]
            for query in queries:
                await sock.send(query.to_wire())
            ids = [int.from_bytes((await sock.recv(4096))[:2]) for _ in queries]
        assert ids == [query.id for query in queries]
        counters = served.server.counters()
        assert (counters["queries"], counters["queries_A"]) == (150, 150)
        assert 150 - UDP_BURST <= counters["prebuilt"] < 150, "only what comes with the first query is answered anew"


async def test_new_names_are_answered_at_once(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        query = make_query("new.weave.local.")
        assert rcode(await served.ask(query)) == "NXDOMAIN"
        register(served.record_store, ME, "new", "10.32.9.9")
        assert records(await served.ask(query)) == ["A 10.32.9.9"]


async def test_pipelined_queries_are_answered_also_in_small_pieces(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        async with await served.connect() as stream:
            await send_framed(stream, *(make_query(name) for name in ("c1.weave.local.", "v4.weave.local.")))
            wire = make_query("nope.weave.local.").to_wire()
            for octet in len(wire).to_bytes(2) + wire:
                await stream.send_all(bytes((octet,)))
            replies = [await receive_framed(stream) for _ in range(3)]
        assert [rcode(reply) for reply in replies] == ["NOERROR", "NOERROR", "NXDOMAIN"]


async def test_a_forwarded_query_does_not_hold_up_the_next(tmp_path: Path) -> None:
    release = trio.Event()

    def hesitate(query: dns.message.Message, _transport: str) -> list[bytes]:
        return [address_reply(query)] if release.is_set() else []

    async with running_server(tmp_path, [hesitate]) as served, await served.connect() as stream:
        await send_framed(stream, make_query("example.com."), make_query("c1.weave.local."))
        assert records(await receive_framed(stream)) == ["A 10.32.0.1"]
        release.set()
        assert records(await receive_framed(stream)) == ["A 192.0.2.1"]


async def test_large_answers_come_by_stream(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        for number in range(200):
            register(served.record_store, ME, "big", f"10.40.{number}.1")
        query = make_query("big.weave.local.")
        assert has_flag(await served.ask(query), TC)
        async with await served.connect() as stream:
            await send_framed(stream, query)
            assert len(records(await receive_framed(stream))) == 200


async def test_silent_streams_are_closed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.transport.tcp.TCP_IDLE_S", 0.05)

    async with running_server(tmp_path) as served, await served.connect() as stream:
        with pytest.raises((EOFError, trio.BrokenResourceError)):  # noqa: PT012 - a reset can hit either call
            await stream.send_all(b"\0\x20half")
            await receive_framed(stream)


async def test_streams_over_the_bound_are_closed_and_counted(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.transport.tcp.MAX_TCP_CONNECTIONS", 2)

    async with running_server(tmp_path) as served:
        streams = [await served.connect() for _ in range(2)]
        for stream in streams:
            await send_framed(stream, make_query("c1.weave.local."))
            await receive_framed(stream)
        async with await served.connect() as refused:
            with pytest.raises((EOFError, trio.BrokenResourceError)):
                await receive_framed(refused)
        assert served.server.counters()["dropped_tcp_connections"] == 1
        await streams[0].aclose()
        await until(lambda: len(served.server._tcp_connections) == 1)
        async with await served.connect() as welcome:
            await send_framed(welcome, make_query("c1.weave.local."))
            await receive_framed(welcome)
        await streams[1].aclose()


@pytest.mark.slow
async def test_a_stream_that_does_not_take_its_replies_is_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.dns.transport.tcp.TCP_SEND_S", 0.1)

    async def send_until_reset(stream: trio.SocketStream) -> None:
        while True:  # the kernel's socket buffers have no fixed size
            await send_framed(stream, *[make_query("big.weave.local.")] * 1000)

    async with running_server(tmp_path) as served:
        for number in range(250):
            register(served.record_store, ME, "big", f"10.40.{number}.1")
        async with await served.connect() as stream:
            with trio.fail_after(60), pytest.raises(trio.BrokenResourceError):
                await send_until_reset(stream)
        await until(lambda: not served.server._tcp_connections)


async def test_a_stream_of_nonsense_is_closed(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served, await served.connect() as stream:
        await stream.send_all(b"\0\3abc")
        assert await stream.receive_some(1) == b""


async def test_addresses_can_change_while_running(tmp_path: Path) -> None:
    other = ip_address("127.0.0.3")

    async def test(served: Served) -> None:
        served.server.listen([ip_address(SERVER), other])
        await until(lambda: other in served.server.bound_addresses)
        served.server.listen([other])
        await until(lambda: ip_address(SERVER) not in served.server.bound_addresses)
        with pytest.raises(OSError, match="all attempts"):
            await served.connect()
        assert records(dns.message.from_wire(await ask_at(served, "ns.weave.local."))) == ["A 127.0.0.3"]
        served.server.listen([])
        await until(lambda: not served.server.bound_addresses)

    async def ask_at(served: Served, name: str) -> bytes:
        with trio.socket.socket(type=socket.SOCK_DGRAM) as sock:
            await sock.connect((str(other), served.server.bound_addresses[other]))
            await sock.send(make_query(name).to_wire())
            return await sock.recv(4096)

    async with running_server(tmp_path) as served:
        await test(served)


def test_queries_that_arrive_at_the_end_are_answered(tmp_path: Path) -> None:
    address = ip_address("127.0.0.5")

    async def main(sock: socket.socket) -> None:
        server = DnsServer(small_catalogue(), DnsConfig(port=0, resolv_conf=tmp_path / "none"))
        server.listen([address])
        async with trio.open_nursery() as nursery:
            await nursery.start(server.run)
            sock.connect((str(address), server.bound_addresses[address]))
            nursery.cancel_scope.cancel()
            sock.send(make_query("c1.weave.local.").to_wire())

    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        trio.run(main, sock)
        assert records(dns.message.from_wire(sock.recv(4096, socket.MSG_DONTWAIT))) == ["A 10.32.0.1"]


def test_queries_wait_while_the_router_is_busy() -> None:
    query = make_query("c1.weave.local.").to_wire()
    with closing(bind(ip_address(SERVER), 0)) as sockets, socket.socket(type=socket.SOCK_DGRAM) as client:
        for _ in range(500):
            client.sendto(query, sockets.udp.getsockname())
        assert [sockets.udp.recv(4096) for _ in range(500)] == [query] * 500


def test_an_address_in_use_is_reported_and_retried(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.transport.listen_address.BIND_RETRY_S", 0.01)
    address, reported = ip_address("127.0.0.4"), []

    async def main() -> None:
        with closing(bind(address, 0)) as taken:
            config = DnsConfig(port=taken.udp.getsockname()[1], resolv_conf=tmp_path / "none")
            server = DnsServer(
                RecordStore(me=ME), config, on_problem=lambda _address, problem: reported.append(problem)
            )
            server.listen([address])
            async with trio.open_nursery() as nursery:
                await nursery.start(server.run)
                assert server.bound_addresses == {}
                assert server.problems == reported
                taken.close()
                with trio.fail_after(5):
                    await until(lambda: address in server.bound_addresses)
                nursery.cancel_scope.cancel()
        assert (server.problems, len(reported), reported[1]) == ([], 2, None)
        assert "another program uses this port" in str(reported[0])

    trio.run(main)


@pytest.mark.slow
def test_an_address_that_was_taken_for_hours_is_served_once_it_is_free() -> None:
    address = ip_address("127.0.0.7")

    async def serve(_sockets: ListenSockets) -> None:
        await trio.sleep_forever()

    async def main() -> None:
        with closing(bind(address, 0)) as taken:
            port = taken.udp.getsockname()[1]
            listening = DnsListener(address, port, serve=serve, on_problem=lambda _address, _problem: None)
            listening.bind()
            async with trio.open_nursery() as nursery:
                nursery.start_soon(listening.run)
                await trio.sleep(6 * 3600)
                taken.close()
                await trio.sleep(BIND_RETRY_MAX_S + 1)
                assert listening.bound_port == port
                listening.stop()

    trio.run(main, clock=MockClock(autojump_threshold=0))


def test_an_unavailable_address_is_reported_after_several_retries(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.dns.transport.listen_address.BIND_RETRY_S", 0.001)

    async def main() -> None:
        server = DnsServer(RecordStore(me=ME), DnsConfig(port=0, resolv_conf=tmp_path / "none"))
        server.listen([ip_address("192.0.2.1")])
        async with trio.open_nursery() as nursery:
            await nursery.start(server.run)
            assert server.problems == []
            with trio.fail_after(5):
                await until(lambda: bool(server.problems))
            nursery.cancel_scope.cancel()
        assert "no interface of this host has the address" in server.problems[0]

    trio.run(main)


def test_cancelled_at_any_moment_it_leaves_no_socket_open(tmp_path: Path) -> None:
    async def main(steps: int) -> bool:
        server = DnsServer(RecordStore(me=ME), DnsConfig(port=0, resolv_conf=tmp_path / "none"))
        server.listen([ip_address("127.0.0.5")])
        with trio.CancelScope() as scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(server.run)
                for _ in range(steps):
                    await trio.lowlevel.checkpoint()
                was_bound = bool(server.bound_addresses)
                scope.cancel()
        assert server.bound_addresses == {}
        return was_bound

    assert not trio.run(main, 0)
    for steps in range(1, 30):
        trio.run(main, steps)


def test_failed_sockets_are_recreated(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("weave.dns.transport.listen_address.BIND_RETRY_S", 0.001)
    served: list[int] = []

    async def serve(sockets: ListenSockets) -> None:
        served.append(sockets.udp.fileno())
        if len(served) < 5:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(fail)
        await trio.sleep_forever()

    async def fail() -> None:
        raise OSError(ENETDOWN, "Network is down")

    async def main() -> None:
        listening = DnsListener(ip_address("127.0.0.6"), 0, serve=serve, on_problem=lambda _address, _problem: None)
        listening.bind()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(listening.run)
            with trio.fail_after(5):
                await until(lambda: len(served) == 5)
            assert listening.bound_port is not None
            listening.stop()
        assert listening.bound_port is None

    trio.run(main)


async def test_ipv6_addresses_are_served_too(tmp_path: Path) -> None:
    async with running_server(tmp_path) as served:
        loopback = ip_address("::1")
        served.server.listen([loopback])
        await until(lambda: loopback in served.server.bound_addresses)
        with trio.socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as sock:
            await sock.connect(("::1", served.server.bound_addresses[loopback]))
            await sock.send(make_query("c1.weave.local.", "AAAA").to_wire())
            assert records(dns.message.from_wire(await sock.recv(4096))) == ["AAAA fd00:32::1"]
