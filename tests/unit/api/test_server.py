"""The API over real sockets: friendly clients, hostile ones, and the end of the router."""

import os
import socket
import stat
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest
import trio
import trio.testing

from tests.unit.api.fake import FakeControl
from tests.unit.api.harness import DEADLINE_S, converse, read_all, request, running_server
from weave.api.server import body_limit, cni_fast_path, connection
from weave.api.server import serve as server
from weave.api.server.app import ApiStatistics
from weave.api.server.body_limit import MAX_BODY
from weave.errors import EnvironmentFailure
from weave.page import page_routes
from weave.router.http_servers import page_source, serve, serve_metrics_port

STATUS = request("GET", "/status/targets")


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "weave.sock"


async def test_answers_over_the_socket(path: Path) -> None:
    async with running_server(path) as control:
        head, _, body = (await converse(path, STATUS)).partition(b"\r\n\r\n")
        assert head.startswith(b"HTTP/1.1 200")
        assert body == b"10.0.0.9\n10.0.0.10\n"
        await converse(path, request("POST", "/connect", "Content-Type: application/json", body=b'{"peer": ["h9"]}'))
        assert control.targets == ["h9"]


async def test_socket_is_for_its_owner_alone_and_goes_with_the_server(path: Path) -> None:
    async with running_server(path):
        assert stat.S_IMODE(os.stat(path).st_mode) == 0o600
        assert os.listdir(path.parent) == [path.name]
    assert not path.exists()


@pytest.mark.slow
async def test_connection_is_kept_alive(path: Path) -> None:
    async with running_server(path), await trio.open_unix_socket(path) as stream:
        for _ in range(1100):
            await stream.send_all(b"GET /domain HTTP/1.1\r\nHost: x\r\n\r\n")
            answer = b""
            while not answer.endswith(b"weave.local."):
                answer += await stream.receive_some(4096)
            assert answer.startswith(b"HTTP/1.1 200 ")


async def _pour(stream: trio.SocketStream, octets: bytes, pause_s: float = 0.0) -> None:
    while True:
        await stream.send_all(octets)
        await trio.sleep(pause_s)


HOSTILE = {
    "garbage": (b"\x00\x01\x02 what\r\n\r\n", b" 400 "),
    "bad version": (b"GET / HTTP/one\r\n\r\n", b" 400 "),
    "not ascii": (b"GET /\xff\xfe HTTP/1.1\r\nHost: x\r\n\r\n", b" 400 "),
    "no host": (b"GET / HTTP/1.1\r\n\r\n", b" 400 "),
    "huge head": (b"GET / HTTP/1.1\r\nHost: x\r\nA: " + b"a" * 100_000 + b"\r\n\r\n", b" 431 "),
    "two lengths": (request("POST", "/connect", "Content-Length: 3", "Content-Length: 4") + b"abcd", b" 400 "),
    "huge length": (request("POST", "/connect", "Content-Length: 99999999999999999999"), b""),
    "bad chunk": (request("POST", "/connect", "Transfer-Encoding: chunked") + b"zz\r\n", b" 400 "),
    "not JSON": (request("POST", "/connect", body=b"{{{"), b" 400 "),
    "wrong type": (request("POST", "/connect", body=b'{"peer": 7}'), b" 400 "),
    "deep JSON": (request("POST", "/connect", body=b"[" * 60_000), b" 400 "),
    "escapes": (request("GET", "/ip/%00%ff%2e%2e"), b" 400 "),
    "long path": (request("GET", "/ip/" + "a" * 5000), b" 400 "),
    "large body": (request("POST", "/connect", body=b"x" * (MAX_BODY + 1)), b" 413 "),
    "websocket": (
        request(
            "GET",
            "/status",
            "Connection: upgrade",
            "Upgrade: websocket",
            "Sec-WebSocket-Version: 13",
            "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==",
        ),
        b"",
    ),
    "h2 preface": (b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + b"\xff" * 5000, b" 4"),
    "h2c upgrade": (
        b"GET /status HTTP/1.1\r\nHost: x\r\nConnection: upgrade, http2-settings\r\nUpgrade: h2c\r\n"
        b"HTTP2-Settings: AAAA!!!!\r\n\r\n" + b"\xff" * 5000,
        b" 200 ",
    ),
    "smuggling": (b"GET /status HTTP/1.1\r\nHost: x\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n", b""),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", HOSTILE)
async def test_hostile_request_is_refused_and_the_server_goes_on(
    name: str, path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "IDLE_DEADLINE_S", 0.3)
    monkeypatch.setattr(body_limit, "BODY_DEADLINE_S", 0.3)
    octets, expected = HOSTILE[name]

    async with running_server(path):
        answer = await converse(path, octets)
        assert expected in answer.partition(b"\r\n")[0]
        assert b"Traceback" not in answer
        assert b" 200 " in await converse(path, STATUS)


async def test_endless_body_is_refused_and_leaves_nothing_behind(path: Path) -> None:
    async def test(control: FakeControl) -> None:
        stream = await trio.open_unix_socket(path)
        async with stream, trio.open_nursery() as nursery:
            nursery.start_soon(send, stream)
            answer = await read_all(stream)
            nursery.cancel_scope.cancel()
        assert b" 413 " in answer.partition(b"\r\n")[0]

    async def send(stream: trio.SocketStream) -> None:
        await stream.send_all(request("POST", "/connect", "Transfer-Encoding: chunked"))
        with suppress(trio.BrokenResourceError):
            await _pour(stream, b"1\r\nx\r\n" * 5000)

    async with running_server(path) as served:
        await test(served)


@pytest.mark.slow
@pytest.mark.parametrize(
    "octets", [b"", b"GET /status HT", b"POST /connect HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nab"]
)
async def test_half_a_request_is_given_up(octets: bytes, path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "IDLE_DEADLINE_S", 0.2)
    monkeypatch.setattr(cni_fast_path, "REQUEST_DEADLINE_S", 0.2)
    monkeypatch.setattr(body_limit, "BODY_DEADLINE_S", 0.2)

    async with running_server(path):
        async with await trio.open_unix_socket(path) as stream:
            if octets:
                await stream.send_all(octets)
            answer = await read_all(stream)
        assert answer == b"" or b" 408 " in answer.partition(b"\r\n")[0]


@pytest.mark.slow
async def test_trickling_head_is_given_up(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "IDLE_DEADLINE_S", 0.3)

    async with running_server(path), await trio.open_unix_socket(path) as stream:
        with pytest.raises(trio.BrokenResourceError):
            await _pour(stream, b"G", pause_s=0.02)


async def test_client_that_takes_no_answer_is_dropped(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(connection, "SEND_DEADLINE_S", 0.2)

    async with running_server(path) as control:
        control.the_report["Router"]["Warnings"] = ["x" * 1000] * 5000
        async with await trio.open_unix_socket(path) as stream:
            await stream.send_all(request("GET", "/report"))
            with pytest.raises(trio.BrokenResourceError):
                await _pour(stream, b"x", pause_s=0.02)


async def test_clients_that_hang_up_at_any_moment_harm_nothing(path: Path) -> None:
    octets = request("POST", "/connect", body=b'{"peer": ["a"]}')

    async with running_server(path):
        for end in range(0, len(octets), 3):
            stream = await trio.open_unix_socket(path)
            await stream.send_all(octets[:end] or b"P")
            await stream.aclose()
        assert b" 200 " in await converse(path, STATUS)


async def test_waiting_request_ends_with_its_client(path: Path) -> None:
    async with running_server(path) as control:
        stream = await trio.open_unix_socket(path)
        await stream.send_all(request("GET", "/ring"))
        await control.waiting.wait()
        await stream.aclose()
        await control.cancelled.wait()


async def test_too_many_connections_are_turned_away(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_LOCAL_CONNECTIONS", 2)
    statistics = ApiStatistics()

    async with running_server(path, statistics):
        held = [await trio.open_unix_socket(path) for _ in range(2)]
        assert b'"busy"' in await converse(path, STATUS)  # accepted after the two, in the order of the backlog
        assert statistics.refused_connection_count == 1
        for stream in held:
            await stream.aclose()
        while b" 200 " not in await converse(path, STATUS):  # noqa: ASYNC110 - the server shows no event
            await trio.sleep(0.01)


async def test_too_many_requests_are_turned_away(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(body_limit, "MAX_REQUESTS", 1)

    async with running_server(path) as control, trio.open_nursery() as nursery:
        nursery.start_soon(converse, path, request("GET", "/ring"))
        await control.waiting.wait()
        assert b" 503 " in await converse(path, STATUS)
        control.primed.set()


def test_in_flight_response_is_delivered_during_shutdown(path: Path) -> None:
    async def main() -> None:
        control = FakeControl()
        answers: list[bytes] = []

        async def ask() -> None:
            answers.append(await converse(path, request("GET", "/ring")))

        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as clients, trio.open_nursery() as nursery:
                await nursery.start(serve, control, path)
                clients.start_soon(ask)
                await control.waiting.wait()
                nursery.cancel_scope.cancel()
                control.primed.set()
        assert b" 204 " in answers[0]

    trio.run(main)


@pytest.mark.slow
def test_end_is_not_held_up_by_clients(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "GRACE_S", 0.2)

    async def test(control: FakeControl) -> None:
        control.the_report["Router"]["Warnings"] = ["x" * 1000] * 5000
        for octets in (b"GET / HT", request("GET", "/report"), request("GET", "/ring")):
            stream = await trio.open_unix_socket(path)  # never closed, never read
            await stream.send_all(octets)
            held.append(stream)
        await control.waiting.wait()
        began.append(trio.current_time())

    held: list[trio.SocketStream] = []
    began: list[float] = []

    async def main() -> None:
        control = FakeControl()
        async with trio.open_nursery() as nursery:
            await nursery.start(serve, control, path)
            await test(control)
            nursery.cancel_scope.cancel()
        assert trio.current_time() - began[0] < 2
        for stream in held:
            await stream.aclose()

    trio.run(main, clock=trio.testing.MockClock(autojump_threshold=0))


async def ask_port(port: int, line: str, *headers: str) -> bytes:
    async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
        await stream.send_all("\r\n".join((f"{line} HTTP/1.1", "Connection: close", *headers, "", "")).encode())
        return await read_all(stream)


BEARER = f"Authorization: Bearer {FakeControl.ui_token}"


@pytest.mark.parametrize("headers", [[], ["Authorization: Bearer"], [f"{BEARER}0"], ["Authorization: Bearer é"]])
async def test_without_the_token_the_port_has_only_metrics_and_the_status_code(headers: list[str]) -> None:
    control = FakeControl()
    headers = ["Host: localhost", "Accept: application/json", *headers]
    async with trio.open_nursery() as nursery:
        port = await nursery.start(serve_metrics_port, control, "127.0.0.1", 0, page_routes(page_source(control)))
        for path in (
            "/report",
            "/status/peers",
            "/%73tatus",
            "/events",
            "/ui/policies",
            "/ui/token",
            "/metrics/../report",
        ):
            assert (await ask_port(port, f"GET {path}", *headers)).startswith(b"HTTP/1.1 401 "), path
        assert (await ask_port(port, "POST /ui/check", *headers)).startswith(b"HTTP/1.1 401 ")
        for path in ("/", "/metrics"):
            assert (await ask_port(port, f"GET {path}", *headers)).startswith(b"HTTP/1.1 200 ")
        for control.is_ready, status, body in ((True, b"200", b"ready\n"), (False, b"503", b"not ready\n")):
            head, _, received = (await ask_port(port, "GET /status", *headers)).partition(b"\r\n\r\n")
            assert (head.split()[1], received) == (status, body)
        nursery.cancel_scope.cancel()


def test_public_port_shows_status_and_nothing_else() -> None:
    async def main() -> None:
        control = FakeControl()
        async with trio.open_nursery() as nursery:
            port = await nursery.start(serve_metrics_port, control, "127.0.0.1", 0)
            for line, code in (
                ("GET /status", b" 200 "),
                ("GET /report", b" 200 "),
                ("GET /ui/token", b" 404 "),
                ("POST /stop", b" 404 "),
                ("POST /status", b" 405 "),
                ("GET /metrics", b" 200 "),
            ):
                assert code in (await ask_port(port, line, "Host: localhost", BEARER)).partition(b"\r\n")[0]
            assert not control.stopped.is_set()
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_a_loopback_port_answers_no_web_site_of_others() -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            port = await nursery.start(serve_metrics_port, FakeControl(), "127.0.0.1", 0)
            for host, code in (
                ("127.0.0.1:6782", b" 200 "),
                ("localhost", b" 200 "),
                ("[::1]:6782", b" 200 "),
                ("evil.example:6782", b" 403 "),
                ("localhost.evil.example", b" 403 "),
            ):
                for path in ("/report", "/status", "/metrics"):
                    assert code in (await ask_port(port, f"GET {path}", f"Host: {host}", BEARER)).partition(b"\r\n")[0]
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_port_for_prometheus_has_metrics_alone() -> None:
    async def main() -> None:
        async with trio.open_nursery() as nursery:
            port = await nursery.start(partial(serve_metrics_port, only_path="/metrics"), FakeControl(), "127.0.0.1", 0)
            for path, code in (("/metrics", b" 200 "), ("/status", b" 404 "), ("/report", b" 404 "), ("/", b" 404 ")):
                async with await trio.open_tcp_stream("127.0.0.1", port) as stream:
                    await stream.send_all(request("GET", path))
                    assert code in (await read_all(stream)).partition(b"\r\n")[0]
            nursery.cancel_scope.cancel()

    trio.run(main)


def test_leaves_no_socket_open_where_starting_fails(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]

        async def main() -> None:
            with pytest.raises(EnvironmentFailure, match=f"port {port}"):
                await serve_metrics_port(FakeControl(), "127.0.0.1", port)

        trio.run(main)
