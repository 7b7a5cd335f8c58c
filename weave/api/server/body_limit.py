"""Read each request completely before handling it. Limit the request size, upload time and concurrency.

Requests that exceed a limit are refused here.
"""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from weave.api.server.replies import error_response

MAX_BODY = 64 * 1024
"""The maximum size of a request body. The largest legitimate request lists a few hundred addresses."""
MAX_BODY_BY_PATH = {"/policy/change": 512 * 1024}
"""The larger limits of single operations. A policy change can contain the whole policy set, compressed."""
CHUNK_COST = 256
"""The overhead charged for each body chunk, because a body of tiny chunks is slow to read."""
MAX_COST = 1024 * 1024
"""The limit for draining an oversized body, so that the client receives the error instead of a broken pipe."""
BODY_DEADLINE_S = 10.0
MAX_REQUESTS = 256
"""The maximum number of concurrent requests. A node may start hundreds of containers at once, with one request each."""

Answer = Callable[[Scope, Receive, Send, bytes], Awaitable[None]]


@dataclass(slots=True)
class RequestLimitMiddleware:
    """The outermost ASGI application. It limits body size, upload time, and the number of concurrent requests."""

    inner_app: Answer
    active_request_count: int = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Read one request and forward it to the inner application, or reject it if it exceeds a limit."""
        upload = _RequestBodyReader(MAX_BODY_BY_PATH.get(scope["path"], MAX_BODY))
        with trio.move_on_after(BODY_DEADLINE_S):
            await upload.read(receive)
        if upload.is_disconnected:
            return
        response = self._check_limits(upload)
        if response is not None:
            response.headers["Connection"] = "close"
            await response(scope, receive, send)
            return
        self.active_request_count += 1
        try:
            await self.inner_app(scope, receive, send, bytes(upload.body))
        finally:
            self.active_request_count -= 1

    def _check_limits(self, upload: _RequestBodyReader) -> Response | None:
        if upload.size_with_chunk_overhead > MAX_COST or len(upload.body) > upload.limit:
            return error_response(413, "too-large", f"body too large: a request may carry up to {upload.limit} bytes")
        if not upload.is_complete:
            return error_response(408, "too-slow", f"the body did not arrive within {BODY_DEADLINE_S:g} s")
        if self.active_request_count >= MAX_REQUESTS:
            return error_response(503, "busy", f"too many concurrent requests ({self.active_request_count}); try again")
        return None


@dataclass(slots=True)
class _RequestBodyReader:
    """The body of a request that is being received."""

    limit: int
    body: bytearray = field(default_factory=bytearray)
    """The received body, truncated to `limit` + 1 bytes."""
    size_with_chunk_overhead: int = 0
    is_complete: bool = False
    is_disconnected: bool = False
    """The client disconnected before the body was complete."""

    async def read(self, receive: Receive) -> None:
        """Read the request body until it is complete or the client disconnects.

        Each chunk counts as its length plus `CHUNK_COST` bytes. Stop early if the total exceeds `MAX_COST`.
        """
        while not self.is_complete and self.size_with_chunk_overhead <= MAX_COST:
            message = await receive()
            if message["type"] != "http.request":
                self.is_disconnected = True
                return
            chunk = message.get("body", b"")
            self.size_with_chunk_overhead += len(chunk) + CHUNK_COST
            self.body += chunk[: self.limit + 1 - len(self.body)]
            self.is_complete = not message.get("more_body", False)
