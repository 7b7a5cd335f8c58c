"""`weave drain`: take this host out of service for maintenance, until `weave drain --undo`.

A drained host owns no VIP, and its backends get no new connections. It withdraws its BGP routes, except the last route
to a service. Its containers keep running, and its open connections continue. The setting is stored, so the host stays
drained across a reboot. It is also gossiped, so every host can show it.

A *cordon* follows `kubectl drain`. It moves only the VIPs, and only to hosts that are not cordoned.
"""

import logging
from collections.abc import Awaitable, Collection, Iterable, Iterator, Mapping
from itertools import chain

import trio

from store import Store
from store.changes import Delete, Put
from weave.api.traffic.services import ServiceReport
from weave.api.traffic.vip import DrainReport, OpenConnectionCount, unowned_vip_warnings
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure
from weave.hooks import AsyncHook, Hook, QueryHook
from weave.model.addresses import IPAddress
from weave.traffic.vip.connections.handover import IncompleteHandover
from weave.traffic.vip.controller import VipController

log = logging.getLogger("weave.vip")

TABLE = "router.drain"
KEY = b"drained"
CORDON_KEY = b"cordoned"
RELEASE_TIMEOUT_S = 26.0
"""Allows for both rounds of a handover and for the election between them, within the deadline of an API request."""


class HostDrainController:
    """Stores whether this host is drained, and passes the setting to the features."""

    def __init__(self, store: Store, vips: VipController) -> None:
        self._store = store
        self._vips = vips
        self._is_drained = self._is_cordoned = False
        self._lock = trio.Lock()
        self._incomplete_handovers: list[str] | None = None
        """The messages about the incomplete handovers of the running drain; None while no drain runs."""
        vips.handover.on_incomplete.subscribe(self._record_incomplete_handover)
        self.on_drain_changed = Hook[[bool]]()
        """Called with the setting at start-up and after each command."""
        self.on_drain_changed.subscribe(vips.set_drained)
        self.get_service_reports = QueryHook[[], Iterable[ServiceReport]]()
        """Returns the services whose backends a drain affects."""
        self.count_backend_connections = QueryHook[[], Awaitable[Mapping[str, int]]]()
        """Counts the established connections of this host's backends, by service."""
        self.update_bgp_routes = AsyncHook[[]]()
        """Returns once the BGP routes match the setting."""

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for `weave drain`."""
        return Component(name="drain", restore_state=self._restore_drain_state)

    @property
    def is_drained(self) -> bool:
        """Return whether this host is drained."""
        return self._is_drained

    async def set_drained(self, *, is_drained: bool) -> DrainReport:
        """Drain or undrain this host. Wait until the setting is stored and the host's VIPs have failed over."""
        async with self._lock:
            owned = self._vips.owned_vips() if is_drained else frozenset()
            self._incomplete_handovers = incomplete = list[str]()
            try:
                await self._store_and_move_vips(owned, is_drained=is_drained)
            finally:
                self._incomplete_handovers = None
        released = set(map(str, owned))
        moved = [vip for vip in self._vips.vip_reports() if vip["Address"] in released]
        return {
            "Drained": is_drained,
            "Outside": moved,
            "Warnings": [*unowned_vip_warnings(moved), *self._last_backend_warnings()] if is_drained else [],
            "Connections": await self._count_open_connections(),
            "IncompleteHandovers": incomplete,
        }

    async def _store_and_move_vips(self, owned: Collection[IPAddress], *, is_drained: bool) -> None:
        with trio.CancelScope(shield=True):  # a client that disconnects must not separate the two steps
            await self._store.commit([Put(TABLE, KEY, b"") if is_drained else Delete(TABLE, KEY)])
            self._apply_drain(is_drained=is_drained)
        log.info("host drained" if is_drained else "host drain undone")
        with trio.move_on_after(RELEASE_TIMEOUT_S) as scope:
            if is_drained:
                await self._vips.wait_until_vips_released()
        if scope.cancelled_caught:
            raise EnvironmentFailure(
                f"this host is marked as drained, but has not handed over its VIPs within {RELEASE_TIMEOUT_S:g} s; "
                "if another router is restarting, repeat the command, and otherwise run `weave status`"
            )
        await self._vips.wait_for_owners(owned)
        await self.update_bgp_routes()

    def _record_incomplete_handover(self, incomplete: IncompleteHandover) -> None:
        if self._incomplete_handovers is not None:
            self._incomplete_handovers.append(incomplete.message)

    async def set_cordoned(self, *, is_cordoned: bool) -> None:
        """Store whether this host's Kubernetes node is cordoned. The VIPs move in the background."""
        async with self._lock:
            if is_cordoned != self._is_cordoned:
                with trio.CancelScope(shield=True):  # a client that disconnects must not separate the two steps
                    await self._store.commit(
                        [Put(TABLE, CORDON_KEY, b"") if is_cordoned else Delete(TABLE, CORDON_KEY)]
                    )
                    self._apply_cordon(is_cordoned=is_cordoned)

    async def report(self) -> DrainReport:
        """Return whether this host is drained, and the connections that still depend on it."""
        return {
            "Drained": self._is_drained,
            "Outside": [],
            "Warnings": [],
            "Connections": await self._count_open_connections(),
        }

    async def _count_open_connections(self) -> list[OpenConnectionCount]:
        if not self._is_drained:
            return []
        counts = {
            f"SNAT for {vip}": count for vip, count in (await self._vips.handover.count_transit_connections()).items()
        }
        for pending in self.count_backend_connections.all_results():
            counts |= {f"service {name}": count for name, count in (await pending).items()}
        return [{"For": purpose, "Count": count} for purpose, count in sorted(counts.items()) if count]

    def _apply_drain(self, *, is_drained: bool) -> None:
        self._is_drained = is_drained
        self.on_drain_changed(is_drained)

    def _apply_cordon(self, *, is_cordoned: bool) -> None:
        log.info("the node is cordoned; leaving its VIPs to other nodes" if is_cordoned else "the node is uncordoned")
        self._is_cordoned = is_cordoned
        self._vips.set_cordoned(is_cordoned)

    def _last_backend_warnings(self) -> Iterator[str]:
        nickname = self._vips.local_nickname()
        for service in chain.from_iterable(self.get_service_reports.all_results()):
            hosts = {backend["NickName"] for backend in service["Backends"]}
            serving = {backend["NickName"] for backend in service["Backends"] if backend["State"] == "up"}
            if nickname in hosts and serving <= {nickname}:
                yield (
                    f"the service {service['Name']} has no ready backend on another host, so it refuses new connections"
                )

    async def _restore_drain_state(self) -> None:
        rows = await self._store.read(TABLE)
        if CORDON_KEY in rows:
            self._apply_cordon(is_cordoned=True)
        if KEY in rows:
            log.warning("this host is drained; to end the maintenance, run `weave drain --undo`")
            self._apply_drain(is_drained=True)
