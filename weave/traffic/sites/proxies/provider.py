"""Serve Traefik's HTTP provider on the loopback interface inside each proxy's network namespace.

No other container can reach that socket, and no policy or firewall is in between. While no router listens, Traefik's
polls fail, and Traefik keeps its routes. The listening socket keeps the namespace alive, so it is closed when the
container is gone.

Traefik backs off after a failed poll, so its first update can take about as long as the router was down.
"""

import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path

import h11
import trio

from weave.api.traffic.sites import PROVIDER_PORT, PROVIDER_URL
from weave.errors import EnvironmentFailure, LocalError
from weave.hooks import Hook
from weave.net.host.namespace import namespace, namespace_identity, run_in_netns_async
from weave.system.linux.sockets import listen_tcp
from weave.traffic.sites.proxies.revisions import REVISION_PATH, Document, LoadTracker

MAX_CONNECTIONS = 4
"""Traefik uses one connection for its polls, and one for the health check that confirms a revision."""
IDLE_TIMEOUT_S = 120.0
"""Traefik closes an idle connection after 90 s."""
ACCEPT_RETRY_S = 1.0
MAX_REQUEST_BYTES = 8192
_RESPONSE = b"HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Encoding: %s\r\nContent-Length: %d\r\n\r\n%s"


@dataclass(frozen=True, slots=True)
class _Request:
    status: HTTPStatus
    accepts_gzip: bool = False
    keeps_connection: bool = False
    loaded_revision: str = ""


@dataclass(slots=True)
class _Listener:
    netns_identity: tuple[int, int]
    started_at: float
    cancel_scope: trio.CancelScope = field(default_factory=trio.CancelScope)
    closed: trio.Event = field(default_factory=trio.Event)
    loads: LoadTracker = field(default_factory=LoadTracker)


class ProviderServer:
    """Owns one listening socket for each Traefik of this host."""

    def __init__(self, get_document: Callable[[str], Document | None]) -> None:
        """`get_document` returns the configuration for a container; None if the container is no longer a proxy."""
        self._get_document = get_document
        self._listeners: dict[str, _Listener] = {}
        self.on_states_changed = Hook[[Mapping[str, tuple[bool, tuple[str, ...]]]]]()
        """Called with `is_stuck` and `omitted_sets` of each Traefik."""
        self._states: Mapping[str, tuple[bool, tuple[str, ...]]] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    def list_silent_proxies(self, since: float) -> list[str]:
        """Return the containers that have had their socket since this time, and have never polled."""
        return [
            container
            for container, listener in sorted(self._listeners.items())
            if listener.started_at < since and listener.loads.polled is None
        ]

    def is_outdated(self, container: str) -> bool:
        """Return whether a container is a Traefik that has not loaded its current configuration."""
        document, listener = self._get_document(container), self._listeners.get(container)
        return document is not None and not (listener and listener.loads.has_loaded(document))

    async def set_proxies(self, netns_by_container: Mapping[str, Path]) -> None:
        """Listen in exactly these containers; raise `EnvironmentFailure` if that fails for one of them."""
        for container in sorted(self._listeners.keys() - netns_by_container.keys()):
            await self._close(container)
        failures = []
        for container, netns in sorted(netns_by_container.items()):
            try:
                await self._listen(container, netns)
            except LocalError:  # the container has exited, and its detachment follows
                await self._close(container)
            except EnvironmentFailure as exc:
                failures.append(exc)
        if failures:
            raise failures[0]

    async def _listen(self, container: str, netns: Path) -> None:
        assert self._nursery is not None
        with namespace(netns) as descriptor:
            identity = namespace_identity(descriptor)
            if container in self._listeners and self._listeners[container].netns_identity == identity:
                return
            await self._close(container)
            listening = await run_in_netns_async(descriptor, lambda _cleanup: _open_socket(container))
        self._listeners[container] = _Listener(identity, trio.current_time())
        self._nursery.start_soon(self._accept_connections, container, self._listeners[container], listening)

    async def _close(self, container: str) -> None:
        if (listener := self._listeners.pop(container, None)) is not None:
            listener.cancel_scope.cancel()
            self._publish_states()
            await listener.closed.wait()

    def _publish_states(self) -> None:
        states = {key: (row.loads.is_stuck, row.loads.omitted_sets) for key, row in self._listeners.items()}
        if states != self._states:
            self._states = states
            self.on_states_changed(states)

    async def _accept_connections(self, container: str, listener: _Listener, listening: socket.socket) -> None:
        def get_document() -> Document | None:
            if (document := self._get_document(container)) is not None:
                document = listener.loads.answer_poll(document, trio.current_time())
                self._publish_states()
            return document

        def record_load(revision: str) -> None:
            listener.loads.record_load(revision)
            self._publish_states()

        with listener.cancel_scope, trio.socket.from_stdlib_socket(listening) as server:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        stream = await trio.SocketListener(server).accept()
                    except OSError:  # no free descriptor; Traefik polls again
                        await trio.sleep(ACCEPT_RETRY_S)
                        continue
                    if len(nursery.child_tasks) < MAX_CONNECTIONS:
                        nursery.start_soon(serve_polls, stream, get_document, record_load)
                    else:
                        stream.socket.close()
        listener.closed.set()


def _open_socket(container: str) -> socket.socket:
    try:
        return listen_tcp("127.0.0.1", PROVIDER_PORT, MAX_CONNECTIONS)
    except OSError as exc:
        raise EnvironmentFailure(
            f"cannot listen at {PROVIDER_URL} in container {container[:12]}: {exc.strerror}"
        ) from exc


async def serve_polls(
    stream: trio.SocketStream, get_document: Callable[[], Document | None], record_load: Callable[[str], None]
) -> None:
    """Answer the requests of one connection, and close it. Traefik repeats one request, which is parsed only once."""
    previous, request = b"", _Request(HTTPStatus.BAD_REQUEST)
    with stream.socket, suppress(trio.BrokenResourceError, trio.TooSlowError):
        while True:
            with trio.fail_after(IDLE_TIMEOUT_S):
                head = await _receive_head(stream)
                if not head:
                    return
                if head != previous:
                    previous, request = head, _parse_request(head)
                if request.loaded_revision:
                    record_load(request.loaded_revision)
                document = get_document() if request.status is HTTPStatus.OK else None
                await stream.send_all(_encode_response(request, document))
            if document is None or not request.keeps_connection:
                return


async def _receive_head(stream: trio.SocketStream) -> bytes:
    """Return the head of the next request; empty if the connection has ended, or the head is too long."""
    head = b""
    while b"\r\n\r\n" not in head:
        data = await stream.receive_some(MAX_REQUEST_BYTES)
        if not data or len(head) > MAX_REQUEST_BYTES:
            return b""
        head += data
    return head


def _parse_request(head: bytes) -> _Request:
    """Parse a request. A request that Traefik has forwarded for a site gets no configuration."""
    http = h11.Connection(h11.SERVER)
    http.receive_data(head)
    try:
        request = http.next_event()
    except h11.RemoteProtocolError:
        return _Request(HTTPStatus.BAD_REQUEST)
    if not isinstance(request, h11.Request) or request.method != b"GET":
        return _Request(HTTPStatus.NOT_FOUND)
    target, headers = request.target.decode("latin-1"), dict(request.headers)
    if target != "/traefik" and not target.startswith(REVISION_PATH):
        return _Request(HTTPStatus.NOT_FOUND)
    if any(name.startswith(b"x-forwarded-") for name in headers):
        return _Request(HTTPStatus.FORBIDDEN)
    if target.startswith(REVISION_PATH):
        return _Request(HTTPStatus.ACCEPTED, loaded_revision=target.removeprefix(REVISION_PATH))
    accepts_gzip = b"gzip" in headers.get(b"accept-encoding", b"")
    return _Request(HTTPStatus.OK, accepts_gzip, keeps_connection=headers.get(b"connection") != b"close")


def _encode_response(request: _Request, document: Document | None) -> bytes:
    if document is None:
        status = HTTPStatus.FORBIDDEN if request.status is HTTPStatus.OK else request.status
        return f"HTTP/1.1 {status.value} {status.phrase}\r\nConnection: close\r\nContent-Length: 0\r\n\r\n".encode()
    encoding, body = (b"gzip", document.compressed) if request.accepts_gzip else (b"identity", document.body)
    return _RESPONSE % (encoding, len(body), body)
