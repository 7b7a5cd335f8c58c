"""Check the paths to the addresses of a destination: choose the ports, follow services to their backends, and retry.

This module asks the judge only to decide what to probe next.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.monitoring.flows import FlowQuery, FlowReport
from weave.controllers.component import ComponentRegistry
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.kubernetes import explain_cluster_ip_failure
from weave.diagnosis.judge.path_findings import partly_tested_warnings
from weave.diagnosis.judge.path_verdict import failed_flow_names, is_ipv6_disabled_in_source, is_path_working
from weave.diagnosis.judge.reassessment import has_unexplained_loss
from weave.diagnosis.observations import ProbedPaths
from weave.diagnosis.paths.lan_check import LanPathChecker
from weave.diagnosis.paths.link_quality import is_any_link_changing_mode
from weave.diagnosis.paths.path_check import MAX_SERVICES, PathChecker, recently_used_flows
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import EndpointKind, EndpointPairs, TraceEndpoint, named_endpoint_at
from weave.diagnosis.trace.path import PING, TracedFlow, parse_flow
from weave.errors import LocalError
from weave.model.addresses import IPAddress
from weave.system.concurrency import gather
from weave.system.shared_readings import invalidate_readings

FLOWS_S = 3.0
SETTLE_S = (1.5, 4.0)
"""The delays before a path is checked again. A link changes its mode in about a second; the sleeve needs longer."""
MAX_BACKENDS = 6
"""The maximum number of backends of a service that are probed one by one."""
THOROUGH_RETRY_DEADLINE_S = 25.0
"""When `weave check FROM TO` abandons a repeated check."""
QUICK_RETRY_DEADLINE_S = 10.0
"""When plain `weave check` abandons a repeated check of a VIP or a service IP."""
Flows = Callable[[FlowQuery], Awaitable[Sequence[FlowReport]]]


class AddressChecker:
    """Checks pairs of endpoints, whether the source is on the weave network or on the LAN."""

    def __init__(
        self,
        paths: PathChecker,
        lan: LanPathChecker,
        components: ComponentRegistry,
        status: Callable[[], RouterStatus],
        flows: Flows,
    ) -> None:
        self._path_checker = paths
        self._lan_checker = lan
        self._components = components
        self._cached_status = status
        self._query_flow_reports = flows

    async def check_with_retry(
        self, pairs: Sequence[tuple[TraceEndpoint, TraceEndpoint]], flow: TracedFlow, *, is_thorough: bool
    ) -> ProbedPaths:
        """Check paths, and check them again after an unexplained loss: links may have changed in the meantime."""
        errors: list[LocalError] = []

        async def check(pair: tuple[TraceEndpoint, TraceEndpoint]) -> list[PathCheckResult]:
            is_fallback = pair[1].address.version != pairs[0][1].address.version
            is_deep = is_thorough and not is_fallback
            try:
                return await self._check_path_to_address(*pair, flow, is_fallback=is_fallback, is_thorough=is_deep)
            except LocalError as exc:
                errors.append(exc)
                return []

        async def check_all() -> list[PathCheckResult]:
            path_groups = await gather(check, pairs)
            if errors:  # `gather` would wrap the error in an exception group
                raise errors[0]
            first = [
                path
                for paths, (_, dst) in zip(path_groups, pairs, strict=True)
                for path in paths
                if dst.address.version == pairs[0][1].address.version
            ]  # IPv6 would only repeat a fault of IPv4
            all_paths = [path for paths in path_groups for path in paths]
            uses_fallback = all(map(is_path_working, first)) and not any(map(is_ipv6_disabled_in_source, all_paths))
            return all_paths if uses_fallback else first

        status = first_status = self._cached_status()
        deadline = trio.current_time() + (THOROUGH_RETRY_DEADLINE_S if is_thorough else QUICK_RETRY_DEADLINE_S)
        latest = first_attempt = await check_all()
        with trio.move_on_at(deadline):
            for delay_s in SETTLE_S:
                before, status = status, self._cached_status()
                if not has_unexplained_loss(build_check_result(latest)) or (
                    delay_s != SETTLE_S[0] and not is_any_link_changing_mode(before, status)
                ):
                    break
                await trio.sleep(delay_s)
                invalidate_readings()
                flow = replace(flow, uses_long_timeout=is_thorough)
                latest = await check_all()
        if latest is first_attempt:
            return ProbedPaths(latest)
        has_link_changed = is_any_link_changing_mode(first_status, self._cached_status())
        return ProbedPaths(latest, first_attempt, has_link_changed)

    async def check_once(self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> list[PathCheckResult]:
        """Check a path on which a packet has already been lost. Return that path, and the paths to its backends."""
        return await self._check_path_to_address(src, dst, flow, is_fallback=False, is_thorough=False)

    async def _check_path_to_address(
        self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow, *, is_fallback: bool, is_thorough: bool
    ) -> list[PathCheckResult]:
        """Check the path to one address. Also check a service's backends if a probe fails or `is_thorough` is set.

        Set `is_fallback` if clients that are refused at `dst` can fall back to an IPv4 address of the same name.
        """
        src = await self._path_checker.choose_sender(src, dst, flow)
        server = dst.virtual_server
        listening_flows = [flow]
        untested: list[Finding] = []
        if flow.port and not flow.is_explicit_port:
            listening_flows, untested = await self._choose_ports_to_probe(src, dst)
        if is_fallback:
            untested = [warning for warning in untested if not warning.has_code(codes.LISTENERS_ON_OTHER_ADDRESSES)]
        listening_flows = [
            replace(flow, is_explicit_port=flow.is_explicit_port and not is_fallback) for flow in listening_flows
        ]
        flows = [
            replace(
                listening,
                should_repair_datapath=flow.should_repair_datapath,
                uses_long_timeout=flow.uses_long_timeout,
                runs_extra_tests=flow.runs_extra_tests and not is_fallback,
            )
            for listening in listening_flows or [flow]
        ]
        if not src.is_on_overlay:
            path = await self._lan_checker.check(src, dst, flows)
        else:
            path = await self._path_checker.probe_and_trace(
                src, dst, [*flows, PING] if flow.port and server is None else flows, listening_flows
            )
        if dst.kind is EndpointKind.EXTERNAL and (cluster_ip := find_cluster_ip(path)) is not None:
            dst = replace(dst, virtual_server=cluster_ip)
            return await self._check_path_to_address(src, dst, flow, is_fallback=is_fallback, is_thorough=is_thorough)
        if is_fallback and not listening_flows and path.trace.policy_denials:
            return []  # no client uses the guessed port
        untested = untested if is_path_working(path) else []
        if src.is_on_overlay and server is not None and not flow.is_explicit_port:
            untested += server.untested_port_range_warnings()
        conflicts = [
            finding
            for port, finding in (server.port_conflicts.items() if server else ())
            if not flow.is_explicit_port or port == (flow.protocol, flow.port)
        ]
        path = replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, *conflicts, *untested])
        if not src.is_on_overlay or server is None or path.trace.directions[0].steps:
            return [path]
        if all(probes.is_answered for probes in path.probe_results) and (server.has_client_affinity or not is_thorough):
            return [path]
        backend_count = len(self._backends_to_probe(server, src))
        skipped = partly_tested_warnings(dst.user_argument, "backends", backend_count, MAX_BACKENDS)
        path = replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, *skipped])
        backends = await self._check_backends(path, server, flows, is_thorough=is_thorough)
        return [explain_cluster_ip_failure(path, server, backends) if server.is_foreign else path, *backends]

    async def _choose_ports_to_probe(
        self, src: TraceEndpoint, dst: TraceEndpoint
    ) -> tuple[list[TracedFlow], list[Finding]]:
        """Return the ports to probe: those that `dst` serves, or else its TCP ports that `src` has used.

        Also return the warnings about ports that are not probed.
        """
        if dst.virtual_server is not None and (flows := flows_for_service_ports(dst.virtual_server)):
            return flows, []
        flows, warnings = await self._path_checker.flows_for_listening_ports(src, dst)
        if not flows and not any(warning.has_code(codes.PORTS_NOT_LISTED) for warning in warnings):
            with trio.move_on_after(FLOWS_S):
                query = FlowQuery(source=str(src.address), destination=str(dst.address))
                flows = recently_used_flows(await self._query_flow_reports(query))
        return flows, warnings

    def _backends_to_probe(self, server: VirtualServer, src: TraceEndpoint) -> list[IPAddress]:
        """Return the backends in the client's network. An external IP also has those of nested, isolated networks."""
        status = self._cached_status()
        return [
            backend
            for backend in server.backends_to_probe(src.address, src.subnet)
            if not server.is_external_ip or named_endpoint_at(status, backend).subnet in (None, src.subnet)
        ]

    async def _check_backends(
        self, path: PathCheckResult, server: VirtualServer, flows: Sequence[TracedFlow], *, is_thorough: bool
    ) -> list[PathCheckResult]:
        """Check the paths to the backends of the service at the end of `path`, beginning with the failed ports."""
        src = path.trace.source
        status, failed = self._cached_status(), failed_flow_names(path)

        async def check(backend: IPAddress) -> PathCheckResult:
            targets = [
                replace(flow, port=port, runs_extra_tests=False)
                for flow in sorted(flows, key=lambda flow: flow.display_name not in failed)
                if (port := server.backend_port(backend, flow.protocol, flow.port))
            ][:MAX_SERVICES]
            dst = named_endpoint_at(status, backend)
            sends_pings = is_thorough and (dst.is_on_overlay or not server.is_foreign)
            return await self._path_checker.probe_and_trace(
                src, dst, [*targets, PING] if sends_pings else targets, targets
            )

        backends = [
            backend
            for backend in self._backends_to_probe(server, src)
            if any(server.backend_port(backend, flow.protocol, flow.port) for flow in flows)
        ]
        paths = await gather(check, backends[:MAX_BACKENDS])
        remaining = {backend for current in self._components.virtual_servers() for backend in current.backends}
        return [
            backend_path
            for backend_path in paths
            if server.is_foreign or backend_path.trace.destination.address in remaining
        ]


def select_services_with_port(pairs: EndpointPairs, flow: TracedFlow) -> EndpointPairs:
    """Select the services that forward the flow's port, because services with different ports can share a VIP."""
    if not flow.is_explicit_port or pairs[0][1].virtual_server is None:
        return pairs
    forwarding = [
        (src, dst)
        for src, dst in pairs
        if dst.virtual_server and dst.virtual_server.target_port(flow.protocol, flow.port)
    ]
    return forwarding or pairs[:1]


def find_cluster_ip(path: PathCheckResult) -> VirtualServer | None:
    """Return the service that an address is, if the sender's host has DNATed the probes of `path` to pods.

    This finds the pods behind a NodePort, and behind a ClusterIP whose Service could not be read.
    """
    translated = [probes for probes in path.probe_results if probes.pod_targets]
    if not translated:
        return None
    flows = [parse_flow(probes.flow_name) for probes in translated]
    return VirtualServer(
        path.trace.destination.user_argument,
        path.trace.destination.address,
        {(flow.protocol, flow.port): probes.pod_targets[0][1] for flow, probes in zip(flows, translated, strict=True)},
        backends=tuple(dict.fromkeys(pod for probes in translated for pod, _ in probes.pod_targets)),
        is_foreign=True,
    )


def flows_for_service_ports(server: VirtualServer) -> list[TracedFlow]:
    """Return a flow to probe for each port of a service. A server may bind the ports of a range only on demand."""
    ranges = {(protocol, ports[0]) for protocol, ports in server.port_ranges}
    return [
        TracedFlow(protocol, port, is_explicit_port=(protocol, port) not in ranges)
        for protocol, port in server.target_ports
    ]
