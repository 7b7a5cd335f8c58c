"""The client side of HTTP/1.1, without I/O: encode a request, decode one response.

h11 parses the response. All sizes are bounded; an invalid response is a `RemoteError`. The standard library's client is
not used, because importing it takes longer than a whole `weave status` may take.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from urllib.parse import quote, urlencode

from weave.errors import RemoteError

MAX_STATUS = 599
MAX_HEAD = 64 * 1024
MAX_BODY = 256 * 1024 * 1024
"""Large enough for the report of a mesh with 100,000 containers."""


@dataclass(frozen=True, slots=True)
class HttpResponse:
    """One complete response."""

    status: int
    headers: Mapping[str, str]
    """The response headers, by lower-case name."""
    body: bytes

    @property
    def text(self) -> str:
        """Return the body as text."""
        return self.body.decode("utf-8", "replace")


def request_path(*arguments: str, query: Mapping[str, str | list[str]] | None = None) -> str:
    """Build a request target from percent-encoded path segments and a query."""
    path = "".join(f"/{quote(word, safe=':')}" for word in arguments)
    return f"{path}?{urlencode(query, doseq=True)}" if query else path


def encode_request(method: str, path: str, *, accept: str, content_type: str | None, body: bytes) -> bytes:
    """Encode an HTTP request with `Connection: close`."""
    lines = [f"{method} {path} HTTP/1.1", "Host: weave", f"Accept: {accept}", "Connection: close"]
    if content_type is not None:
        lines += [f"Content-Type: {content_type}", f"Content-Length: {len(body)}"]
    elif method in ("POST", "PUT"):
        lines.append("Content-Length: 0")
    return "\r\n".join([*lines, "", ""]).encode("ascii") + body


class ResponseReader:
    """Decodes one response from data as it arrives."""

    def __init__(self) -> None:
        import h11  # imported late: `weave --help` reads no response

        self._connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=MAX_HEAD)
        # h11 accepts a response only after a request. The method changes the framing only for HEAD and CONNECT.
        self._connection.send(h11.Request(method="GET", target="/", headers=[("Host", "weave")]))
        self._has_data = False
        self._status = 0
        self._headers: dict[str, str] = {}
        self._body = bytearray()

    def feed(self, data: bytes) -> HttpResponse | None:
        """Add received bytes, or b"" at end of stream; return the response once it is complete."""
        import h11

        if not data and not self._has_data:
            raise RemoteError("the connection was closed without a response")
        self._has_data = True
        self._connection.receive_data(data)
        head_or_data = (h11.InformationalResponse, h11.Response, h11.Data)
        try:
            while isinstance(event := self._connection.next_event(), head_or_data):
                if isinstance(event, h11.Response):
                    self._status = event.status_code
                    self._headers = {name.decode(): value.decode("latin-1") for name, value in event.headers}
                elif isinstance(event, h11.Data):
                    self._body += event.data
        except h11.RemoteProtocolError as exc:
            if self._status and not data:
                raise RemoteError("the connection was closed before the response was complete") from exc
            raise RemoteError(f"the response is not HTTP: {str(exc)[:120]}") from exc
        if self._status > MAX_STATUS:
            raise RemoteError(f"the response is not HTTP: illegal status {self._status}")
        if len(self._body) > MAX_BODY:
            raise RemoteError(f"the HTTP response exceeds the limit of {MAX_BODY} bytes")
        if isinstance(event, h11.EndOfMessage):
            return HttpResponse(self._status, self._headers, bytes(self._body))
        return None
