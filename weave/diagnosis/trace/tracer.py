"""Run `weave trace`: read the kernel for local endpoints, and query the routers of remote endpoints.

A router responds only for endpoints on its host. It reveals nothing that `weave trace` on that host does not show.
"""

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host
from weave.controllers.rpc import MAX_CONCURRENT, TRACE, Body
from weave.diagnosis.collectors import CheckChannel
from weave.diagnosis.findings.runtime_advice import adapt_fix_to_runtime
from weave.diagnosis.judge.path_verdict import HOST_STEPS, list_faults, list_problems
from weave.diagnosis.results import OneWayTrace, TwoWayTrace
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, egress_ip_of, endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.messages import TRACE_REQUEST, TraceRequest, decode_steps, encode_steps
from weave.diagnosis.trace.path import TraceContext, TracedFlow, traces_to_run_on_gateway
from weave.diagnosis.trace.policy import NpcClient
from weave.diagnosis.trace.steps import trace_steps
from weave.errors import EnvironmentFailure, RemoteError
from weave.mesh.service import MeshService
from weave.system.concurrency import gather
from weave.system.recent import CachedResult
from weave.system.shared_readings import max_reading_age_s
from weave.wire import Plain

REPAIRABLE = frozenset({"host", "container", "neighbour", "forwarding"})
"""The steps that the router can repair."""
TIMEOUT_S = 5.0
"""The timeout for the remote router, which may need a second while it programs the kernel."""


class Tracer:
    """Checks the settings on the path between two endpoints, on both hosts."""

    def __init__(
        self, *, mesh: MeshService, reader: KernelStateReader, policy: NpcClient, status: CachedResult[RouterStatus]
    ) -> None:
        self.rpc = CheckChannel(mesh, TRACE, self._handle_trace_request, 2 * MAX_CONCURRENT)
        self._mesh = mesh
        self._reader = reader
        self.npc_client = policy
        self._cached_status = status

    async def trace_both_directions(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> TwoWayTrace:
        """Trace the forward and return paths between two endpoints."""
        sides = [(src, dst, flow), *([(dst, src, replace(flow, is_return_path=True))] if dst.overlay_endpoint else [])]
        # Replies do not prove that the packets had the egress IP as their source, so its owner is always traced.
        needs_lan_host = not flow.all_probes_succeeded or egress_ip_of(status, src, dst) is not None
        extra = (
            traces_to_run_on_gateway(status, src, dst, replace(flow, all_probes_succeeded=False))
            if needs_lan_host
            else []
        )
        directions = await gather(lambda side: self.trace_direction(status, *side), [*sides, *extra])
        if extra:  # show that host only if it blocks the packet
            blocks = [step for step in list_problems(directions[1].steps) if step.category in HOST_STEPS]
            if flow.all_probes_succeeded:
                blocks = [step for step in blocks if step.has_code(codes.EGRESS_FOREIGN_SNAT)]
            directions[1] = replace(directions[1], steps=blocks)
        return TwoWayTrace(src, dst, directions if directions[-1].steps else directions[:1])

    async def trace_direction(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> OneWayTrace:
        """Trace the packets that one endpoint sends, on the host of that endpoint."""
        request = TraceRequest(src.address, dst.address, flow, (src.user_argument, dst.user_argument))
        steps = (
            await self._trace_locally(status, src, dst, flow)
            if src.is_local
            else await self._trace_remotely(src.host, request)
        )
        return OneWayTrace(src.host, steps)

    async def _trace_locally(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> list[Finding]:
        """Return the trace steps for a local sender. With `flow.should_repair_datapath`, repair faults first."""
        steps = await self._build_local_steps(status, src, dst, flow)
        if flow.should_repair_datapath and any(map(_is_repairable_by_reconcile, list_faults(steps))):
            await self._reader.repair_datapath()
            steps = await self._build_local_steps(self._cached_status(), src, dst, flow)
        return [*(adapt_fix_to_runtime(step, src) for step in steps), *self._reader.recent_drift_repair_findings()]

    async def _build_local_steps(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> list[Finding]:
        path = TraceContext(status, await self._reader.read_path_state(src, dst, flow), src, dst, flow)
        if src.is_host or (flow.is_return_path and dst.is_host and dst.is_local):  # a host may call its own containers
            return list(trace_steps(path))
        read_resolv_conf = partial(self._reader.resolv_conf, src)
        return [*trace_steps(path), *await self.npc_client.trace_policy(status, src, dst, flow, read_resolv_conf)]

    async def _trace_remotely(self, host: Host, request: TraceRequest) -> list[Finding]:
        """Request the steps of one direction from a remote router."""
        if not self._mesh.core.is_reachable(host.peer):
            return [codes.TRACE_HOST_UNREACHABLE.finding(nickname=host)]
        with trio.move_on_after(TIMEOUT_S):
            try:
                return decode_steps(await self.rpc.call(host.peer, TRACE_REQUEST.to_map(request)))
            except RemoteError as exc:
                return [codes.TRACE_RESPONSE_INVALID.finding(nickname=host, error=exc)]
        return [codes.ROUTER_UNRESPONSIVE.finding(host=host)]

    async def _handle_trace_request(self, request: Body) -> Mapping[str, Plain]:
        decoded = TRACE_REQUEST.from_map(request)
        if not (decoded.flow.all_probes_succeeded and endpoint_at(self._cached_status(), decoded.source).is_local):
            self._cached_status.invalidate(max_reading_age_s())  # a stale report must not become a finding
        status = self._cached_status()
        src = endpoint_at(status, decoded.source, decoded.source_and_destination_args[0])
        dst = endpoint_at(status, decoded.destination, decoded.source_and_destination_args[1])
        if not src.is_local:
            where = f", but on {src.overlay_endpoint.nickname}" if src.overlay_endpoint is not None else ""
            return encode_steps([codes.ENDPOINT_MOVED.finding(address=src.address, where=where)])
        try:
            return encode_steps(await self._trace_locally(status, src, dst, decoded.flow))
        except EnvironmentFailure as exc:
            return encode_steps([codes.TRACE_FAILED.finding(error=exc)])


def _is_repairable_by_reconcile(step: Finding) -> bool:
    """Return whether reconciling the datapath can repair the fault that a trace step reports.

    Faults inside a running container do not qualify, because the router changes no settings there.
    """
    is_inside = step.category == "container" and step.is_safe_to_fix
    return step.category in REPAIRABLE and not is_inside
