"""Access control for the web UI's data: allow local clients, and clients with the bearer token."""

import hmac
from dataclasses import dataclass

from starlette.requests import Request

from weave.api.server.rebinding import WRONG_NAME, is_safe_host_header

NOT_HERE = (
    "the page is served on loopback addresses only; see `weave ui`, or start the router with --ui-token-file "
    "to serve it here too"
)
WRONG_TOKEN = "this needs the token of --ui-token-file, as `Authorization: Bearer TOKEN`"  # noqa: S105 - no secret


@dataclass(frozen=True, slots=True)
class AccessControl:
    """The access control settings of one listening socket: whether it is local-only, and the bearer token."""

    is_local_only: bool
    """Only local processes can connect."""
    token: str = ""
    """The token of `--ui-token-file`, or empty."""

    def find_denial_reason(self, request: Request) -> tuple[int, str] | None:
        """Return the HTTP status and the reason for denying a request; None if access is allowed."""
        scheme, _, given = request.headers.get("authorization", "").partition(" ")
        if self.token and scheme.lower() == "bearer" and hmac.compare_digest(given.encode(), self.token.encode()):
            return None
        if not self.is_local_only:
            return (401, WRONG_TOKEN) if self.token else (403, NOT_HERE)
        # A web site can resolve its own name to this host, but it cannot change the name that the browser sends.
        return None if is_safe_host_header(request.headers.get("host", "")) else (403, WRONG_NAME)
