"""The failure of a request to the API server."""

from weave.errors import EnvironmentFailure
from weave.kube.resource import as_mapping, as_text

BAD_REQUEST = 400
FORBIDDEN = 403
DENIED = (401, FORBIDDEN)
GONE = 410
CONFLICT = 409
NOT_FOUND = 404
TOO_LARGE = 413
"""HTTP status 413, which is also used for a response that exceeds the client's size limits."""
_ADVICE = {
    401: "the API server rejected the credentials; if the service account was recreated, run "
    "`kubectl -n kube-system rollout restart daemonset/weave-net`",
    403: "weave's service account lacks this RBAC permission; apply weave.yaml again, or "
    "enable the feature in the Helm chart",
    NOT_FOUND: "the object or its kind does not exist",
    CONFLICT: "another client modified the object",
    GONE: "the resource version is too old",
}


class ApiFailure(EnvironmentFailure):
    """A request to the API server failed; `status` is None if there was no response."""

    def __init__(self, subject: str, status: int | None, message: str = "", retry_after_s: float = 0.0) -> None:
        """Record the failed operation, the server's message and its Retry-After value."""
        advice = f"; {_ADVICE[status]}" if status in _ADVICE else ""
        code = "" if status is None else f" with status {status}"
        reason = message or ("no response" if status is None else "")
        super().__init__(f"{subject} failed{code}{f': {reason}' if reason else ''}{advice}")
        self.operation = subject
        self.status = status
        self.message = message
        self.retry_after_s = retry_after_s


def status_to_failure(value: object, subject: str) -> ApiFailure:
    """Convert a Status object from a watch stream to an `ApiFailure`."""
    status = as_mapping(value)
    code = status.get("code")
    seconds = as_mapping(status.get("details")).get("retryAfterSeconds")
    return ApiFailure(
        subject,
        code if isinstance(code, int) and not isinstance(code, bool) else 500,
        as_text(status.get("message"))[:200],
        float(seconds) if isinstance(seconds, int) and 0 < seconds < 1 << 31 else 0.0,
    )
