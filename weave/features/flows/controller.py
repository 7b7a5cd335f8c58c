"""Collect the flows of all hosts for `weave flows`."""

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence

import trio

from weave.api.monitoring.flows import FlowQuery, FlowReport, FlowsReport, HttpRequestCountReport, merge_flows
from weave.api.traffic.services import ServiceReport
from weave.controllers.component import Component
from weave.controllers.rpc import Body, RpcChannel, call_all_hosts
from weave.features.flows.aggregation import resolve_services
from weave.features.flows.collector import FlowCollector
from weave.features.flows.messages import (
    KIND,
    QUERY,
    decode_flows,
    decode_http_request_counts,
    decode_probes,
    decode_watched_seconds,
    encode_flows,
)
from weave.features.flows.probes import AgedProbe, ProbeLog, mark_probes
from weave.mesh.service import MeshService
from weave.model.names import PeerName
from weave.nft.hooks import FLOWS
from weave.nft.managed import ManagedTable
from weave.wire import Plain

COUNTS_FLOWS = "flows"
"""The capability of a router that counts flows. Its value is false with `--no-flows`."""
RPC_TIMEOUT_S = 3.0
OFF = "does not count connections (--no-flows)"


class FlowController:
    """Queries all hosts for their flows, and answers the queries of other hosts."""

    def __init__(
        self,
        mesh: MeshService,
        nickname: str,
        collector: FlowCollector | None,
        domain: str,
        services: Callable[[], Sequence[ServiceReport]],
        probe_log: ProbeLog,
    ) -> None:
        """Create the controller. `collector` is None if flow counting is disabled on this host."""
        self.rpc = RpcChannel(mesh, KIND, self._handle_flow_query)
        self.probe_log = probe_log
        self._mesh = mesh
        self._nickname = nickname
        self._collector = collector
        self._domain = domain
        self._services = services

    @property
    def component(self) -> Component:
        """Return the hooks that the router registers for flow collection."""
        return Component(
            name="flows",
            tasks=(self.run,),
            message_handlers={KIND: self.rpc.receive_message},
            rejected_message_counts=lambda: self.rpc.dropped_message_counts,
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Collect flows and answer the queries of other routers until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(self.rpc.run)
            if self._collector is None:
                unused = ManagedTable("flows", (FLOWS,), tuple, impact="cannot remove the flow counters")
                await nursery.start(unused.run)
            else:
                await nursery.start(self._collector.run)
            task_status.started()

    async def report(self, query: FlowQuery) -> FlowsReport:
        """Return the flows of all reachable hosts."""
        query = self._resolve_services(query)
        flows, requests, reason = ([], [], OFF) if self._collector is None else await self._collector.reports(query)
        missing = {self._nickname: reason} if reason else {}
        counting: dict[str, PeerName] = {}
        nicknames = self._mesh.core.unique_nicknames()
        for peer in self._mesh.core.peers():
            host = nicknames[peer.name]
            if peer.is_self:
                continue
            if not peer.reachable:
                missing[host] = "is not reachable"
            elif peer.features.get(COUNTS_FLOWS) is False:
                missing[host] = OFF
            else:
                counting[host] = peer.name

        probes = defaultdict[str, list[AgedProbe]](list)  # by the nickname that a client has in its flows
        watched = [] if self._collector is None else [*self._collector.watched_seconds(flows, query.since_s).items()]

        async def query_peer(
            peer: PeerName, host: str
        ) -> tuple[list[FlowReport], int, str, list[HttpRequestCountReport]]:
            answer = await self.rpc.call(peer, QUERY.to_map(query))
            probes[self._mesh.core.nicknames().get(peer) or peer] += decode_probes(answer)
            watched.extend(decode_watched_seconds(answer))
            return *decode_flows(answer, host), decode_http_request_counts(answer, host)

        answers, unanswered = await call_all_hosts(counting, query_peer, RPC_TIMEOUT_S)
        missing |= unanswered | {host: reason for host, (_, _, reason, _) in answers.items() if reason}
        flows += (flow for host_flows, *_ in answers.values() for flow in host_flows)
        probes[self._nickname] += self.probe_log.list_recent(trio.current_time(), query.since_s)
        merged = merge_flows(
            mark_probes(flows, probes),
            missing,
            sum(more for _, more, *_ in answers.values()),
            [*requests, *(row for *_, host_requests in answers.values() for row in host_requests)],
        )
        return {**merged, "Watched": dict(sorted(watched))}  # the longest time of each container is sorted last

    async def _handle_flow_query(self, request: Body) -> Mapping[str, Plain]:
        if self._collector is None:
            return encode_flows([], OFF)
        query = self._resolve_services(QUERY.from_map(request))
        flows, requests, reason = await self._collector.reports(query)
        probes = self.probe_log.list_recent(trio.current_time(), query.since_s)
        return encode_flows(flows, reason, requests, probes, self._collector.watched_seconds(flows, query.since_s))

    def _resolve_services(self, query: FlowQuery) -> FlowQuery:
        """Replace the service names in a flow query by the backends of those services."""
        return resolve_services(query, self._services(), self._domain) if query.source or query.destination else query
