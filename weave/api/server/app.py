"""The control API as an ASGI application: routes, deadlines and error responses for all operations.

`weave.api.server.body_limit` limits the size and number of requests, and `weave.api.server.serve` owns the sockets.
Requests are validated before they reach a handler. An exception in a handler becomes a JSON error response.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route, Router
from starlette.types import ASGIApp, Receive, Scope, Send

from weave.api.monitoring.samples import HistogramMetric, LatencyHistogram, Metric, Sample, SampleKind
from weave.api.server.arguments import decode_path_parameters, read_arguments
from weave.api.server.body_limit import RequestLimitMiddleware
from weave.api.server.operations import ApiCall, Operation
from weave.api.server.rebinding import DnsRebindingGuard
from weave.api.server.replies import ApiReply, error_response, exception_to_response

_BODY = "weave.body"
"""Key of the request's body in the ASGI scope."""


@dataclass(slots=True)
class ApiStatistics:
    """The request counters and latency histograms of all API sockets of a router."""

    request_counts: dict[tuple[str, str, int], int] = field(default_factory=dict)
    latency_by_route: dict[tuple[str, str], LatencyHistogram] = field(default_factory=dict)
    refused_connection_count: int = 0
    failed_connection_count: int = 0

    def record_request(self, method: str, path: str, status: int, seconds: float) -> None:
        """Count one completed request. `path` is the route's path template, which bounds label cardinality."""
        self.request_counts[method, path, status] = self.request_counts.get((method, path, status), 0) + 1
        self.latency_by_route.setdefault((method, path), LatencyHistogram()).observe(seconds)

    def metrics(self) -> Sequence[Metric]:
        """Return the API server's request counts, connection counts and latencies as metrics."""
        return [
            Sample(
                "weave_api_refused_connections_total",
                "Connections to the API beyond the limit.",
                SampleKind.COUNTER,
                self.refused_connection_count,
            ),
            Sample(
                "weave_api_failed_connections_total",
                "Connections to the API that ended with an error.",
                SampleKind.COUNTER,
                self.failed_connection_count,
            ),
            *(
                Sample(
                    "weave_api_requests_total",
                    "Requests to the API.",
                    SampleKind.COUNTER,
                    count,
                    (("method", method), ("path", path), ("status", str(status))),
                )
                for (method, path, status), count in sorted(self.request_counts.items())
            ),
            *(
                HistogramMetric(
                    "weave_api_request_duration_seconds",
                    "Time to answer a request.",
                    latencies,
                    (("method", method), ("path", path)),
                )
                for (method, path), latencies in sorted(self.latency_by_route.items())
            ),
        ]


@dataclass(frozen=True, slots=True)
class _RouteHandler:
    """The ASGI application that serves all HTTP methods of one path."""

    statistics: ApiStatistics
    operations: Mapping[str, Operation]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        method = "GET" if scope["method"] == "HEAD" else scope["method"]
        operation = self.operations.get(method)
        if operation is None:
            allowed = ", ".join(sorted(self.operations))
            response = error_response(405, "method", f"{scope['path']} takes {allowed}, not {scope['method'][:16]}")
            response.headers["Allow"] = allowed
        else:
            started = trio.current_time()
            answered = await self._handle_request(operation, Request(scope, receive))
            if answered is None:
                return
            response = answered
            self.statistics.record_request(method, operation.path, response.status_code, trio.current_time() - started)
        await response(scope, receive, send)

    async def _handle_request(self, operation: Operation, request: Request) -> Response | None:
        """Validate a request and run its handler; return the HTTP response, or None if the client has disconnected."""
        deadline_s = operation.timeout_s
        try:
            body: bytes = request.scope[_BODY]
            content_type = request.headers.get("content-type", "")
            query: bytes = request.scope["query_string"]
            values = read_arguments(operation, query, content_type, body)
            path = decode_path_parameters(request.path_params)
            raw_body = body if operation.takes_raw_body else b""
            call = ApiCall(self.statistics.metrics, operation, path, values, raw_body)
            deadline_s = float(call.int_argument("timeout") or deadline_s)
            with trio.fail_after(deadline_s):
                reply = await (
                    _handle_or_cancel_on_disconnect(call, request.receive)
                    if operation.may_wait_for_peers
                    else operation.handler(call)
                )
        except Exception as exc:  # noqa: BLE001 - the boundary: every error but cancellation becomes a response
            return exception_to_response(exc, deadline_s, operation.lowercase_summary)
        wants_json = "application/json" in request.headers.get("accept", "")
        return None if reply is None else reply.to_response(wants_json=wants_json)


async def _handle_or_cancel_on_disconnect(call: ApiCall, receive: Receive) -> ApiReply | None:
    """Run the handler; cancel it and return None if the client disconnects."""
    reply: ApiReply | None = None
    async with trio.open_nursery() as nursery:

        async def watch() -> None:
            while (await receive())["type"] != "http.disconnect":
                pass
            nursery.cancel_scope.cancel()

        nursery.start_soon(watch)
        reply = await call.operation.handler(call)
        nursery.cancel_scope.cancel()
    return reply


def build_app(
    operations: Iterable[Operation],
    statistics: ApiStatistics,
    pages: Sequence[Route] = (),
    *,
    only_public: bool = False,
    only_path: str = "",
    is_loopback: bool = False,
) -> ASGIApp:
    """Build the ASGI application that serves the API operations and the web UI pages.

    With `only_public`, serve only the operations that are allowed on the metrics port. With `only_path`, serve only the
    operations at that path. With `is_loopback`, the operations check the `Host` header to prevent DNS rebinding. The
    pages need a token instead, so that a reverse proxy can serve them.
    """
    operations = [
        operation
        for operation in operations
        if (operation.is_on_metrics_port or not only_public) and only_path in ("", operation.path)
    ]
    resources = {path: _RouteHandler(statistics, methods) for path, methods in _group_by_path(operations).items()}
    routes = [
        Route(path, DnsRebindingGuard(resource) if is_loopback else resource) for path, resource in resources.items()
    ]
    router = Router([*routes, *pages], redirect_slashes=False, default=_send_not_found)

    async def answer(scope: Scope, receive: Receive, send: Send, body: bytes) -> None:
        scope[_BODY] = body
        scope["path"] = scope["raw_path"].decode("ascii")  # match before decoding: a%2Fb is one word
        await router(scope, receive, send)

    return RequestLimitMiddleware(answer)


def _group_by_path(operations: Iterable[Operation]) -> dict[str, dict[str, Operation]]:
    by_path: dict[str, dict[str, Operation]] = {}
    for operation in operations:
        by_path.setdefault(operation.path, {})[operation.method] = operation
    return by_path


async def _send_not_found(scope: Scope, receive: Receive, send: Send) -> None:
    """Return the error response for an unknown path."""
    response = error_response(
        404, "not-found", f"unknown path {scope['path'][:256]}; GET /openapi.json lists the paths"
    )
    await response(scope, receive, send)
