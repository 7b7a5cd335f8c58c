"""`weave check HOSTNAME`: report the findings of a site, and probe the path from each proxy to each backend."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

import click

from weave.api import codes
from weave.api.check import CheckReport, FindingReport, build_verdict, finding_to_json, pluralise
from weave.api.client import Refused
from weave.api.findings import Finding
from weave.api.sites import NO_SITES, BackendState, SiteBackendReport, SitesReport, normalise_host_name
from weave.cli.common import suggest_similar_name
from weave.cli.sites import fetch_sites

MAX_PATHS = 8
"""A path takes up to a few seconds."""


def check_site(argument: str, check_path: Callable[[str, str, str], CheckReport]) -> CheckReport:
    """Check the site with a host name. `check_path` probes a port of one IP from another IP."""
    report = NO_SITES
    with suppress(Refused):  # an older router has no sites
        report = fetch_sites()
    name = normalise_host_name(argument) or argument
    backends = [row for site in report["Sites"] if site["Name"] == name for row in site["Backends"]]
    if not backends:
        similar = suggest_similar_name(name, [site["Name"] for site in report["Sites"]])
        raise click.UsageError(
            f"specify both FROM and TO, a host name of `weave sites`, or nothing to check all hosts{similar}"
        )
    findings = [row["Finding"] for row in report["Findings"] if name in row["Sites"] or not row["Sites"]]
    findings += map(finding_to_json, _find_backend_problems(name, backends, report))
    paths = [
        (proxy, row["Address"], row["Port"])
        for row in backends
        if row["State"] == BackendState.UP
        for proxy in row["ProxyAddresses"]
    ]
    results = [check_path(*path) for path in paths[:MAX_PATHS] if path[0] != path[1]]
    up = sum(row["State"] == BackendState.UP for row in backends)
    summary = f"{name}: {up} of {pluralise(len(backends), 'container')} up, {pluralise(len(results), 'path')} probed"
    return _merge_reports(findings, results, summary)


def _find_backend_problems(name: str, backends: Sequence[SiteBackendReport], report: SitesReport) -> Iterator[Finding]:
    up = [row for row in backends if row["State"] == BackendState.UP]
    if not up:
        states = ", ".join(f"{row['Container']} on {row['NickName']} is {row['State']}" for row in backends)
        yield codes.SITE_DOWN.finding(name=name, states=states)
        return
    has_proxy = any(proxy["Hosts"] for proxy in report["Proxies"])
    if not has_proxy or all(row["Port"] and not row["ProxyAddresses"] for row in up):
        yield codes.SITE_WITHOUT_PROXY.finding(name=name)
    for row in backends:
        if row["State"] in (BackendState.UNHEALTHY, BackendState.UNREACHABLE):
            yield codes.SITE_BACKEND_DOWN.finding(
                row["NickName"], container=row["Container"], name=name, state=row["State"]
            )


def _merge_reports(findings: list[FindingReport], results: Sequence[CheckReport], summary: str) -> CheckReport:
    for finding in (finding for result in results for finding in result["Findings"]):
        if finding not in findings:
            findings.append(finding)
    hosts = sorted({host for result in results for host in result["Hosts"]})
    silent = sorted({host for result in results for host in result["Silent"]})
    return {
        "Verdict": build_verdict([finding["State"] for finding in findings], hosts, silent, summary),
        "Findings": findings,
        "Hosts": hosts,
        "Silent": silent,
        "Summary": summary,
        "Paths": [path for result in results for path in result["Paths"]],
    }
