"""Register diagnosis with the router. The implementation is imported lazily, on the first request."""

from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import trio

from weave.controllers.component import Component
from weave.controllers.rpc import CAPTURE, CHECK, CHECKS_FEATURE, LAN_PROBES_FEATURE, TRACE
from weave.names import PeerName

if TYPE_CHECKING:
    from weave.features.diagnosis.service import DiagnosisService


class LazyDiagnosisService:
    """Creates the `DiagnosisService` on the first request of an API client or another router."""

    def __init__(self, build: Callable[[], "DiagnosisService"]) -> None:
        """Store the service factory `build`, which is called once, on the first request."""
        self._build_service = build
        self._service: DiagnosisService | None = None
        self._service_created = trio.Event()

    @property
    def component(self) -> Component:
        """Return the tasks, features and message handlers that the router registers for diagnosis."""
        return Component(
            name="diagnosis",
            tasks=(self.run,),
            capabilities={CHECKS_FEATURE: True, LAN_PROBES_FEATURE: True},
            message_handlers={kind: partial(self._dispatch_message, kind) for kind in (TRACE, CHECK, CAPTURE)},
            metrics=lambda: () if self._service is None else self._service.metrics(),
            rejected_message_counts=self._refusal_counts,
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the requests of other routers until cancelled."""
        task_status.started()
        await self._service_created.wait()
        await self.service().run()

    def service(self) -> "DiagnosisService":
        """Return the service, and create it on the first call."""
        if self._service is None:
            self._service = self._build_service()
            self._service_created.set()
        return self._service

    def _dispatch_message(self, kind: str, peer: PeerName, payload: bytes) -> None:
        self.service().rpc_channels[kind].receive_message(peer, payload)

    def _refusal_counts(self) -> Counter[str]:
        return Counter() if self._service is None else self._service.rpc_rejection_counts()
