"""Serve Docker's plugin protocol: each request is a POST with a JSON body, and an error is `{"Err": message}`.

The protocol is described at https://docs.docker.com/engine/extend/plugin_api/ and in libnetwork's remote drivers.
"""

import json
import logging
from collections.abc import Awaitable, Callable, Mapping
from math import inf

import trio
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from weave.api.server.body_limit import RequestLimitMiddleware
from weave.errors import WeaveError
from weave.logs import fields

log = logging.getLogger("weave.docker")

MEDIA_TYPE = "application/vnd.docker.plugins.v1.1+json"
DEADLINE_S = 25.0
"""The deadline for a plugin request, after which Docker shows the driver's error."""
QUEUED_METHOD = "IpamDriver.ReleaseAddress"
"""The request that waits in the `RestartQueue`, which has a longer deadline of its own."""

Request = Mapping[str, object]
Handler = Callable[[Request], Awaitable[Mapping[str, object]]]
ResponseObserver = Callable[[str, Request, str], None]
"""Takes the method, the request, and the error, which is empty after a success."""


def build_plugin_app(
    handlers: Mapping[str, Handler], on_response: ResponseObserver = lambda *_: None
) -> RequestLimitMiddleware:
    """Return the ASGI application that dispatches requests to `handlers` by method, such as `NetworkDriver.Join`."""

    async def dispatch(scope: Scope, receive: Receive, send: Send, body: bytes) -> None:
        method = str(scope["path"]).strip("/")
        handler = handlers.get(method)
        response = (
            {"Err": f"weave has no method {method}"}
            if handler is None
            else await _handle_request(method, handler, body, on_response)
        )
        failed = 404 if handler is None else 500  # to Docker, 404 means an unimplemented method
        status = failed if "Err" in response else 200
        await Response(json.dumps(response), status_code=status, media_type=MEDIA_TYPE)(scope, receive, send)

    return RequestLimitMiddleware(dispatch)


async def _handle_request(
    method: str, handler: Handler, body: bytes, on_response: ResponseObserver
) -> Mapping[str, object]:
    try:
        request = json.loads(body or b"{}")
        json.dumps(request, ensure_ascii=False).encode()  # refuses half a surrogate pair, which JSON allows
    except ValueError, RecursionError:
        return {"Err": f"{method}: the request is not JSON"}
    if not isinstance(request, dict):
        return {"Err": f"{method}: the request should be a JSON object"}
    response = await _call_handler(method, handler, request)
    on_response(method, request, str(response.get("Err", "")))
    return response


async def _call_handler(method: str, handler: Handler, request: Request) -> Mapping[str, object]:
    try:
        with trio.fail_after(inf if method == QUEUED_METHOD else DEADLINE_S):
            return await handler(request)
    except trio.TooSlowError:
        reason = "timed out waiting for an address or for Docker; to see the reason, run `weave status` on this host"
    except WeaveError as exc:
        reason = str(exc)
    except Exception:  # the boundary: every error becomes a response, except cancellation
        log.exception("internal error while handling a Docker plugin request", extra=fields(call=method))
        return {"Err": f"weave: internal error in {method}; see the router's log"}
    log.warning("a Docker plugin request failed", extra=fields(call=method, reason=reason))
    return {"Err": f"weave: {reason}"}
