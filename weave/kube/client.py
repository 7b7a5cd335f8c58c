"""Send requests to the API server.

This module and `connection` are the only users of the HTTP library. Bodies and lines have size limits. The client
ignores proxy variables and follows no redirects, so the token goes only to the API server. Every failure is an
`ApiFailure`. The caller sets all timeouts except the connect timeout.
"""

import json
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from dataclasses import dataclass, field, replace
from urllib.parse import urlencode, urlsplit

import httpcore2
import trio

from weave.errors import RemoteError
from weave.kube import limits
from weave.kube.config import ApiConfig
from weave.kube.connection import ApiConnectionPool, Credentials
from weave.kube.failure import NOT_FOUND, TOO_LARGE, ApiFailure
from weave.kube.reflector import ListRequest, WatchRequest
from weave.kube.resource import ApiResource, as_mapping, as_text

JSON = "application/json"
MERGE_PATCH = "application/merge-patch+json"
STRATEGIC_PATCH = "application/strategic-merge-patch+json"
CLOSE_DEADLINE_S = 2.0
Query = Mapping[str, str]
_HTTP_ERRORS = (httpcore2.NetworkError, httpcore2.ProtocolError, httpcore2.TimeoutException)


@dataclass(slots=True)
class LineSplitter:
    """Collect bytes and return complete lines; raise `RemoteError` for a line over the limit."""

    max_line_bytes: int
    _partial_line: bytearray = field(default_factory=bytearray)

    def feed(self, data: bytes) -> list[bytes]:
        """Return the lines that are complete now, without line ends; skip empty lines."""
        if b"\n" not in data:
            self._append(data)
            return []
        first, *others = data.split(b"\n")
        self._append(first)
        lines = [bytes(self._partial_line), *others[:-1]]
        self._partial_line.clear()
        if any(len(line) > self.max_line_bytes for line in lines):
            raise RemoteError(f"a line from the API server is longer than {self.max_line_bytes} bytes")
        self._append(others[-1])
        return [line for line in lines if line.strip()]

    def _append(self, data: bytes) -> None:
        if len(self._partial_line) + len(data) > self.max_line_bytes:
            raise RemoteError(f"a line from the API server is longer than {self.max_line_bytes} bytes")
        self._partial_line += data


@asynccontextmanager
async def open_client(config: ApiConfig, user_agent: str) -> AsyncIterator[KubeClient]:
    """Context manager that opens a client for one API server, and closes its connections on exit."""
    async with aclosing(ApiConnectionPool(config)) as pool:
        yield KubeClient(pool, config, user_agent)


class KubeClient:
    """Sends requests to one API server through an open connection pool."""

    def __init__(self, pool: ApiConnectionPool, config: ApiConfig, user_agent: str) -> None:
        """Wrap an open connection pool. Callers should use `open_client` rather than this constructor."""
        self._pool = pool
        self._config = config
        self._user_agent = user_agent
        self._credentials = Credentials(config)

    def with_token(self, token: str) -> KubeClient:
        """Return a client that shares these connections but authenticates with another token."""
        return KubeClient(self._pool, replace(self._config, token_file=None, token=token), self._user_agent)

    # --- single objects ------------------------------------------------------------------------------------------

    async def get(self, path: str) -> Mapping[str, object]:
        """Return one object."""
        return await self._request_object("GET", path)

    async def get_or_none(self, path: str) -> Mapping[str, object] | None:
        """Return one object; None if it does not exist."""
        try:
            return await self.get(path)
        except ApiFailure as failure:
            if failure.status == NOT_FOUND:
                return None
            raise

    async def create(self, path: str, value: Mapping[str, object]) -> Mapping[str, object]:
        """Create an object; fail with a conflict if it exists."""
        return await self._request_object("POST", path, value)

    async def replace(self, path: str, value: Mapping[str, object]) -> Mapping[str, object]:
        """Replace an object; fail with a conflict if its resource version has changed."""
        return await self._request_object("PUT", path, value)

    async def patch(self, path: str, value: Mapping[str, object], kind: str = MERGE_PATCH) -> Mapping[str, object]:
        """Apply a patch to a Kubernetes object."""
        return await self._request_object("PATCH", path, value, kind)

    async def delete(self, path: str) -> None:
        """Delete an object; Kubernetes garbage-collects its dependents."""
        await self._request_json("DELETE", path)

    async def delete_if_present(self, path: str) -> None:
        """Delete an object; a missing object is not an error."""
        try:
            await self.delete(path)
        except ApiFailure as failure:
            if failure.status != NOT_FOUND:
                raise

    async def _request_object(
        self, method: str, path: str, value: Mapping[str, object] | None = None, kind: str = JSON
    ) -> Mapping[str, object]:
        content = None if value is None else json.dumps(value).encode()
        decoded = await self._request_json(method, path, content=content, kind=kind)
        if not isinstance(decoded, dict):
            raise ApiFailure(f"{method} {path}", None, "the response is not a JSON object")
        return decoded

    # --- all objects of a kind --------------------------------------------------------------------------------------

    async def list_page(self, resource: ApiResource, request: ListRequest, selection: Query) -> object:
        """Send one paginated list request to the API server, and return the decoded JSON response."""
        query = dict(selection)
        if request.resource_version:
            query["resourceVersion"] = request.resource_version
        if request.limit:
            query["limit"] = str(request.limit)
        if request.continue_token:
            query["continue"] = request.continue_token
        return await self._request_json("GET", resource.path(), query=query)

    @asynccontextmanager
    async def watch(
        self, resource: ApiResource, request: WatchRequest, selection: Query
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Open a watch, and yield the stream of event lines."""
        query = {
            **selection,
            "watch": "true",
            "allowWatchBookmarks": "true",
            "resourceVersion": request.resource_version,
            "timeoutSeconds": str(request.server_timeout_s),
        }
        async with (
            self._stream("GET", resource.path(), query=query, read_timeout_s=request.client_timeout_s) as response,
            _stream_chunks(response) as pieces,
            aclosing(_split_lines(pieces, f"watching {resource.plural}")) as lines,
        ):
            yield lines

    # --- HTTP ----------------------------------------------------------------------------------------------------

    async def _request_json(
        self, method: str, path: str, *, query: Query | None = None, content: bytes | None = None, kind: str = JSON
    ) -> object:
        async with self._stream(method, path, query=query, content=content, kind=kind) as response:
            body = await _read_body(response, limits.MAX_BODY_BYTES, f"{method} {path}")
        try:
            return json.loads(body)
        except (ValueError, RecursionError) as exc:
            raise ApiFailure(f"{method} {path}", None, "the response is not JSON") from exc

    @asynccontextmanager
    async def _stream(
        self,
        method: str,
        path: str,
        *,
        query: Query | None = None,
        content: bytes | None = None,
        kind: str = JSON,
        read_timeout_s: float | None = None,
    ) -> AsyncIterator[httpcore2.Response]:
        """Send a request and yield the streaming response; raise `ApiFailure` if the request fails."""
        url = f"{self._config.server}{path}?{urlencode(query)}" if query else f"{self._config.server}{path}"
        headers = [*self._common_headers().items(), *([("Content-Type", kind)] if content is not None else [])]
        extensions = {
            "sni_hostname": self._config.server_name,
            "timeout": {"connect": limits.CONNECT_DEADLINE_S, "read": read_timeout_s},
        }
        what = f"{method} {path}"
        try:
            pool = await self._pool.current()
            async with pool.stream(method, url, headers=headers, content=content, extensions=extensions) as response:
                if response.status >= 300:
                    raise await _response_to_failure(response, what)
                yield response
        except (*_HTTP_ERRORS, OSError) as exc:
            raise ApiFailure(what, None, str(exc) or type(exc).__name__) from exc

    def _common_headers(self) -> dict[str, str]:
        return {
            "Host": urlsplit(self._config.server).netloc,  # the library omits the brackets of an IPv6 address
            "User-Agent": self._user_agent,
            "Accept": JSON,
            "Accept-Encoding": "identity",
            **self._credentials.headers(),
        }


async def _split_lines(chunks: AsyncIterator[bytes], subject: str) -> AsyncGenerator[bytes]:
    splitter = LineSplitter(limits.MAX_LINE_BYTES)
    async for data in chunks:
        try:
            lines = splitter.feed(data)
        except RemoteError as exc:
            raise ApiFailure(subject, TOO_LARGE, str(exc)) from exc
        for line in lines:
            yield line


@asynccontextmanager
async def _stream_chunks(response: httpcore2.Response) -> AsyncIterator[AsyncIterator[bytes]]:
    """Yield the chunks of a response body as they arrive.

    If the caller stops reading early, close the async generators of the HTTP library before they become garbage.
    """
    pieces = response.aiter_stream()
    try:
        yield pieces
    finally:
        with trio.move_on_after(CLOSE_DEADLINE_S, shield=True):
            await pieces.aclose()


async def _read_body(response: httpcore2.Response, limit: int, subject: str) -> bytes:
    body = bytearray()
    async with _stream_chunks(response) as pieces:
        async for data in pieces:
            if len(body) + len(data) > limit:
                raise ApiFailure(subject, TOO_LARGE, f"the response is longer than {limit} bytes")
            body += data
    return bytes(body)


async def _response_to_failure(response: httpcore2.Response, subject: str) -> ApiFailure:
    """Return the failure that the API server's error response describes."""
    try:
        status = as_mapping(json.loads(await _read_body(response, limits.MAX_ERROR_BYTES, subject)))
    except ValueError, RecursionError, ApiFailure:
        status = {}
    seconds = next((value for name, value in response.headers if name.lower() == b"retry-after"), b"")
    retry_after = float(seconds) if seconds.isdigit() and len(seconds) < 10 else 0.0
    return ApiFailure(subject, response.status, as_text(status.get("message"))[:200], retry_after)
