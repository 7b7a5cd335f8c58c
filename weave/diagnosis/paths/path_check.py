"""Check the path between two endpoints: send probes, and trace the settings.

operation  message   keys
path       request   the keys of a trace request (see `trace.messages`); "v": the backends, if the
                     destination is a ClusterIP
           response  "v", "x": probe results (`encode_probe_results`); "s", "d": DNS steps
ports      request   "t": destination IP; "w": true to ask for the warnings about its traffic instead
           response  "l": the open ports, each as [protocol, port]; "b": the TCP ports bound to other addresses;
                     or "s", "d": the warnings
ports      request   "t": source IP; "r": [IP, protocol, port] of a flow, to ask for its route instead
           response  "i": the interface by which the flow leaves
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.api.monitoring.flows import FlowReport
from weave.controllers.component import ComponentRegistry
from weave.controllers.rpc import Body, RpcChannel
from weave.defaults import MAX_PORT
from weave.diagnosis.categories import QUALITY
from weave.diagnosis.checks.traffic_check import TrafficChecker
from weave.diagnosis.facts import FIRST_EPHEMERAL_PORT, ListeningSocket
from weave.diagnosis.findings.paths.packets import explain_send_error
from weave.diagnosis.findings.paths.path_warnings import select_path_warnings
from weave.diagnosis.findings.runtime_advice import adapt_fix_to_runtime
from weave.diagnosis.gather import kernel
from weave.diagnosis.judge.path_findings import partly_tested_warnings, untested_request_warnings
from weave.diagnosis.judge.path_verdict import FIREWALL_DENIALS, SILENT_UDP, is_path_working, list_faults
from weave.diagnosis.judge.reassessment import reassess_ping_findings, reassess_sctp_probes
from weave.diagnosis.paths.name_check import NameChecker
from weave.diagnosis.paths.prober import ContainerProber
from weave.diagnosis.results import OneWayTrace, PathCheckResult, ProbeResult, TwoWayTrace
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace import messages
from weave.diagnosis.trace.endpoints import (
    EndpointKind,
    TraceEndpoint,
    endpoint_at,
    list_container_addresses,
    named_endpoint_at,
)
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import WeaveError
from weave.model.names import PeerName
from weave.net.bridge.dns_port import LISTEN_PORT as DNS_LISTEN_PORT
from weave.system.concurrency import gather
from weave.system.recent import CachedResult
from weave.wire import Plain, WireError, expect_int, expect_list

TIMEOUT_S = 10.0
"""The timeout for the source's router, which waits for probes, probe bursts and DNS servers."""
PORTS_S = 3.0
"""The timeout for the destination's router to list open ports. After the timeout, default ports are probed."""
MAX_PROBES = 16
"""The number of flows that are probed at a time. A lost probe occupies its slot until the timeout."""
MAX_SERVICES = 4
"""The maximum number of ports that are probed."""


class PathChecker:
    """Checks paths that start at a local container. Other paths are delegated to the source container's router."""

    def __init__(
        self,
        tracer: Tracer,
        prober: ContainerProber,
        reader: KernelStateReader,
        calls: RpcChannel,
        status: Callable[[], RouterStatus],
        components: ComponentRegistry,
        names: NameChecker,
    ) -> None:
        self._components, self._servers = components, CachedResult(components.virtual_servers)
        self.probe_concurrency_limiter = trio.CapacityLimiter(MAX_PROBES)
        self.traffic_checker = TrafficChecker(reader, components)
        self._tracer = tracer
        self._prober = prober
        self._reader = reader
        self._name_checker = names
        self._rpc = calls
        self._get_status = status

    async def probe_and_trace(
        self, src: TraceEndpoint, dst: TraceEndpoint, flows: Sequence[TracedFlow], listening_flows: Sequence[TracedFlow]
    ) -> PathCheckResult:
        """Probe and trace `flows` from `src` to `dst`. `dst` should have a server for each of `listening_flows`."""

        async def trace(flow: TracedFlow) -> TwoWayTrace:
            return (
                empty_trace(src, dst, src.host)
                if dst.virtual_server
                else await self._tracer.trace_both_directions(status, src, dst, flow)
            )

        status = self._get_status()
        path = await self.probe_without_trace(src, dst, flows, listening_flows)
        path = await self.add_failure_cause(src, dst, flows, trace, path)
        if not dst.is_on_overlay or dst.is_host or not is_path_working(path):
            return path
        drops = await self._check_server_traffic(dst)
        return replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, *drops])

    async def choose_sender(self, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> TraceEndpoint:
        """Return the weave interface by which a container in several networks reaches an external IP, or `src`."""
        others = {
            other.overlay_endpoint.interface: other
            for other in reversed(list_container_addresses(self._get_status(), src))
            if other.overlay_endpoint
            and other.overlay_endpoint != src.overlay_endpoint
            and other.address.version == src.address.version
        }
        if not others or dst.kind is not EndpointKind.EXTERNAL:
            return src
        request: Mapping[str, Plain] = {
            "o": "ports",
            "t": src.address.packed,
            "r": [dst.address.packed, flow.protocol, flow.port],
        }
        with trio.move_on_after(PORTS_S), suppress(WeaveError):  # the probes report the same failure
            response = await (
                self.handle_listening_ports_request(request) if src.is_local else self._rpc.call(src.host.peer, request)
            )
            return others.get(str(response.get("i")), src)
        return src

    async def _find_outgoing_interface(self, src: TraceEndpoint, encoded_flow: object) -> str:
        address, protocol, port = expect_list(encoded_flow, "a flow", size=3)
        flow = messages.decode_address(address), str(protocol), expect_int(port, "a port", high=MAX_PORT)
        with suppress(WeaveError):  # the probes report that the network namespace is unknown
            return (await self._reader.run_in_endpoint_netns(src, partial(kernel.find_outgoing_route, *flow))).device
        return ""

    async def _check_server_traffic(self, dst: TraceEndpoint) -> list[Finding]:
        """Return the warnings about the packets that a container has dropped. The trace reports a silent router."""
        findings = []
        if dst.is_local:
            findings = await self.traffic_checker.check_drop_counters(dst)
        elif self._get_status().is_reachable(dst.host.peer):
            with trio.move_on_after(PORTS_S), suppress(WireError):
                request: Mapping[str, Plain] = {"o": "ports", "t": dst.address.packed, "w": True}
                findings = messages.decode_steps(await self._rpc.call(dst.host.peer, request))
        return [replace(finding, host=dst.host) for finding in findings]

    async def probe_without_trace(
        self, src: TraceEndpoint, dst: TraceEndpoint, flows: Sequence[TracedFlow], listening_flows: Sequence[TracedFlow]
    ) -> PathCheckResult:
        """Probe `flows` from `src` to `dst`, and return the results without a trace."""

        async def send(flow: TracedFlow) -> tuple[list[ProbeResult], list[Finding]]:
            async with self.probe_concurrency_limiter:
                return await self._probe_flow(
                    status, src, dst, replace(flow, runs_extra_tests=flow.runs_extra_tests and flow is flows[0])
                )

        status = self._get_status()
        sent = await gather(send, flows)
        path = PathCheckResult(
            empty_trace(src, dst, src.host),
            [reassess_sctp_probes(probes) for results, _ in sent for probes in results],
            list(dict.fromkeys(step for _, steps in sent for step in steps)),
            [flow.display_name for flow in listening_flows],
        )
        return replace(path, dns_and_quality_findings=[*reassess_ping_findings(path), *untested_request_warnings(path)])

    async def add_failure_cause(
        self,
        src: TraceEndpoint,
        dst: TraceEndpoint,
        flows: Sequence[TracedFlow],
        trace: Callable[[TracedFlow], Awaitable[TwoWayTrace]],
        path: PathCheckResult,
    ) -> PathCheckResult:
        """Add the cause of a failure to `path`: a weave feature's explanation, or else a failed flow's trace.

        A flow that policy denies is reported last: the denial may be intended and must not hide a fault.
        """
        answered = [probes.flow_name for probes in path.probe_results if probes.is_answered]
        failed = [
            flow
            for flow in flows
            if flow.display_name not in answered
            and (
                flow.display_name in path.flows_expected_to_connect or not (path.flows_expected_to_connect or answered)
            )
        ]
        if failed and (
            reasons := _port_not_forwarded_steps(dst, failed[0]) or self.collect_unreachable_reasons(src, dst)
        ):
            forward = replace(path.trace.directions[0], steps=reasons)
            return replace(path, trace=replace(path.trace, directions=[forward]))
        is_healthy = flows[0].display_name in answered and all(
            step.category != QUALITY for step in path.dns_and_quality_findings
        )
        traces: dict[str, TwoWayTrace] = {}
        for flow in failed or [replace(flows[0], all_probes_succeeded=is_healthy)]:
            traces[flow.display_name] = await trace(flow)
            if not traces[flow.display_name].policy_denials:
                break
        display_name = min(traces, key=lambda display_name: bool(traces[display_name].policy_denials))
        traced_first = sorted(path.probe_results, key=lambda probes: probes.flow_name != display_name)
        return replace(path, trace=traces[display_name], probe_results=traced_first)

    def collect_unreachable_reasons(self, src: TraceEndpoint, dst: TraceEndpoint) -> list[Finding]:
        """Return the reasons that weave's features give why `src` cannot reach `dst`."""
        return self._components.explain_unreachable(
            None if src.overlay_endpoint is None else src.overlay_endpoint.to_json(),
            dst.address,
            "" if dst.virtual_server is None else dst.virtual_server.name,
        )

    async def flows_for_listening_ports(
        self, src: TraceEndpoint, dst: TraceEndpoint
    ) -> tuple[list[TracedFlow], list[Finding]]:
        """Return the listening TCP ports of `dst`, or else its UDP ports, and warnings about the other ports."""
        ports, warnings = await self.list_listening_ports(dst)
        flows = _ports_to_flows(ports)
        if not dst.is_host:  # the router's own ports would exceed the limit
            tcp_port_count = sum(protocol == "tcp" for protocol, _ in ports)
            warnings += partly_tested_warnings(dst.user_argument, "TCP ports", tcp_port_count, MAX_SERVICES)
        if not src.is_on_overlay:
            return flows, warnings
        status = self._get_status()
        traces = await gather(
            lambda flow: self._tracer.trace_both_directions(status, src, dst, flow), unprobed_server_flows(ports)
        )
        denials = [
            replace(step, host=direction.host).qualified(Qualifier.UNCONFIRMED)
            for trace in traces
            for direction in trace.directions
            for step in list_faults(direction.steps)
            if step.has_code(codes.POLICY_DENIES) or (step.has_code(*FIREWALL_DENIALS) and not dst.is_host)
        ]
        return flows, [*warnings, *denials]

    async def list_listening_ports(self, endpoint: TraceEndpoint) -> tuple[Sequence[tuple[str, int]], list[Finding]]:
        """Return the protocol and port of an endpoint's servers. Also warn if no server can be probed."""
        if endpoint.overlay_endpoint is None:
            return [], []
        request: Mapping[str, Plain] = {"o": "ports", "t": endpoint.address.packed}
        with trio.move_on_after(PORTS_S), suppress(WireError):
            peer = PeerName(endpoint.overlay_endpoint.peer)
            response = await (
                self.handle_listening_ports_request(request) if endpoint.is_local else self._rpc.call(peer, request)
            )
            ports = messages.LISTENING_PORTS.decode(response.get("l"), "ports")
            bound_elsewhere = _ports_to_flows(messages.LISTENING_PORTS.decode(response.get("b"), "ports"))
            if ports or not bound_elsewhere:
                return ports, []
            warning = codes.LISTENERS_ON_OTHER_ADDRESSES.finding(
                endpoint.host,
                destination=endpoint.display_name,
                address=endpoint.address,
                flows=", ".join(flow.display_name for flow in bound_elsewhere),
            )
            return [], [warning]
        return [], [
            codes.PORTS_NOT_LISTED.finding(endpoint.host, destination=endpoint.display_name, host=endpoint.host)
        ]

    async def handle_listening_ports_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to a router with the listening ports of a local endpoint."""
        endpoint = endpoint_at(self._get_status(), messages.decode_address(request.get("t")))
        if not endpoint.is_local:
            raise WireError(f"the endpoint {endpoint.address} is not on this host")
        if "r" in request:
            return {"i": await self._find_outgoing_interface(endpoint, request["r"])}
        if request.get("w") is True:
            named = named_endpoint_at(self._get_status(), endpoint.address)
            return messages.encode_steps(await self.traffic_checker.check_drop_counters(named))
        try:
            listeners = await self._reader.run_in_endpoint_netns(
                endpoint, partial(kernel.read_listeners, polls_queues=False)
            )
        except WeaveError:
            listeners = ()
        serving = [listener for listener in listeners if listener.serves_address(endpoint.address)]
        if endpoint.is_host:  # weave DNS replies from port 53, so a probe of its own port would fail
            serving = [listener for listener in serving if listener.port != DNS_LISTEN_PORT]
        bound_elsewhere = [listener for listener in listeners if listener.is_tcp_bound_to_other_ip(endpoint.address)]
        return {"l": _encode_ports(serving), "b": [] if endpoint.is_host else _encode_ports(bound_elsewhere)}

    async def _probe_flow(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> tuple[list[ProbeResult], list[Finding]]:
        assert src.overlay_endpoint is not None
        if src.is_local:
            return await self._probe_locally(status, src, dst, flow)
        peer, display_name = src.host.peer, src.host.nickname
        if not status.is_reachable(peer):
            return [], [codes.PROBE_ROUTER_UNRESPONSIVE.finding(host=display_name)]
        decoded = messages.TraceRequest(src.address, dst.address, flow, (src.user_argument, dst.user_argument))
        request = {**messages.TRACE_REQUEST.to_map(decoded), "o": "path"}
        if dst.virtual_server is not None and dst.virtual_server.is_foreign:
            request["v"] = messages.ADDRESSES.encode(tuple(dst.virtual_server.backends))
        with trio.move_on_after(TIMEOUT_S):
            try:
                response = await self._rpc.call(peer, request)
                return messages.decode_probe_results(response), messages.decode_steps(response)
            except WireError as exc:
                return [], [codes.PROBE_RESPONSE_INVALID.finding(host=display_name, error=exc)]
        return [], [codes.PROBE_ROUTER_UNRESPONSIVE.finding(host=display_name)]

    async def _probe_locally(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> tuple[list[ProbeResult], list[Finding]]:
        async def probe() -> list[Finding]:
            try:
                sent, steps = await self._prober.probe(status, src, dst, flow)
            except (OSError, WeaveError) as exc:
                return [explain_send_error(src.display_name, flow.display_name, exc, self._reader.nsenter_prefix(src))]
            packets.append(replace(sent, verdict=adapt_fix_to_runtime(sent.verdict, src)))
            if sent.has_failed and flow.port:
                steps += select_path_warnings(status, src, dst)
            if sent.is_answered or sent.verdict.has_code(*SILENT_UDP):
                steps += await self.traffic_checker.check_path(status, src, dst, flow)
            return steps

        async def resolve() -> list[Finding]:
            return await self._name_checker.check_name_of(status, src, dst) if flow.runs_extra_tests else []

        packets: list[ProbeResult] = []
        probed, resolved = await gather(lambda job: job(), [probe, resolve])
        return packets, [*probed, *resolved]

    async def handle_probe_request(self, request: Body) -> Mapping[str, Plain]:
        """Check a path for another router."""
        decoded, status = messages.TRACE_REQUEST.from_map(request), self._get_status()
        src = endpoint_at(status, decoded.source, decoded.source_and_destination_args[0])
        if not src.is_on_overlay or not src.is_local:
            raise WireError(f"the probe source {src.address} is not on this host")
        dst = self.resolve_request_destination(status, decoded)
        if backends := messages.ADDRESSES.decode(request.get("v", []), "backends"):
            dst = replace(dst, virtual_server=VirtualServer(dst.user_argument, dst.address, backends=backends))
        packets, steps = await self._probe_locally(status, src, dst, decoded.flow)
        return {**messages.encode_steps(steps), **messages.encode_probe_results(packets)}

    def resolve_request_destination(self, status: RouterStatus, request: messages.TraceRequest) -> TraceEndpoint:
        """Return the destination of another router's request, which may be a service IP or a VIP."""
        return replace(
            endpoint_at(status, request.destination, request.source_and_destination_args[1]),
            virtual_server=next((server for server in self._servers() if server.address == request.destination), None),
        )


def empty_trace(src: TraceEndpoint, dst: TraceEndpoint, host: Host) -> TwoWayTrace:
    """Return a trace that has no steps yet. `host` sends the probes."""
    return TwoWayTrace(src, dst, [OneWayTrace(host)])


def _port_not_forwarded_steps(dst: TraceEndpoint, flow: TracedFlow) -> list[Finding]:
    """Return a step if the destination is a service IP or VIP that does not forward the flow."""
    if dst.virtual_server is None or dst.virtual_server.target_port(flow.protocol, flow.port) is not None:
        return []
    ports = ", ".join(f"{protocol}/{port}" for protocol, port in dst.virtual_server.target_ports)
    remedy = f"use a port that it forwards: {ports}" if ports else "add a service with this external IP"
    return [
        codes.PORT_NOT_FORWARDED.finding(
            address=dst.address, service=dst.virtual_server.name, flow=flow.display_name, remedy=remedy
        )
    ]


def _encode_ports(listeners: Iterable[ListeningSocket]) -> list[Plain]:
    ports = sorted({(listener.protocol, listener.port) for listener in listeners})
    return [[protocol, port] for protocol, port in ports[: messages.MAX_PORTS]]


def _ports_to_flows(ports: Sequence[tuple[str, int]]) -> list[TracedFlow]:
    """Return a flow to probe for each open port. Skip UDP if a TCP port is open: UDP servers may ignore probes."""
    flows = [TracedFlow(protocol, port, is_explicit_port=True) for protocol, port in ports]
    return ([flow for flow in flows if flow.protocol == "tcp"] or flows)[:MAX_SERVICES]


def unprobed_server_flows(ports: Sequence[tuple[str, int]]) -> list[TracedFlow]:
    """Return the open ports that are only traced, not probed. An ephemeral UDP port belongs to a client."""
    probed = {(flow.protocol, flow.port) for flow in _ports_to_flows(ports)}
    return [
        TracedFlow(protocol, port)
        for protocol, port in ports
        if (protocol, port) not in probed and (protocol == "tcp" or port < FIRST_EPHEMERAL_PORT)
    ][:MAX_SERVICES]


def recently_used_flows(connections: Iterable[FlowReport]) -> list[TracedFlow]:
    """Return a flow to probe for each TCP port of recent, allowed connections. A server is expected on these ports."""
    return _ports_to_flows(
        sorted({("tcp", row["Port"]) for row in connections if row["Verdict"] != "denied" and row["Protocol"] == "tcp"})
    )
