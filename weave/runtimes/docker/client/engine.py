"""A client for the API of the local Docker daemon, on its unix socket.

Docker holds a container's lock while it starts the container and calls the driver. During that time, only requests that
do not need the lock succeed: requests for networks, and for the list of containers.
"""

import json
import os
import re
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio

from weave.api.http.http1 import HttpResponse, encode_request, request_path
from weave.api.http.http_client import fetch_response
from weave.errors import EnvironmentFailure, LocalError, RemoteError
from weave.runtimes.docker.containers.container import parse_container

DEADLINE_S = 5.0
START_DEADLINE_S = 60.0
NOT_FOUND = 404
BAD_REQUEST = 400
"""The HTTP status for an invalid request, which Docker also returns for an unsupported API version."""


class NoSuchObject(EnvironmentFailure):
    """The object does not exist in Docker."""


class RequestTimeout(EnvironmentFailure):
    """Docker's socket is listening, but the response has not arrived in time."""


@dataclass(frozen=True, slots=True)
class JoiningContainer:
    """A container that Docker is connecting to a network."""

    container_id: str
    """The container's id."""
    name: str
    labels: Mapping[str, str]
    mac: str | None
    addresses: tuple[str, ...]
    is_running: bool
    """The container is already running and gets an additional interface."""
    is_network_internal: bool
    """The network is internal, so its containers cannot reach external addresses."""
    network_name: str = ""
    network_options: Mapping[str, object] = field(default_factory=dict)
    image_id: str = ""


class DockerApiClient:
    """Sends requests to one Docker daemon, each on a new connection."""

    def __init__(self, socket_path: Path, is_accepting: Callable[[], bool] = lambda: True) -> None:
        """No connection is opened unless `is_accepting` returns true, because systemd would start a stopped Docker."""
        self.socket = socket_path
        self._is_accepting = is_accepting
        self._api_version = ""
        self.daemon_pid = 0
        """The process id of the daemon; 0 before the first request."""

    async def find_container_by_endpoint(self, network: str, endpoint: str) -> JoiningContainer:
        """Return the container that Docker is connecting to a network."""
        description = await self.inspect("networks", network)
        with translate_parse_errors(f"network {network[:12]}"):
            matches = [
                entry for entry in (description.get("Containers") or {}).values() if entry.get("EndpointID") == endpoint
            ]
            if not matches:
                raise EnvironmentFailure(
                    f"the Docker network {description.get('Name') or network[:12]} has no endpoint {endpoint[:12]}"
                )
            name = str(matches[0].get("Name"))
        filters = json.dumps({"name": [f"^/{re.escape(name)}$"]})
        listed = await self.call("GET", "containers", "json", query={"all": "1", "filters": filters})
        if not isinstance(listed, list) or len(listed) != 1:
            raise EnvironmentFailure(f"Docker has no container named {name}")
        with translate_parse_errors(f"container {name}"):
            container = parse_container(listed[0])
            return JoiningContainer(
                container_id=container.container_id,
                name=name,
                labels=container.labels_with_volume,
                mac=str(matches[0].get("MacAddress") or "") or None,
                addresses=tuple(str(matches[0][key]) for key in ("IPv4Address", "IPv6Address") if matches[0].get(key)),
                is_running=container.is_running,
                is_network_internal=bool(description.get("Internal")),
                network_name=str(description.get("Name") or ""),
                network_options=dict(description.get("Options") or {}),
                image_id=container.image_id,
            )

    async def inspect(self, *segments: str, deadline_s: float = DEADLINE_S) -> Mapping[str, Any]:
        """Return Docker's description of one network or container."""
        if not all(segments):  # without a name, Docker would return the list of all objects
            raise LocalError(f"the request from Docker has no {segments[0].removesuffix('s')} id")
        description = await self.call("GET", *segments, deadline_s=deadline_s)
        if not isinstance(description, dict):
            raise EnvironmentFailure(
                f"Docker's description of {segments[0].removesuffix('s')} {segments[1][:12]} is not a JSON object"
            )
        return description

    async def call(
        self,
        method: str,
        *segments: str,
        query: Mapping[str, str | list[str]] | None = None,
        body: object = None,
        deadline_s: float = DEADLINE_S,
    ) -> object:
        """Send a request and return the JSON response. Raise `EnvironmentFailure` with Docker's reason on an error."""
        content = await self.fetch(method, *segments, query=query, body=body, deadline_s=deadline_s)
        with translate_parse_errors("/".join(segments)):
            return json.loads(content) if content else None

    async def fetch(
        self,
        method: str,
        *segments: str,
        query: Mapping[str, str | list[str]] | None = None,
        body: object = None,
        deadline_s: float = DEADLINE_S,
    ) -> bytes:
        """Send a request as `call` does, and return the body of the response."""
        if not self._api_version:
            self._api_version = await self._query_api_version(deadline_s)

        async def send() -> HttpResponse:
            path = request_path(f"v{self._api_version}", *segments, query=query)
            return await self._send_request(
                method, path, b"" if body is None else json.dumps(body).encode(), deadline_s
            )

        response = await send()
        if response.status == BAD_REQUEST:
            version = await self._query_api_version(deadline_s)
            if version != self._api_version:  # Docker has been updated since the first request
                self._api_version = version
                response = await send()
        if response.status == NOT_FOUND:
            raise NoSuchObject(f"Docker reported: {_read_error_message(response)}")
        if response.status >= 400:
            raise EnvironmentFailure(f"Docker rejected the request: {_read_error_message(response)}")
        return response.body

    async def negotiate_api_version(self, deadline_s: float = DEADLINE_S) -> str:
        """Negotiate and return the API version. Raise `EnvironmentFailure` if Docker does not respond."""
        self._api_version = await self._query_api_version(deadline_s)
        return self._api_version

    async def _query_api_version(self, deadline_s: float) -> str:
        """Return the newest API version of the daemon. Some daemons reject older versions."""
        response = await self._send_request("GET", "/_ping", b"", deadline_s)
        return response.headers.get("api-version", "1.24")

    async def connect(self) -> trio.SocketStream:
        """Open a connection to the daemon; raise `OSError` if it does not run."""
        if not self._is_accepting():
            raise ConnectionRefusedError("dockerd is not running")
        return await trio.open_unix_socket(os.fspath(self.socket))

    async def _send_request(self, method: str, path: str, body: bytes, deadline_s: float) -> HttpResponse:
        request = encode_request(
            method, path, accept="application/json", body=body, content_type="application/json" if body else None
        )
        try:
            with trio.fail_after(deadline_s):
                async with await self.connect() as stream:
                    self.daemon_pid = _socket_peer_pid(stream)
                    return await fetch_response(stream, request)
        except trio.TooSlowError as exc:
            raise RequestTimeout(f"cannot reach Docker at {self.socket}: timed out") from exc
        except (OSError, trio.BrokenResourceError, RemoteError) as exc:
            raise EnvironmentFailure(f"cannot reach Docker at {self.socket}: {exc}") from exc


@contextmanager
def translate_parse_errors(subject: str) -> Iterator[None]:
    """Convert a parse error in the `with` block to an `EnvironmentFailure` about Docker's response on `subject`."""
    try:
        yield
    except (LookupError, TypeError, ValueError, AttributeError, RecursionError) as exc:
        raise EnvironmentFailure(
            f"cannot parse Docker's response about {subject} ({exc!r}); check that Docker, and "
            "not another server, listens on the socket"
        ) from exc


def _socket_peer_pid(stream: trio.SocketStream) -> int:
    credentials = stream.socket.getsockopt(trio.socket.SOL_SOCKET, trio.socket.SO_PEERCRED, 4)
    return int.from_bytes(credentials, sys.byteorder)


def _read_error_message(response: HttpResponse) -> str:
    try:
        return str(json.loads(response.body)["message"])
    except ValueError, LookupError, TypeError, RecursionError:
        return f"HTTP status {response.status}"
