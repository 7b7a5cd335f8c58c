"""Create the checker and the tracer, and pass them the requests of API clients and other routers."""

from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace

import trio

from weave.addresses import split_destination
from weave.api import codes
from weave.api.check import CheckReport
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.findings import UNCLASSIFIED
from weave.api.report import Report
from weave.api.samples import Sample, SampleKind
from weave.api.text.completion import reject_secondary_ips
from weave.api.trace import TraceReport
from weave.config.settings import Settings
from weave.controllers.component import Component, ComponentRegistry
from weave.controllers.containers.lifecycle import AttachmentManager
from weave.controllers.links.linked_peers import MultiClusterMeshView
from weave.controllers.rpc import CAPTURE, CHECK, TRACE
from weave.defaults import NPC_SOCKET_NAME
from weave.errors import LocalError
from weave.features.diagnosis.checker import Flows, NetworkChecker
from weave.features.diagnosis.host_check import HostChecker
from weave.features.diagnosis.judge.verdict import judge
from weave.features.diagnosis.observations import Observations
from weave.features.diagnosis.policy_check import PolicyCoverageChecker
from weave.features.diagnosis.recording import observations_to_json
from weave.features.diagnosis.results import check_result_to_json, trace_to_json
from weave.features.diagnosis.status import parse_status
from weave.features.diagnosis.trace.endpoints import find_endpoints
from weave.features.diagnosis.trace.kernel_reader import KernelStateReader
from weave.features.diagnosis.trace.path import flow_with_target_port, parse_flow
from weave.features.diagnosis.trace.policy import NpcClient
from weave.features.diagnosis.trace.published import PublishedPortTracer, observe_without_probes
from weave.features.diagnosis.trace.tracer import Tracer
from weave.foreign_interfaces import ForeignInterface
from weave.mesh.service import MeshService
from weave.names import PeerName
from weave.net import Datapath, DatapathConfig
from weave.net.model import DIRECT_DEVICE
from weave.system.recent import CachedResult


class DiagnosisService:
    """Owns the checker and the tracer, which query the kernel, weave-npc and other routers."""

    def __init__(
        self,
        settings: Settings,
        mesh: MeshService,
        linked: MultiClusterMeshView,
        datapath: Datapath,
        containers: AttachmentManager,
        report: Callable[[], Report],
        is_gateway: Callable[[], bool],
        last_answered_name: Callable[[], str],
        last_unanswered_query: Callable[[float], tuple[str, int] | None],
        flows: Flows,
        secondary_interfaces: Callable[[], Iterable[SecondaryInterfaceAttachment]],
        components: ComponentRegistry,
        foreign_interfaces: Callable[[], Sequence[ForeignInterface]],
    ) -> None:
        self._secondary_interfaces = secondary_interfaces
        self._cached_status = status = CachedResult(lambda: parse_status(report()))
        reader = KernelStateReader(settings, datapath, containers, status)
        self._npc_client = policy = NpcClient(settings.socket.with_name(NPC_SOCKET_NAME))
        self.tracer = Tracer(mesh=mesh, reader=reader, policy=policy, status=status)
        self._published_tracer = PublishedPortTracer(
            self.tracer, components, containers.attachments, foreign_interfaces
        )
        tunnels = (*DatapathConfig(PeerName(""), port=settings.vxlan_port).tunnel_device_names.values(), DIRECT_DEVICE)
        self.checker = NetworkChecker(
            settings,
            mesh=mesh,
            reader=reader,
            tracer=self.tracer,
            report=report,
            status=status,
            host_checker=HostChecker(
                settings, reader, policy, status, is_gateway, last_answered_name, last_unanswered_query
            ),
            coverage_checker=PolicyCoverageChecker(policy, components, containers.attachments, foreign_interfaces),
            tunnels=tunnels,
            flows=flows,
            components=components,
            linked=linked,
        )
        self.support_bundles = self.checker.bundle_collector
        self._finding_counts = Counter[tuple[str, str]]()
        self.rpc_channels = {TRACE: self.tracer.rpc, CHECK: self.checker.rpc, CAPTURE: self.checker.capture_server.rpc}
        self.components = (
            Component(
                name="checks",
                tasks=(self.run,),
                metrics=self.metrics,
                rejected_message_counts=self.rpc_rejection_counts,
            ),
        )

    def rpc_rejection_counts(self) -> Counter[str]:
        """Return the number of dropped RPC messages, by reason."""
        return sum((calls.dropped_message_counts for calls in self.rpc_channels.values()), Counter[str]())

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Handle the requests of other routers until cancelled."""
        async with trio.open_nursery() as nursery:
            for calls in self.rpc_channels.values():
                nursery.start_soon(calls.run)
            nursery.start_soon(self.checker.capture_server.expire_captures)
            task_status.started()

    async def trace(self, source: str, destination: str, port: str | None) -> TraceReport:
        """Compare the desired and the actual state on the path between two endpoints."""
        self._cached_status.invalidate()
        destination, port = split_destination(destination, port)
        reject_secondary_ips(self._secondary_interfaces(), (source, destination))
        status = self._cached_status()
        flow = flow_with_target_port(status, destination, parse_flow(port))
        if (published := await self._published_tracer.trace(status, source, destination, flow)) is not None:
            return published.to_json()
        return trace_to_json(
            await self.tracer.trace_both_directions(status, *find_endpoints(status, source, destination), flow)
        )

    async def check(
        self,
        source: str | None,
        destination: str | None,
        port: str | None,
        *,
        repair: bool = True,
        record: bool = False,
    ) -> CheckReport:
        """Check all hosts, or the path between two endpoints. With `record`, include the observations."""
        observations = await self._observe(source, destination, port, repair=repair)
        report = check_result_to_json(judge(observations))
        # The codes of newer routers must not add labels without a limit.
        known = {*codes.finding_types_by_code(), *codes.RETIRED_CODES}
        self._finding_counts.update(
            (row["Code"] if row["Code"] in known else UNCLASSIFIED, row["State"]) for row in report["Findings"]
        )
        return {**report, "Observations": observations_to_json(observations)} if record else report

    def metrics(self) -> list[Sample]:
        """Return the number of findings that checks on this host have reported, by code and severity."""
        return [
            Sample(
                "weave_check_findings_total",
                "Findings of `weave check` on this host.",
                SampleKind.COUNTER,
                count,
                (("code", code), ("severity", severity)),
            )
            for (code, severity), count in sorted(self._finding_counts.items())
        ]

    async def _observe(
        self, source: str | None, destination: str | None, port: str | None, *, repair: bool
    ) -> Observations:
        self._cached_status.invalidate()
        if source is None and destination is None:
            return await self.checker.observe_network()
        if source is None or destination is None:
            raise LocalError("specify both a source and a destination, or neither to check all hosts")
        destination, port = split_destination(destination, port)
        reject_secondary_ips(self._secondary_interfaces(), (source, destination))
        flow = replace(parse_flow(port), should_repair_datapath=repair)
        published = await self._published_tracer.trace(self._cached_status(), source, destination, flow)
        if published is not None and (observed := observe_without_probes(published)) is not None:
            return observed
        return await self.checker.observe_connection(source, destination, flow)

    async def policies_selecting_ip(self, address: str) -> Sequence[object] | None:
        """Return the policies that select the container with this IP; None if weave-npc does not run on this host."""
        return await self._npc_client.list_policies_selecting_ip(address)
