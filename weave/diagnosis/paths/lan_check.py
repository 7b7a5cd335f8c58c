"""Check the path from an external client. Another host plays the client, and sends the probes from its LAN interface.

operation  message   keys
lan        request   the keys of a trace request; "f" is the ingress endpoint, where probes are counted
           response  "v", "x": see `path_check`; "f": source IP. A host without a route sends no keys.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import NO_HOST, Host, Qualifier
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.judge.external_clients import (
    broken_return_route_steps,
    find_blocking_steps,
    infer_verdict_for_lan_client,
    unevaluated_policy_warnings,
)
from weave.diagnosis.judge.path_findings import untested_request_warnings
from weave.diagnosis.judge.path_verdict import HOST_STEPS
from weave.diagnosis.paths.path_check import TIMEOUT_S, PathChecker, empty_trace
from weave.diagnosis.paths.prober import ContainerProber
from weave.diagnosis.results import OneWayTrace, PathCheckResult, ProbeResult, TwoWayTrace
from weave.diagnosis.status import Peer, RouterStatus
from weave.diagnosis.trace import messages
from weave.diagnosis.trace.endpoints import (
    TraceEndpoint,
    UntestablePathError,
    endpoint_at,
    find_bridge_endpoint,
    named_endpoint_at,
)
from weave.diagnosis.trace.path import TracedFlow
from weave.diagnosis.trace.tracer import Tracer
from weave.model.addresses import IPAddress
from weave.system.concurrency import gather
from weave.wire import Plain, WireError

MAX_SENDERS = 3
MAX_TRACED = 4
"""The number of backends that are traced."""
BACKEND_STEPS = frozenset({"container", "admission", "policy", "firewall", "limit", "service", "router"})
"""The trace steps that apply to a backend, whichever host forwards the connection."""
ROUTED_DROPS = (codes.FIREWALL_DROPS_ROUTED, codes.FIREWALL_DROPS_ROUTED_SOURCE, codes.FIREWALL_NOTRACK)
"""The firewall rules that affect a connection only on the host at which it enters the weave network."""


class LanPathChecker:
    """Checks paths that start outside the weave network."""

    def __init__(
        self,
        calls: RpcChannel,
        paths: PathChecker,
        prober: ContainerProber,
        tracer: Tracer,
        status: Callable[[], RouterStatus],
    ) -> None:
        self._calls, self._status = calls, status
        self._paths, self._prober, self._tracer = paths, prober, tracer

    async def check(self, src: TraceEndpoint, dst: TraceEndpoint, flows: Sequence[TracedFlow]) -> PathCheckResult:
        """Probe each flow from the LAN. If `src` has an address, trace the hosts' settings for that address."""
        status = self._status()
        backends = (
            [dst]
            if dst.virtual_server is None
            else [named_endpoint_at(status, address) for address in dst.virtual_server.backends]
        )
        owner = status.find_host(status.vip_owners.get(dst.address, ""))
        ingress = (find_bridge_endpoint(status, owner, backends[0] if backends else dst) if owner else None) or dst
        hosts = {endpoint.host for endpoint in backends}
        senders = [
            peer for peer in status.peers if peer.is_reachable and peer.host not in ({owner} if owner else hosts)
        ]  # these would receive their own probes
        for peer in sorted(senders, key=lambda peer: (peer.host in hosts, not peer.is_local))[:MAX_SENDERS]:
            send = partial(self._probe_from_peer, peer, dst, ingress)  # the first flow alone resolves the VIP's MAC
            sent = [
                await send(flows[0]),
                *await gather(send, [replace(flow, runs_extra_tests=False) for flow in flows[1:]]),
            ]
            if all(sent):
                packets, sources = zip(*filter(None, sent), strict=True)
                sender = replace(src, address=sources[0])
                expected_open_flows = [flow.display_name for flow in flows]
                path = PathCheckResult(
                    empty_trace(sender, dst, peer.host), packets, flows_expected_to_connect=expected_open_flows
                )
                path = replace(path, dns_and_quality_findings=[*untested_request_warnings(path)])
                return await self._trace_failed_flows(sender, src, dst, ingress, backends, flows, path)
        # Probes from a bridge reach the backends even if no host announces the VIP.
        if ownerless := [
            step for step in self._paths.collect_unreachable_reasons(src, dst) if step.has_code(codes.VIP_OWNERLESS)
        ]:
            trace = empty_trace(src, dst, status.host)
            return PathCheckResult(replace(trace, directions=[replace(trace.directions[0], steps=ownerless)]), [])
        candidates = [owner] if owner else [*sorted(hosts), status.host]
        bridge, path = await self._probe_from_bridge(candidates, dst, flows)
        return await self._trace_failed_flows(bridge, src, dst, ingress, backends, flows, path)

    async def _probe_from_bridge(
        self, hosts: Sequence[Host], dst: TraceEndpoint, flows: Sequence[TracedFlow]
    ) -> tuple[TraceEndpoint, PathCheckResult]:
        """Probe `dst` from the bridge of the first of `hosts` that has a route to `dst`. Also return that bridge."""
        flows = [replace(flow, runs_extra_tests=False) for flow in flows]  # the client has its own resolver
        for local in filter(None, (find_bridge_endpoint(self._status(), host, dst) for host in hosts[:MAX_SENDERS])):
            path = await self._paths.probe_without_trace(local, dst, flows, flows)
            if not any(probes.verdict.has_code(codes.PROBES_NO_ROUTE) for probes in path.probe_results):
                untested = codes.LAN_NOT_TESTED.finding(address=dst.address, host=local.host)
                return local, replace(path, dns_and_quality_findings=[*path.dns_and_quality_findings, untested])
        raise UntestablePathError(f"no host can send probes to {dst.address}; test from an external machine")

    async def _trace_failed_flows(
        self,
        sender: TraceEndpoint,
        client: TraceEndpoint,
        dst: TraceEndpoint,
        ingress: TraceEndpoint,
        backends: Sequence[TraceEndpoint],
        flows: Sequence[TracedFlow],
        path: PathCheckResult,
    ) -> PathCheckResult:
        """Trace failed flows. Change a flow's verdict if the hosts treat `client` and the prober `sender` unequally."""
        is_named = not client.address.is_unspecified
        results = {probes.flow_name: probes for probes in path.probe_results}

        async def trace(flow: TracedFlow, source: TraceEndpoint = client if is_named else sender) -> TwoWayTrace:
            directions = (
                []
                if flow.all_probes_succeeded and not is_named
                else await self._trace_vip_owner_and_backends(source, dst, ingress, backends, flow)
            )
            return replace(path.trace, directions=[path.trace.directions[0], *directions])

        warnings = []
        for flow in (flow for flow in flows if is_named and flow.display_name in results):
            result = results[flow.display_name]
            verdict = result.verdict
            traced = await trace(
                replace(flow, all_probes_succeeded=True)
            )  # policy first: a slow firewall must not hide a denial
            warnings += unevaluated_policy_warnings(traced, flow.display_name, client.display_name)
            if traced.policy_denials:
                verdict = codes.CLIENT_DENIED.finding(flow=flow.display_name, client=client.display_name)
            elif (blocked := find_blocking_steps(await trace(flow))) or not result.is_answered:
                sender_blocks = find_blocking_steps(await trace(flow, sender))
                verdict = infer_verdict_for_lan_client(
                    result, client.display_name, sender.display_name, blocked, sender_blocks
                )
            results[flow.display_name] = replace(result, verdict=verdict)
        evaluated = replace(
            path,
            probe_results=[*results.values()],
            dns_and_quality_findings=[*path.dns_and_quality_findings, *warnings],
        )
        return await self._paths.add_failure_cause(
            sender,
            dst,
            flows,
            lambda flow: trace(replace(flow, all_probes_succeeded=flow.all_probes_succeeded and not is_named)),
            evaluated,
        )  # a firewall may drop only the client

    async def _trace_vip_owner_and_backends(
        self,
        source: TraceEndpoint,
        dst: TraceEndpoint,
        ingress: TraceEndpoint,
        backends: Sequence[TraceEndpoint],
        flow: TracedFlow,
    ) -> list[OneWayTrace]:
        """Trace the firewall and the return route of the VIP's owner, and the settings of the backends."""
        status, server, frontend = self._status(), dst.virtual_server, (dst.address, flow.port)
        flow = replace(
            flow, is_return_path=True, port=(server and server.target_port(flow.protocol, flow.port)) or flow.port
        )

        async def follow(endpoint: TraceEndpoint) -> OneWayTrace:
            # Policy sees the client on the host at which the connection enters, even if that host masquerades it.
            is_masqueraded = (
                server
                and endpoint.address in server.masqueraded_backends
                and ingress.host not in (NO_HOST, endpoint.host)
            )
            seen = find_bridge_endpoint(status, ingress.host, endpoint) if is_masqueraded else None
            is_owner = endpoint is ingress and endpoint.is_host
            direction = await self._tracer.trace_direction(
                status,
                endpoint,
                seen or source,
                flow
                if not is_owner
                else replace(
                    flow,
                    transit_container_ip=backends[0].address if server and backends else None,
                    lan_ingress_ip_and_port=frontend,
                ),
            )
            steps = [step for step in direction.steps if step.category in (HOST_STEPS if is_owner else BACKEND_STEPS)]
            if server and not is_owner and endpoint.address not in server.masqueraded_backends:
                steps += broken_return_route_steps(direction.steps, endpoint.display_name, source.address)
            is_entry = server and endpoint.host == ingress.host  # other hosts may only bridge the connection
            return replace(
                direction,
                steps=(
                    [
                        step.qualified_if(not is_entry and step.has_code(*ROUTED_DROPS), Qualifier.UNCONFIRMED)
                        for step in steps
                    ]
                ),
            )

        traced = [ingress, *backends[:MAX_TRACED]] if server else [dst]
        return await gather(follow, [endpoint for endpoint in traced if endpoint.overlay_endpoint])

    async def _probe_from_peer(
        self, peer: Peer, dst: TraceEndpoint, ingress: TraceEndpoint, flow: TracedFlow
    ) -> tuple[ProbeResult, IPAddress] | None:
        """Have a host probe one flow. Return None if the host cannot, or does not respond."""
        request = {
            **messages.TRACE_REQUEST.to_map(
                messages.TraceRequest(ingress.address, dst.address, flow, (ingress.user_argument, dst.display_name))
            ),
            "o": "lan",
        }
        async with self._paths.probe_concurrency_limiter:
            with trio.move_on_after(TIMEOUT_S), suppress(WireError):
                body = await (
                    self.handle_probe_request(request) if peer.is_local else self._calls.call(peer.name, request)
                )
                for packets in messages.decode_probe_results(body):
                    return packets, messages.decode_address(body.get("f"))
        return None

    async def handle_probe_request(self, request: Body) -> Mapping[str, Plain]:
        """Send probes from this host's LAN interface."""
        decoded, status = messages.TRACE_REQUEST.from_map(request), self._status()
        with suppress(OSError):  # the caller then uses another host, or reports that the LAN was not tested
            if probed := await self._prober.probe_from_lan(
                status,
                self._paths.resolve_request_destination(status, decoded),
                endpoint_at(status, decoded.source, decoded.source_and_destination_args[0]),
                decoded.flow,
            ):
                return {**messages.encode_probe_results(probed[:1]), "f": probed[1].packed}
        return {}
