"""Replicate the drain state of backends to all hosts.

    `weave service drain` on any host  ->  channel `drains`  ->  the backend's host  ->  channel `backends`: draining

The backend's host publishes the result in `backends`. A drain belongs to a container ID: it survives a restart
of the container, and does not apply to a replacement.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Mapping

import trio

from store import Store
from weave.api.errors import Conflict, NotFound
from weave.api.text.ids import short_id
from weave.api.traffic.services import check_service_name
from weave.controllers.containers.names import NameRegistrar
from weave.controllers.lww import LwwMap
from weave.controllers.replicated import ReplicatedMap
from weave.errors import LocalError, RemoteError
from weave.hooks import Hook
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Endpoint
from weave.traffic.services.gossip import DRAINS, BackendState
from weave.traffic.services.state import ServiceState

log = logging.getLogger("weave.services")

MAX_DRAINS = 1000
"""The limit of stored drains. At the limit, a new drain evicts the drain of a container that is not running."""
CONFIRM_TIMEOUT_S = 5.0
"""How long a command waits for the backend's host to publish the new state."""
CONFIRM_POLL_S = 0.02
MAX_LISTED = 5


def find_container(service: str, selector: str, containers: Mapping[str, Collection[str]]) -> str:
    """Resolve `selector` (an ID, a name, an IP address or an ID prefix) to exactly one container, and return its ID.

    `containers` maps each container ID to the container's names and IP addresses.
    """
    if selector in containers:
        return selector
    matches = sorted(container for container, aliases in containers.items() if selector.lower() in aliases) or sorted(
        container for container in containers if selector and container.startswith(selector)
    )
    if not matches:
        raise NotFound(
            f"the service {service} has no backend {selector[:80]!r}; to list its backends, run `weave service ls`"
        )
    if len(matches) > 1:
        raise Conflict(
            f"{selector[:80]!r} matches {len(matches)} backends of the service {service}; specify one container "
            f"ID, such as {', '.join(map(short_id, matches[:MAX_LISTED]))}"
        )
    return matches[0]


class BackendDrainTable:
    """Drains and undrains the backends of services, and publishes each drain in the gossip channel `drains`."""

    def __init__(
        self,
        state: ServiceState,
        mesh: MeshService,
        me: PeerName,
        store: Store,
        name_registrar: NameRegistrar,
        endpoints: Callable[[], Iterable[Endpoint]],
    ) -> None:
        self.on_changed = Hook[[]]()
        self._state = state
        self._mesh = mesh
        self._local_peer = me
        self._name_registrar = name_registrar
        self._endpoints = endpoints
        self._drains = LwwMap[tuple[str, str], bool]()
        self.replicated_drains = ReplicatedMap(mesh, me, store, DRAINS, self._drains, lambda _keys: self.on_changed())
        self.is_host_drained = False
        """Whether all backends on this host are drained, by `weave drain`."""

    def set_host_drained(self, is_drained: bool) -> None:
        """Drain or undrain all backends on this host."""
        self.is_host_drained = is_drained
        self.on_changed()

    def is_drained(self, service: str, container: str) -> bool:
        """Return whether a local container is drained as a backend of a service."""
        return self.is_host_drained or bool(self._drains.get((service, container)))

    async def set_drained(self, service: str, selector: str, *, is_drained: bool) -> None:
        """Drain or undrain a backend. Wait until the change is stored and the backend's host has applied it."""
        if self._state.definitions.get(check_service_name(service)) is None:
            raise NotFound(f"there is no service {service}; to list the services, run `weave service ls`")
        owners = {address.ip: endpoint.container for endpoint in self._endpoints() for address in endpoint.addresses}
        backends = [
            (peer, backend.address)
            for peer, host_backends in self._state.backends(service).items()
            for backend in host_backends
            if backend.address in owners
        ]
        aliases: dict[str, set[str]] = {
            container: set() for name, container in self._drains.live_values() if name == service and not is_drained
        }  # the container may be stopped
        for _, address in backends:
            aliases.setdefault(owners[address], set()).update(self._backend_ip_and_dns_names(address))
        container = find_container(service, selector, aliases)
        selected = [(peer, address) for peer, address in backends if owners[address] == container]
        if bool(self._drains.get((service, container))) != is_drained:
            if is_drained:
                await self._evict_stale_drain_if_full({*owners.values()})
            await self.replicated_drains.put((service, container), is_drained or None)
            log.info(
                "backend drained" if is_drained else "backend drain undone",
                extra=fields(service=service, container=short_id(container)),
            )
        for peer, address in selected:
            await self._wait_until_drain_applied(service, peer, address, is_drained=is_drained)

    async def forget_service(self, service: str) -> None:
        """Delete the drain state of all backends of a removed service."""
        for key in sorted(self._drains.live_values()):
            if key[0] == service:
                await self.replicated_drains.put(key, None)

    @property
    def has_entries(self) -> bool:
        """Return whether there is any drain or tombstone."""
        return bool(self._drains.all_keys())

    async def collect_garbage(self) -> None:
        """Compact the gossip channel `drains`, and delete this peer's entries for services that no longer exist.

        Such entries remain if a backend was drained during the removal of its service.
        """
        await self.replicated_drains.compact()
        for key in self._drains.published_by(self._local_peer):
            if self._drains.get(key) and self._state.definitions.get(key[0]) is None:
                await self.replicated_drains.put(key, None)

    def _backend_ip_and_dns_names(self, address: IPAddress) -> list[str]:
        names = (
            [name.rstrip(".") for name in self._name_registrar.record_store.names(address)]
            if self._name_registrar.is_enabled
            else []
        )
        return [str(address), *names, *(name.partition(".")[0] for name in names)]

    async def _evict_stale_drain_if_full(self, running: Collection[str]) -> None:
        drains = sorted(self._drains.live_values())
        if len(drains) < MAX_DRAINS:
            return
        if (stale := next((key for key in drains if key[1] not in running), None)) is None:
            raise LocalError(
                f"limit of {MAX_DRAINS} drained backends reached; undo a drain with `weave service drain --undo`"
            )
        await self.replicated_drains.put(stale, None)

    async def _wait_until_drain_applied(
        self, service: str, peer: PeerName, address: IPAddress, *, is_drained: bool
    ) -> None:
        """Wait until a backend's host gossips that it applied a drain or undrain; on timeout raise `RemoteError`."""
        outdated = BackendState.UP if is_drained else BackendState.DRAINING
        with trio.move_on_after(CONFIRM_TIMEOUT_S):
            while any(  # noqa: ASYNC110 - a rare, bounded wait
                (backend.address, backend.state) == (address, outdated)
                for backend in self._state.backends(service).get(peer, ())
            ):
                await trio.sleep(CONFIRM_POLL_S)
            return
        host = self._nickname(peer)
        if is_drained:
            raise RemoteError(
                f"the drain request was saved, but the host {host} has not drained the backend {address} "
                f"within {CONFIRM_TIMEOUT_S:g} s; run `weave status` on {host}"
            )
        raise RemoteError(
            f"the drain request was removed, but the backend {address} is still draining; if the whole "
            f"host {host} is drained, run `weave drain --undo` on that host"
        )

    def _nickname(self, peer: PeerName) -> str:
        return self._mesh.core.nicknames().get(peer) or peer
