"""Watch the container events of the Docker daemon, and reconnect after the daemon restarts.

The request uses HTTP/1.0, so the response is one JSON object per line until the daemon exits. Docker does not replay
missed events, so each subscriber resyncs all containers whenever the watch connects.
"""

import json
import logging
import os
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import trio

from weave.api.http1 import request_path
from weave.clock import sleep_about
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.docker.engine import DEADLINE_S, Engine, reading
from weave.hooks import AsyncHook
from weave.logs import fields

log = logging.getLogger("weave.docker")

KINDS = ("start", "rename", "destroy", "die")
RETRY_S = 2.0
STOPPING_S = 1.0
"""The timeout for a response from a daemon that may be shutting down."""
MAX_LINE = 1 << 20
"""The size limit for one event, which contains all labels of its container."""
CHUNK = 1 << 16


@dataclass(frozen=True, slots=True)
class ContainerEvent:
    """An event about one container."""

    kind: str
    container: str
    """The container's id."""


class EventWatcher:
    """Watches Docker's events and calls the subscribers for each event, sequentially."""

    def __init__(self, engine: Engine) -> None:
        self.on_connected = AsyncHook[[]]()
        """Called whenever the watch connects: at startup, and after each restart of the daemon."""
        self.on_event = AsyncHook[[ContainerEvent]]()
        self.is_connected = False
        """Docker serves its API, and so has finished starting its containers."""
        self._engine = engine

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Receive events until cancelled."""
        task_status.started()
        while True:
            try:
                await self._watch()
            except EnvironmentFailure as exc:
                log.debug("cannot watch Docker events; retrying", extra=fields(reason=exc))
            self.is_connected = False
            await sleep_about(RETRY_S)

    async def _watch(self) -> None:
        version = await self._engine.version()
        async with open_events(self._engine.socket, version) as events:
            self.is_connected = True
            for resync in self.on_connected:
                await _call(resync)
            async for event in events:
                if event.kind == "die":  # a stopping daemon kills its containers, then waits 5 s for open requests
                    await self._engine.version(STOPPING_S)
                    continue
                for call in self.on_event:
                    await _call(call, event)


async def _call(call: Callable[..., Awaitable[None]], *arguments: object) -> None:
    """Call one subscriber. Log its failure, which must not affect the other subscribers."""
    try:
        await call(*arguments)
    except (WeaveError, trio.TooSlowError) as exc:
        log.warning("cannot process a Docker container event", extra=fields(reason=exc))
    except Exception:  # a supervisor: an unexpected response from Docker must not crash the router
        log.exception("internal error while processing a Docker container event")


@asynccontextmanager
async def open_events(socket: Path, version: str) -> AsyncIterator[AsyncIterator[ContainerEvent]]:
    """Open the daemon's event stream. Raise `EnvironmentFailure` when the stream ends."""
    filters = json.dumps({"type": ["container"], "event": list(KINDS)})
    request = f"GET {request_path(f'v{version}', 'events', query={'filters': filters})} HTTP/1.0\r\nHost: weave\r\n\r\n"
    try:
        async with await trio.open_unix_socket(os.fspath(socket)) as stream:
            await stream.send_all(request.encode("ascii"))
            buffer = b""
            with trio.fail_after(DEADLINE_S):
                while b"\r\n\r\n" not in buffer:
                    buffer += await _more(stream, buffer)
            head, _, buffer = buffer.partition(b"\r\n\r\n")
            if head.split(b" ", 2)[1:2] != [b"200"]:
                raise EnvironmentFailure(f"Docker rejected the request for events: {head[:100].decode('latin-1')}")
            async with aclosing(_events(stream, buffer)) as events:
                yield events
    except (OSError, trio.BrokenResourceError, trio.TooSlowError) as exc:
        raise EnvironmentFailure(f"cannot watch Docker events at {socket}: {str(exc) or 'timed out'}") from exc


async def _events(stream: trio.SocketStream, buffer: bytes) -> AsyncGenerator[ContainerEvent]:
    while True:
        *lines, buffer = buffer.split(b"\n")
        for line in filter(bytes.strip, lines):
            yield read_event(line)
        buffer += await _more(stream, buffer)


async def _more(stream: trio.SocketStream, buffer: bytes) -> bytes:
    data = bytes(await stream.receive_some(CHUNK)) if len(buffer) < MAX_LINE else b""
    if not data:
        raise EnvironmentFailure("Docker's event stream ended")
    return data


def read_event(line: bytes) -> ContainerEvent:
    """Parse one event; raise `EnvironmentFailure` if it is invalid."""
    with reading("an event"):
        found = json.loads(line)
        return ContainerEvent(str(found["Action"]), str(found["Actor"]["ID"]))
