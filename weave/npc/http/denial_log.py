"""Read the denied requests that haproxy logs to a named pipe."""

import os
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.addresses import IPAddress, ip_address

MAX_LINE_BYTES = 4096


@dataclass(frozen=True, slots=True)
class DeniedRequest:
    """A request that the proxy denied."""

    source: IPAddress
    source_port: int
    destination: IPAddress
    port: int
    is_egress: bool
    """The client's egress rules denied the request."""
    request: str
    """The method and path; empty if the traffic was not HTTP."""


def parse_denial(line: bytes) -> DeniedRequest | None:
    """Parse one line of the log; None if it describes no request."""
    try:
        source, source_port, destination, port, direction, *request = line.decode(errors="replace").split(" ", 5)
        return DeniedRequest(
            ip_address(source),
            int(source_port),
            ip_address(destination),
            int(port),
            direction == "Egress",
            "".join(filter(str.isprintable, "".join(request))).strip("- "),
        )
    except ValueError:
        return None


async def read_denials(pipe: Path, report: Callable[[DeniedRequest], None]) -> None:
    """Report each denied request; never returns."""
    pending = b""
    async with trio.lowlevel.FdStream(os.open(pipe, os.O_RDWR)) as stream:  # as a writer, too, it never reads EOF
        async for received in stream:
            *lines, pending = (pending[:MAX_LINE_BYTES] + received).split(b"\n")
            for denied in filter(None, map(parse_denial, lines)):
                report(denied)
