"""Run the collectors of a check, so that one that is slow or fails loses only its own facts, and says so.

A collector may block in a thread that cannot be cancelled, for example on a dead NFS mount. So collectors run in the
router's nursery, and a check stops waiting for them at its deadline.
"""

import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.clock import sleep_until_multiple_of
from weave.controllers.containers.runtime_inventory import RuntimeInventory
from weave.controllers.rpc import Body, Handler, RpcChannel
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.mesh.service import MeshService
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.model.names import PeerName
from weave.system.readings import CommandTimeout
from weave.system.shared_readings import free_readings, max_reading_age_s, share_readings
from weave.wire import Plain, expect_int

log = logging.getLogger("weave.router")

BLOCKED_S = 30.0
"""The run time after which a collector counts as blocked. It is not started again, so that threads do not pile up."""
FREE_READINGS_S = 60.0
"""The interval at which the readings of past checks are freed."""
RUNTIME_TIMEOUT_S = 4.0
"""The timeout for the list of containers. While Docker hangs, the collectors would wait for it one after another."""
MAX_SAMPLE = 32
"""The number of containers of a host that get a test which needs a thread for each container."""


async def list_containers(inventory: RuntimeInventory, *, includes_stopped: bool = False) -> list[RuntimeContainer]:
    """Return the runtimes' containers; raise `EnvironmentFailure` if a runtime fails or is too slow."""
    with trio.move_on_after(RUNTIME_TIMEOUT_S):
        return await inventory.list_containers(includes_stopped=includes_stopped)
    raise EnvironmentFailure("the runtime did not respond")


def sample_containers[T](host: Host, what: str, containers: Sequence[T]) -> tuple[Sequence[T], list[Finding]]:
    """Return the containers whose `what` is tested, and a note if there are more."""
    if len(containers) <= MAX_SAMPLE:
        return containers, []
    note = codes.ADDRESS_NOT_TESTED.finding(
        host, target=f"{what} of some containers", error=f"a check samples {MAX_SAMPLE} containers of a host"
    )
    return containers[:MAX_SAMPLE], [note.qualified(Qualifier.HARMLESS)]


class CheckChannel(RpcChannel):
    """Sends the age of the check with each request, so that the other router also reads each fact only once."""

    def __init__(self, mesh: MeshService, kind: str, handler: Handler, concurrency: int) -> None:
        super().__init__(mesh, kind, partial(_handle_with_shared_readings, handler), concurrency)

    async def call(self, peer: PeerName, request: Mapping[str, Plain]) -> Body:
        """Send a request of the current check to a peer, and return the response."""
        return await super().call(peer, {**request, "age_ms": int(max_reading_age_s() * 1000)})


async def _handle_with_shared_readings(handler: Handler, request: Body) -> Mapping[str, Plain]:
    with share_readings(expect_int(request.get("age_ms", 0), "an age") / 1000):
        return await handler(request)


class CollectorBatch:
    """The collectors of one check on one host."""

    def __init__(self, nursery: trio.Nursery, running: list[tuple[str, float]], host: Host, timeout_s: float) -> None:
        self.failures: list[Finding] = []
        """A finding for each awaited collector that has returned no facts."""
        self._nursery = nursery
        self._running = running
        self._host = host
        self._timeout_s = timeout_s
        self._deadline = trio.current_time() + timeout_s
        self._scopes: list[trio.CancelScope] = []

    def start[T, F](
        self, what: str, collect: Callable[[], Awaitable[T]], fallback: F
    ) -> Callable[[], Awaitable[T | F]]:
        """Start the collector for `what`, such as `the firewall`. Return a function that waits for its facts.

        That function returns `fallback`, and adds to `failures`, if the collector fails or misses the deadline.
        """
        done, scope = trio.Event(), trio.CancelScope()
        self._scopes.append(scope)
        facts: T | F = fallback
        error: BaseException | None = CommandTimeout(f"no result in {self._timeout_s:g} s")

        async def run() -> None:
            nonlocal facts, error
            with scope:
                try:
                    facts, error = await self._run_unless_blocked(what, collect), None
                except* (OSError, WeaveError) as group:
                    error = _first_error(group)
                except* Exception as group:  # a supervisor: an error in a diagnosis must not end the router
                    error = _first_error(group)
                    log.exception("a collector of the check has failed", extra=fields(collector=what))
            done.set()

        async def wait() -> T | F:
            with trio.move_on_at(self._deadline):
                await done.wait()
            if error is not None:
                code = codes.HOST_CHECK_TIMED_OUT if isinstance(error, CommandTimeout) else codes.HOST_NOT_CHECKED
                self.failures.append(code.finding(self._host, what=what, error=error))
            return facts

        self._nursery.start_soon(run)
        return wait

    def cancel(self) -> None:
        """Cancel the collectors that still run, without waiting for them."""
        for scope in self._scopes:
            scope.cancel()

    async def _run_unless_blocked[T](self, what: str, collect: Callable[[], Awaitable[T]]) -> T:
        now = trio.current_time()
        if any(name == what and now - started_at > BLOCKED_S for name, started_at in self._running):
            raise EnvironmentFailure("the reading of an earlier check is still blocked")
        self._running.append((what, now))
        try:
            return await collect()
        finally:
            self._running.remove((what, now))


class CollectorSupervisor:
    """Owns the tasks of all collectors."""

    def __init__(self) -> None:
        self._nursery: trio.Nursery | None = None
        self._started = trio.Event()
        self._running: list[tuple[str, float]] = []
        """The name and the start time of each running collector."""

    async def run(self) -> None:
        """Run collectors until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._started.set()
            while True:
                await sleep_until_multiple_of(FREE_READINGS_S)
                free_readings()

    @asynccontextmanager
    async def open_batch(self, host: Host, timeout_s: float) -> AsyncIterator[CollectorBatch]:
        """Yield a batch for a check of this host. Collectors that still run at the end of the block are cancelled."""
        await self._started.wait()
        assert self._nursery is not None
        batch = CollectorBatch(self._nursery, self._running, host, timeout_s)
        try:
            yield batch
        finally:
            batch.cancel()


def _first_error(error: BaseException) -> BaseException:
    return _first_error(error.exceptions[0]) if isinstance(error, BaseExceptionGroup) else error
