"""Run each replacement in a task of the router, and continue it after a restart or a reboot.

The records are in the state file. A record that has ended stays with its successor, so the router knows on which ports
the replica has listened, also after several versions that never did.
"""

import time
from collections.abc import Callable, Collection
from dataclasses import replace
from functools import partial

import trio

from store import Store
from weave.api.errors import Conflict, NotFound
from weave.api.replacements import Order, Phase, ReadinessReport, ReplacementReport
from weave.api.text.ids import short_id
from weave.controllers.stored_table import TEXT_KEY, InvalidRow, StoredTable
from weave.errors import LocalError, WeaveError
from weave.model.addresses import IPAddress
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.replacement import state
from weave.runtimes.docker.replacement.claims import IpClaims
from weave.runtimes.docker.replacement.hold import HoldRegistry
from weave.runtimes.docker.replacement.sockets import ContainerSockets
from weave.runtimes.docker.replacement.state import HOLDING_ORDERS, REPLACEMENT, Replacement, Request
from weave.runtimes.docker.replacement.stop_first import StopFirstSwitch
from weave.runtimes.docker.replacement.switch import Environment, Switch
from weave.system.concurrency import poll_until
from weave.system.reconciler import Reconciler

REPLACEMENTS = StoredTable[str, Replacement](
    "router.docker.replacements", TEXT_KEY, REPLACEMENT.pack, REPLACEMENT.unpack, InvalidRow.SKIP
)
MAX_REPLACEMENTS = 256
RESULT_S = 60.0
"""How long the caller can read the result."""


class ReplacementController:
    """Owns the replacements of this host, and with them the standby of containers."""

    def __init__(
        self, environment: Environment, store: Store, holds: HoldRegistry, set_standby: Callable[[frozenset[str]], None]
    ) -> None:
        self.claims = IpClaims(store, environment)
        self._environment = environment
        self._store = store
        self._holds = holds
        self._set_standby = set_standby
        self._replacements: dict[str, Replacement] = {}
        self._switches: dict[str, Switch] = {}
        """The replacements that run, or whose result the caller may still read."""
        self._begin_lock = trio.Lock()
        self._pruner = Reconciler("replacements", self._prune, impact="records of removed containers are kept")
        self._nursery: trio.Nursery | None = None
        environment.cache.on_changed.subscribe(self._pruner.trigger)

    def list_reports(self) -> list[ReplacementReport]:
        """Return the replacements that run, or have just ended."""
        return [self._replacements[key].report() for key in sorted(self._switches)]

    async def begin(self, request: Request, drained_id: str = "") -> Replacement:
        """Begin a replacement, unless it has begun. `drained_id` is a predecessor that no longer exists."""
        async with self._begin_lock:
            if (known := self._find_repeated(request)) is not None:
                return known
            replacement = await self._build_record(request, drained_id)
            if (known := self._find_repeated(replacement)) is not None:
                return known
            self._refuse_overlap(replacement)
            with trio.CancelScope(shield=True):  # a stored replacement must have its task
                await self._save(replacement)
                self._start(replacement)
        return replacement

    async def _build_record(self, request: Request, drained_id: str) -> Replacement:
        old, new = await self._require_container(request.old), await self._require_container(request.new)
        _validate(request.order, old, new)
        ports, unused_ports = await self._read_ports(old, drained_id)
        replacement = Replacement(
            old=old.container_id if old else "",
            new=new.container_id if new else "",
            order=request.order,
            monitor_s=0 if request.order in HOLDING_ORDERS else request.monitor_s,
            has_start_hook=request.has_start_hook,
            skips_readiness=request.skips_readiness,
            phase=Phase.STARTING if new and request.order not in HOLDING_ORDERS else Phase.DRAINING,
            ports=ports,
            unused_ports=unused_ports,
            required_ports=state.choose_required_ports(new, ports, unused_ports) if new else frozenset(),
            has_data=bool(new and new.writable_mounts),
        )
        if old is None:
            return replacement
        return replace(
            replacement,
            name=old.name,
            addresses=old.addresses,
            replica=state.identify_replica(old),
            backend_states=state.list_backend_states(self._environment.report_rows(), old.container_id),
        )

    async def release(self, old_id: str) -> None:
        """End the hold of a drained container, if it has one, and wait until its IPs are free."""
        switch = self._switches.get(old_id)
        if isinstance(switch, StopFirstSwitch):
            switch.release()
            await poll_until(lambda: self._replacements[old_id].phase is Phase.ENDED)

    async def inherit_ips(self, id_or_name: str, ips: Collection[IPAddress], *, waits: bool = True) -> None:
        """Give a container the IPs of a predecessor on another host, as soon as they are free."""
        container = await self._require_container(id_or_name)
        if container is None:
            raise LocalError("name a new container")
        await self.claims.add(container.name, ips)
        if waits:
            await self.claims.wait(container.name)

    async def read_readiness(self, containers: Collection[str]) -> dict[str, ReadinessReport]:
        """Return the readiness of each container that exists, by its full ID."""
        reports = {}
        for id_or_name in containers:
            container = await self._environment.inspect(id_or_name)
            if container is not state.REMOVED:
                own_id = container.container_id
                listening, uptime_s = await self._list_ports(own_id), time.time() - container.started_at
                reports[own_id] = state.evaluate_readiness(self._find_origin(own_id), container, listening, uptime_s)
        return reports

    def _find_origin(self, container_id: str) -> Replacement | None:
        """Return the replacement that has created a container, or else the last one that has drained it."""
        created = (replacement for replacement in self._replacements.values() if replacement.new == container_id)
        return next(created, self._replacements.get(container_id))

    async def _list_ports(self, container_id: str) -> frozenset[int]:
        return await ContainerSockets(partial(self._environment.find_netns, container_id)).list_listening_ports()

    async def _read_ports(self, old: DockerContainer | None, drained_id: str) -> tuple[frozenset[int], frozenset[int]]:
        """Return the ports on which the replica has last listened, and the other ports that its labels have named."""
        if old is not None and (ports := await self._list_ports(old.container_id)):
            return ports, frozenset(state.list_labelled_ports(old.labels)) - ports
        earlier = self._replacements.get(drained_id) if old is None else self._find_origin(old.container_id)
        return (frozenset(), frozenset()) if earlier is None else (earlier.ports, earlier.unused_ports)

    def _find_repeated(self, request: Request) -> Replacement | None:
        """Return the replacement that an equal request has begun. A container can be drained more than once."""
        key = request.new or request.old
        known = self._replacements[key] if key in self._switches else None
        if known is None or (known.old, known.order) != (request.old, request.order):
            return None
        return known if request.new or known.phase is not Phase.ENDED else None

    async def _require_container(self, id_or_name: str) -> DockerContainer | None:
        """Return the container that a request names; None if the argument is empty."""
        if not id_or_name:
            return None
        container = await self._environment.cache.refresh_container(id_or_name)
        if container is None:
            raise NotFound(f"Docker has no container {id_or_name[:80]!r}")
        return container

    def _refuse_overlap(self, replacement: Replacement) -> None:
        running = [other for other in self._replacements.values() if other.phase is not Phase.ENDED]
        if len(running) >= MAX_REPLACEMENTS:
            raise Conflict(f"limit of {MAX_REPLACEMENTS} concurrent replacements reached")
        for other in running:
            if shared := {other.old, other.new} & {replacement.old, replacement.new} - {""}:
                raise Conflict(f"container {short_id(min(shared))} is already being replaced; try again later")

    async def load(self) -> None:
        """Restore the records, and with them the standby, before any backend is published."""
        await self.claims.load()
        for replacement in (await REPLACEMENTS.read(self._store)).values():
            self._apply(replacement)
            if replacement.phase is not Phase.ENDED and replacement.has_successor:
                self._environment.handover.retain_ips(replacement)  # no container may have the name at the first resync

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Continue the stored replacements, and run new replacements, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for replacement in self._replacements.values():
                self._start(replacement)
            self._nursery.start_soon(self.claims.reconciler.run)
            self._nursery.start_soon(self._pruner.run)
            task_status.started()

    def _start(self, replacement: Replacement) -> None:
        assert self._nursery is not None, "the API is served after all components have started"
        if replacement.order in HOLDING_ORDERS and replacement.phase is not Phase.ENDED:
            switch: Switch = StopFirstSwitch(replacement, self._environment, self._save, self._holds)
        else:
            switch = Switch(replacement, self._environment, self._save)
        self._switches[replacement.key] = switch
        self._nursery.start_soon(self._run_switch, replacement.key, switch)

    async def _run_switch(self, key: str, switch: Switch) -> None:
        await switch.run()
        await trio.sleep(RESULT_S)
        if self._switches.get(key) is switch:
            del self._switches[key]
            self._pruner.trigger()

    async def _prune(self) -> None:
        """Delete the records that have ended, and whose container is gone."""
        if self._replacements.keys() <= self._switches.keys() or not self._environment.daemon.is_serving_api():
            return
        existing = {container.container_id for container in await self._environment.cache.read()}
        ended = [row for key, row in self._replacements.items() if key not in self._switches]
        if obsolete := [row.key for row in ended if (row.new or row.old) not in existing]:
            for key in obsolete:
                del self._replacements[key]
            await self._store.commit([*map(REPLACEMENTS.delete, obsolete)])

    async def _save(self, replacement: Replacement) -> None:
        """Store a record. The end of a replacement takes effect even if the disk fails."""
        try:
            await self._store.commit([REPLACEMENTS.put(replacement.key, replacement)])
        except WeaveError:
            if replacement.phase in (Phase.ABORTING, Phase.ENDED):
                self._apply(replacement)
            raise
        self._apply(replacement)

    def _apply(self, replacement: Replacement) -> None:
        self._replacements[replacement.key] = replacement
        self._set_standby(frozenset(other.standby for other in self._replacements.values() if other.standby))


def _validate(order: Order, old: DockerContainer | None, new: DockerContainer | None) -> None:
    if (old and old.container_id) == (new and new.container_id):
        raise LocalError("name an old container, a new container, or two different containers")
    if order is Order.START_FIRST and new is None:
        raise LocalError("the order start-first needs a new container")
    if order is Order.STOP_FIRST and (old is None or new is None or new.state != "created"):
        raise LocalError("the order stop-first needs an old container, and a new container that has never run")
    if order in (Order.RECREATE, Order.MOVE) and new is not None:
        raise LocalError(f"the order {order} takes only an old container")
    if order is Order.RECREATE and old is not None and not state.identify_replica(old):
        raise LocalError(f"{old.name} is no container of a Compose service")
