"""Evaluate the backends of a site, for plain `weave check` and for `weave check HOSTNAME`. No I/O."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Host, Qualifier, Subject
from weave.api.traffic.sites import BackendState, SiteBackendReport, SiteReport, SitesReport
from weave.diagnosis.findings.dependencies import PROXY_FAULTS
from weave.diagnosis.observations import IngressProbe
from weave.diagnosis.status import RouterStatus
from weave.model.addresses import IPAddress, ip_address

FAILING_STATES = (BackendState.UNHEALTHY, BackendState.RESTARTING, BackendState.PAUSED)
REMEDY_BY_STATE: Mapping[str, str] = {
    BackendState.PAUSED: "resume the container with `docker unpause`",
    BackendState.ISOLATED: codes.SITE_NO_SHARED_NETWORK.remedy,
}


class SitePath(NamedTuple):
    """The connection from a proxy to a backend."""

    proxy_ip: str
    backend_ip: str
    port: str


def list_site_paths(backends: Sequence[SiteBackendReport]) -> list[SitePath]:
    """Return the path from each proxy to each backend that gets requests."""
    return [
        SitePath(proxy_ip, row["Address"], row["Port"])
        for row in backends
        if row["State"] == BackendState.UP
        for proxy_ip in row["ProxyAddresses"]
        if proxy_ip != row["Address"]
    ]


def backend_findings(
    name: str, backends: Sequence[SiteBackendReport], find_host: Callable[[str], Host], *, has_proxy: bool = True
) -> Iterator[Finding]:
    """Yield the findings that follow from the states of a site's backends."""
    up = [row for row in backends if row["State"] == BackendState.UP]
    if not up:
        states = ", ".join(f"{row['Container']} on {row['NickName']} is {row['State']}" for row in backends)
        outage = codes.SITE_DOWN.finding(name=name, states=states)
        outage = outage.affecting(*(row["ContainerID"] for row in backends))
        remedies = dict.fromkeys(REMEDY_BY_STATE[row["State"]] for row in backends if row["State"] in REMEDY_BY_STATE)
        failing = (_container_of(row) for row in backends if row["State"] in FAILING_STATES)
        yield replace(outage, remedy="; ".join(remedies), container=next(failing, None))
        return
    if not has_proxy or all(row["Port"] and not row["ProxyAddresses"] for row in up):
        yield codes.SITE_WITHOUT_PROXY.finding(name=name)
    for row in backends:
        if row["State"] in (*FAILING_STATES, BackendState.UNREACHABLE):
            down = codes.SITE_BACKEND_DOWN.finding(
                find_host(row["NickName"]), container=row["Container"], name=name, state=row["State"]
            )
            yield replace(down, container=_container_of(row) if row["State"] in FAILING_STATES else None)


def _container_of(row: SiteBackendReport) -> ContainerRef:
    return ContainerRef(row["ContainerID"], row["Container"])


def group_backends_by_site(sites: Iterable[SiteReport]) -> dict[str, list[SiteBackendReport]]:
    """Return the backends of each host name. A report has one row for each project that uses the host name."""
    backends: dict[str, list[SiteBackendReport]] = {}
    for site in sites:
        backends.setdefault(site["Name"], []).extend(site["Backends"])
    return backends


def list_backends_by_site(status: RouterStatus) -> dict[str, list[SiteBackendReport]]:
    """Return the backends of each host name that a router knows."""
    return group_backends_by_site(() if status.raw_report is None else status.raw_report.get("Sites", ()))


def listed_site_findings(report: SitesReport) -> Iterator[Finding]:
    """Yield the findings about the backends of all sites for `weave sites`, which already says if no proxy runs."""
    has_proxy = any(proxy["Hosts"] for proxy in report["Proxies"])
    for name, backends in group_backends_by_site(report["Sites"]).items():
        for finding in backend_findings(name, backends, Host.named):
            if has_proxy or not finding.has_code(codes.SITE_WITHOUT_PROXY):
                yield qualify_site_outage(finding, backends, ())


def qualify_site_outage(
    outage: Finding, backends: Sequence[SiteBackendReport], drained_hosts: Collection[str]
) -> Finding:
    """Mark a site without a serving container as starting, or as stopped on purpose."""
    if not outage.has_code(codes.SITE_DOWN):
        return outage
    is_starting = any(row["State"] == BackendState.STARTING for row in backends)
    is_drained = all(row["State"] == BackendState.DRAINING or row["NickName"] in drained_hosts for row in backends)
    return outage.qualified_if(is_starting, Qualifier.STARTING).qualified_if(is_drained, Qualifier.STOPPED)


def attribute_to_site(probe: IngressProbe) -> IngressProbe:
    """Make the site the subject of a failed visit, unless a server or the whole proxy has failed."""
    if probe.fault is None or not probe.proxy:
        return probe
    fault = replace(probe.fault, sites=frozenset({probe.target}))
    if fault.container is None and not fault.has_code(*PROXY_FAULTS):
        fault = replace(fault, workload=Subject.of_site(probe.target))
    return replace(probe, fault=fault)


def list_proxy_ips(status: RouterStatus, name: str) -> set[IPAddress]:
    """Return the IPs of the proxies of a site. Without a name, return those of all sites."""
    sites = () if status.raw_report is None else status.raw_report.get("Sites", ())
    backends = (row for site in sites if name in ("", site["Name"]) for row in site["Backends"])
    return {ip_address(text) for row in backends for text in row["ProxyAddresses"]}
