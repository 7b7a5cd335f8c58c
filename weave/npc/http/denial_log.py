"""Read haproxy's log from a named pipe: the denied requests, and the HTTP/2 requests that could not reach a server."""

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.model.addresses import IPAddress, ip_address
from weave.npc.http.config import ALLOWED

MAX_LINE_BYTES = 4096
_ENDED_WHILE_CONNECTING = ("SC", "sC", "CC")
"""haproxy's termination states for: the server refused, the connection timed out, the client cancelled the request."""
_CONNECT_ERROR_EVENT = ",F7"
"""The termination event of a failed connect. haproxy 3.2 logs no retry and none of the states above for HTTP/2."""


@dataclass(frozen=True, slots=True)
class DeniedRequest:
    """A request that the proxy denied."""

    source: IPAddress
    source_port: int
    destination: IPAddress
    port: int
    is_egress: bool
    """The client's egress rules denied the request."""
    method_and_path: str
    """The method and path; empty if the traffic was not HTTP."""


@dataclass(frozen=True, slots=True)
class UpstreamConnectFailure:
    """A client's HTTP/2 connection for which the proxy could not open another connection to the server."""

    source: IPAddress
    source_port: int
    destination: IPAddress
    port: int


def parse_log_line(line: bytes) -> DeniedRequest | UpstreamConnectFailure | None:
    """Parse one line of the log; None if it describes neither event."""
    fields = line.decode(errors="replace").split(" ", 8)
    try:
        state, retries, events, source, source_port, destination, port, verdict, *request = fields
        connection = ip_address(source), int(source_port), ip_address(destination), int(port)
    except ValueError:
        return None
    if verdict == ALLOWED:
        is_refused = (state in _ENDED_WHILE_CONNECTING and retries != "0") or _CONNECT_ERROR_EVENT in events
        return UpstreamConnectFailure(*connection) if is_refused else None
    return DeniedRequest(
        *connection, verdict == "Egress", "".join(filter(str.isprintable, "".join(request))).strip("- ")
    )


async def read_log(
    pipe: Path,
    on_denial: Callable[[DeniedRequest], None],
    refused_clients: trio.MemorySendChannel[UpstreamConnectFailure],
) -> None:
    """Report each event in the log; never returns."""
    pending = b""
    async with trio.lowlevel.FdStream(os.open(pipe, os.O_RDWR)) as stream:  # as a writer, too, it never reads EOF
        async for received in stream:
            *lines, pending = (pending[:MAX_LINE_BYTES] + received).split(b"\n")
            for event in map(parse_log_line, lines):
                if isinstance(event, DeniedRequest):
                    on_denial(event)
                elif event is not None:
                    with suppress(trio.WouldBlock):  # the client's next call is logged again
                        refused_clients.send_nowait(event)
