"""The client side of HTTP/1.1, without I/O: encode a request, decode one response.

h11 is the codec, and all sizes are bounded. `weave.api.http.http_client` does the I/O for the daemons. The standard
library's client is not used, because importing it takes longer than a whole `weave status` may take.
"""

from collections.abc import Mapping
from dataclasses import dataclass, replace
from urllib.parse import quote, urlencode

from weave.errors import RemoteError

MAX_STATUS = 599
MAX_HEAD = 64 * 1024
MAX_BODY = 256 * 1024 * 1024
"""Large enough for the report of a mesh with 100,000 containers."""


class InvalidResponseError(RemoteError):
    """The server's response is not HTTP, is incomplete, or exceeds a limit."""


class NoResponseError(InvalidResponseError):
    """The server has closed the connection without sending anything."""


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """One response."""

    status: int
    headers: Mapping[str, str]
    """The response headers, by lower-case name. `set-cookie` has one line for each cookie."""
    body: bytes

    @property
    def text(self) -> str:
        """Return the body as text."""
        return self.body.decode("utf-8", "replace")


def request_path(*arguments: str, query: Mapping[str, str | list[str]] | None = None) -> str:
    """Build a request target from percent-encoded path segments and a query."""
    path = "".join(f"/{quote(word, safe=':')}" for word in arguments)
    return f"{path}?{urlencode(query, doseq=True)}" if query else path


def encode_request(
    method: str,
    path: str,
    *,
    host: str = "weave",
    accept: str | None = None,
    user_agent: str | None = None,
    authorization: str | None = None,
    content_type: str | None = None,
    body: bytes = b"",
    extra_headers: Mapping[str, str] | None = None,
) -> bytes:
    """Encode an HTTP request with `Connection: close`. A header without a value is omitted."""
    import h11  # imported late: `weave --help` sends no request

    has_body = content_type is not None or method in ("POST", "PUT")
    headers = {
        "Host": host,
        "Accept": accept,
        "User-Agent": user_agent,
        "Authorization": authorization,
        "Connection": "close",
        "Content-Type": content_type,
        "Content-Length": str(len(body)) if has_body else None,
        **(extra_headers or {}),
    }
    head = h11.Request(method=method, target=path, headers=[(name, value) for name, value in headers.items() if value])
    return h11.Connection(h11.CLIENT).send(head) + body


class ResponseReader:
    """Decodes one response from data as it arrives, and raises `InvalidResponseError` for invalid data.

    `feed` collects the whole response. To stream the body instead, use `receive`, `next_head` and then `next_chunk`.
    """

    def __init__(self, *, max_head_bytes: int = MAX_HEAD, max_body_bytes: int = MAX_BODY) -> None:
        import h11

        self._connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=max_head_bytes)
        # h11 accepts a response only after a request. The method changes the framing only for HEAD and CONNECT.
        self._connection.send(h11.Request(method="GET", target="/", headers=[("Host", "weave")]))
        self._max_body_bytes = max_body_bytes
        self._has_data = False
        self._is_closed = False
        self._head: HttpResponse | None = None
        self._body = bytearray()

    def feed(self, data: bytes) -> HttpResponse | None:
        """Add received bytes, or b"" at end of stream; return the response once it is complete."""
        self.receive(data)
        if (head := self.next_head()) is None:
            return None
        if head.status > MAX_STATUS:
            raise InvalidResponseError(f"the response is not HTTP: illegal status {head.status}")
        while chunk := self.next_chunk():
            self._body += chunk
        if len(self._body) > self._max_body_bytes:
            raise InvalidResponseError(f"the HTTP response exceeds the limit of {self._max_body_bytes} bytes")
        return None if chunk is None else replace(head, body=bytes(self._body))

    def receive(self, data: bytes) -> None:
        """Add received bytes, or b"" at end of stream."""
        if not data and not self._has_data:
            raise NoResponseError("the connection was closed without a response")
        self._has_data = True
        self._is_closed = not data
        self._connection.receive_data(data)

    def next_head(self) -> HttpResponse | None:
        """Return the final response without its body, or None if more data is needed. Skip interim responses."""
        import h11

        while self._head is None and (event := self._next_event()) is not h11.NEED_DATA:
            if isinstance(event, h11.Response):
                headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
                if cookies := [value for name, value in event.headers if name == b"set-cookie"]:
                    headers["set-cookie"] = b"\n".join(cookies).decode("latin-1")
                self._head = HttpResponse(event.status_code, headers, b"")
        return self._head

    def next_chunk(self) -> bytes | None:
        """Return the next part of the body, b"" at its end, or None if more data is needed."""
        import h11

        event = self._next_event()
        if event is h11.NEED_DATA:
            return None
        return bytes(event.data) if isinstance(event, h11.Data) else b""

    def _next_event(self) -> object:
        import h11

        try:
            return self._connection.next_event()
        except h11.RemoteProtocolError as exc:
            if self._head is not None and self._is_closed:
                raise InvalidResponseError("the connection was closed before the response was complete") from exc
            raise InvalidResponseError(f"the response is not HTTP: {str(exc)[:120]}") from exc
