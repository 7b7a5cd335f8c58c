"""Serve the web UI and its stream of updates.

The HTML document contains no data, so any client may load it. `weave.page.access` decides who may read the updates.
Browsers run only the document's own script: names of containers and hosts are always shown as text.
"""

from collections.abc import Sequence
from functools import partial

import trio
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send

from weave.api.server.connection import ENDED
from weave.api.server.replies import error_response
from weave.page.document import build_html_and_csp
from weave.page.feed import SectionData, WebUiSection, build_web_ui_sections
from weave.page.queries import details_panel_routes
from weave.page.source import PageSource

MAX_VIEWERS = 16
"""The number of pages that can be open at the same time."""
TICK_S = 0.5
SILENCE_S = 10.0
"""The keepalive interval of the event stream. Keepalives detect closed pages and prevent proxy timeouts."""
_COMMENT = b":\n\n"
"""A keepalive event. The first keepalive is sent at once: some proxies wait for the first bytes of a response."""
_STREAM_HEADERS = [
    (b"content-type", b"text/event-stream; charset=utf-8"),
    (b"cache-control", b"no-store, no-transform"),  # a proxy that compresses would wait for more data
    (b"x-accel-buffering", b"no"),  # otherwise nginx buffers some kB
]


def page_routes(router: PageSource) -> Sequence[Route]:
    """Return the HTTP routes of the web UI."""

    async def page(_: Request) -> Response:
        html, policy = build_html_and_csp()
        return Response(
            html,
            media_type="text/html",
            headers={
                "Content-Security-Policy": policy,
                "X-Content-Type-Options": "nosniff",
                "Referrer-Policy": "no-referrer",
                "Cache-Control": "no-cache",
            },
        )

    return [Route("/", page), Route("/events", _EventStream(router)), *details_panel_routes(router)]


class _EventStream:
    """The ASGI application that streams updates of the web UI's sections to the browser."""

    def __init__(self, router: PageSource) -> None:
        self._sections = build_web_ui_sections(router)
        self._viewer_count = 0

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if self._viewer_count >= MAX_VIEWERS:
            reason = f"viewer limit reached: {self._viewer_count} pages are open already; close one"
            await error_response(503, "refused", reason)(scope, receive, send)
            return
        self._viewer_count += 1
        try:
            await self._stream(scope, receive, send)
        finally:
            self._viewer_count -= 1

    async def _stream(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Send the web UI's updates as server-sent events until the client disconnects or the server stops."""
        await send({"type": "http.response.start", "status": 200, "headers": _STREAM_HEADERS})
        await send({"type": "http.response.body", "body": _COMMENT, "more_body": True})
        turn = trio.Lock()
        omitted = "flows" if "pairs" in Request(scope).query_params else "pairs"
        async with trio.open_nursery() as nursery:
            nursery.start_soon(_cancel_at_disconnect, receive, nursery.cancel_scope)
            nursery.start_soon(_cancel_at_shutdown, scope["state"][ENDED], nursery.cancel_scope)
            for name, part in self._sections.items():
                if name != omitted:
                    nursery.start_soon(partial(_send_changes, name, part, send, turn))
        await send({"type": "http.response.body", "body": b""})


async def _send_changes(name: str, section: WebUiSection, send: Send, send_lock: trio.Lock) -> None:
    """Send the data of one web UI section whenever that data changes."""
    sent = SectionData("")
    sent_at = trio.current_time()
    while True:
        latest = await section.latest_data()
        if latest != sent or trio.current_time() > sent_at + SILENCE_S:
            async with send_lock:
                await send({"type": "http.response.body", "body": _encode_event(name, latest, sent), "more_body": True})
            sent = latest
            sent_at = trio.current_time()
        await trio.sleep(TICK_S)


def _encode_event(name: str, latest: SectionData, sent: SectionData) -> bytes:
    """Return the updated data of a web UI section as a server-sent event."""
    if latest.json_text != sent.json_text:
        return f"event: {name}\ndata: {latest.json_text}\n\n".encode()
    if latest.hosts_json != sent.hosts_json:
        return f"event: hosts\ndata: {latest.hosts_json}\n\n".encode()
    return _COMMENT


async def _cancel_at_disconnect(receive: Receive, scope: trio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    scope.cancel()


async def _cancel_at_shutdown(ended: trio.Event, scope: trio.CancelScope) -> None:
    await ended.wait()
    scope.cancel()
