"""Probe the service IPs, VIPs and egress IPs end to end, for `weave check` without arguments."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from weave.addresses import IPAddress, ip_address
from weave.api import codes
from weave.api.check import PACKETS
from weave.api.findings import BROKEN, WARNING, Finding, Severity
from weave.api.virtual_servers import VirtualServer, vip_without_backends_warnings
from weave.errors import WeaveError
from weave.features.diagnosis.conclusion.path_verdict import QUALITY
from weave.features.diagnosis.conclusion.reassessment import LOSSES_BEYOND_GATEWAY
from weave.features.diagnosis.findings.host import EXTERNAL
from weave.features.diagnosis.findings.packets import SIZE
from weave.features.diagnosis.gather import kernel
from weave.features.diagnosis.results import CheckResult
from weave.features.diagnosis.status import RouterStatus
from weave.features.diagnosis.trace.endpoints import (
    LAN,
    TraceEndpoint,
    endpoint_at,
    find_bridge_endpoint,
    named_endpoint_at,
)
from weave.features.diagnosis.trace.path import ANY_FLOW, PING, TracedFlow
from weave.networks import most_specific_subnet
from weave.system.concurrency import gather

MAX_ADDRESSES = 32
DEADLINE_S = 16.0
"""Less than the time for which a router waits for the findings of another host."""
MAX_CLIENTS, CLIENTS_DEADLINE_S = 3, 3.0
"""The number of containers that repeat a host's failed probes of a service IP, and the time that they have."""
QUICK_PING = replace(PING, is_explicit_port=False, should_resolve_dns_name=False)
"""Three echo requests, without a probe burst."""
INTENDED_BLOCKS = (codes.POLICY_DENIES, codes.NETWORKS_ISOLATED, codes.SERVICE_IN_OTHER_SUBNET, codes.SUBNET_ISOLATED)
"""The faults that apply only to the sender of the probes, and that weave enforces on purpose."""
ALLOW_LISTS = (codes.FIREWALL_DROPS_SOURCE, codes.FIREWALL_DROPS_ROUTED_SOURCE, codes.FIREWALL_MAY_DROP)
"""The firewall rules that drop the probes, but may accept real clients."""
PROBE_FILTERS = (codes.CONNECTION_LIMIT, codes.FIREWALL_FILTERS_MAC, codes.FIREWALL_MATCHES_CLIENT)
INCONCLUSIVE = (
    codes.VIP_ARP_NOT_TESTED,
    codes.VIP_PROBES_NOT_SEEN,
    codes.EGRESS_IP_NOT_SEEN,
    codes.ADDRESS_NOT_TESTED,
    codes.PADDED_SYNS_DROPPED,
)
DROPS_INSIDE_WEAVE = (
    codes.PROBES_LOST_ON_HOST,
    codes.PROBES_LOST_IN_TUNNEL,
    codes.PROBES_LOST_ON_LAN,
    codes.NEIGHBOUR_UNRESOLVED,
    codes.REPLIES_FAIL_RP_FILTER,
)
"""The only verdicts on probes to the gateway that the gateway's own filters cannot cause."""
LOSSES_BEFORE_INGRESS = (codes.PROBES_LOST_ON_LAN, *LOSSES_BEYOND_GATEWAY)
"""The verdicts that a switch ACL, a security group or a router without hairpinning causes for the probing host."""
PARTIAL_FAILURES = (codes.PROBES_PARTLY_LOST, codes.HANDSHAKE_INCOMPLETE)
"""The verdicts that are warnings if only one probe failed."""
STOPPED_IN_SENDER = (
    codes.PROBES_LOST_IN_SENDER,
    codes.PROBES_NOT_SENT,
    codes.PROBES_REJECTED_IN_SENDER,
    codes.PROBES_NO_ROUTE,
    codes.PROBES_BYPASS_WEAVE,
)

Check = Callable[[TraceEndpoint, TraceEndpoint, TracedFlow], Awaitable[CheckResult]]


async def probe_vips_and_egress_ips(
    status: RouterStatus, servers: Sequence[VirtualServer], check: Check
) -> list[Finding]:
    """Probe the service IPs and VIPs in `servers`, and the egress IPs of local containers. Ignore policy denials."""
    host = status.nickname

    async def probe(job: tuple[TraceEndpoint, TraceEndpoint, str]) -> list[Finding]:
        src, dst, what = job
        findings = await probe_once(src, dst, what)
        if (
            findings
            and findings[0].is_broken
            and src.is_host
            and (client := await _find_served_client(status, dst, check))
        ):
            untested = codes.SERVICE_IGNORES_HOST.finding(host, target=what, host=host, client=client.display_name)
            return [replace(untested, evidence=findings[0].cause)]
        return findings

    async def probe_once(src: TraceEndpoint, dst: TraceEndpoint, what: str) -> list[Finding]:
        sender = src.display_name if src.overlay_endpoint else LAN
        with trio.move_on_after(DEADLINE_S):
            try:
                if dst.virtual_server is None and not await _is_gateway_pingable(
                    find_bridge_endpoint(status, host, src), dst, check
                ):
                    return [codes.EGRESS_NOT_TESTED.finding(host, target=what, host=host, source=src.display_name)]
                result = await check(src, dst, QUICK_PING if dst.virtual_server is None else ANY_FLOW)
                if (
                    dst.virtual_server is None and result.errors
                ):  # the gateway may answer ping only from known addresses
                    result = await check(src, dst, replace(ANY_FLOW, should_resolve_dns_name=False))
            except WeaveError as exc:
                return [codes.ADDRESS_NOT_TESTED.finding(host, target=what, error=exc)]
            return first_unintended_path_fault(result, what)
        return [
            codes.ADDRESS_TIMED_OUT.finding(
                host, target=what, deadline_s=DEADLINE_S, sender=sender, address=dst.address
            )
        ]

    jobs = [*_egress_paths_to_probe(status), *_virtual_server_paths_to_probe(status, servers)]
    findings = [finding for some in await gather(probe, jobs[:MAX_ADDRESSES]) for finding in some]
    if len(jobs) > MAX_ADDRESSES:
        findings.append(codes.TOO_MANY_ADDRESSES.finding(host, max_addresses=MAX_ADDRESSES, count=len(jobs)))
    return [*findings, *vip_without_backends_warnings(servers)]


async def _find_served_client(status: RouterStatus, service: TraceEndpoint, check: Check) -> TraceEndpoint | None:
    """Return a container that reaches all ports of a service IP. Prefer local containers, which share the host's path.

    A backend may drop the packets of hosts by means that the check cannot read, such as a BPF program.
    """
    backends = service.virtual_server.backends if service.virtual_server else ()
    subnets = {address.network for endpoint in status.endpoints for address in endpoint.addresses}
    subnet = most_specific_subnet(service.address, subnets)
    addresses = [
        address.ip
        for endpoint in sorted(status.endpoints, key=lambda endpoint: not endpoint.is_local)
        for address in endpoint.addresses
        if not endpoint.is_host and address.network == subnet and address.ip not in backends
    ]
    served: list[TraceEndpoint] = []

    async def probe(address: IPAddress) -> None:
        client = named_endpoint_at(status, address)
        with suppress(WeaveError):  # the host's result stands
            result = await check(client, service, replace(ANY_FLOW, should_resolve_dns_name=False))
            ports = result.path_results[0].probe_results
            if ports and all(probes.is_answered for probes in ports) and not result.errors:
                served.append(client)

    with trio.move_on_after(CLIENTS_DEADLINE_S):
        await gather(probe, addresses[:MAX_CLIENTS])
    return next(iter(served), None)


def first_unintended_path_fault(result: CheckResult, target: str) -> list[Finding]:
    """Return a path's first fault, skipping intended blocks. Also skip the faults that the hosts report themselves."""
    is_complete = all(finding.subject != "router" for finding in result.findings)  # a silent router may hide a denial
    for fault in result.errors:
        if fault.has_code(*INTENDED_BLOCKS, codes.VIP_OWNERLESS):
            continue
        if _may_affect_only_probes(fault, result):
            return [codes.PROBES_NOT_ALLOWED.finding(fault.host, target=target).with_root_cause(fault)]
        severity: Severity = BROKEN if is_complete else WARNING
        symptom = Finding(fault.code, severity, fault.subject, f"{target} does not work", host=fault.host)
        return [symptom.with_root_cause(fault)]
    if untested := [finding for finding in result.findings if finding.has_code(*INCONCLUSIVE)]:
        return untested[:1]
    if partial := [finding for finding in result.findings if finding.has_code(*PARTIAL_FAILURES) and not result.errors]:
        return partial[:1]
    rules = [rule for rule in result.findings if rule.has_code(*PROBE_FILTERS)]
    return [codes.PROBES_NOT_ALLOWED.finding(rule.host, target=target).with_root_cause(rule) for rule in rules[:1]]


def _may_affect_only_probes(fault: Finding, result: CheckResult) -> bool:
    """Return whether a fault may be a filter that drops the probes, but passes the traffic of real clients."""
    path = result.path_results[0]
    destination = path.trace.destination
    is_gateway = destination.virtual_server is None and destination.overlay_endpoint is None
    if is_gateway and fault.subject in (PACKETS, QUALITY, SIZE) and not fault.has_code(*DROPS_INSIDE_WEAVE):
        return True  # no container needs a reply from the gateway itself, which may still forward its packets
    is_from_lan = path.trace.source.overlay_endpoint is None
    if fault.has_code(codes.PROBES_LOST_ON_LAN) or (is_from_lan and fault.has_code(*LOSSES_BEFORE_INGRESS)):
        return not any(hop.probe_count for probes in path.probe_results for hop in probes.hops[1:])
    return fault.has_code(*ALLOW_LISTS) or (
        fault.subject in ("firewall", "route", PACKETS) and _is_dropped_at_source(result)
    )


async def _is_gateway_pingable(bridge: TraceEndpoint | None, gateway: TraceEndpoint, check: Check) -> bool:
    """Return whether the default gateway answers this host's ping. If not, pings from containers prove nothing."""
    if bridge is None or gateway.address.is_link_local or gateway.address in EXTERNAL.values():
        return False
    return any(
        probes.answered_count for probes in (await check(bridge, gateway, QUICK_PING)).path_results[0].probe_results
    )


def _egress_paths_to_probe(status: RouterStatus) -> Iterator[tuple[TraceEndpoint, TraceEndpoint, str]]:
    """For each egress IP, yield the path from one local container that uses it to the egress IP's default gateway."""
    for egress in status.egress_ips:
        clients = (named_endpoint_at(status, ip_address(ip)) for ip in egress.client_ips if egress.owner)
        if (client := next((endpoint for endpoint in clients if endpoint.is_local), None)) is not None:
            external = EXTERNAL[client.address.version]
            route = kernel.find_egress_route(external, egress.address)
            gateway = endpoint_at(status, route.gateway or external)
            yield client, gateway, f"the egress IP {egress.address} (owned by {egress.owner})"


def _virtual_server_paths_to_probe(
    status: RouterStatus, servers: Sequence[VirtualServer]
) -> Iterator[tuple[TraceEndpoint, TraceEndpoint, str]]:
    """Yield the paths from the LAN to each VIP, and from this host's bridge to each service IP in its subnet."""
    for server in sorted(
        (server for server in servers if not server.is_clusterset_ip), key=lambda server: not server.is_external_ip
    ):
        dst = TraceEndpoint(str(server.address), server.address, None, server)
        bridge = find_bridge_endpoint(status, status.nickname, dst)
        if server.backends and server.is_external_ip and not server.restricts_source_ranges:
            yield (
                TraceEndpoint(LAN, ip_address(bytes(len(server.address.packed))), None),
                dst,
                f"the external IP {server.address} of {server.name}",
            )
        elif bridge is not None and _is_bridge_in_service_subnet(status, bridge, server):
            yield bridge, dst, f"the service IP {server.address} of {server.name}"


def _is_bridge_in_service_subnet(status: RouterStatus, bridge: TraceEndpoint, server: VirtualServer) -> bool:
    """Return whether a bridge is a client of a service IP. Lying in the bridge's larger subnet is not enough."""
    return server.address in (bridge.subnet or ()) and any(
        endpoint_at(status, backend).subnet == bridge.subnet for backend in server.backends
    )


def _is_dropped_at_source(result: CheckResult) -> bool:
    """Return whether no probe left its sender, whose own firewall or routes may allow only some outbound traffic."""
    verdicts = [probes.verdict for path in result.path_results for probes in path.probe_results]
    return bool(verdicts) and all(verdict.has_code(*STOPPED_IN_SENDER) for verdict in verdicts)
