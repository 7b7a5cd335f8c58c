"""Watch the container events of the Docker daemon, and reconnect after the daemon restarts.

The response body is one JSON object per line until the daemon exits. Docker does not replay missed events, so each
subscriber resyncs whenever the watch connects.
"""

import json
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterable
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass
from http import HTTPStatus

import trio

from weave.api.http.http1 import InvalidResponseError, encode_request, request_path
from weave.api.http.http_client import ResponseBody, fetch_head
from weave.clock import sleep_aligned_to_second
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import AsyncHook, Hook
from weave.logs import fields
from weave.runtimes.docker.client.engine import DEADLINE_S, DockerApiClient, translate_parse_errors

log = logging.getLogger("weave.docker")


SIGNAL = "kill"
"""Docker has sent a signal to a container, which may keep running."""
KINDS = (
    *("create", "start", "rename", "update", "pause", "unpause", "health_status"),
    *(SIGNAL, "die", "stop", "destroy", "connect", "disconnect"),
)
"""A container that is stopped while it waits for a restart causes only the event `stop`."""
RETRY_S = 2.0
STOPPING_S = 1.0
"""The timeout for a response from a daemon that may be shutting down."""
MAX_LINE = 1 << 20
"""The size limit for one event, which contains all labels of its container."""


@dataclass(frozen=True, slots=True)
class ContainerEvent:
    """An event about one container."""

    action: str
    """Docker's action. The action of a network event has the prefix `network-`."""
    container: str
    """The container's id; empty for a network event without a container."""
    network: str = ""
    """The network's id, in a network event."""
    signal: str = ""
    """The signal's number, in the event `kill`."""
    exit_code: int = 0
    """In the event `die`."""


class DockerEventWatcher:
    """Watches Docker's events, and calls the subscribers for each event."""

    def __init__(self, engine: DockerApiClient) -> None:
        self.on_connected = AsyncHook[[]]()
        """Called whenever the watch connects: at startup, and after each restart of the daemon."""
        self.on_stream_opened = Hook[[]]()
        """Called before `on_connected`, without any delay after `is_connected` has become true."""
        self.on_event = Hook[[ContainerEvent]]()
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
            await sleep_aligned_to_second(RETRY_S)

    async def _watch(self) -> None:
        version = await self._engine.negotiate_api_version()
        async with open_event_stream(self._engine, version) as events:
            self.is_connected = True
            self.on_stream_opened()
            await call_subscribers(self.on_connected)
            async for event in events:
                if event.action == "die":  # a stopping daemon kills its containers, then waits 5 s for open requests
                    await self._engine.negotiate_api_version(STOPPING_S)
                self.on_event(event)


async def call_subscribers(hook: Iterable[Callable[..., Awaitable[object]]], *arguments: object) -> None:
    """Call all subscribers, one at a time. Log a failure, which must not affect the other subscribers."""
    for subscriber in hook:
        try:
            await subscriber(*arguments)
        except (WeaveError, trio.TooSlowError) as exc:
            log.warning("cannot process a Docker container event", extra=fields(reason=exc))
        except Exception:  # a supervisor: an unexpected response from Docker must not crash the router
            log.exception("internal error while processing a Docker container event")


@asynccontextmanager
async def open_event_stream(engine: DockerApiClient, version: str) -> AsyncIterator[AsyncIterator[ContainerEvent]]:
    """Open the daemon's event stream. Raise `EnvironmentFailure` when the stream ends."""
    filters = json.dumps({"type": ["container", "network"], "event": list(KINDS)})
    target = request_path(f"v{version}", "events", query={"filters": filters})
    try:
        async with await engine.connect() as stream:
            with trio.fail_after(DEADLINE_S):
                head, body = await fetch_head(stream, encode_request("GET", target))
            if head.status != HTTPStatus.OK:
                raise EnvironmentFailure(f"Docker rejected the request for events: HTTP status {head.status}")
            async with aclosing(_read_events(body)) as events:
                yield events
    except (OSError, trio.BrokenResourceError, trio.TooSlowError, InvalidResponseError) as exc:
        raise EnvironmentFailure(f"cannot watch Docker events at {engine.socket}: {str(exc) or 'timed out'}") from exc


async def _read_events(body: ResponseBody) -> AsyncGenerator[ContainerEvent]:
    buffer = b""
    while len(buffer) < MAX_LINE:
        if not (chunk := await body.receive_some()):
            raise EnvironmentFailure("Docker's event stream ended")
        *lines, buffer = (buffer + chunk).split(b"\n")
        for line in filter(bytes.strip, lines):
            yield parse_event(line)
    raise EnvironmentFailure(f"a Docker event is larger than {MAX_LINE} bytes, which is the limit")


def parse_event(line: bytes) -> ContainerEvent:
    """Parse one event; raise `EnvironmentFailure` if it is invalid."""
    with translate_parse_errors("an event"):
        event = json.loads(line)
        kind = str(event["Action"]).partition(":")[0]  # as in `health_status: unhealthy`
        actor = event["Actor"]
        if event.get("Type") == "network":
            return ContainerEvent(f"network-{kind}", str(actor["Attributes"].get("container", "")), str(actor["ID"]))
        attributes = actor.get("Attributes") or {}  # these also have the container's labels
        signal = str(attributes.get("signal", "")) if kind == SIGNAL else ""
        exit_code = int(attributes.get("exitCode", 0)) if kind == "die" else 0
        return ContainerEvent(kind, str(actor["ID"]), signal=signal, exit_code=exit_code)
