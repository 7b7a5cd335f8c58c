"""Register diagnosis with the router. The implementation is imported lazily, on the first request."""

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

import trio

from weave.api.check import CheckReport
from weave.api.trace import TraceReport
from weave.controllers.part import Part
from weave.controllers.rpc import CAPTURE, CHECK, CHECKS_FEATURE, LAN_PROBES_FEATURE, TRACE
from weave.names import PeerName

if TYPE_CHECKING:
    from weave.features.diagnosis.bundles import Bundles
    from weave.features.diagnosis.service import DiagnosisService


class Diagnosis:
    """Forwards the requests of API clients and other routers to a `DiagnosisService` that it creates on demand."""

    def __init__(self, build: Callable[[], "DiagnosisService"]) -> None:
        """Store the service factory `build`, which is called once, on the first request."""
        self._build = build
        self._service: DiagnosisService | None = None
        self._created = trio.Event()

    @property
    def part(self) -> Part:
        """Return the tasks, features and message handlers that the router registers for diagnosis."""
        return Part(name="diagnosis", tasks=(self.run,), features={CHECKS_FEATURE: True, LAN_PROBES_FEATURE: True},
                    messages={kind: partial(self._message, kind) for kind in (TRACE, CHECK, CAPTURE)},
                    refused=self._refused)

    @property
    def bundles(self) -> "Bundles":
        """Return the collector of bug report files."""
        return self._loaded().bundles

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the requests of other routers until cancelled."""
        task_status.started()
        await self._created.wait()
        await self._loaded().run()

    async def trace(self, source: str, destination: str, port: str | None) -> TraceReport:
        """Compare the desired and the actual state on the path between two endpoints."""
        return await self._loaded().trace(source, destination, port)

    async def check(self, source: str | None, destination: str | None, port: str | None, *,
                    repair: bool = True) -> CheckReport:
        """Check all hosts, or the path between two endpoints."""
        return await self._loaded().check(source, destination, port, repair=repair)

    async def policies(self, address: str) -> Sequence[object] | None:
        """Return the policies that select the container with this IP; None if weave-npc does not run on this host."""
        return await self._loaded().policy.selecting(address)

    def _loaded(self) -> "DiagnosisService":
        if self._service is None:
            self._service = self._build()
            self._created.set()
        return self._service

    def _message(self, kind: str, peer: PeerName, payload: bytes) -> None:
        self._loaded().calls[kind].message(peer, payload)

    def _refused(self) -> Counter[str]:
        return Counter() if self._service is None else self._service.refused()
