"""The fast path for CNI executables: what it handles, what it leaves to the main server, and client disconnects."""

import logging
import socket
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import trio
import trio.testing

from tests.unit.api.fake import FakeControl
from tests.unit.api.harness import read_all, running_server
from weave.api.server.cni_fast_path import MAX_BODY, DisconnectWatcher, serve_cni_request
from weave.router.http_servers import serve

HEAD = b"POST /cni/weave-net HTTP/1.0\r\nHost: weave\r\nContent-Length: %d\r\n\r\n"
BODY = b"CNI_COMMAND=ADD\0\0{}"
ANSWER = b'3\n{"code": 100}'


async def exchange(path: Path, *pieces: bytes) -> bytes:
    stream = await trio.open_unix_socket(path)
    async with stream:
        for piece in pieces:
            await stream.send_all(piece)
            await trio.testing.wait_all_tasks_blocked(0.01)
        answer = b""
        with trio.fail_after(10):
            while got := await stream.receive_some():
                answer += got
    return answer


@pytest.mark.parametrize(
    "pieces",
    [
        [HEAD % len(BODY) + BODY],
        [HEAD % len(BODY), BODY],
        [HEAD % len(BODY) + BODY[:3], BODY[3:]],
        [HEAD[:9], HEAD[9:] % len(BODY) + BODY],
    ],
    ids=["at once", "in two", "in the middle", "by the server proper"],
)
async def test_a_request_is_forwarded_and_its_response_returned(tmp_path: Path, pieces: list[bytes]) -> None:
    path = tmp_path / "s"

    async with running_server(path) as control:
        head, _, content = (await exchange(path, *pieces)).partition(b"\r\n\r\n")
        assert b" 200 " in head.split(b"\r\n")[0]
        assert f"content-length: {len(ANSWER)}".encode() in head.lower()
        assert content == ANSWER
        assert control.asked == [("weave-net", BODY)]


async def test_a_request_of_any_length_up_to_the_bound_is_taken(tmp_path: Path) -> None:
    path = tmp_path / "s"

    async with running_server(path) as control:
        for length in (0, 400, 512, 5_000, 64 * 1024):
            assert ANSWER in await exchange(path, HEAD % length + b"x" * length)
        assert [len(body) for _, body in control.asked] == [0, 400, 512, 5_000, 64 * 1024]


def send_requests(stack: ExitStack, path: Path, count: int) -> list[trio.SocketStream]:
    """Send requests without a checkpoint, so that they all wait in the server's backlog."""
    clients = [stack.enter_context(socket.socket(socket.AF_UNIX)) for _ in range(count)]
    for client in clients:
        client.connect(str(path))
        client.sendall(HEAD % len(BODY) + BODY)
    return [trio.SocketStream(trio.socket.from_stdlib_socket(client)) for client in clients]


async def test_requests_that_arrive_together_are_handled_together(tmp_path: Path) -> None:
    class Counting(FakeControl):
        async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
            self.asked.append((plugin, body))
            await trio.lowlevel.checkpoint()
            return 0, f"{len(self.asked)} started"

    async with running_server(tmp_path / "s", control=Counting()):
        with ExitStack() as stack:
            for stream in send_requests(stack, tmp_path / "s", 20):
                assert (await read_all(stream)).endswith(b"\n20 started")


async def test_a_burst_above_the_connection_limit_is_not_refused(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.api.server.serve.MAX_LOCAL_CONNECTIONS", 32)

    async with running_server(tmp_path / "s"):
        with ExitStack() as stack:
            for stream in send_requests(stack, tmp_path / "s", 100):
                assert (await read_all(stream)).endswith(ANSWER)


async def test_too_large_a_request_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "s"

    async with running_server(path) as control:
        assert b" 413 " in await exchange(path, HEAD % (MAX_BODY + 1))
        assert control.asked == []


async def test_an_executable_that_is_ended_has_its_request_cancelled(tmp_path: Path) -> None:
    path = tmp_path / "s"

    class Patient(FakeControl):
        async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
            await self.prime()
            return 0, ""

    async with running_server(path, control=Patient()) as control:
        stream = await trio.open_unix_socket(path)
        await stream.send_all(HEAD % len(BODY) + BODY)
        await control.waiting.wait()
        await stream.aclose()
        with trio.fail_after(10):
            await control.cancelled.wait()


async def test_a_disconnect_cancels_only_the_request_of_that_client(tmp_path: Path) -> None:
    cancelled = trio.Event()

    class Blocking(FakeControl):
        async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
            try:
                await cancelled.wait()
            finally:
                cancelled.set()
            return 0, "done"

    async with running_server(tmp_path / "s", control=Blocking()):
        with ExitStack() as stack, trio.fail_after(10):
            gone, waiting = send_requests(stack, tmp_path / "s", 2)
            gone.socket.close()  # before the server has accepted the connection
            assert (await read_all(waiting)).endswith(b"\ndone")


async def test_a_response_larger_than_the_socket_buffer_arrives_whole(tmp_path: Path) -> None:
    output = "0123456789" * 100_000

    class Verbose(FakeControl):
        async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
            return 0, output

    async with running_server(tmp_path / "s", control=Verbose()):
        assert (await exchange(tmp_path / "s", HEAD % len(BODY) + BODY)).endswith(f"\r\n\r\n0\n{output}".encode())


@pytest.mark.parametrize("said", [b"", HEAD % 20, b"POST /cni/"])
async def test_a_client_that_goes_away_in_the_middle_leaves_nothing(tmp_path: Path, said: bytes) -> None:
    path = tmp_path / "s"

    async with running_server(path) as control:
        with socket.socket(socket.AF_UNIX) as hasty:
            hasty.connect(str(path))
            hasty.sendall(said)
        assert ANSWER in await exchange(path, HEAD % len(BODY) + BODY)
        assert len(control.asked) == 1


@pytest.mark.parametrize(
    ("status", "is_ending", "is_answered"), [(0, True, True), (11, False, True), (11, True, False)]
)
def test_what_fails_because_the_router_ends_has_no_answer(status: int, is_ending: bool, is_answered: bool) -> None:
    """The executable then asks the next router."""

    async def answer(_plugin: str, _body: bytes) -> tuple[int, str]:
        return status, "{}"

    async def main() -> tuple[int | None, bytes]:
        client, server = map(trio.SocketStream, trio.socket.socketpair())
        with client.socket, server.socket, closing(DisconnectWatcher()) as disconnects:
            code = await serve_cni_request(
                server, HEAD % len(BODY) + BODY, answer, disconnects, is_busy=False, is_ending=lambda: is_ending
            )
            await server.aclose()
            return code, await client.receive_some()

    code, said = trio.run(main)
    assert (code, said.endswith(f"\r\n\r\n{status}\n{{}}".encode())) == ((200, True) if is_answered else (None, False))


async def test_a_failure_in_the_instant_of_the_stop_has_no_answer(tmp_path: Path) -> None:
    class Stopping(FakeControl):
        async def handle_request(self, plugin: str, body: bytes) -> tuple[int, str]:
            nursery.cancel_scope.cancel()
            return 1, "address allocation has stopped"

    with ExitStack() as stack:
        async with trio.open_nursery() as nursery:
            await nursery.start(serve, Stopping(), tmp_path / "s")
            [client] = send_requests(stack, tmp_path / "s", 1)
        assert await read_all(client) == b""


@pytest.mark.parametrize("sent", [b"", HEAD % 100], ids=["idle", "half a request"])
async def test_a_graceful_stop_with_an_open_connection_logs_no_warning(
    tmp_path: Path, sent: bytes, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("weave.api.server.serve.GRACE_S", 0.01)
    with socket.socket(socket.AF_UNIX) as client:
        async with running_server(tmp_path / "s"):
            client.connect(str(tmp_path / "s"))
            client.sendall(sent)
            await trio.testing.wait_all_tasks_blocked(0.01)
        assert client.recv(1) == b""
    assert [record.message for record in caplog.records if record.levelno >= logging.WARNING] == []
