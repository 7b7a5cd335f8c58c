"""Watch the local router's endpoints (the interfaces on the weave network) by long polling on its unix socket.

The router responds to `GET /endpoints` when something has changed. While the router is down, the watch retries and the
rules stay in force.

A request names the revision of the stored endpoints, and the response has only the changes. After any error, and from
a router that does not know the revision, the watch gets the complete list.
"""

import json
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from http import HTTPStatus
from pathlib import Path
from typing import Literal

import trio

from weave.api.http.http1 import HttpResponse, encode_request, request_path
from weave.api.http.http_client import fetch_response
from weave.errors import EnvironmentFailure, RemoteError, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.npc.endpoints import (
    EndpointStore,
    is_endpoint_list_complete,
    parse_cluster_identity,
    parse_endpoint_update,
    parse_host_network,
    parse_joined_cluster_endpoints,
    parse_mesh_hosts,
    parse_selector_keys,
)
from weave.system.router_command import start_command

log = logging.getLogger("weave.npc")

RESPONSE_DEADLINE_S = 40.0
"""The router responds within 25 s even if nothing changed."""
RETRY_S = 0.5


@dataclass(slots=True)
class RouterEndpointWatcher:
    """Keeps an `EndpointStore` in sync with the router's list of interfaces on the weave network."""

    router_socket: Path
    endpoint_store: EndpointStore
    on_changed: Callable[[], None]
    error: str = "the router has not been queried yet"
    """The last error; empty while the router responds."""
    router_serves_dns: bool = True
    """The router serves DNS, unless it was started with `--no-dns`."""
    on_disconnected: Callable[[], None] = lambda: None
    """Called after each failed request."""
    on_connected: Hook[[]] = field(default_factory=Hook)
    """Called at the first response of each router process."""
    _endpoints_generation: int | None = field(default=None)
    _endpoints_revision: int | None = None
    """The revision of the stored endpoints; None if the next response must list all endpoints."""
    _joined_endpoints_generation: int | None = field(default=None)
    """The generation of the endpoints of other clusters; None if the router has no `--cluster-name`."""
    _reported_policy_required: bool | None = field(default=None)
    _selector_keys: frozenset[str] | None = None
    """The keys of Traefik's labels that the stored endpoints have for this host's policies."""

    async def run(self) -> None:
        """Long-poll the router for changes to its endpoints, retrying after errors; never returns."""
        while True:
            try:
                self._store_endpoints_response(await self._long_poll_endpoints())
            except WeaveError as exc:
                self._handle_disconnect(str(exc))
                await trio.sleep(RETRY_S)

    async def report_policy_required_if_changed(self, is_required: bool) -> None:
        """Report whether there are policies, unless the router is down or already has this value."""
        if not self.error and is_required != self._reported_policy_required:
            await set_router_flag(self.router_socket, "required", is_set=is_required)
            self._reported_policy_required = is_required

    async def request_missing_labels(self, keys: frozenset[str]) -> bool:
        """Request those of these Traefik labels that the router withholds; return whether new endpoints follow."""
        present = self._selector_keys or frozenset()
        return not keys <= present and await self.report_selector_keys(keys | present)

    async def report_selector_keys(self, keys: frozenset[str]) -> bool:
        """Report the label keys that policies name; return whether the router has got a change."""
        if self.error or keys == self._selector_keys:
            return False
        path = request_path("endpoints", "selector-keys", query={"keys": sorted(keys)} if keys else None)
        response = await request_router_api(self.router_socket, "PUT", path)
        if response.status != HTTPStatus.OK:
            raise EnvironmentFailure(f"selectors on Traefik's labels may not match: {response.text.strip()}")
        return True

    def _store_endpoints_response(self, response: object) -> None:
        """Store the router's response to `GET /endpoints`; raise `RemoteError` and store nothing if it is invalid."""
        update = parse_endpoint_update(response, accepts_changes=self._endpoints_revision is not None)
        hosts = parse_mesh_hosts(response)
        selector_keys = parse_selector_keys(response)
        identity = parse_cluster_identity(response)
        host_network = parse_host_network(response)
        joined_generation, joined = parse_joined_cluster_endpoints(response)
        if self.error:
            self.error = ""
            self.on_connected()
            self.endpoint_store.record_router_restart(trio.current_time())
            log.info(
                "connected to the router; watching its container interfaces", extra=fields(count=len(update.endpoints))
            )
        if joined_generation != self._joined_endpoints_generation or self._endpoints_generation is None:
            self._joined_endpoints_generation = joined_generation
            self.endpoint_store.joined_cluster_endpoints = joined or ()
            self.on_changed()
        is_known = (update.generation, update.revision) == (self._endpoints_generation, self._endpoints_revision)
        if not is_known or host_network != self.endpoint_store.host_network:
            self._endpoints_generation = update.generation
            self._endpoints_revision = update.revision
            self.endpoint_store.apply_update(update)
            self._selector_keys = selector_keys
            self.endpoint_store.mesh_hosts = hosts
            self.endpoint_store.host_network = host_network
            self.endpoint_store.cluster_identity = identity
            self.endpoint_store.has_all_remote_endpoints = is_endpoint_list_complete(response)
            self.on_changed()

    def _handle_disconnect(self, reason: str) -> None:
        self._endpoints_generation = None
        self._endpoints_revision = None
        self._reported_policy_required = None
        if not self.error or not self.endpoint_store.has_received_endpoints:
            log.log(
                logging.DEBUG if self.error == reason else logging.WARNING,
                "cannot get the router's endpoints; the current rules stay in force",
                extra=fields(reason=reason),
            )
        self.error = reason
        self.on_disconnected()

    async def _long_poll_endpoints(self) -> object:
        query = {} if self._endpoints_generation is None else {"after": str(self._endpoints_generation)}
        if query and self._joined_endpoints_generation is not None:
            query["joined_after"] = str(self._joined_endpoints_generation)
        if self._endpoints_revision is not None:
            query["since"] = str(self._endpoints_revision)
        if self.error:  # it may have restarted with other options
            response = await request_router_api(self.router_socket, "GET", request_path("dns-address"))
            self.router_serves_dns = response.status != HTTPStatus.NOT_FOUND
        response = await request_router_api(self.router_socket, "GET", request_path("endpoints", query=query))
        if response.status != HTTPStatus.OK:
            raise RemoteError(
                f"cannot list the router's endpoints (status {response.status}); run the same "
                "version of the router and weave-npc"
            )
        try:
            return json.loads(response.body)
        except (ValueError, RecursionError) as exc:
            raise RemoteError("the router's response is not JSON") from exc


async def set_router_flag(socket: Path, flag: Literal["required", "wiped"], *, is_set: bool) -> None:
    """Report to the router that containers must wait for this controller after a boot, or that it must not run."""
    response = await request_router_api(socket, "PUT" if is_set else "DELETE", request_path("policy", flag))
    if response.status not in (HTTPStatus.OK, HTTPStatus.NO_CONTENT, HTTPStatus.NOT_FOUND):  # 404: a Kubernetes node
        raise EnvironmentFailure(f"the router cannot apply the setting: {response.text.strip()}")


async def request_router_api(socket: Path, method: str, path: str, body: bytes = b"") -> HttpResponse:
    """Send a request on a unix socket; raise `EnvironmentFailure` if there is no response."""
    content_type = "application/json" if body else None
    request = encode_request(method, path, accept="application/json", content_type=content_type, body=body)
    try:
        with trio.move_on_after(RESPONSE_DEADLINE_S):
            async with await trio.open_unix_socket(str(socket)) as stream:
                return await fetch_response(stream, request)
    except (OSError, trio.BrokenResourceError) as exc:
        raise EnvironmentFailure(
            f"cannot connect to the router at {socket} ({exc}); start it with "
            f"`{start_command(str(socket))}`, or set --socket"
        ) from exc
    raise EnvironmentFailure(f"the router at {socket} did not respond within {RESPONSE_DEADLINE_S:g} s")
