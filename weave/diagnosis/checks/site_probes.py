"""Observe all sites for plain `weave check`: the states of their backends, and the paths from their proxies.

A path costs two captures and two traces, many times as much as a visit. So the check probes one path for each pair of
hosts, and the paths to the backends that have not answered a visit.

Only the site's port is probed. A policy may deny ping, and a denied probe would be listed as a denied connection.
"""

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, compress, zip_longest

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding, Host
from weave.api.diagnosis.subjects import with_workload
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.checks.vip_check import probe_virtual_servers
from weave.diagnosis.findings.sites import (
    SitePath,
    backend_findings,
    list_backends_by_site,
    list_proxy_ips,
    list_site_paths,
    qualify_site_outage,
)
from weave.diagnosis.judge.path_verdict import is_path_working
from weave.diagnosis.observations import ConnectionObservations, IngressProbe, ProbedPaths, SiteObservations
from weave.diagnosis.paths.address_check import AddressChecker
from weave.diagnosis.paths.path_check import PathChecker
from weave.diagnosis.paths.startup_check import StartupChecker
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, endpoint_at, named_endpoint_at
from weave.diagnosis.trace.path import TracedFlow, parse_flow
from weave.errors import WeaveError
from weave.model.addresses import IPAddress, ip_address
from weave.system.concurrency import gather

LAST_START_S = 8.0
"""The time after which no further path is probed. Each site gets one path before any site gets a second path."""
MAX_CONCURRENT_PATHS = 8
"""Half of a router's probe slots, so that VIPs and service IPs are probed at the same time."""
DEADLINE_S = 16.0
"""The time for all paths. Plain `weave check` waits longer for the findings of another host."""
VISITS_S = 3.0
"""How long the paths wait for the visits. The visit of a hung backend takes longer than a path may."""


@dataclass(slots=True)
class Visits:
    """The visits of all sites and the probes of all ports, which run at the same time as the paths."""

    probes: list[IngressProbe] = field(default_factory=list)
    finished: trio.Event = field(default_factory=trio.Event)
    _answered: set[tuple[Host, str, str]] = field(default_factory=set)

    def finish(self, probes: list[IngressProbe]) -> None:
        """Record the results of all hosts."""
        self.probes = probes
        self._answered = {
            (probe.host, str(address), f"tcp/{port}") for probe in probes for address, port in probe.answering_backends
        }
        self.finished.set()

    def covers(self, status: RouterStatus, path: SitePath) -> bool:
        """Return whether the backend of a path has answered the proxy's host."""
        return (endpoint_at(status, ip_address(path.proxy_ip)).host, path.backend_ip, path.port) in self._answered


async def observe_sites(
    status: RouterStatus, checker: PathChecker, startup: StartupChecker, visits: Visits
) -> list[SiteObservations]:
    """Return the observations of each site."""
    backends = list_backends_by_site(status)
    paths = {name: list_site_paths(rows) for name, rows in backends.items()}
    ordered = list(dict.fromkeys(filter(None, chain.from_iterable(zip_longest(*paths.values())))))
    outcomes = await _probe_paths(status, checker, ordered, visits)
    starting = await _find_starting_backends(outcomes.values(), startup)
    await visits.finished.wait()
    sites = []
    for name, rows in backends.items():
        probed = [outcomes[path] for path in paths[name] if path in outcomes]
        untested = [outcome for outcome in probed if isinstance(outcome, Finding)]
        connections = [outcome for outcome in probed if isinstance(outcome, ConnectionObservations)]
        workloads = {id_: status.workloads[id_] for row in rows if (id_ := row["ContainerID"]) in status.workloads}
        findings = [
            with_workload(qualify_site_outage(finding, rows, status.drained_hosts), workloads)
            for finding in backend_findings(name, rows, status.find_host)
        ]
        findings += untested
        if not probed and not all(visits.covers(status, path) for path in paths[name]):
            findings.append(codes.SITE_NOT_PROBED.finding(name=name))
        sites.append(SiteObservations(name, findings, connections, starting_ips=starting, workloads=workloads))
    return sites


async def observe_proxy_vips(
    status: RouterStatus, checker: AddressChecker, servers: Iterable[VirtualServer], name: str
) -> SiteObservations:
    """Probe the external IPs of a site's proxies from the LAN."""

    async def probe_path(src: TraceEndpoint, dst: TraceEndpoint, flow: TracedFlow) -> Sequence[PathCheckResult]:
        return (await checker.check_with_retry([(src, dst)], flow, is_thorough=False)).paths

    proxy_ips = list_proxy_ips(status, name)
    vips = [server for server in servers if server.is_external_ip and not proxy_ips.isdisjoint(server.backends)]
    addresses, untested = await probe_virtual_servers(status, vips, probe_path)
    return SiteObservations(name, untested, addresses=addresses)


async def _find_starting_backends(
    outcomes: Iterable[ConnectionObservations | Finding], startup: StartupChecker
) -> frozenset[IPAddress]:
    paths = (path for outcome in outcomes if not isinstance(outcome, Finding) for path in outcome.probed.paths)
    failed = [*{path.trace.destination.address for path in paths if not is_path_working(path)}]
    return frozenset(compress(failed, await gather(startup.is_starting, failed)))


async def _probe_paths(
    status: RouterStatus, checker: PathChecker, paths: Sequence[SitePath], visits: Visits
) -> dict[SitePath, ConnectionObservations | Finding]:
    """Return the probes of each path, or else why the probes failed. Omit those that need no probes, or are late."""
    started_at = trio.current_time()
    samples = {_hosts_of(status, path): path for path in reversed(paths)}.values()
    waiting = deque(sorted(paths, key=lambda path: path not in samples))
    outcomes: dict[SitePath, ConnectionObservations | Finding] = {}

    async def probe_waiting_paths() -> None:
        while waiting and trio.current_time() < started_at + LAST_START_S:
            path = waiting.popleft()
            if path not in samples:
                with trio.move_on_at(started_at + VISITS_S):
                    await visits.finished.wait()
                if visits.covers(status, path):
                    continue
            outcomes[path] = await _probe_path(status, checker, path, started_at + DEADLINE_S)

    async with trio.open_nursery() as nursery:
        for _ in range(MAX_CONCURRENT_PATHS):
            nursery.start_soon(probe_waiting_paths)
    return outcomes


def _hosts_of(status: RouterStatus, path: SitePath) -> tuple[str, ...]:
    return tuple(endpoint_at(status, ip_address(ip)).host.peer for ip in (path.proxy_ip, path.backend_ip))


async def _probe_path(
    status: RouterStatus, checker: PathChecker, path: SitePath, deadline: float
) -> ConnectionObservations | Finding:
    src, dst = (named_endpoint_at(status, ip_address(ip)) for ip in (path.proxy_ip, path.backend_ip))
    target = f"the path from {src.display_name} to {dst.display_name}"
    if not (src.is_on_overlay and dst.is_on_overlay):
        return codes.ADDRESS_NOT_TESTED.finding(target=target, error="a container is starting or stopping")
    flows = [replace(parse_flow(path.port), runs_extra_tests=False)]
    with trio.move_on_at(deadline):
        try:
            probed = ProbedPaths([await checker.probe_and_trace(src, dst, flows, flows)])
        except WeaveError as exc:
            return codes.ADDRESS_NOT_TESTED.finding(target=target, error=exc)
        return ConnectionObservations(src.user_argument, dst.user_argument, status.host, probed)
    return codes.ADDRESS_TIMED_OUT.finding(
        target=target, deadline_s=DEADLINE_S, sender=src.address, address=dst.address
    )
