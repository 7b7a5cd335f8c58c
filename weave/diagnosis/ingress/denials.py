"""Find out whether network policy denies a connection, before a request makes a proxy open that connection.

The proxy's own packets do not have the TTL of a probe, so their denial would be listed as real traffic.
"""

from dataclasses import dataclass
from functools import partial

import trio

from weave.api.diagnosis.findings import Finding
from weave.diagnosis.findings.paths.packets import ANSWERED
from weave.diagnosis.gather.probes import open_probe_at_port
from weave.diagnosis.paths.prober import send_probes
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.features.flows.probes import ProbeLog

REPLY_TIMEOUT_S = 0.5
"""A slower reply only costs a trace."""
TIMEOUT_S = 2.0
"""Without a verdict after this time, the request is sent."""


@dataclass(frozen=True, slots=True)
class DenialFinder:
    """Sends one probe, and traces the connection unless the server accepts that probe."""

    status: RouterStatus
    reader: KernelStateReader
    tracer: Tracer
    probe_log: ProbeLog

    async def find_denial(self, src: TraceEndpoint, dst: TraceEndpoint, port: int) -> Finding | None:
        """Return the trace step in which policy denies a TCP connection of the local container `src`."""
        flow = TracedFlow("tcp", port, all_probes_succeeded=True)  # which skips the slow steps
        with trio.move_on_after(TIMEOUT_S):
            if not await self._is_accepted(src, dst, flow):
                trace = await self.tracer.trace_both_directions(self.status, src, dst, flow)
                return next(iter(trace.policy_denials), None)
        return None

    async def _is_accepted(self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> bool:
        open_probe = partial(open_probe_at_port, flow.protocol, dst.address, flow.port, 0)
        probe = await self.reader.run_in_endpoint_netns(src, open_probe)
        with probe.socket:
            [outcome] = await send_probes(
                [probe],
                0,
                flow,
                self.probe_log,
                logged_as=str(dst.address),
                detects_proxy=False,
                wait_until_lost=partial(trio.sleep, REPLY_TIMEOUT_S),
            )
        return outcome.status == ANSWERED
