"""Probe each egress rule from one local container, for each IP version. `gateway` describes the requests."""

import errno
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.controllers.rpc import Body, RpcChannel
from weave.diagnosis.checks.vip_check import DEADLINE_S, MAX_ADDRESSES
from weave.diagnosis.egress.gateway import handle_gateway_request, has_default_route, read_snat_source
from weave.diagnosis.findings.paths.egress import EgressProbes, describe_rule, locate_egress_fault
from weave.diagnosis.findings.paths.packets import ANSWERED, STALLED
from weave.diagnosis.gather import kernel
from weave.diagnosis.judge.path_verdict import PORT_RULES, list_faults
from weave.diagnosis.paths.prober import ContainerProber
from weave.diagnosis.results import HTTP_PROXY_PORT, TwoWayTrace
from weave.diagnosis.status import EgressIp, Peer, RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at, find_bridge_endpoint, named_endpoint_at
from weave.diagnosis.trace.kernel_reader import KernelStateReader
from weave.diagnosis.trace.messages import decode_address
from weave.diagnosis.trace.path import TracedFlow, traces_to_run_on_gateway
from weave.diagnosis.trace.tracer import Tracer
from weave.errors import WeaveError
from weave.model.addresses import ip_address
from weave.nft.rules.egress_probes import DESTINATIONS, LAN_PORT, PORT
from weave.system.concurrency import gather
from weave.wire import Plain

MAX_CANDIDATES = 16
"""The number of a rule's local containers among which a sender is chosen."""
MAX_CONCURRENT_RULES = 8
PUBLIC_ADDRESSES = {4: "192.175.48.1", 6: "2620:4f:8000::1"}
"""Addresses of AS112 (RFC 7534), which pass a bogon filter. They are only traced; no packet is sent to them."""


class UntestableRuleError(WeaveError):
    """A rule cannot be probed from this host. That is harmless if the reason is normal, or is reported elsewhere."""

    def __init__(self, reason: str, *, is_harmless: bool = True) -> None:
        super().__init__(reason)
        self.is_harmless = is_harmless


class EgressChecker:
    """Sends a packet from a selected container, and asks the gateway which source that packet had after SNAT."""

    def __init__(self, calls: RpcChannel, reader: KernelStateReader, prober: ContainerProber, tracer: Tracer) -> None:
        self._rpc = calls
        self._reader = reader
        self._prober = prober
        self._tracer = tracer
        self._limiter = trio.CapacityLimiter(MAX_CONCURRENT_RULES)

    async def check(self, status: RouterStatus) -> list[Finding]:
        """Return the findings about the rules that select containers of this host."""
        jobs = _list_local_clients(status)
        groups = await gather(lambda job: self._check_rule(status, *job), jobs[:MAX_ADDRESSES])
        if len(jobs) > MAX_ADDRESSES:
            groups.append([codes.TOO_MANY_ADDRESSES.finding(status.host, max_addresses=MAX_ADDRESSES, count=len(jobs))])
        return [finding for findings in groups for finding in findings]

    async def _check_rule(self, status: RouterStatus, rule: EgressIp, clients: list[TraceEndpoint]) -> list[Finding]:
        host, target, source = status.host, describe_rule(rule), clients[0].display_name
        if not rule.owner:  # the VIP controller reports an egress IP without an owner
            return [codes.EGRESS_GATEWAY_DOWN.finding(host, via_host=rule.via_host)] if rule.via_host else []
        # A rule with --via covers IPv6 without being asked to, and clients fall back to IPv4.
        is_optional = bool(rule.via_host) and clients[0].address.version == 6 and _has_ipv4_clients(rule)
        with trio.move_on_after(DEADLINE_S):
            try:
                async with self._limiter:
                    findings = await self._probe_rule(status, rule, clients)
            except UntestableRuleError as exc:
                untested = codes.EGRESS_NOT_TESTED.finding(host, target=target, reason=exc, source=source)
                return [] if is_optional else [untested.qualified_if(exc.is_harmless, Qualifier.HARMLESS)]
            except (OSError, WeaveError) as exc:
                return [codes.ADDRESS_NOT_TESTED.finding(host, target=target, error=exc)]
            return [finding.qualified_if(is_optional, Qualifier.OTHER_ADDRESS_WORKS) for finding in findings]
        return [
            codes.ADDRESS_TIMED_OUT.finding(
                host, target=target, deadline_s=DEADLINE_S, sender=source, address="an external server"
            )
        ]

    async def _probe_rule(self, status: RouterStatus, rule: EgressIp, clients: list[TraceEndpoint]) -> list[Finding]:
        gateway = _find_gateway(status, rule)
        dst, flow = await self._choose_destination(status, gateway, clients[0])
        src = await self._choose_sender(status, rule, clients, dst, flow)
        probes = await self._send_probes(status, gateway, src, dst, flow)
        if not (probes.has_passed(rule) or probes.is_answered):  # a link may be changing its mode
            probes = await self._send_probes(status, gateway, src, dst, replace(flow, uses_long_timeout=True))
        if probes.is_answered:
            has_http_rules = any(hop.capture_point == HTTP_PROXY_PORT for hop in probes.hops)
            raise UntestableRuleError("a proxy has accepted the probes", is_harmless=has_http_rules)
        if probes.has_passed(rule):
            return await self._check_return_path(status, src, dst, flow)
        if not self._reader.is_attached(src):
            raise UntestableRuleError(f"{src.display_name} has stopped")
        fault = locate_egress_fault(status, rule, src, probes, f"{flow.display_name} to {dst.address}")
        trace = await self._tracer.trace_both_directions(status, src, dst, flow)
        if not probes.has_left_client and any(step.has_code(*PORT_RULES) for step in trace.directions[0].steps):
            raise UntestableRuleError(f"the firewall in {src.display_name} drops the probes", is_harmless=False)
        if (cause := _find_cause(trace, fault.host)) is None:
            return [fault]
        if flow.port == PORT and fault.has_code(codes.EGRESS_PROBES_LOST):
            public = endpoint_at(status, ip_address(PUBLIC_ADDRESSES[src.address.version]))
            if _find_cause(await self._tracer.trace_both_directions(status, src, public, flow), fault.host) is None:
                raise UntestableRuleError(
                    f"{fault.host} filters the documentation address of the probes", is_harmless=False
                )
        return [replace(fault.with_root_cause(cause), evidence=fault.evidence)]

    async def _check_return_path(
        self, status: RouterStatus, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> list[Finding]:
        """Return a warning if the gateway's firewall would drop the replies, which no probe has."""
        traces = [
            await self._tracer.trace_direction(status, *side)
            for side in traces_to_run_on_gateway(status, src, dst, flow)
        ]
        return [
            replace(step, host=trace.host, is_safe_to_fix=False).qualified(Qualifier.UNCONFIRMED)
            for trace in traces
            for step in list_faults(trace.steps)
            if step.has_code(codes.FIREWALL_DROPS_ROUTED)
        ]

    async def _choose_destination(
        self, status: RouterStatus, gateway: Peer, client: TraceEndpoint
    ) -> tuple[TraceEndpoint, TracedFlow]:
        """Choose an address beyond the default route. If neither host has such a route, choose one on the LAN."""
        version = client.address.version
        uplink = await self._call(status, gateway, {"o": "uplink", "f": client.address.packed})
        if uplink.get("r") is True or has_default_route(version):
            return endpoint_at(status, ip_address(DESTINATIONS[version])), TracedFlow("tcp", PORT)
        if uplink.get("t") is None:
            raise UntestableRuleError(f"{gateway.nickname} has no IPv{version} default route")
        return endpoint_at(status, decode_address(uplink["t"])), TracedFlow("tcp", LAN_PORT)

    async def _choose_sender(
        self, status: RouterStatus, rule: EgressIp, clients: list[TraceEndpoint], dst: TraceEndpoint, flow: TracedFlow
    ) -> TraceEndpoint:
        """Choose a container whose probes pass this host and its policies. A denied probe would be listed as a flow."""
        is_denied = False
        for client in clients:
            if not await self._is_routed_through_host(client, dst, flow):
                continue
            resolv_conf = partial(self._reader.resolv_conf, client)
            steps = await self._tracer.npc_client.trace_policy(status, client, dst, flow, resolv_conf)
            if not (is_denied := any(step.has_code(codes.POLICY_DENIES) for step in steps)):
                return client
        if is_denied:
            raise UntestableRuleError("network policy denies the probes")
        has_remote_clients = any(not endpoint_at(status, ip_address(ip)).is_local for ip in rule.client_ips)
        reason = f"{clients[0].display_name} has no default route through its host"
        raise UntestableRuleError(reason, is_harmless=has_remote_clients)

    async def _is_routed_through_host(self, client: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> bool:
        """Return False for a container in an internal network, or with a VPN or a NIC, where no rule drops probes."""
        assert client.overlay_endpoint is not None
        route = await self._reader.run_in_endpoint_netns(
            client, partial(kernel.find_outgoing_route, dst.address, flow.protocol, flow.port)
        )
        if route.device == client.overlay_endpoint.interface:
            return True
        if route.error:
            return route.errno != errno.ENETUNREACH
        return dst.address.version == 4 and self._reader.find_foreign_interface(client, dst, route) is not None

    async def _send_probes(
        self, status: RouterStatus, gateway: Peer, src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow
    ) -> EgressProbes:
        bridge = find_bridge_endpoint(status, gateway.host, src)
        sent, ports = await self._prober.probe_through_gateway(src, bridge, dst.address, flow)
        snat = await self._call(status, gateway, {"o": "snat", "f": src.address.packed, "m": [*ports]})
        return EgressProbes(
            sent.hops,
            is_answered=any(outcome.status in (ANSWERED, STALLED) for outcome in sent.outcomes),
            source_at_gateway=None if snat.get("t") is None else decode_address(snat["t"]),
            is_source_of_gateway=snat.get("b") is True,
            source_at_client_host=read_snat_source(src.address.version, ports),
        )

    async def _call(self, status: RouterStatus, gateway: Peer, request: Mapping[str, Plain]) -> Body:
        if gateway.is_local:
            return await handle_gateway_request(status, request)
        return await self._rpc.call(gateway.name, request)


def _list_local_clients(status: RouterStatus) -> Sequence[tuple[EgressIp, list[TraceEndpoint]]]:
    """Return each rule with its containers on this host, separately for each IP version."""
    local = {ip for endpoint in status.endpoints if endpoint.is_local and not endpoint.is_host for ip in endpoint.ips}
    jobs = []
    for rule in status.egress_ips:
        addresses = [ip_address(ip) for ip in rule.client_ips if ip in local]
        for version in sorted({address.version for address in addresses}):
            selected = [address for address in addresses if address.version == version][:MAX_CANDIDATES]
            jobs.append((rule, [named_endpoint_at(status, address) for address in selected]))
    return jobs


def _find_gateway(status: RouterStatus, rule: EgressIp) -> Peer:
    for peer in status.peers:
        if peer.is_reachable and peer.nickname == rule.owner:
            return peer
    raise UntestableRuleError(f"the router of {rule.owner} is unreachable")


def _has_ipv4_clients(rule: EgressIp) -> bool:
    return any(ip_address(ip).version == 4 for ip in rule.client_ips)


def _find_cause(trace: TwoWayTrace, host: Host) -> Finding | None:
    """Return the first faulty setting on the host at which the probes have failed."""
    steps = [step for direction in trace.directions if direction.host == host for step in direction.steps]
    causes = [step for step in list_faults(steps) if step.category != "names"]
    causes += [step for step in steps if step.has_code(codes.FIREWALL_MAY_DROP)]
    return next(iter(causes), None)
