"""Access control of the metrics port: without the bearer token, a client gets no data about hosts or containers.

Every user of the host, and every container in the host's network namespace, can connect to a loopback port. So the
token is required on every address. The control socket needs no token, because only root can open it.
"""

import hashlib
import hmac
from collections.abc import Callable
from dataclasses import dataclass, field

from starlette.datastructures import Headers
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from weave.api.server.replies import error_response

TOKEN_BYTES = 24
_OPEN_PATHS = (b"/", b"/metrics")
"""The web UI's document contains no data."""
_PROBE_PATH = b"/status"
_NEEDS_TOKEN = (
    "this needs the token in the URL that `weave ui` prints, as `Authorization: Bearer TOKEN`; "  # noqa: S105 - a message
    "or run `weave report` as root"
)


def derive_token(private_key: bytes) -> str:
    """Derive the default token from the router's private key, so that an open page outlasts a restart."""
    return hashlib.blake2b(b"weave web UI token", key=private_key, digest_size=TOKEN_BYTES).hexdigest()


@dataclass(frozen=True, slots=True)
class TokenGuard:
    """ASGI middleware that requires the bearer token, except for the open paths and the probes' status code."""

    app: ASGIApp
    token: str = field(repr=False)
    is_ready: Callable[[], bool]

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward an authorized request; answer any other request without data."""
        is_allowed = scope["type"] != "http" or scope["raw_path"] in _OPEN_PATHS or self._has_token(scope)
        handler = self.app if is_allowed else self._anonymous_response(scope)
        await handler(scope, receive, send)

    def _has_token(self, scope: Scope) -> bool:
        scheme, _, token = Headers(scope=scope).get("authorization", "").partition(" ")
        return bool(token) and scheme.lower() == "bearer" and hmac.compare_digest(token.encode(), self.token.encode())

    def _anonymous_response(self, scope: Scope) -> Response:
        if scope["raw_path"] == _PROBE_PATH and scope["method"] in ("GET", "HEAD"):
            return PlainTextResponse("ready\n") if self.is_ready() else PlainTextResponse("not ready\n", 503)
        response = error_response(401, "refused", _NEEDS_TOKEN)
        response.headers["WWW-Authenticate"] = "Bearer"
        return response
