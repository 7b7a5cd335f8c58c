"""Responses of the API: plain text or JSON, and one JSON format for all errors.

An error is `{"error": "a sentence that says what to do", "reason": "a word for programs"}`. An unexpected error gets
status 500 and no details; these go to the log.
"""

import json
import logging
from dataclasses import dataclass

import trio
from starlette.responses import Response

from weave.api.errors import Conflict, FeatureDisabled, NotFound, RouterNotReady
from weave.errors import EnvironmentFailure, LocalError, RemoteError, WeaveError
from weave.system.daemon.imports import is_package_replaced

log = logging.getLogger("weave.api")

TEXT = "text/plain; charset=utf-8"


@dataclass(frozen=True, slots=True)
class ApiReply:
    """The result of a handler: text, a JSON value, or both. The client's `Accept` header selects the format."""

    text: str | None = None
    json_value: object = None
    status: int = 200
    content_type: str = TEXT

    def to_response(self, *, wants_json: bool) -> Response:
        """Convert this reply to an HTTP response. The status is 204 if the reply has neither text nor a JSON value."""
        if self.json_value is not None and (wants_json or self.text is None):
            return json_response(self.json_value, self.status)
        if self.text is not None:
            return Response(self.text, self.status, media_type=self.content_type)
        return Response(status_code=204)


DONE = ApiReply()

# The first matching exception type determines the HTTP status.
_REFUSALS: tuple[tuple[type[WeaveError], int, str], ...] = (
    (NotFound, 404, "not-found"),
    (FeatureDisabled, 404, "off"),
    (Conflict, 409, "conflict"),
    (LocalError, 400, "refused"),
    (RouterNotReady, 503, "not-ready"),
    (EnvironmentFailure, 503, "environment"),
    (RemoteError, 503, "peer"),
)


def json_response(value: object, status: int = 200) -> Response:
    """Return a JSON response without indentation, because indenting a large report would block the router."""
    return Response(json.dumps(value) + "\n", status, media_type="application/json")


def error_response(status: int, reason: str, message: str, router_option: str = "") -> Response:
    """Return an error response. `router_option` is the option that the message advises to change."""
    advice = {"option": router_option} if router_option else {}
    return json_response({"error": message, "reason": reason, **advice}, status)


def exception_to_response(error: BaseException, deadline_s: float, action: str) -> Response:
    """Return the response for an error during `action` ("attach a container"); log unexpected errors."""
    leaf = _unwrap_exception_group(error)
    if isinstance(leaf, trio.TooSlowError):
        return error_response(
            504,
            "deadline",
            f"cannot {action}: timed out after {deadline_s:g} s; try again, or run "
            "`weave status` to see what the router is waiting for",
        )
    for kind, status, reason in _REFUSALS:
        if isinstance(leaf, kind):
            return error_response(status, reason, str(leaf) or type(leaf).__name__, leaf.router_option)
    log.error("request failed", exc_info=error, extra={"weave_fields": {"request": action}})
    if is_package_replaced():  # a late import has mixed two versions
        return error_response(500, "internal", f"cannot {action}: weave was upgraded; run `weave restart`")
    return error_response(500, "internal", f"cannot {action}: internal error; the router's log has the details")


def _unwrap_exception_group(error: BaseException) -> BaseException:
    """Pick the error to report from an exception group: the first unexpected error, or else the first error."""
    if not isinstance(error, BaseExceptionGroup):
        return error
    leaves = [_unwrap_exception_group(inner) for inner in error.exceptions]
    expected = [leaf for leaf in leaves if isinstance(leaf, WeaveError | trio.TooSlowError)]
    return expected[0] if len(expected) == len(leaves) else next(x for x in leaves if x not in expected)
