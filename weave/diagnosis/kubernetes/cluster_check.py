"""Probe the pod network and the ClusterIPs from real pods, for plain `weave check`.

No client has asked for these connections. So policy is evaluated first, and only allowed probes are sent.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.firewall.owners import has_foreign_policy_controller
from weave.diagnosis.judge.addresses import first_unintended_path_fault
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.kubernetes import has_reached_pod, is_allowed_by_policy, pod_network_findings
from weave.diagnosis.kubernetes.service_check import KubeServiceChecker
from weave.diagnosis.kubernetes.services import MAX_LISTED, KubeService, resolve_cluster_ip
from weave.diagnosis.paths.address_check import AddressChecker, flows_for_service_ports
from weave.diagnosis.paths.path_check import MAX_SERVICES, PathChecker
from weave.diagnosis.paths.startup_check import StartupChecker
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import EndpointPairs, TraceEndpoint, endpoint_at
from weave.diagnosis.trace.path import ANY_FLOW, TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import WeaveError
from weave.model.containers.labels import pod_key_of
from weave.model.protocols import DNS_PORT
from weave.nft.foreign.reader import read_ruleset
from weave.system.concurrency import gather

DEADLINE_S = 15.0
"""Less than the time for which a router waits for the findings of another host."""
MAX_PODS = 3
"""The number of pods that are tried, because one pod may be isolated on purpose."""
MAX_CLUSTER_IPS = 32
MAX_CONCURRENT_SERVICES = 4
"""Other routers drop the trace requests above their limit."""


class ClusterChecker:
    """Sends probes from the pods of this node."""

    def __init__(
        self,
        tracer: Tracer,
        paths: PathChecker,
        addresses: AddressChecker,
        kube_services: KubeServiceChecker,
        startup: StartupChecker,
    ) -> None:
        self._tracer = tracer
        self._path_checker = paths
        self._address_checker = addresses
        self._kube_services = kube_services
        self._startup_checker = startup
        self._service_limiter = trio.CapacityLimiter(MAX_CONCURRENT_SERVICES)

    async def check_pod_network(self, status: RouterStatus) -> list[Finding]:
        """Probe the pods of this node and of the next node, so that each node is tested as a sender and a receiver."""
        pods = _list_pods(status)
        peers = sorted({pod.host.peer for pod in pods}, key=lambda peer: (peer < status.peer_name, peer))[:2]

        async def check(pairs: EndpointPairs) -> list[Finding]:
            return await _run_probes("the pod network", *pairs[0], partial(self._probe_pod_pairs, status, pairs))

        groups = [pairs for peer in peers if (pairs := _choose_pod_pairs(pods, peer))]
        return [finding for findings in await gather(check, groups) for finding in findings]

    async def _probe_pod_pairs(self, status: RouterStatus, pairs: EndpointPairs) -> list[Finding]:
        async def probe(pair: tuple[TraceEndpoint, TraceEndpoint]) -> PathCheckResult | None:
            listening, _ = await self._path_checker.list_listening_ports(pair[1])
            port = next((port for protocol, port in listening if protocol == "tcp"), ANY_FLOW.port)
            flow = TracedFlow("tcp", port, is_explicit_port=True, runs_extra_tests=False)
            if not await self._is_allowed(status, *pair, flow):
                return None
            return await self._path_checker.probe_and_trace(*pair, [flow], [])

        if (first := await probe(pairs[0])) is not None and has_reached_pod(first):
            return []
        if paths := [*filter(None, await gather(probe, pairs))]:  # also repeats the first probes
            return pod_network_findings(paths)
        nodes = "the same node" if pairs[0][1].is_local else "other nodes"  # without names, the nodes' notes merge
        return [codes.POD_NETWORK_NOT_PROBED.finding(status.host, nodes=nodes)]

    async def check_services(self, status: RouterStatus) -> list[Finding]:
        """Check the endpoints of each Service, and connect to its ClusterIP."""
        services, findings = await self._kube_services.read(
            lambda services: [service for service in services if service.cluster_ips and service.selector]
        )
        faults, servers = [], []
        for service in sorted(services, key=lambda service: service.namespace != "kube-system"):
            server = resolve_cluster_ip(service, service.cluster_ips[0], ANY_FLOW, status.nickname)
            if isinstance(server, Finding):
                faults.append((service, server))
            else:
                servers.append((service, server))
        findings += await gather(lambda fault: self._qualify_endpoint_fault(*fault), faults)
        pods = _list_pods(status)
        unprobed: list[str] = []

        async def probe(service: KubeService, server: VirtualServer) -> list[Finding]:
            return await self._probe_service(status, _choose_clients(pods, service, server), server, unprobed)

        for probed in await gather(lambda pair: probe(*pair), servers[:MAX_CLUSTER_IPS]):
            findings += probed
        if len(servers) > MAX_CLUSTER_IPS:
            findings.append(codes.TOO_MANY_ADDRESSES.finding(max_addresses=MAX_CLUSTER_IPS, count=len(servers)))
        if unprobed:
            listed = abbreviate_list(sorted(unprobed), MAX_LISTED)
            findings.append(codes.KUBE_SERVICES_NOT_PROBED.finding(node=status.host, services=listed))
        return findings

    async def _qualify_endpoint_fault(self, service: KubeService, fault: Finding) -> Finding:
        """Return a fault as a warning if the workload is scaled to zero, starts, or runs only on other nodes."""
        running = [endpoint.address for endpoint in service.endpoints if not endpoint.is_terminating]
        if not running:
            return fault.qualified(Qualifier.STOPPED)
        if fault.has_code(codes.KUBE_SERVICE_NO_LOCAL_ENDPOINT):
            return fault.qualified(Qualifier.UNUSED)
        is_starting = fault.has_code(codes.KUBE_SERVICE_NOT_READY) and any(
            await gather(self._startup_checker.is_starting, running[:MAX_PODS])
        )
        return fault.qualified_if(is_starting, Qualifier.STARTING)

    async def _probe_service(
        self, status: RouterStatus, clients: Sequence[TraceEndpoint], server: VirtualServer, unprobed: list[str]
    ) -> list[Finding]:
        """Probe a Service from the first client that policy allows. Without one, add the Service to `unprobed`."""
        target, dst = f"the Service {server.name}", TraceEndpoint(server.name, server.address, None, server)

        async def probe() -> list[Finding]:
            for client in clients:
                async with self._service_limiter:
                    flows = await self._list_allowed_flows(status, client, server)
                if flows:
                    return await self._probe_cluster_ip(client, dst, flows, target)
            unprobed.append(server.name)
            return []

        return await (_run_probes(target, clients[0], dst, probe) if clients else probe())

    async def _list_allowed_flows(
        self, status: RouterStatus, client: TraceEndpoint, server: VirtualServer
    ) -> list[TracedFlow]:
        """Return the ports of a Service that answer probes, and that policy allows for a client."""
        backend = endpoint_at(status, server.backends[0])
        return [
            replace(flow, runs_extra_tests=False)
            for flow in flows_for_service_ports(server)[:MAX_SERVICES]
            if (flow.protocol == "tcp" or flow.port == DNS_PORT)
            and (port := server.backend_port(backend.address, flow.protocol, flow.port))
            and await self._is_allowed(status, client, backend, TracedFlow(flow.protocol, port))
        ]

    async def _probe_cluster_ip(
        self, client: TraceEndpoint, dst: TraceEndpoint, flows: Sequence[TracedFlow], target: str
    ) -> list[Finding]:
        """Return the fault of a Service on which no port works. Many charts declare ports that are not in use."""
        probed = await self._path_checker.probe_without_trace(client, dst, flows, flows)
        if any(probes.is_answered for probes in probed.probe_results):
            return []
        paths = await self._address_checker.check_once(client, dst, flows[0])
        backends = [path.trace.destination.address for path in paths[1:]]
        is_starting = any(await gather(self._startup_checker.is_starting, backends))
        faults = first_unintended_path_fault(build_check_result(paths), target)
        return [fault.qualified_if(is_starting, Qualifier.STARTING) for fault in faults]

    async def _is_allowed(self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> bool:
        quick = replace(flow, is_explicit_port=False, all_probes_succeeded=True)
        return is_allowed_by_policy(await self._tracer.trace_both_directions(status, src, dst, quick))


async def _run_probes(
    target: str, src: TraceEndpoint, dst: TraceEndpoint, probe: Callable[[], Awaitable[list[Finding]]]
) -> list[Finding]:
    """Return the faults that probes find, or why the target was not tested."""
    with trio.move_on_after(DEADLINE_S):
        try:
            faults = await probe()
            has_failed = any(not fault.has_code(codes.POD_NETWORK_NOT_PROBED) for fault in faults)
            may_be_denied = has_failed and has_foreign_policy_controller(await trio.to_thread.run_sync(read_ruleset))
        except* WeaveError as group:
            faults = [codes.ADDRESS_NOT_TESTED.finding(src.host, target=target, error=group.exceptions[0])]
            may_be_denied = False
        return [fault.qualified_if(may_be_denied, Qualifier.PROBES_FILTERED) for fault in faults]
    return [
        codes.ADDRESS_TIMED_OUT.finding(
            src.host, target=target, deadline_s=DEADLINE_S, sender=src.display_name, address=dst.address
        )
    ]


def _list_pods(status: RouterStatus) -> list[TraceEndpoint]:
    """Return the pods of the reachable nodes, each with its IPv4 address if it has one."""
    reachable = {status.peer_name, *(peer.name for peer in status.peers if peer.is_reachable)}
    return [
        TraceEndpoint("/".join(pod), min(endpoint.addresses, key=lambda address: address.version).ip, endpoint)
        for endpoint in status.endpoints
        if endpoint.peer in reachable and endpoint.cidrs and (pod := pod_key_of(endpoint.labels))
    ]


def _choose_pod_pairs(pods: Sequence[TraceEndpoint], peer: str) -> EndpointPairs:
    """Pair some pods of a peer with different local pods of their subnet."""
    local = [pod for pod in pods if pod.is_local]
    pairs: EndpointPairs = []
    for dst in (pod for pod in pods if pod.host.peer == peer):
        if len(pairs) < MAX_PODS and (senders := [pod for pod in local if pod is not dst and pod.subnet == dst.subnet]):
            pairs.append((senders[len(pairs) % len(senders)], dst))
    return pairs


def _choose_clients(pods: Sequence[TraceEndpoint], service: KubeService, server: VirtualServer) -> list[TraceEndpoint]:
    """Return local pods in the backends' subnet that are no backends, those of the Service's namespace first."""
    clients = [
        pod
        for pod in pods
        if pod.is_local and pod.address not in server.backends and server.backends[0] in (pod.subnet or ())
    ]
    return sorted(clients, key=lambda pod: pod.pod_key is None or pod.pod_key[0] != service.namespace)[:MAX_PODS]
