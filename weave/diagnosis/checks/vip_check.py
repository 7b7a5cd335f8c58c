"""Probe the service IPs and VIPs end to end, for `weave check` without arguments."""

from collections.abc import Awaitable, Callable, Iterator, Sequence

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.diagnosis.virtual_servers import VirtualServer, vip_without_backends_warnings
from weave.diagnosis.observations import AddressObservations
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import LAN, TraceEndpoint, endpoint_at, find_bridge_endpoint
from weave.diagnosis.trace.path import ANY_FLOW, TracedFlow
from weave.errors import WeaveError
from weave.model.addresses import ip_address
from weave.system.concurrency import gather

MAX_ADDRESSES = 32
DEADLINE_S = 16.0
"""Less than the time for which a router waits for the findings of another host."""
Check = Callable[[TraceEndpoint, TraceEndpoint, TracedFlow], Awaitable[Sequence[PathCheckResult]]]


async def probe_virtual_servers(
    status: RouterStatus, servers: Sequence[VirtualServer], check: Check
) -> tuple[list[AddressObservations], list[Finding]]:
    """Probe the service IPs and VIPs in `servers`.

    Return the probes, and the findings about the addresses that could not be probed.
    """
    host = status.host

    async def probe(job: tuple[TraceEndpoint, TraceEndpoint, str]) -> AddressObservations | Finding:
        src, dst, what = job
        with trio.move_on_after(DEADLINE_S):
            try:
                return AddressObservations(what, await check(src, dst, ANY_FLOW))
            except WeaveError as exc:
                return codes.ADDRESS_NOT_TESTED.finding(host, target=what, error=exc)
        sender = src.display_name if src.is_on_overlay else LAN
        return codes.ADDRESS_TIMED_OUT.finding(
            host, target=what, deadline_s=DEADLINE_S, sender=sender, address=dst.address
        )

    jobs = [*_virtual_server_paths_to_probe(status, servers)]
    outcomes = await gather(probe, jobs[:MAX_ADDRESSES])
    findings = [outcome for outcome in outcomes if isinstance(outcome, Finding)]
    if len(jobs) > MAX_ADDRESSES:
        findings.append(codes.TOO_MANY_ADDRESSES.finding(host, max_addresses=MAX_ADDRESSES, count=len(jobs)))
    probed = [outcome for outcome in outcomes if isinstance(outcome, AddressObservations)]
    return probed, [*findings, *vip_without_backends_warnings(servers)]


def _virtual_server_paths_to_probe(
    status: RouterStatus, servers: Sequence[VirtualServer]
) -> Iterator[tuple[TraceEndpoint, TraceEndpoint, str]]:
    """Yield the paths from the LAN to each VIP, and from this host's bridge to each service IP in its subnet."""
    for server in sorted(
        (server for server in servers if not server.is_clusterset_ip), key=lambda server: not server.is_external_ip
    ):
        dst = TraceEndpoint(str(server.address), server.address, None, server)
        bridge = find_bridge_endpoint(status, status.host, dst)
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
