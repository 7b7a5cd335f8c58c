"""Forward a loopback port of this machine to the web UI of a lab host, which listens in the host's namespace."""

import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import trio

from weave.api.client import Client
from weave.errors import LocalError
from weave.lab import kernel
from weave.lab.lab import Lab
from weave.lab.names import namespace
from weave.mesh.dialing.dial_address import split_address
from weave.net.host.namespace import run_in_netns

CHUNK = 1 << 16
CONNECT_DEADLINE_S = 5.0


def proxy_web_ui(lab: Lab, host: str, notify: Callable[[str], None]) -> None:
    """Forward connections to the web UI of a host until interrupted. `notify` receives the local URL."""
    address = lab.report(host)["Router"]["MetricsAddress"]
    if not address:
        raise LocalError(f"{host} has its web UI disabled (--metrics-addr off)")
    try:
        trio.run(_serve, namespace(lab.name, host), split_address(address), lab.client(host), notify)
    except* KeyboardInterrupt:
        notify("stopped")


async def _serve(netns: str, upstream: tuple[str, int], api: Client, notify: Callable[[str], None]) -> None:
    listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
    notify(api.web_ui_url(f"127.0.0.1:{listeners[0].socket.getsockname()[1]}"))
    await trio.serve_listeners(partial(_forward, netns, upstream), listeners)


async def _forward(netns: str, upstream: tuple[str, int], client: trio.SocketStream) -> None:
    try:
        with (kernel.NETNS_DIR / netns).open("rb") as netns_file:
            connection = run_in_netns(
                netns_file.fileno(), partial(socket.create_connection, upstream, CONNECT_DEADLINE_S)
            )
    except OSError:  # the router is down; the browser will retry
        await client.aclose()
        return
    connection.setblocking(False)
    async with trio.SocketStream(trio.socket.from_stdlib_socket(connection)) as page, trio.open_nursery() as nursery:
        for source, sink in ((client, page), (page, client)):
            nursery.start_soon(_relay_data, source, sink, nursery.cancel_scope)


async def _relay_data(source: trio.SocketStream, sink: trio.SocketStream, scope: trio.CancelScope) -> None:
    """Relay data between two sockets until either socket closes, then close both."""
    with suppress(trio.BrokenResourceError):
        while data := await source.receive_some(CHUNK):
            await sink.send_all(data)
    scope.cancel()
