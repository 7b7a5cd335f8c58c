"""Claim the IPs of a replica that has moved here from another host.

A claim is stored before the other host removes the old container, and the router takes each IP as soon as it is free.
So the IP lacks an owner only for the time that gossip takes, and a claim outlasts a partition and a reboot.
"""

import logging
from collections.abc import Collection, Set

import trio

from store import Store
from weave.api.errors import Conflict
from weave.controllers.networks.previous_addresses import decode_addresses
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.model.containers.labels import compose_service_of
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.replacement.switch import Environment
from weave.system.concurrency import poll_until
from weave.system.reconciler import Reconciler
from weave.wire import pack

log = logging.getLogger("weave.docker")

CLAIMS = StoredTable[str, tuple[IPAddress, ...]](
    "router.docker.claims", TEXT_KEY, lambda ips: pack([*map(str, ips)]), decode_addresses, InvalidRow.SKIP
)
MAX_CLAIMS = 256
POLL_S = 0.1
RETRY_S = 2.0
URGENT_S = 120.0
"""How long a new claim polls at `POLL_S`. This covers the drain and the stop of the old container."""
ATTEMPT_TIMEOUT_S = 5.0
WAIT_S = 20.0
"""How long a caller waits for a claim, within the deadline of the API."""


class IpClaims:
    """Owns the IPs that the containers of this host must still get, by container name."""

    def __init__(self, store: Store, environment: Environment) -> None:
        self.pending: dict[str, tuple[IPAddress, ...]] = {}
        self.reconciler = Reconciler("ip-claims", self._reconcile, impact="a moved container lacks its IP")
        self._store = store
        self._environment = environment
        self._handover = environment.handover
        self._conflicts: set[str] = set()
        """The names whose last attempt has found an IP in use by another service."""
        self._urgent_until = 0.0

    async def load(self) -> None:
        """Load the claims after a restart of the router."""
        self.pending = await CLAIMS.read(self._store)

    async def add(self, name: str, ips: Collection[IPAddress]) -> None:
        """Store a claim, in place of the name's earlier claim."""
        if name not in self.pending and len(self.pending) >= MAX_CLAIMS:
            raise Conflict(f"limit of {MAX_CLAIMS} containers that wait for an IP reached")
        await self._store.commit([CLAIMS.put(name, tuple(ips))])
        self.pending[name] = tuple(ips)
        self._conflicts.discard(name)
        self._urgent_until = trio.current_time() + URGENT_S
        self.reconciler.trigger()

    async def wait(self, name: str) -> None:
        """Wait for a claim. Give it up if another service has the IP, because a repetition would fail too."""
        with trio.move_on_after(WAIT_S):
            await poll_until(lambda: name not in self.pending)
        if name not in self.pending:
            return
        ips = ", ".join(map(str, self.pending[name]))
        if name in self._conflicts:
            await self._remove(name)
            raise Conflict(f"{name} cannot get {ips}, which is in use; restart the clients that have cached the IP")
        raise EnvironmentFailure(
            f"{name} has not got {ips}, because the IP's host has not released it; "
            "repeat the command when `weave status peers` lists that host"
        )

    async def _remove(self, name: str) -> None:
        await self._store.commit([CLAIMS.delete(name)])
        self.pending.pop(name, None)
        self._conflicts.discard(name)

    async def _reconcile(self) -> None:
        for name, ips in sorted(self.pending.items()):
            if self._environment.daemon.is_serving_api() and await self._attempt(name, ips):
                await self._remove(name)
        if self.pending:
            now = trio.current_time()
            self.reconciler.trigger_at(now + (POLL_S if now < self._urgent_until else RETRY_S))

    async def _attempt(self, name: str, ips: Collection[IPAddress]) -> bool:
        """Try to add the IPs to the container; return whether the claim has ended."""
        container = next((row for row in await self._environment.cache.read() if row.name == name), None)
        if container is None:
            return not self._handover.networks.previous_addresses.list_previous_ips(name)  # a replacement retains them
        own = {
            address.ip for row in self._handover.list_attachments(container.container_id) for address in row.addresses
        }
        self._conflicts.discard(name)
        missing = set(ips) - own
        if not own or self._has_predecessor(container, missing):
            return False
        if not self._handover.networks.subnet_allocator.list_used_ips().isdisjoint(missing):
            self._conflicts.add(name)
            return False
        try:
            with trio.move_on_after(ATTEMPT_TIMEOUT_S):
                await self._handover.inherit_ips(container, ips)
                return True
        except WeaveError as exc:
            log.debug("cannot claim an IP yet", extra=fields(container=name, reason=exc))
            if isinstance(exc, Conflict):
                self._conflicts.add(name)
        return False

    def _has_predecessor(self, container: DockerContainer, ips: Set[IPAddress]) -> bool:
        """Return whether a replica on another host still has an IP. In a partition, that is the last known state."""
        service = compose_service_of(container.labels)
        return service is not None and any(
            compose_service_of(endpoint.labels) == service and any(address.ip in ips for address in endpoint.addresses)
            for endpoint in self._environment.list_remote_endpoints()
        )
