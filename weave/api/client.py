"""The client of the control API. It opens a connection to the router's unix socket for each request.

The client uses only the standard library and h11, so that the CLI starts quickly. Each error message is one sentence
that says what to do. The client raises `Unreachable` if no router responds, and `Refused` if the router refuses the
request. Both are subclasses of `LocalError`.
"""

import contextlib
import json
import os
import socket
import sys
import time
from collections.abc import Mapping
from typing import TYPE_CHECKING, cast
from urllib.parse import quote

from weave.api.http.http1 import HttpResponse, ResponseReader, encode_request, request_path
from weave.defaults import DEFAULT_SOCKET
from weave.errors import LocalError, RemoteError
from weave.system.router_command import start_advice

if TYPE_CHECKING:
    from weave.api.report import Report

DEFAULT_TIMEOUT_S = 40.0
"""The client timeout. It exceeds each operation's default deadline, so the router can report the cause of a failure."""
_BYTES = "application/octet-stream"
_CHUNK = 256 * 1024
_ADVICE: dict[type[Exception], str] = {
    FileNotFoundError: "there is no such socket; START",
    ConnectionRefusedError: "no process listens there; START",
    PermissionError: "permission denied; run this as root",
}

Query = Mapping[str, str | list[str]]


class Unreachable(LocalError):  # noqa: N818 - a state of the router, not only an error
    """No router responds on the API socket."""


class NotRunning(Unreachable):
    """The API socket does not exist, or no process listens on it."""


class Refused(LocalError):  # noqa: N818 - the router's response
    """The router refused the request."""

    def __init__(self, status: int, reason: str, sentence: str, router_option: str = "") -> None:
        """Keep the HTTP status and the machine-readable reason with the message."""
        super().__init__(sentence, router_option=router_option)
        self.status = status
        self.reason = reason


def default_socket() -> str:
    """Return the path of the router's socket: `WEAVE_SOCKET` or the default."""
    return os.environ.get("WEAVE_SOCKET") or DEFAULT_SOCKET


class Client:
    """A client of one router. It keeps no connection open between requests."""

    def __init__(self, socket_path: str | os.PathLike[str] | None = None) -> None:
        """Set the path of the router's API socket; None selects the default path."""
        self.socket_path = os.fspath(socket_path or default_socket())

    def web_ui_url(self, address: str) -> str:
        """Return the URL of the web UI at `HOST:PORT`. The token is in the fragment, which a browser never sends."""
        token = self.request_or_raise("GET", "ui", "token", accept="text/plain").text.strip()
        return f"http://{address}/#token={quote(token, safe='')}"

    def report(self) -> Report:
        """Fetch the router's full state (`GET /report`)."""
        return cast("Report", self.request_json("GET", "report"))

    def request(
        self,
        method: str,
        *words: str,
        query: Query | None = None,
        body: Mapping[str, object] | bytes | None = None,
        accept: str = "text/plain",
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> HttpResponse:
        """Send a request and return the response, even an HTTP error; raise `Unreachable` if no router responds."""
        if body is None:
            payload = b""
            content_type = None
        elif isinstance(body, bytes):
            payload = body
            content_type = _BYTES
        else:
            payload = json.dumps(body).encode()
            content_type = "application/json"
        path = request_path(*words, query=query)
        data = encode_request(method, path, accept=accept, content_type=content_type, body=payload)
        return exchange(self.socket_path, data, timeout_s)

    def request_or_raise(
        self,
        method: str,
        *words: str,
        query: Query | None = None,
        body: Mapping[str, object] | bytes | None = None,
        accept: str = "text/plain",
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> HttpResponse:
        """Return the response to a successful request; otherwise raise `Refused` with the router's error message."""
        answer = self.request(method, *words, query=query, body=body, accept=accept, timeout_s=timeout_s)
        if answer.status >= 400:
            raise _response_to_api_error(answer)
        return answer

    def request_json(
        self,
        method: str,
        *words: str,
        query: Query | None = None,
        body: Mapping[str, object] | bytes | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
    ) -> object:
        """Return the JSON value of a successful response, None if the response has no body."""
        answer = self.request_or_raise(
            method, *words, query=query, body=body, accept="application/json", timeout_s=timeout_s
        )
        return decode_json(answer)

    def server_pid(self) -> int:
        """Return the PID of the process that listens on the socket; raise `Unreachable` if there is none."""
        return peer_pid(self.socket_path)


def peer_pid(socket_path: str) -> int:
    """Return the PID of the process that listens on a unix socket (unix(7), SO_PEERCRED)."""
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.connect(socket_path)
            return int.from_bytes(connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 4), sys.byteorder)
    except OSError as exc:
        raise _unreachable_error(socket_path, exc) from exc


def decode_json(answer: HttpResponse) -> object:
    """Return the JSON value in the body of a response."""
    try:
        return json.loads(answer.body) if answer.body else None
    except (ValueError, RecursionError) as exc:
        raise RemoteError(f"the router's response is not JSON: {answer.text[:80]!r}") from exc


def exchange(socket_path: str, octets: bytes, timeout_s: float) -> HttpResponse:
    """Send one encoded request to a unix socket and return the response. The timeout covers the whole exchange."""
    deadline = time.monotonic() + timeout_s
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as connection:
            connection.settimeout(timeout_s)
            connection.connect(socket_path)
            return _send_and_receive(connection, octets, deadline)
    except TimeoutError as exc:
        raise Unreachable(
            f"the router at {socket_path} did not answer within {timeout_s:g} s; check the router's log"
        ) from exc
    except (OSError, RemoteError) as exc:
        raise _unreachable_error(socket_path, exc) from exc


def _unreachable_error(socket_path: str, exc: OSError | RemoteError) -> Unreachable:
    kind = NotRunning if isinstance(exc, FileNotFoundError | ConnectionRefusedError) else Unreachable
    reason = _ADVICE.get(type(exc), str(exc)).replace("START", start_advice(socket_path))
    return kind(f"cannot reach the router at {socket_path}: {reason}")


def _send_and_receive(connection: socket.socket, data: bytes, deadline: float) -> HttpResponse:
    with contextlib.suppress(BrokenPipeError):  # a server that refuses a connection sends the reason before it closes
        connection.sendall(data)
    reader = ResponseReader()
    while True:
        left = deadline - time.monotonic()
        if left <= 0:
            raise TimeoutError
        connection.settimeout(left)
        answer = reader.feed(connection.recv(_CHUNK))
        if answer is not None:
            return answer


def refusal_in(answer: HttpResponse) -> Refused | None:
    """Return the API error in a response; None unless the response has an error status and a JSON error body.

    For example, a router that is not ready sends its status page with HTTP 503. That page is not an API error.
    """
    if answer.status < 400:
        return None
    try:
        body = json.loads(answer.body)
        return Refused(answer.status, str(body["reason"]), str(body["error"]), str(body.get("option", "")))
    except ValueError, RecursionError, KeyError, TypeError:
        return None


def _response_to_api_error(answer: HttpResponse) -> Refused:
    message = answer.text.strip().partition("\n")[0][:200] or "no reason given"
    return refusal_in(answer) or Refused(answer.status, "http", f"the router answered {answer.status}: {message}")
