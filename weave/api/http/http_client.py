"""Send one HTTP request on an open stream, and read as much of the response as the caller needs.

The caller owns the stream: it chooses the address, the network namespace and TLS, sets the deadline, and closes the
stream. No redirect is followed. A bad response raises `InvalidResponseError`; stream errors pass through.

The codec is h11 (`weave.api.http.http1`), which a router has already loaded for its API. httpcore2 would add 8 MiB to a
router, including OpenSSL.
"""

import re

import trio

from weave.api.http.http1 import MAX_BODY, HttpResponse, InvalidResponseError, ResponseReader

RECEIVE_BYTES = 1 << 18
MAX_HEAD_BYTES = 1 << 14
MAX_STATUS_LINE_BYTES = 1024
MAX_STATUS_SEARCH_BYTES = 1 << 16
"""How much is read to find the final status line. Early Hints can have many kilobytes of `Link` headers."""
_STATUS = re.compile(rb"HTTP/\S* (\d{3})")
_INTERIM_STATUS = re.compile(rb"HTTP/\S+ 1(?!01)\d\d")
"""The status of an interim response (RFC 9110, 15.2). No HTTP response follows `101 Switching Protocols`."""
_END_OF_HEADERS = re.compile(rb"\n\r?\n")


class ResponseBody:
    """The body of a response that is still arriving."""

    def __init__(self, stream: trio.abc.ReceiveStream, reader: ResponseReader) -> None:
        self._stream = stream
        self._reader = reader

    async def receive_some(self) -> bytes:
        """Return the next part of the body, or b"" at its end."""
        while (chunk := self._reader.next_chunk()) is None:
            self._reader.receive(await _receive(self._stream))
        return chunk


async def fetch_response(stream: trio.abc.Stream, request: bytes, *, max_body_bytes: int = MAX_BODY) -> HttpResponse:
    """Send a request, and return the complete response."""
    await stream.send_all(request)
    reader = ResponseReader(max_head_bytes=MAX_HEAD_BYTES, max_body_bytes=max_body_bytes)
    response = None
    while response is None:
        response = reader.feed(await _receive(stream))
    return response


async def fetch_head(stream: trio.abc.Stream, request: bytes) -> tuple[HttpResponse, ResponseBody]:
    """Send a request. Return the status and headers of the final response, and its unread body."""
    await stream.send_all(request)
    reader = ResponseReader(max_head_bytes=MAX_HEAD_BYTES)
    while (head := reader.next_head()) is None:
        reader.receive(await _receive(stream))
    return head, ResponseBody(stream, reader)


async def fetch_status(stream: trio.abc.Stream, request: bytes) -> int:
    """Send a request, and return the status of the final response without parsing its headers.

    h11 has no lenient mode, and would fail the health check of a working backend for one malformed header.
    """
    await stream.send_all(request)
    response = b""
    remaining = MAX_STATUS_SEARCH_BYTES
    while remaining > 0 and (received := await stream.receive_some(MAX_STATUS_LINE_BYTES)):
        remaining -= len(received)
        response += received
        while (is_interim := _INTERIM_STATUS.match(response)) and (end := _END_OF_HEADERS.search(response)):
            response = response[end.end() :]
        if not is_interim and (b"\n" in response or len(response) >= MAX_STATUS_LINE_BYTES):
            break
    if (status := _STATUS.match(response)) is None:
        raise InvalidResponseError("the response has no HTTP status line")
    return int(status[1])


async def _receive(stream: trio.abc.ReceiveStream) -> bytes:
    return bytes(await stream.receive_some(RECEIVE_BYTES))
