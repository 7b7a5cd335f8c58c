"""Probe the service IPs, VIPs and egress IPs end to end, for `weave check` without arguments."""

from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import replace

import trio

from weave.addresses import ip_address
from weave.api.check import CheckReport, FindingReport, finding, is_broken, read_finding
from weave.api.report import Report
from weave.api.trace import BROKEN, WARNING
from weave.api.virtual_servers import VirtualServer
from weave.errors import WeaveError
from weave.features.diagnosis.conclusion import is_denial
from weave.features.diagnosis.findings.host import EXTERNAL
from weave.features.diagnosis.firewall.required_flows import BY_SOURCE
from weave.features.diagnosis.gather import kernel
from weave.features.diagnosis.trace.endpoints import LAN, TraceEndpoint, at_address, bridge_of, named_endpoint
from weave.features.diagnosis.trace.path import ANY_FLOW, PING, Flow
from weave.system.concurrency import gather

MAX_ADDRESSES = 32
DEADLINE_S = 16.0
"""Less than the time for which a router waits for the findings of another host."""
QUICK_PING = replace(PING, is_explicit_port=False, resolves=False)
"""Three echo requests, without a probe burst."""
Check = Callable[[TraceEndpoint, TraceEndpoint, Flow], Awaitable[CheckReport]]


async def probe_findings(report: Report, servers: Sequence[VirtualServer], check: Check) -> list[FindingReport]:
    """Probe the service IPs and VIPs in `servers`, and the egress IPs of local containers. Ignore policy denials."""
    host = report["Router"]["NickName"]

    async def probe(job: tuple[TraceEndpoint, TraceEndpoint, str]) -> list[FindingReport]:
        src, dst, what = job
        with trio.move_on_after(DEADLINE_S):
            try:
                if dst.server is None and not await _answers(bridge_of(report, host, src), dst, check):
                    return [
                        finding(
                            WARNING,
                            "probe",
                            host,
                            f"{what} was not tested, because the default gateway of "
                            f"{host} is missing, is link-local or does not answer ping",
                            "test it with an external server",
                            f"weave check {src.display_name} SERVER tcp/443",
                        )
                    ]
                found = await check(src, dst, QUICK_PING if dst.server is None else ANY_FLOW)
                if dst.server is None and is_broken(found):  # the gateway may answer ping only from known addresses
                    found = await check(src, dst, replace(ANY_FLOW, resolves=False))
            except WeaveError as exc:
                return [read_finding(WARNING, "probe", host, f"{what} was not tested: {exc}")]
            return first_fault(found, what)
        return [
            finding(
                WARNING,
                "probe",
                host,
                f"the probes of {what} did not finish in {DEADLINE_S:g} s",
                "for details, run",
                f"weave check {src.display_name if src.record else LAN} {dst.address}",
            )
        ]

    jobs = [*_egress_paths(report), *_server_paths(report, servers)]
    found = [item for some in await gather(probe, jobs[:MAX_ADDRESSES]) for item in some]
    return found + [
        finding(
            "note",
            "probe",
            host,
            f"only {MAX_ADDRESSES} of {len(jobs)} VIPs and service IPs were probed",
            "to probe one, run",
            "weave check lan ADDRESS",
        )
    ] * (len(jobs) > MAX_ADDRESSES)


def first_fault(found: CheckReport, what: str) -> list[FindingReport]:
    """Return a path's first fault, skipping policy denials. Skip VIPs without an owner too: routers report them."""
    is_complete = all(item["Subject"] != "router" for item in found["Findings"])  # a silent router may hide a denial
    for item in found["Findings"]:
        if item["State"] == BROKEN and item["Subject"] != "vip" and not is_denial(item["Subject"], item["Cause"]):
            result = "was not tested" if (is_filtered := BY_SOURCE in item["Cause"]) else "does not work"
            return [
                finding(
                    BROKEN if is_complete and not is_filtered else WARNING,
                    item["Subject"],
                    item["Host"],
                    f"{what} {result}: {item['Cause']}",
                    item["Remedy"],
                    item["Command"],
                    seen=item["Seen"],
                )
            ]
    return []


async def _answers(bridge: TraceEndpoint | None, gateway: TraceEndpoint, check: Check) -> bool:
    """Return whether the default gateway answers this host's ping. If not, pings from containers prove nothing."""
    if bridge is None or gateway.address.is_link_local or gateway.address in EXTERNAL.values():
        return False
    return any(item["Answered"] for item in (await check(bridge, gateway, QUICK_PING))["Paths"][0]["Packets"])


def _egress_paths(report: Report) -> Iterator[tuple[TraceEndpoint, TraceEndpoint, str]]:
    """For each egress IP, yield the path from one local container that uses it to this host's default gateway."""
    for rule in report.get("Egress", ()):
        clients = (named_endpoint(report, ip_address(row["Address"])) for row in rule["Clients"] if rule["Holder"])
        if (client := next((endpoint for endpoint in clients if endpoint.is_local), None)) is not None:
            external = EXTERNAL[client.address.version]
            yield (
                client,
                at_address(report, kernel.route(external).gateway or external),
                f"the egress IP {rule['Address']} (owned by {rule['Holder']})",
            )


def _server_paths(
    report: Report, servers: Sequence[VirtualServer]
) -> Iterator[tuple[TraceEndpoint, TraceEndpoint, str]]:
    """Yield the paths from the LAN to each VIP, and from this host's bridge to each service IP in its subnet."""
    for server in sorted((item for item in servers if not item.is_imported), key=lambda item: not item.is_external):
        dst = TraceEndpoint(str(server.address), server.address, None, server)
        bridge = bridge_of(report, report["Router"]["NickName"], dst)
        if server.backends and server.is_external and not server.is_restricted:
            yield (
                TraceEndpoint(LAN, ip_address(bytes(len(server.address.packed))), None),
                dst,
                f"the external IP {server.address} of {server.name}",
            )
        elif server.backends and bridge is not None and server.address in (bridge.network or ()):
            yield bridge, dst, f"the service IP {server.address} of {server.name}"
