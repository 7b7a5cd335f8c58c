"""Protect the loopback HTTP port against DNS rebinding.

In DNS rebinding, a malicious web site resolves its own domain name to 127.0.0.1. Its scripts, running in a browser on
this host, could then read the API's responses. The browser still sends the site's name in the `Host` header. So the
server accepts a request only if `Host` is an IP address or a name outside the public DNS.
"""

from dataclasses import dataclass

from starlette.datastructures import Headers
from starlette.types import ASGIApp, Receive, Scope, Send

from weave.api.server.replies import error_response
from weave.model.addresses import ip_address

WRONG_NAME = "use an IP address or `localhost`: a web site could read this through a host name of its own"
_OWN = ("", "localhost", "weave")
"""The weave client sends `Host: weave`."""


def _is_safe_host_header(host: str) -> bool:
    """Return whether a `Host` header is safe from DNS rebinding: an IP address, or a name outside the public DNS."""
    name = host.rpartition(":")[0] if host.rpartition(":")[2].isdecimal() and not host.endswith("]") else host
    try:
        ip_address(name.strip("[]"))
    except ValueError:
        return name.lower().rstrip(".") in _OWN
    return True


@dataclass(frozen=True, slots=True)
class DnsRebindingGuard:
    """ASGI middleware that protects a loopback port by rejecting requests with an untrusted `Host` header."""

    app: ASGIApp

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Forward the request if its `Host` header is trusted; otherwise reject the request."""
        if scope["type"] == "http" and not _is_safe_host_header(Headers(scope=scope).get("host", "")):
            await error_response(403, "refused", WRONG_NAME)(scope, receive, send)
            return
        await self.app(scope, receive, send)
