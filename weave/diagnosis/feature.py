"""Register `weave check` and `weave trace` with the router. Their modules are loaded at the first request."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from weave.api.errors import RouterNotReady
from weave.api.monitoring.flows import FlowQuery, FlowReport
from weave.api.report import Report
from weave.controllers.component import Feature, Stage
from weave.controllers.lazy import LazyFeature
from weave.controllers.router_core import RouterCore
from weave.controllers.rpc import CAPTURE, CHECK, TRACE, refuse_until_restart
from weave.features.flows.controller import FlowController
from weave.model.names import PeerName
from weave.runtimes.secondary.controller import SecondaryInterfaceController

if TYPE_CHECKING:
    from weave.diagnosis.service import DiagnosisService


def build(
    core: RouterCore, report: Callable[[], Report], flows: FlowController, secondary: SecondaryInterfaceController
) -> Feature[LazyFeature[DiagnosisService]]:
    """Build the loader of the diagnosis. It never restarts a router, because one check would restart all routers."""

    async def current_flows(query: FlowQuery) -> Sequence[FlowReport]:
        return (await flows.report(query))["Flows"]

    def build_service() -> DiagnosisService:
        from weave.diagnosis.service import Dependencies, DiagnosisService

        dns = None if core.name_servers is None else core.name_servers.server
        router = Dependencies(
            settings=core.settings,
            mesh=core.mesh,
            linked=core.linked,
            datapath=core.datapath,
            containers=core.containers,
            report=report,
            is_gateway=lambda: core.exposure.is_masquerading,
            last_answered_name=lambda: "" if dns is None else dns.last_answered_name,
            last_unanswered_query=lambda since: None if dns is None else dns.last_unanswered_query(since),
            flows=current_flows,
            secondary_interfaces=secondary.attachments,
            components=core.component_registry,
            inventory=core.runtime_inventory,
            foreign_interfaces=lambda: core.foreign_interfaces.interfaces,
            probe_log=flows.probe_log,
            store=core.state_store,
        )
        return DiagnosisService(router)

    diagnosis = LazyFeature("`weave check`", build_service, core.component_registry)

    def receive_message(kind: str, peer: PeerName, payload: bytes) -> None:
        try:
            service = diagnosis.load()
        except RouterNotReady:
            refuse_until_restart(core.linked, kind, peer, payload)
        else:
            service.rpc_channels[kind].receive_message(peer, payload)

    return Feature(
        name="diagnosis",
        stage=Stage.AFTER_LINKS,
        controller=diagnosis,
        parts=(diagnosis.component,),
        message_handlers={kind: partial(receive_message, kind) for kind in (TRACE, CHECK, CAPTURE)},
    )
