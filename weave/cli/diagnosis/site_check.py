"""`weave check HOSTNAME`: request a site through each proxy, and probe the path from each proxy to each backend."""

from collections.abc import Sequence
from dataclasses import replace
from typing import cast

import click

from weave.api import codes
from weave.api.diagnosis.check import CheckReport, parse_finding, pluralise
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.text.suggestions import suggest_similar_name
from weave.api.traffic.sites import NO_PROXY, BackendState, SiteBackendReport, SitesReport, normalise_host_name
from weave.cli.common import router_client
from weave.cli.diagnosis.trace import request_path_diagnosis
from weave.cli.sites import fetch_sites
from weave.diagnosis.findings.sites import FAILING_STATES, backend_findings, list_site_paths
from weave.diagnosis.observations import ConnectionObservations, SiteObservations
from weave.diagnosis.recording import parse_observations
from weave.diagnosis.status import RouterStatus, parse_status

MAX_PATHS = 8
"""A path takes up to a few seconds."""


def observe_site(argument: str) -> SiteObservations:
    """Collect the observations about the site with a host name."""
    report, status = fetch_sites(), parse_status(router_client().report())
    name = normalise_host_name(argument) or argument
    backends = [row for site in report["Sites"] if site["Name"] == name for row in site["Backends"]]
    rows = [row["Finding"] for row in report["Findings"] if name in row["Sites"] or not row["Sites"]]
    related = [parse_finding(row, status.find_host) for row in rows]
    unreachable = [finding for finding in related if finding.has_code(codes.PEER_UNREACHABLE)]
    findings = [finding for finding in related if finding not in unreachable]
    if not backends and name in report.get("Stopped", ()):
        unknown_hosts = _request_site(status, name).unknown_hosts
        states = (
            "no reachable host runs one"
            if unknown_hosts
            else "its containers are stopped, or no longer have its labels"
        )
        stopped = codes.SITE_DOWN.finding(name=name, states=states).qualified_if(bool(unknown_hosts), Qualifier.STOPPED)
        warnings = [finding.qualified(Qualifier.UNCONFIRMED) for finding in findings]
        return SiteObservations(
            name, [stopped, *warnings], summary=f"{name}: no container up", unknown_hosts=unknown_hosts
        )
    if not backends:
        raise click.UsageError(_explain_unknown_site(name, report, related))
    has_proxy = any(proxy["Hosts"] for proxy in report["Proxies"])
    findings += backend_findings(name, backends, status.find_host, has_proxy=has_proxy)
    results = [_observe_path(status, *path) for path in list_site_paths(backends)[:MAX_PATHS]]
    up = sum(row["State"] == BackendState.UP for row in backends)
    summary = f"{name}: {up} of {pluralise(len(backends), 'container')} up, {pluralise(len(results), 'path')} probed"
    front = _request_site(status, name) if up else _observe_outage(status, name, backends, unreachable)
    summary += f", {pluralise(sum(probe.is_served for probe in front.ingress), 'request')} answered"
    return replace(front, findings=[*findings, *front.findings], connections=results, summary=summary)


def _observe_outage(
    status: RouterStatus, name: str, backends: Sequence[SiteBackendReport], unreachable: Sequence[Finding]
) -> SiteObservations:
    """Observe a site without a container that is up. No proxy has a route, so only the backends' connections count."""
    is_failing = any(row["State"] in FAILING_STATES for row in backends)
    dependencies = _request_site(status, name).dependencies if is_failing else ()
    return SiteObservations(name, (), unknown_hosts=unreachable, dependencies=dependencies)


def _explain_unknown_site(name: str, report: SitesReport, related: Sequence[Finding]) -> str:
    """Return why a site may be missing from the list, and then the usage. Without a proxy, no host lists its sites."""
    reasons = [finding.text for finding in related] or ([] if report["Proxies"] else [NO_PROXY])
    similar = suggest_similar_name(name, [site["Name"] for site in report["Sites"]])
    usage = f"specify both FROM and TO, a host name of `weave sites`, or nothing to check all hosts{similar}"
    return "\n".join([*reasons, usage]) if "." in name else usage


def _request_site(status: RouterStatus, name: str) -> SiteObservations:
    report = cast("CheckReport", router_client().request_json("GET", "check", query={"site": name, "record": "true"}))
    observed = parse_observations(report["Observations"], (peer.host for peer in status.peers))
    assert isinstance(observed, SiteObservations), "a check of a site observes a site"
    return observed


def _observe_path(status: RouterStatus, proxy: str, backend: str, port: str) -> ConnectionObservations:
    report = cast("CheckReport", request_path_diagnosis("check", proxy, backend, port, record="true"))
    observed = parse_observations(report["Observations"], (peer.host for peer in status.peers))
    assert isinstance(observed, ConnectionObservations), "a check with FROM and TO observes a connection"
    return observed
