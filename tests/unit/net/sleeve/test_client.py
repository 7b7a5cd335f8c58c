"""The router's end of the sleeve with stand-ins for the process, which takes its time."""

import mmap
import os
import shlex
import sys
from pathlib import Path

import pytest
import trio

from tests.scripts import read_script
from tests.unit.mesh.loopback import until
from weave.net.sleeve import limits
from weave.net.sleeve.control.client import SleeveClient, SleeveConfig
from weave.net.sleeve.control.messages import VERSION, Keys, ProcessInfo, Quit, SleeveStatus, encode_with_length
from weave.net.sleeve.model import PeerConfig, PeerStatus
from weave.net.sleeve.protocol.wire import Key

STAND_IN = read_script("processes/fake_sleeve")
DEADLINE_S = 30.0


@pytest.fixture
def quick(monkeypatch: pytest.MonkeyPatch) -> None:
    """Shorten the timeouts."""
    monkeypatch.setattr(limits, "HELLO_DEADLINE_S", 0.1)
    monkeypatch.setattr(limits, "RESTART_MAX_S", 0.1)


class Scene:
    """A client whose sleeve is a stand-in: the first so many of them are slow."""

    def __init__(self, place: Path, monkeypatch: pytest.MonkeyPatch, *, first: int, slow_s: float) -> None:
        self.starts = place / "starts"
        program = place / "python"
        status = SleeveStatus((PeerStatus("h2", True, None, None, 0.0, 1472, 0, 0),), {})
        hello, output = (encode_with_length(message).hex() for message in (ProcessInfo(VERSION, 1), status))
        argv = [sys.executable, "-ISc", STAND_IN, str(place), str(first), str(slow_s), hello, output]
        program.write_text(f"#!/bin/sh\nexec {shlex.join(argv)}\n")
        program.chmod(0o755)
        monkeypatch.setattr(sys, "executable", str(program))
        keys = Keys(b"s" * 32, (b"k" * 32,))
        self.client = SleeveClient(SleeveConfig(place / "s", "weave-sleeve", None, 6783, 1472, keys))
        self.client.configure([PeerConfig("h2", Key(b"p" * 32), ())], {})

    def pids(self) -> list[int]:
        return [int(line) for line in self.starts.read_text().split()] if self.starts.exists() else []

    async def serve(self) -> None:
        """Run the client until the sleeve reports its paths; then kill the sleeve, which would outlive the client."""
        reported = trio.Event()
        self.client.on_change.subscribe(reported.set)
        with trio.fail_after(DEADLINE_S):
            async with trio.open_nursery() as nursery:
                await nursery.start(self.client.run)
                await reported.wait()
                nursery.cancel_scope.cancel()
            process = self.client._process
            assert process is not None
            process.kill()
            await process.wait()


@pytest.mark.slow
@pytest.mark.usefixtures("quick")
async def test_slow_sleeve_is_awaited(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    scene = Scene(tmp_path, monkeypatch, first=1, slow_s=1.0)
    await scene.serve()
    assert len(scene.pids()) == scene.client.starts == 1


@pytest.mark.slow
@pytest.mark.usefixtures("quick")
async def test_unresponsive_sleeve_is_killed_before_another_starts(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scene = Scene(tmp_path, monkeypatch, first=1, slow_s=60.0)

    async def expire_first_start() -> None:
        """Expire the deadline of the first process only: on a busy machine, the second would miss a short one too."""
        await until(lambda: scene.pids() and scene.client._process, DEADLINE_S)
        scene.client._process_started_at -= limits.START_DEADLINE_S

    async with trio.open_nursery() as nursery:
        nursery.start_soon(expire_first_start)
        await scene.serve()
    assert len(scene.pids()) == 2
    with pytest.raises(ProcessLookupError):
        os.kill(scene.pids()[0], 0)


@pytest.mark.parametrize(
    ("version", "says"),
    [
        (None, "does not start one (--sleeve-apart); is weave-sleeve running"),
        (VERSION + 1, "different version than the router; restart weave-sleeve"),
    ],
)
async def test_standalone_sleeve_is_neither_started_nor_stopped(tmp_path: Path, version: int | None, says: str) -> None:
    client = SleeveClient(
        SleeveConfig(tmp_path / "s", "weave-sleeve", None, 6783, 1472, Keys(b"s" * 32, ()), is_apart=True)
    )
    client.configure([PeerConfig("h2", Key(b"p" * 32), ())], {})
    output = bytearray()

    async def greet(stream: trio.SocketStream) -> None:
        await stream.send_all(encode_with_length(ProcessInfo(version or 0, 1)))
        while data := await stream.receive_some():
            output.extend(data)

    with trio.fail_after(DEADLINE_S):
        async with trio.open_nursery() as nursery:
            if version is not None:
                sock = trio.socket.socket(trio.socket.AF_UNIX)
                await sock.bind(str(tmp_path / "s"))
                sock.listen()
                nursery.start_soon(trio.serve_listeners, greet, [trio.SocketListener(sock)])
            await nursery.start(client.run)
            while client.failure is None:  # noqa: ASYNC110 - no event signals this value
                await trio.sleep(0.01)
            nursery.cancel_scope.cancel()
    assert says in str(client.failure)
    assert client.starts == 0
    assert not output


@pytest.mark.parametrize("is_updated", [False, True])
async def test_running_sleeve_is_replaced_after_an_openssl_update(tmp_path: Path, is_updated: bool) -> None:
    config = SleeveConfig(tmp_path / "s", "weave-sleeve", None, 6783, 1472, Keys(b"s" * 32, ()))
    client = SleeveClient(config)
    client.configure([PeerConfig("h2", Key(b"p" * 32), ())], {})
    library = tmp_path / "libcrypto.so.3"
    library.write_bytes(b"old")
    with (
        library.open("r+b") as file,
        mmap.mmap(file.fileno(), 0),
        trio.socket.socket(trio.socket.AF_UNIX) as listener,
        trio.fail_after(DEADLINE_S),
    ):
        if is_updated:
            library.unlink()
        await listener.bind(str(config.socket))
        listener.listen()
        async with trio.open_nursery() as nursery:
            await nursery.start(client.run)
            async with await trio.SocketListener(listener).accept() as stream:
                await stream.send_all(encode_with_length(ProcessInfo(VERSION, os.getpid())))
                received = await stream.receive_some()
                nursery.cancel_scope.cancel()
    assert received.startswith(encode_with_length(Quit() if is_updated else config.keys))
