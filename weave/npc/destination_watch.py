"""Follow the names that weave itself answers, and the frontends of services, while domain name rules exist.

The router answers a container's query inside the container, so no reply passes the host. The IPs of these names are
learned as if they had been in a reply. While the router is down or starting, its last report stays in force.
"""

import json
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from http import HTTPStatus
from itertools import batched
from pathlib import Path
from typing import NamedTuple

import trio

from weave.api.diagnosis.destinations import ServiceFrontend
from weave.errors import RemoteError, WeaveError
from weave.logs import fields
from weave.model.addresses import ip_address
from weave.model.dns.dns_reply import DnsResolution, is_learnable_address
from weave.npc.router_watch import RETRY_S, request_router_api

log = logging.getLogger("weave.npc")

MAX_DOMAINS_PER_REQUEST = 200
"""A request stays within the API's limits of 256 values and 64 KiB."""
REFRESH_TIMEOUT_S = 2.0
"""How long a router that does not respond may delay a new rule."""


class _Report(NamedTuple):
    version: str
    resolutions: list[DnsResolution]
    frontends: list[ServiceFrontend]
    is_complete: bool


class DestinationWatcher:
    """Long-polls `POST /destinations`."""

    def __init__(
        self, router_socket: Path, learn: Callable[[Iterable[DnsResolution]], None], on_changed: Callable[[], None]
    ) -> None:
        self.frontends: Sequence[ServiceFrontend] = ()
        self._router_socket = router_socket
        self._learn = learn
        self._on_frontends_changed = on_changed
        self.domains: Sequence[str] = ()
        self._resolutions: Sequence[DnsResolution] = ()
        self._version = ""
        self._error = ""
        self._domains_changed = trio.Event()
        self._refresh_lock = trio.Lock()

    async def set_domains(self, domains: Sequence[str]) -> None:
        """Set the names and wildcards of the policies, and learn their IPs before a new rule is loaded."""
        self.domains, self._version = domains, ""
        with trio.move_on_after(REFRESH_TIMEOUT_S):
            await self._refresh()
        self._domains_changed.set()

    async def run(self) -> None:
        """Follow the router's changes; never returns."""
        while True:
            if not self.domains:
                self._domains_changed = trio.Event()
                await self._domains_changed.wait()
            await self._refresh(after=self._version)
            if self._error:
                await trio.sleep(RETRY_S)

    async def _refresh(self, after: str = "") -> None:
        try:
            if after:
                await self._request({"after": after})
            async with self._refresh_lock:
                await self._read_destinations(self.domains)
            self._error = ""
        except WeaveError as exc:
            if not self._error:
                log.warning("domain name rules do not follow weave's own names", extra=fields(reason=exc))
            self._version, self._error = "", str(exc)
        self._learn(self._resolutions)

    async def _read_destinations(self, domains: Sequence[str]) -> None:
        reports = [await self._request({"domains": list(batch)}) for batch in batched(domains, MAX_DOMAINS_PER_REQUEST)]
        first = reports[0] if reports else _Report("", [], [], is_complete=True)
        self._version = first.version
        self._resolutions = [resolution for report in reports for resolution in report.resolutions]
        frontends = tuple(dict.fromkeys([*(() if first.is_complete else self.frontends), *first.frontends]))
        if frontends != self.frontends:
            self.frontends = frontends
            self._on_frontends_changed()

    async def _request(self, arguments: Mapping[str, object]) -> _Report:
        response = await request_router_api(
            self._router_socket, "POST", "/destinations", json.dumps(arguments).encode()
        )
        if response.status != HTTPStatus.OK:
            raise RemoteError(f"the router responds with status {response.status}; run the same version as weave-npc")
        try:
            body = json.loads(response.body)
            resolutions = [
                DnsResolution(name, tuple(filter(is_learnable_address, map(ip_address, addresses))), 0)
                for name, addresses in body["names"].items()
            ]
            frontends = [ServiceFrontend.from_json(row) for row in body["frontends"]]
            return _Report(body["version"], resolutions, frontends, body["complete"])
        except (AttributeError, KeyError, TypeError, ValueError) as exc:
            raise RemoteError(f"the router's response is invalid ({exc!r}); run the same version as weave-npc") from exc
