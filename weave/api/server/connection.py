"""Serve HTTP/1.1 on one connection. The h11 library parses requests, and an ASGI application handles them.

HTTP/2, TLS and WebSocket are not supported: a request for an upgrade is ignored (RFC 9110, 7.8). A connection is kept
for further requests until its client closes it, it is idle for too long, or the server stops.
"""

import logging
from contextlib import suppress
from http import HTTPStatus
from urllib.parse import unquote_to_bytes

import h11
import trio
from starlette.types import ASGIApp, Message, Scope

SEND_DEADLINE_S = 10.0
"""The deadline for sending each part of a response."""
LINGER_S = 1.0
"""How long the server drains the connection after the last response. An immediate close could reset the response."""
MAX_HEAD_BYTES = 16 * 1024
RECEIVE_BYTES = 64 * 1024
ENDED = "weave.ended"
"""The ASGI state key of the server's shutdown event, which ends streaming responses."""
_CLOSE = (b"connection", b"close")
_GONE: Message = {"type": "http.disconnect"}


class WriteTimeoutStream:
    """A client connection with a write timeout."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream

    async def send_all(self, data: bytes) -> None:
        """Send all data; close the connection if the API client does not read the data in time."""
        with trio.move_on_after(SEND_DEADLINE_S):
            await self._stream.send_all(data)
            return
        self.abort()
        raise trio.BrokenResourceError(f"the client did not read its response within {SEND_DEADLINE_S:g} s")

    async def receive_some(self) -> bytes:
        """Return received data; empty once the client has closed its sending side."""
        return bytes(await self._stream.receive_some(RECEIVE_BYTES))

    async def close_gracefully(self) -> None:
        """Close the connection, but let the client read the last response first."""
        with trio.move_on_after(LINGER_S):
            await self._stream.send_eof()
            while await self.receive_some():
                pass
        await self._stream.aclose()

    def abort(self) -> None:
        """Close the connection immediately. Tasks that are blocked in send or receive get an error."""
        self._stream.socket.close()


class SharedServerState:
    """The application, the settings and the state that all connections of a server share."""

    def __init__(self, app: ASGIApp, log: logging.Logger, idle_deadline_s: float) -> None:
        self.app = app
        self.log = log
        self.idle_timeout_s = idle_deadline_s
        self.shutdown_started = trio.Event()
        self.idle_cancel_scopes: set[trio.CancelScope] = set()
        """The cancel scopes of connections that wait for a request."""

    def begin_shutdown(self) -> None:
        """Close idle connections now, and busy connections after their current response."""
        self.shutdown_started.set()
        for scope in self.idle_cancel_scopes:
            scope.cancel()


async def serve_connection(
    server_state: SharedServerState, stream: WriteTimeoutStream, initial_data: bytes = b""
) -> None:
    """Serve requests until either side closes the connection; `initial_data` holds the bytes already received."""
    wire = h11.Connection(h11.SERVER, max_incomplete_event_size=MAX_HEAD_BYTES)
    if initial_data:  # to h11, empty data means that the client has closed the connection
        wire.receive_data(initial_data)
    try:
        while not server_state.shutdown_started.is_set():
            request = await _read_request_head(server_state, stream, wire)
            if request is None:
                break
            await _HttpExchange(server_state, stream, wire, request).run()
            if wire.states != {h11.CLIENT: h11.DONE, h11.SERVER: h11.DONE}:
                break
            wire.start_next_cycle()
        await stream.close_gracefully()
    except trio.BrokenResourceError, trio.ClosedResourceError:
        return  # the client has disconnected


async def _read_request_head(
    server_state: SharedServerState, stream: WriteTimeoutStream, http: h11.Connection
) -> h11.Request | None:
    """Return the next request's request line and headers; None if no request arrives, or if it is invalid."""
    with trio.move_on_after(server_state.idle_timeout_s) as scope:
        server_state.idle_cancel_scopes.add(scope)
        try:
            while (event := http.next_event()) is h11.NEED_DATA:
                http.receive_data(await stream.receive_some())
            return event if isinstance(event, h11.Request) else None
        except h11.RemoteProtocolError as exc:
            await _send_bad_request(stream, http, exc)
        finally:
            server_state.idle_cancel_scopes.discard(scope)
    return None


async def _send_bad_request(stream: WriteTimeoutStream, http: h11.Connection, reason: h11.RemoteProtocolError) -> None:
    if http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
        return
    body = f"{reason}\n".encode("ascii", "replace")
    await stream.send_all(
        b"".join(
            http.send(event) or b""
            for event in (
                h11.Response(
                    status_code=reason.error_status_hint,
                    reason=HTTPStatus(reason.error_status_hint).phrase,
                    headers=[(b"content-type", b"text/plain"), (b"content-length", b"%d" % len(body)), _CLOSE],
                ),
                h11.Data(data=body),
                h11.EndOfMessage(),
            )
        )
    )


class _HttpExchange:
    """One request and its response."""

    def __init__(
        self, server_state: SharedServerState, stream: WriteTimeoutStream, http: h11.Connection, request: h11.Request
    ) -> None:
        self._server_state = server_state
        self._stream = stream
        self._h11_connection = http
        self._request = request
        self._response_head = b""
        """The head of the response, which is sent with the first part of the body."""
        self._read_cancel_scope: trio.CancelScope | None = None
        self._protocol_error: h11.RemoteProtocolError | None = None

    async def run(self) -> None:
        """Run the application for this request."""
        try:
            await self._server_state.app(self._build_asgi_scope(), self._receive, self._send)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            raise
        except Exception:
            self._server_state.log.exception("cannot answer a request")
        if self._h11_connection.our_state is h11.SEND_RESPONSE:
            fault = self._protocol_error or h11.RemoteProtocolError(
                "the router produced no response", error_status_hint=500
            )
            await _send_bad_request(self._stream, self._h11_connection, fault)
        self._skip_body()

    def _skip_body(self) -> None:
        """Drain the unread request body, so that the connection can serve the next request."""
        with suppress(h11.RemoteProtocolError):
            while (
                self._h11_connection.their_state is h11.SEND_BODY
                and self._h11_connection.next_event() is not h11.NEED_DATA
            ):
                continue

    def _build_asgi_scope(self) -> Scope:
        target = self._request.target
        if target.startswith(b"http://"):  # absolute form, as for proxies (RFC 9112, 3.2.2)
            target = b"/" + target[len(b"http://") :].partition(b"/")[2]
        path, _, query = target.partition(b"?")
        return {
            "type": "http",
            "asgi": {"version": "3.0", "spec_version": "2.4"},
            "scheme": "http",
            "root_path": "",
            "http_version": self._request.http_version.decode(),
            "method": self._request.method.decode(),
            "path": unquote_to_bytes(path).decode("utf-8", "replace"),
            "raw_path": path,
            "query_string": query,
            "headers": list(self._request.headers),
            "client": None,
            "server": None,
            "state": {ENDED: self._server_state.shutdown_started},
        }

    async def _receive(self) -> Message:
        """Return the next ASGI event: a body chunk, or a disconnect once the whole body has been read."""
        while self._protocol_error is None and self._h11_connection.our_state in (h11.SEND_RESPONSE, h11.SEND_BODY):
            try:
                event = (
                    self._h11_connection.next_event()
                    if self._h11_connection.their_state is h11.SEND_BODY
                    else h11.PAUSED
                )
            except h11.RemoteProtocolError as exc:
                self._protocol_error = exc
                break
            if isinstance(event, h11.Data):
                return {"type": "http.request", "body": bytes(event.data), "more_body": True}
            if isinstance(event, h11.EndOfMessage):
                return {"type": "http.request", "body": b"", "more_body": False}
            if not await self._receive_from_client():
                break
        return _GONE

    async def _receive_from_client(self) -> bool:
        """Receive more data; return whether the client is connected and still waits for its response."""
        if self._h11_connection.they_are_waiting_for_100_continue:
            await self._stream.send_all(
                self._h11_connection.send(h11.InformationalResponse(status_code=100, headers=[])) or b""
            )
        with trio.CancelScope() as self._read_cancel_scope:
            if len(self._h11_connection.trailing_data[0]) > MAX_HEAD_BYTES:  # pipelined requests
                await trio.sleep_forever()
            data = await self._stream.receive_some()
            self._h11_connection.receive_data(data)
            return bool(data) or self._h11_connection.their_state is h11.SEND_BODY
        return False

    async def _send(self, message: Message) -> None:
        if message["type"] == "http.response.start":
            status = message["status"]
            headers = [*message["headers"], *([_CLOSE] if self._server_state.shutdown_started.is_set() else [])]
            self._response_head = (
                self._h11_connection.send(
                    h11.Response(status_code=status, reason=HTTPStatus(status).phrase, headers=headers)
                )
                or b""
            )
            return
        data = self._response_head
        self._response_head = b""
        has_body = self._request.method != b"HEAD"
        if has_body and message.get("body"):
            data += self._h11_connection.send(h11.Data(data=message["body"])) or b""
        if not message.get("more_body", False):
            data += self._h11_connection.send(h11.EndOfMessage()) or b""
            if self._read_cancel_scope is not None:
                self._read_cancel_scope.cancel()
        await self._stream.send_all(data)
