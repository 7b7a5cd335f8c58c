"""The proxy for the web UI of a lab host."""

import socket
from pathlib import Path

import pytest
import trio

from weave.lab import page


async def test_the_proxy_relays_both_directions_until_the_web_ui_closes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, nursery: trio.Nursery
) -> None:
    async def respond(stream: trio.SocketStream) -> None:
        await stream.send_all((await stream.receive_some(1)).upper())

    (tmp_path / "h1").touch()
    monkeypatch.setattr("weave.lab.kernel.NETNS_DIR", tmp_path)
    monkeypatch.setattr(page, "run_in_netns", lambda _, job: job())
    [listener] = await trio.open_tcp_listeners(0, host="127.0.0.1")
    nursery.start_soon(trio.serve_listeners, respond, [listener])
    browser, proxy = (trio.SocketStream(end) for end in trio.socket.socketpair(socket.AF_UNIX))
    async with browser, proxy:
        await browser.send_all(b"a")
        await page._forward("h1", listener.socket.getsockname(), proxy)
        assert await browser.receive_some() == b"A"
