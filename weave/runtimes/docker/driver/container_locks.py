"""Find out which containers Docker has locked, because it is starting or stopping them.

Docker has no API for that, but the inspection of a locked container blocks. Each container has at most one inspection,
which stays open until Docker answers. So all address requests of a burst, and the restart queue, share one proof.
"""

from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field

import trio

from weave.errors import EnvironmentFailure
from weave.runtimes.docker.client.engine import START_DEADLINE_S, DockerApiClient

POLL_INTERVAL_S = 0.01
QUIET_POLLS = 5
"""The polls without any response that prove the locks. Unlike a timer, they also hold if the event loop stalls."""
SEARCH_TIMEOUT_S = 1.0
MAX_INSPECTED = 64
"""The maximum number of containers that one search inspects."""


@dataclass(slots=True)
class _Inspection:
    ended: trio.Event = field(default_factory=trio.Event)
    has_proved_lock: bool = False


class ContainerLockProbe:
    """Owns the open inspections."""

    def __init__(self, engine: DockerApiClient) -> None:
        self._engine = engine
        self._open_inspections: dict[str, _Inspection] = {}
        """By container name."""
        self._nursery: trio.Nursery | None = None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run the inspections until cancelled."""
        async with trio.open_nursery() as self._nursery:
            task_status.started()
            await trio.sleep_forever()

    async def wait_until_unlocked(self, name: str) -> None:
        """Wait until Docker answers an inspection, or until the inspection fails or times out."""
        await self._inspect(name).ended.wait()

    async def prove_lock(self, name: str) -> None:
        """Probe a container that may be about to request an address, so that its request does not have to."""
        with suppress(EnvironmentFailure):  # the request probes again, and reports the failure
            await self.find_locked([name], limit=1)

    async def find_locked(self, names: Collection[str], *, limit: int) -> set[str]:
        """Return the locked containers among `names`. If `limit` of them are known, do not search for others."""
        known = {name for name in names if self._is_known_locked(name)}
        if len(known) >= min(limit, len(names)):
            return known
        inspections = {name: self._inspect(name) for name in sorted(names)[:MAX_INSPECTED]}
        with trio.move_on_after(SEARCH_TIMEOUT_S):
            await self._prove_locks(inspections)
        return _list_blocked(inspections)

    def _is_known_locked(self, name: str) -> bool:
        return name in self._open_inspections and self._open_inspections[name].has_proved_lock

    async def _prove_locks(self, inspections: Mapping[str, _Inspection]) -> None:
        """Wait until Docker has answered a later request, and has then stopped answering these inspections."""
        await self._engine.negotiate_api_version()
        quiet_polls = 0
        while quiet_polls < QUIET_POLLS:
            blocked = _list_blocked(inspections)
            if all(map(self._is_known_locked, blocked)):
                return
            await trio.sleep(POLL_INTERVAL_S)
            quiet_polls = quiet_polls + 1 if blocked == _list_blocked(inspections) else 0
        for inspection in inspections.values():
            inspection.has_proved_lock = True

    def _inspect(self, name: str) -> _Inspection:
        assert self._nursery is not None, "requests arrive only while the driver runs"
        if name not in self._open_inspections:
            self._open_inspections[name] = _Inspection()
            self._nursery.start_soon(self._send_inspection, name)
        return self._open_inspections[name]

    async def _send_inspection(self, name: str) -> None:
        with suppress(EnvironmentFailure):  # the container was removed or hangs, or Docker is stopping
            await self._engine.call("GET", "containers", name, "json", deadline_s=START_DEADLINE_S)
        self._open_inspections.pop(name).ended.set()


def _list_blocked(inspections: Mapping[str, _Inspection]) -> set[str]:
    return {name for name, inspection in inspections.items() if not inspection.ended.is_set()}
