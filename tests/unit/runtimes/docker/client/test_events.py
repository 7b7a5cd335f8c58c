"""Docker's event stream: a stopping daemon waits for clients that still read it."""

import json
from pathlib import Path

import pytest
import trio

from weave.runtimes.docker.client.engine import DockerApiClient
from weave.runtimes.docker.client.events import ContainerEvent, DockerEventWatcher

EVENTS = "".join(json.dumps({"Action": kind, "Actor": {"ID": "c"}}) + "\n" for kind in ("die", "stop", "rename"))


@pytest.mark.parametrize("is_stopping", [False, True])
async def test_the_stream_is_closed_if_a_container_ends_because_docker_stops(tmp_path: Path, is_stopping: bool) -> None:
    handle_event: list[ContainerEvent] = []
    is_streaming, is_closed, has_received = trio.Event(), trio.Event(), trio.Event()

    async def serve(stream: trio.SocketStream) -> None:
        """Act as a daemon that accepts no new requests after it has sent its events."""
        if b"/events" in await stream.receive_some():
            is_streaming.set()
            await stream.send_all(b"HTTP/1.0 200 OK\r\n\r\n" + EVENTS.encode())
            await stream.receive_some()
            is_closed.set()
        elif not (is_streaming.is_set() and is_stopping):
            await stream.send_all(b"HTTP/1.1 200 OK\r\nApi-Version: 1.41\r\nContent-Length: 0\r\n\r\n")

    def receive(event: ContainerEvent) -> None:
        handle_event.append(event)
        if event.action == "rename":
            has_received.set()

    listener = trio.socket.socket(trio.socket.AF_UNIX)
    await listener.bind(str(tmp_path / "docker.sock"))
    listener.listen()
    events = DockerEventWatcher(DockerApiClient(tmp_path / "docker.sock"))
    events.on_event.subscribe(receive)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(trio.serve_listeners, serve, [trio.SocketListener(listener)])
        await nursery.start(events.run)
        with trio.fail_after(10):
            await (is_closed if is_stopping else has_received).wait()
        nursery.cancel_scope.cancel()
    assert handle_event == ([] if is_stopping else [ContainerEvent(kind, "c") for kind in ("die", "stop", "rename")])
