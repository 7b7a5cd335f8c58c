"""Run each replacement in a task of the router, and continue it after a restart.

The records are in the runtime directory: they last as long as the containers run.
"""

from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path

import trio

from weave.api.errors import Conflict, NotFound
from weave.api.replacements import Phase, ReplacementReport
from weave.api.text.ids import short_id
from weave.controllers.runtime_table import RuntimeDirectory, RuntimeTable
from weave.errors import LocalError
from weave.model.addresses import IPAddress
from weave.runtimes.docker.containers.container import DockerContainer
from weave.runtimes.docker.replacement.sockets import ContainerSockets
from weave.runtimes.docker.replacement.state import REPLACEMENT, Replacement, choose_required_ports, list_labelled_ports
from weave.runtimes.docker.replacement.switch import Environment, Switch

MAX_REPLACEMENTS = 256
RESULT_S = 60.0
"""How long the caller can read the result."""


class ReplacementController:
    """Owns the replacements of this host, and with them the standby of containers."""

    def __init__(
        self, environment: Environment, control_socket: Path, set_standby: Callable[[frozenset[str]], None]
    ) -> None:
        self._environment = environment
        self._set_standby = set_standby
        self._table = RuntimeTable(
            control_socket, RuntimeDirectory.TABLES, "replacements", encode=REPLACEMENT.pack, decode=REPLACEMENT.unpack
        )
        self._replacements: dict[str, Replacement] = {}
        self._nursery: trio.Nursery | None = None

    def list_reports(self) -> list[ReplacementReport]:
        """Return the replacements that run, or have just ended."""
        return [self._replacements[key].report() for key in sorted(self._replacements)]

    async def begin(self, old_id: str, new_id: str, drained_id: str, monitor_s: int) -> Replacement:
        """Begin a replacement, unless it has begun. `drained_id` is a predecessor that no longer exists."""
        if (known := self._find_repeated(old_id, new_id)) is not None:
            return known
        old, new = await self._require_container(old_id), await self._require_container(new_id)
        old_id, new_id = (container.container_id if container else "" for container in (old, new))
        if old_id == new_id:
            raise LocalError("name an old container, a new container, or two different containers")
        ports, unused_ports = await self._read_ports(old, drained_id)
        replacement = Replacement(
            old=old_id,
            new=new_id,
            phase=Phase.STARTING if new else Phase.DRAINING,
            monitor_s=monitor_s,
            ports=ports,
            unused_ports=unused_ports,
            required_ports=choose_required_ports(new, ports, unused_ports) if new else frozenset(),
            name=old.name if old else "",
            addresses=old.addresses if old else (),
        )
        if (known := self._find_repeated(old_id, new_id)) is not None:
            return known
        self._refuse_overlap(replacement)
        assert self._nursery is not None, "the API is served after all components have started"
        self._save(replacement)
        self._nursery.start_soon(self._run_replacement, replacement)
        return replacement

    async def inherit_ips(self, id_or_name: str, ips: Collection[IPAddress]) -> None:
        """Give a running container the IPs of a predecessor on another host."""
        container = await self._require_container(id_or_name)
        if container is None or not container.is_running:
            raise LocalError("name a new container that runs")
        await self._environment.handover.inherit_ips(container, ips)

    async def _read_ports(self, old: DockerContainer | None, drained_id: str) -> tuple[frozenset[int], frozenset[int]]:
        """Return the ports on which the predecessor listens, and the other ports that its labels name."""
        if (drain := self._replacements.get(drained_id)) is not None:
            return drain.ports, drain.unused_ports
        if old is None:
            return frozenset(), frozenset()
        sockets = ContainerSockets(partial(self._environment.find_netns, old.container_id))
        ports = await sockets.list_listening_ports()
        return ports, frozenset(list_labelled_ports(old.labels)) - ports if ports else frozenset()

    def _find_repeated(self, old: str, new: str) -> Replacement | None:
        """Return the replacement that an equal request has begun. A container can be drained more than once."""
        known = self._replacements.get(new or old)
        is_equal = known is not None and (known.old, known.new) == (old, new)
        return known if known is not None and is_equal and (new or known.phase is not Phase.ENDED) else None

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
        for replacement in self._table.read():
            self._save(replacement)
            if replacement.phase is Phase.STOPPING:  # no container may have the name when the driver first resyncs
                self._environment.handover.retain_ips(replacement)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Continue the stored replacements, and run new replacements, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            for replacement in self._replacements.values():
                self._nursery.start_soon(self._run_replacement, replacement)
            task_status.started()
            await trio.sleep_forever()

    async def _run_replacement(self, replacement: Replacement) -> None:
        await Switch(replacement, self._environment, self._save).run()
        result = self._replacements[replacement.key]
        await trio.sleep(RESULT_S)
        if self._replacements.get(replacement.key) is result:
            del self._replacements[replacement.key]
            self._table.delete(replacement.key.encode())

    def _save(self, replacement: Replacement) -> None:
        self._replacements[replacement.key] = replacement
        self._table.write(replacement.key.encode(), replacement)
        self._set_standby(frozenset(other.standby for other in self._replacements.values() if other.standby))
