"""Check the path between two endpoints: send probes, resolve the destination, and trace the settings.

operation  message   keys
path       request   the keys of a trace request (see `trace.messages`)
           response  "v", "x": probe results (`encode_probe_results`); "s", "d": DNS steps
ports      request   "t": destination IP; "w": true to ask for the warnings about its traffic instead
           response  "l": the open ports, each as [protocol, port]; "b": the TCP ports bound to other addresses;
                     or "s", "d": the warnings. An older router ignores "w".
resolve    request   "t": source IP; "s": the source's display name; "n": a DNS name
           response  "s", "d": DNS steps; "r": the addresses of the name
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path

import trio

from weave.addresses import IPAddress, ip_address, is_address
from weave.api import codes
from weave.api.findings import Finding, Qualifier
from weave.api.flows import FlowReport
from weave.api.virtual_servers import VirtualServer
from weave.controllers.component import ComponentRegistry
from weave.controllers.rpc import Body, RpcChannel
from weave.errors import WeaveError
from weave.features.diagnosis.facts import FIRST_EPHEMERAL_PORT, ListeningSocket
from weave.features.diagnosis.findings.names import (
    DEFAULT_NAMESERVER,
    dns_resolution_findings,
    escalate_if_dns_down_for_all,
    host_resolver_findings,
    resolver_file_findings,
    search_list_findings,
)
from weave.features.diagnosis.findings.packets import explain_send_error
from weave.features.diagnosis.gather import kernel, names
from weave.features.diagnosis.host_check import add_upstream_firewall_cause
from weave.features.diagnosis.judge.path_findings import partly_tested_warnings, untested_request_warnings
from weave.features.diagnosis.judge.path_verdict import (
    FIREWALL_DENIALS,
    QUALITY,
    SILENT_UDP,
    is_path_working,
    list_faults,
)
from weave.features.diagnosis.judge.reassessment import reassess_ping_findings, reassess_sctp_probes
from weave.features.diagnosis.prober import ContainerProber
from weave.features.diagnosis.results import OneWayTrace, PathCheckResult, ProbeResult, TwoWayTrace
from weave.features.diagnosis.status import Endpoint, RouterStatus
from weave.features.diagnosis.trace import messages
from weave.features.diagnosis.trace.endpoints import (
    TraceEndpoint,
    bare_and_qualified_names,
    endpoint_at,
    is_dns_name,
    named_endpoint_at,
)
from weave.features.diagnosis.trace.kernel_reader import KernelStateReader
from weave.features.diagnosis.trace.path import TracedFlow, parse_flow
from weave.features.diagnosis.trace.tracer import Tracer
from weave.features.diagnosis.traffic_check import TrafficChecker
from weave.names import PeerName
from weave.net.bridge.dns_port import LISTEN_PORT as DNS_LISTEN_PORT
from weave.system.concurrency import gather
from weave.system.recent import CachedResult
from weave.wire import Plain, WireError

TIMEOUT_S = 10.0
"""The timeout for the source's router, which waits for probes, probe bursts and DNS servers."""
PORTS_S = 3.0
"""The timeout for the destination's router to list open ports. After the timeout, default ports are probed."""
ABSOLUTE_NAME_S = 1.0
"""The timeout for the query that tests whether a search domain hides a name."""
MAX_PROBES = 16
"""The number of flows that are probed at a time. A lost probe occupies its slot until the timeout."""
MAX_SERVICES = 4
"""The maximum number of ports that are probed."""
MAX_RESOLVERS = 32
"""The maximum number of containers per host in which plain `weave check` resolves a name."""
HOST_NETNS = Path("/proc/self/ns/net")
RESOLVER_FAULTS = (
    codes.DNS_SERVER_DOWN,
    codes.DNS_QUERY_REJECTED,
    codes.DNS_SERVER_TCP_DOWN,
    codes.DNS_BLOCKED_IN_CONTAINER,
    codes.DNS_SERVER_ORDER,
    codes.DNS_SERVERS_DISAGREE,
    codes.DNS_FIRST_SERVER_DOWN,
    codes.DNS_DISABLED,
    codes.RESOLV_CONF_UNREADABLE,
    codes.RESOLV_CONF_CRLF,
)
"""The faults that affect every weave name that a container resolves."""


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
    ) -> None:
        self._components, self._servers = components, CachedResult(components.virtual_servers)
        self.probe_concurrency_limiter = trio.CapacityLimiter(MAX_PROBES)
        self.traffic_checker = TrafficChecker(reader, components)
        self._tracer = tracer
        self._prober = prober
        self._reader = reader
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

    async def _check_server_traffic(self, dst: TraceEndpoint) -> list[Finding]:
        """Return the warnings about the packets that a container has dropped. The trace reports a silent router."""
        findings = []
        if dst.is_local:
            findings = await self.traffic_checker.check_drop_counters(dst)
        elif self._get_status().is_reachable(dst.peer):
            with trio.move_on_after(PORTS_S), suppress(WireError):
                request: Mapping[str, Plain] = {"o": "ports", "t": dst.address.packed, "w": True}
                findings = messages.decode_steps(await self._rpc.call(PeerName(dst.peer), request))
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
            step.subject != QUALITY for step in path.dns_and_quality_findings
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
            None if src.overlay_endpoint is None else src.overlay_endpoint.to_json(), dst.address
        )

    async def flows_for_listening_ports(
        self, src: TraceEndpoint, dst: TraceEndpoint
    ) -> tuple[list[TracedFlow], list[Finding]]:
        """Return the listening TCP ports of `dst`, or else its UDP ports, and warnings about the other ports."""
        ports, warnings = await self._list_listening_ports(dst)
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

    async def _list_listening_ports(self, endpoint: TraceEndpoint) -> tuple[Sequence[tuple[str, int]], list[Finding]]:
        """Return the protocol and port of an endpoint's servers. Also warn if no server can be probed."""
        if endpoint.overlay_endpoint is None:
            return [], []
        request: Mapping[str, Plain] = {"o": "ports", "t": endpoint.address.packed}
        with trio.move_on_after(PORTS_S), suppress(WireError):
            peer = PeerName(endpoint.overlay_endpoint.peer)
            response = await (
                self.handle_listening_ports_request(request) if endpoint.is_local else self._rpc.call(peer, request)
            )
            ports = messages.decode_listening_ports(response.get("l"))
            bound_elsewhere = _ports_to_flows(messages.decode_listening_ports(response.get("b", [])))
            if ports or not bound_elsewhere:
                return ports, []
            warning = codes.LISTENERS_ON_OTHER_ADDRESSES.finding(
                endpoint.host,
                destination=endpoint.display_name,
                address=endpoint.address,
                flows=", ".join(flow.display_name for flow in bound_elsewhere),
            )
            return [], [warning]
        return [], [codes.PORTS_NOT_LISTED.finding(destination=endpoint.display_name, host=endpoint.host)]

    async def handle_listening_ports_request(self, request: Body) -> Mapping[str, Plain]:
        """Respond to a router with the listening ports of a local endpoint."""
        endpoint = endpoint_at(self._get_status(), messages.decode_address(request.get("t")))
        if not endpoint.is_local:
            raise WireError(f"the endpoint {endpoint.address} is not on this host")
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
        peer, display_name = PeerName(src.overlay_endpoint.peer), src.overlay_endpoint.nickname
        decoded = messages.TraceRequest(src.address, dst.address, flow, (src.user_argument, dst.user_argument))
        request = {**messages.encode_request(decoded), "o": "path"}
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
            packets.append(sent)
            if sent.has_failed and flow.port:  # such as the errors of failing reconcilers
                steps += [warning.qualified(Qualifier.UNCONFIRMED) for warning in status.warnings]
            if sent.is_answered or sent.verdict.has_code(*SILENT_UDP):
                steps += await self.traffic_checker.check_path(status, src, dst, flow)
            return steps

        async def resolve() -> list[Finding]:
            if not flow.runs_extra_tests or not (name := _dns_name_of_endpoint(status, dst)):
                return []
            if src.is_host and (name != dst.user_argument or "." not in name):  # a short name only selects a container
                return []
            with suppress(WeaveError):  # the probes report that the network namespace is unknown
                steps, addresses = await self.resolve_name_as_container(status, src, name, dst)
                if src.is_host:
                    return host_resolver_findings(src.host, name, dst.address, steps, is_resolved=bool(addresses))
                return steps
            return []

        packets: list[ProbeResult] = []
        probed, resolved = await gather(lambda job: job(), [probe, resolve])
        return packets, [*probed, *resolved]

    async def check_local_resolvers(self, status: RouterStatus) -> list[Finding]:
        """Resolve a weave name in each local container that lists weave DNS, and return the faults.

        Skip containers that may not query weave DNS: network policy or subnet isolation may be intended.
        """
        weave_dns = {*map(str, status.bridge.ips), *(status.dns.anycast_server_ips if status.dns else ())}

        async def check(endpoint: Endpoint) -> list[Finding] | None:
            src = named_endpoint_at(status, min(endpoint.addresses, key=lambda address: address.version).ip)
            name = next((record.hostname for record in status.dns_records if record.ip == str(src.address)), "")
            if not name or not any(ip in (src.subnet or ()) for ip in status.bridge.ips):
                return None
            if weave_dns.isdisjoint((await self._reader.resolv_conf(src)).servers):
                return None
            try:
                steps, _ = await self.resolve_name_as_container(status, src, name, src)
                faults = [replace(step, host=status.nickname) for step in steps if step.has_code(*RESOLVER_FAULTS)]
            except WeaveError as exc:
                target = f"the resolver of {src.display_name}"
                faults = [codes.ADDRESS_NOT_TESTED.finding(status.nickname, target=target, error=exc)]
            return faults if self._reader.is_attached(src) else None

        local = [endpoint for endpoint in status.endpoints if endpoint.is_local and endpoint.addresses]
        containers = [endpoint for endpoint in local if not endpoint.is_host][:MAX_RESOLVERS]
        faults_by_container = [faults for faults in await gather(check, containers) if faults is not None]
        return escalate_if_dns_down_for_all(faults_by_container)

    async def handle_probe_request(self, request: Body) -> Mapping[str, Plain]:
        """Check a path for another router."""
        decoded, status = messages.decode_request(request), self._get_status()
        src = endpoint_at(status, decoded.source, decoded.source_and_destination_args[0])
        if not src.is_on_overlay or not src.is_local:
            raise WireError(f"the probe source {src.address} is not on this host")
        packets, steps = await self._probe_locally(
            status, src, self.resolve_request_destination(status, decoded), decoded.flow
        )
        return {**messages.encode_steps(steps), **messages.encode_probe_results(packets)}

    def resolve_request_destination(self, status: RouterStatus, request: messages.TraceRequest) -> TraceEndpoint:
        """Return the destination of another router's request, which may be a service IP or a VIP."""
        return replace(
            endpoint_at(status, request.destination, request.source_and_destination_args[1]),
            virtual_server=next((server for server in self._servers() if server.address == request.destination), None),
        )

    async def resolve_name_on_source_host(
        self, status: RouterStatus, src: TraceEndpoint, name: str
    ) -> tuple[list[Finding], list[IPAddress]]:
        """Resolve an external name as `src` would, on any host. Return a warning if that host's router cannot."""
        if src.is_local:
            return await self.resolve_name_as_container(status, src, name)
        request: Mapping[str, Plain] = {"o": "resolve", "t": src.address.packed, "n": name, "s": src.user_argument}
        with trio.move_on_after(TIMEOUT_S), suppress(WireError):
            response = await self._rpc.call(PeerName(src.peer), request)
            if isinstance(addresses := response.get("r"), list):
                return messages.decode_steps(response), [*map(messages.decode_address, addresses)]
        error = f"the router of {src.host} did not resolve the name for {src.display_name}; specify the address as TO"
        return [codes.ADDRESS_NOT_TESTED.finding(target=name, error=error)], []

    async def handle_resolve_request(self, request: Body) -> Mapping[str, Plain]:
        """Resolve a name for another router, as a local endpoint would."""
        status, name, title = self._get_status(), request.get("n"), request.get("s")
        if not (isinstance(name, str) and isinstance(title, str) and is_dns_name(name)):
            raise WireError("the request has no valid DNS name")
        src = endpoint_at(status, messages.decode_address(request.get("t")), title)
        if not src.is_local:
            raise WireError(f"the endpoint {src.address} is not on this host")
        try:
            steps, addresses = await self.resolve_name_as_container(status, src, name)
        except WeaveError as exc:
            steps, addresses = [codes.ADDRESS_NOT_TESTED.finding(target=name, error=exc)], []
        return {**messages.encode_steps(steps), "r": [address.packed for address in addresses]}

    async def resolve_name_as_container(
        self, status: RouterStatus, src: TraceEndpoint, name: str, dst: TraceEndpoint | None = None
    ) -> tuple[list[Finding], list[IPAddress]]:
        """Resolve the name of `dst`, or else an external name, as a local container would. Also return its IPs."""
        dns, is_requested = status.dns, dst is None or name == dst.user_argument
        full = bare_and_qualified_names(dns, name)
        netns = HOST_NETNS if src.is_host else self._reader.netns_path_of(src)
        files = await trio.to_thread.run_sync(names.find_resolver_files, netns, [name, *full])
        if files is None:
            return [codes.DNS_NOT_CHECKED.finding(source=src.display_name)], []
        rows = [record for record in status.dns_records if record.hostname.rstrip(".") in full]
        known = [record.ip for record in rows]
        if file_steps := resolver_file_findings(src.display_name, name, files, known, is_requested=is_requested):
            return file_steps, [
                address for address in map(ip_address, files.hosts_file_ips) if address.version == src.address.version
            ]
        responses = await gather(
            lambda server: self._reader.run_in_endpoint_netns(
                src, partial(names.resolve_as_stub_resolver, server, files.resolv_conf, name, src.address.version)
            ),
            files.resolv_conf.servers or [DEFAULT_NAMESERVER],
        )
        lost = dst.host if dst and rows and not any(record.is_peer_reachable for record in rows) else ""
        weave_dns = [] if dns is None else [*map(str, status.bridge.ips), *dns.anycast_server_ips]
        is_forwarded = dns and not dst and not name.lower().rstrip(".").endswith(f".{dns.domain.rstrip('.')}")
        upstream = dns.upstream_servers if dns and is_forwarded else ()
        has_servfail = any(response.lookup_error == "SERVFAIL" for response in responses)
        steps = dns_resolution_findings(
            src.display_name,
            name,
            files.resolv_conf,
            responses,
            known,
            weave_dns,
            is_requested=is_requested,
            lost=lost,
            upstream=upstream,
            tcp_blocked=await _find_tcp_blocked_dns_servers(upstream, name, src.address.version)
            if has_servfail
            else (),
            denial=None if src.is_host else await self._tracer.npc_client.find_dns_denial(status, src),
        )
        steps = await add_upstream_firewall_cause(steps, upstream)
        if any(step.has_code(codes.DNS_SERVER_ORDER, codes.DNS_SINKHOLE) for step in steps):
            return steps, []
        answer = next((response for response in responses if response.addresses), None)
        if answer is None:
            return steps, []
        if files.has_crlf_nameserver:
            steps.append(codes.RESOLV_CONF_CRLF.finding(container=src.display_name))
        if not files.is_resolv_conf_world_readable:
            steps.append(codes.RESOLV_CONF_UNREADABLE.finding(container=src.display_name))
        if not known and "." in name and answer.name.rstrip(".") != name.rstrip("."):
            query = partial(names.query_nameserver, answer.server, [f"{name}."], src.address.version, ABSOLUTE_NAME_S)
            steps += search_list_findings(
                src.display_name, answer, await self._reader.run_in_endpoint_netns(src, query)
            )
        return steps, [*map(ip_address, answer.addresses)]


async def _find_tcp_blocked_dns_servers(servers: Sequence[str], name: str, version: int) -> list[str]:
    """Return the upstream DNS servers whose answer for a name needs TCP, but that this host cannot reach over TCP."""
    results = await gather(
        lambda server: trio.to_thread.run_sync(names.is_tcp_fallback_blocked, server, name, version), servers
    )
    return [server for server, is_blocked in zip(servers, results, strict=True) if is_blocked]


def empty_trace(src: TraceEndpoint, dst: TraceEndpoint, host: str) -> TwoWayTrace:
    """Return a trace that has no steps yet. `host` sends the probes."""
    return TwoWayTrace(src, dst, [OneWayTrace(src.peer, host)])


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


def find_cluster_ip(path: PathCheckResult) -> VirtualServer | None:
    """Return the service that an address is, if the sender's host has DNATed the probes of `path` to pods."""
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


def recently_used_flows(connections: Iterable[FlowReport]) -> list[TracedFlow]:
    """Return a flow to probe for each TCP port of recent, allowed connections. A server is expected on these ports."""
    return _ports_to_flows(
        sorted({("tcp", row["Port"]) for row in connections if row["Verdict"] != "denied" and row["Protocol"] == "tcp"})
    )


def _dns_name_of_endpoint(status: RouterStatus, endpoint: TraceEndpoint) -> str:
    """Return the DNS name that the user specified for an endpoint, or else its first registered name, if any."""
    dns = status.dns
    if dns is None:
        return ""
    registered = [record.hostname.rstrip(".") for record in dns.records if record.ip == str(endpoint.address)]
    if any(
        endpoint.user_argument.lower().rstrip(".") in (name.lower(), name.partition(".")[0].lower())
        for name in registered
    ):
        return endpoint.user_argument
    if registered:
        return registered[0]
    is_name = not (is_address(endpoint.user_argument) or "/" in endpoint.user_argument or ":" in endpoint.user_argument)
    return endpoint.user_argument if is_name else ""
