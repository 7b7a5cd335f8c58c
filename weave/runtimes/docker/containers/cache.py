"""Keep one copy of Docker's containers, which all controllers, the check and notifications read.

    event --> inspect the container --> call the hook of the event
                       '--------------> list all containers, once for a burst --> on_changed

Docker sends some events before it updates its list, but always under the container's lock, for which an inspection
waits. So a list that follows the inspection is current. Each container has a task of its own, because an inspection
blocks for as long as the container starts or stops. Docker replays no events, so each connection reads everything.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, cast

import trio

from weave.errors import EnvironmentFailure
from weave.hooks import AsyncHook, Hook, QueryHook
from weave.runtimes.docker.client.daemon import SERVING_TIMEOUT_S, DockerDaemon
from weave.runtimes.docker.client.engine import START_DEADLINE_S, NoSuchObject, translate_parse_errors
from weave.runtimes.docker.client.events import SIGNAL, ContainerEvent, call_subscribers
from weave.runtimes.docker.containers.container import (
    NOT_INSPECTED,
    DockerContainer,
    Inspection,
    parse_container,
    parse_inspection,
)
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.2
"""The delay with which the events of a burst share one list. `read` does not wait for it."""
RETRY_S = 5.0
RESYNC_S = 60.0
MAX_CONCURRENT_INSPECTIONS = 64
_ALL = {"all": "1"}


class ContainerCache:
    """Follows Docker's events. At each connection, every container counts as created, started and renamed."""

    def __init__(self, daemon: DockerDaemon) -> None:
        self.containers: dict[str, DockerContainer] = {}
        """All containers by id, the newest first. They stay while Docker is stopped, as they do with live-restore."""
        self.on_changed = Hook[[]]()
        self.on_created = AsyncHook[[DockerContainer]]()
        self.on_started = AsyncHook[[DockerContainer]]()
        """Called only if the container still has its process."""
        self.on_renamed = AsyncHook[[DockerContainer]]()
        self.on_removed = AsyncHook[[str]]()
        self.stored_id_sources = QueryHook[[], Iterable[str]]()
        """A source returns the containers of a stored table, so that `on_removed` also covers a missed removal."""
        self.reconciler = Reconciler(
            "docker-containers",
            self._reconcile,
            impact="weave does not follow the changes of Docker's containers",
            debounce_s=DEBOUNCE_S,
            resync_s=RESYNC_S,
            on_resync=self._invalidate,
        )
        self._daemon = daemon
        self._hooks_by_action = {"create": self.on_created, "start": self.on_started, "rename": self.on_renamed}
        self._inspections: dict[str, tuple[int, Inspection]] = {}
        self._sequence = count(1)
        """Numbers the events and the requests, so that a slow response never replaces a newer one."""
        self._listed_at = 0
        self._invalidated_at = 0
        self._has_unreported_change = False
        self._is_watching = False
        self._needs_resync = False
        self._pending_actions: dict[str, set[str]] = {}
        """The events that no inspection has followed yet, by container."""
        self._containers_with_task: set[str] = set()
        self._errors: dict[str, EnvironmentFailure] = {}
        self._read_lock = trio.Lock()
        self._subscriber_lock = trio.Lock()
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_INSPECTIONS)
        self._nursery: trio.Nursery | None = None

    # -- queries ------------------------------------------------------------------------------------------------------

    async def read(self) -> Sequence[DockerContainer]:
        """Return all containers. List them only if they may have changed; raise `EnvironmentFailure` if that fails."""
        async with self._read_lock:
            if self._invalidated_at > self._listed_at or not (self._is_watching and self._daemon.is_serving_api()):
                sent_at = self._invalidated_at = next(self._sequence)
                engine = self._daemon.engine
                entries = await engine.call("GET", "containers", "json", query=_ALL, deadline_s=SERVING_TIMEOUT_S)
                self._store_list(sent_at, entries)
        return [*self.containers.values()]

    async def refresh(self) -> Sequence[DockerContainer] | None:
        """List all containers now, ahead of their events; return None if Docker is unresponsive."""
        sent_at = self._invalidated_at = next(self._sequence)
        entries = await self._daemon.request_if_responsive("GET", "containers", "json", query=_ALL)
        if entries is None:
            return None
        self._store_list(sent_at, entries)
        return [*self.containers.values()]

    async def refresh_container(self, id_or_name: str) -> DockerContainer | None:
        """Read one container now, ahead of its events; return None if it does not exist."""
        try:
            inspection = await self.inspect(id_or_name)
        except NoSuchObject:
            return None
        self._invalidate()
        await self.read()
        return self.containers.get(inspection.container_id)

    async def inspect(self, id_or_name: str) -> Inspection:
        """Inspect a container now, which waits for the end of its start or stop; raise `EnvironmentFailure`."""
        async with self._limiter:
            sent_at = next(self._sequence)
            engine = self._daemon.engine
            description = await engine.inspect("containers", id_or_name, "json", deadline_s=START_DEADLINE_S)
        with translate_parse_errors(f"container {id_or_name[:12]}"):
            inspection = parse_inspection(description)
        container_id = inspection.container_id
        if sent_at > self._inspections.get(container_id, (0,))[0]:
            self._has_unreported_change |= inspection != self._find_inspection(container_id)
            self._inspections[container_id] = sent_at, inspection
            if container_id in self.containers:
                self.containers[container_id] = replace(self.containers[container_id], inspection=inspection)
        return inspection

    def locate(self, path: str) -> Path:
        """Return where the router finds the source of a container's mount."""
        return self._daemon.locate(path)

    def _find_inspection(self, container_id: str) -> Inspection:
        return self._inspections[container_id][1] if container_id in self._inspections else NOT_INSPECTED

    def _invalidate(self) -> None:
        self._invalidated_at = next(self._sequence)

    def _store_list(self, sent_at: int, entries: object) -> None:
        if sent_at < self._listed_at:
            return
        with translate_parse_errors("the list of containers"):
            containers = {
                entry["Id"]: parse_container(entry, self._find_inspection(entry["Id"]))
                for entry in cast("list[Mapping[str, Any]]", entries)
            }
        has_changed = self._has_unreported_change or containers != self.containers
        self.containers, self._listed_at, self._has_unreported_change = containers, sent_at, False
        for container_id in self._inspections.keys() - containers.keys():
            if self._inspections[container_id][0] < sent_at:  # otherwise the container is newer than the list
                del self._inspections[container_id]
        if has_changed:
            self.on_changed()

    # -- events -------------------------------------------------------------------------------------------------------

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the inspections and the lists until cancelled."""
        async with trio.open_nursery() as self._nursery:
            await self.reconciler.run(task_status)

    def handle_connected(self) -> None:
        """Schedule the inspection of all containers, because events may have been missed."""
        self._is_watching = self._needs_resync = self._has_unreported_change = True
        self._errors.clear()
        self._invalidate()
        self.reconciler.trigger_at(trio.current_time())

    def handle_event(self, event: ContainerEvent) -> None:
        """Schedule the inspection of the event's container."""
        if not event.container or event.action == SIGNAL:
            return
        self._invalidate()
        is_stopped = (
            event.container not in self._containers_with_task and not self._find_inspection(event.container).pid
        )
        if not (is_stopped and event.action == "network-connect"):  # otherwise `start` or `network-disconnect` follows
            self._schedule(event.container, {event.action})

    async def _reconcile(self) -> None:
        if not (self._is_watching and self._daemon.is_serving_api()):
            return
        for container_id in [*self._pending_actions]:
            self._schedule(container_id, ())
        await self.read()
        if self._needs_resync:
            self._needs_resync = False
            stored = (container_id for source in self.stored_id_sources.all_results() for container_id in source)
            for container_id in dict.fromkeys((*self.containers, *stored)):
                self._schedule(container_id, self._hooks_by_action)
        if self._errors:
            raise EnvironmentFailure(min(map(str, self._errors.values())))

    def _schedule(self, container_id: str, actions: Iterable[str]) -> None:
        assert self._nursery is not None, "events arrive only while the cache runs"
        self._pending_actions.setdefault(container_id, set()).update(actions)
        if container_id not in self._containers_with_task:
            self._containers_with_task.add(container_id)
            self._nursery.start_soon(self._process_events, container_id)

    async def _process_events(self, container_id: str) -> None:
        while (actions := self._pending_actions.pop(container_id, None)) is not None:
            try:
                await self._update(container_id, actions)
            except EnvironmentFailure as exc:
                self._pending_actions.setdefault(container_id, set()).update(actions)
                self._errors[container_id] = exc
                self.reconciler.trigger_at(trio.current_time() + RETRY_S)
                break
            self._errors.pop(container_id, None)
        self._containers_with_task.remove(container_id)

    async def _update(self, container_id: str, actions: set[str]) -> None:
        try:
            inspection = None if "destroy" in actions else await self.inspect(container_id)
        except NoSuchObject:
            inspection = None
        self._invalidate()
        self.reconciler.trigger()
        if inspection is None:
            async with self._subscriber_lock:
                await call_subscribers(self.on_removed, container_id)
            return
        if actions == {"create"} and container_id not in self.containers:  # a start or the burst's list follows
            await trio.sleep(DEBOUNCE_S)
        if container_id not in self.containers or self.containers[container_id].name != inspection.name:
            await self.read()
        for action, hook in self._hooks_by_action.items():
            if action in actions:
                async with self._subscriber_lock:
                    container = self.containers.get(container_id)
                    if container is not None and (container.inspection.pid or hook is not self.on_started):
                        await call_subscribers(hook, container)
