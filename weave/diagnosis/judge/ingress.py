"""Combine the probes of published ports, the requests to sites, and the paths from proxies to backends. No I/O."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Basis, Finding, Qualifier
from weave.api.diagnosis.severity import BROKEN, WARNING, severity_of
from weave.api.diagnosis.subjects import with_workload
from weave.diagnosis.observations import IngressProbe, SiteObservations
from weave.diagnosis.render.messages import describe_untested_ingress
from weave.diagnosis.results import CheckResult

SITE_OUTAGES = (codes.SITE_DOWN, codes.SITE_WITHOUT_PROXY)
"""The findings about a site that no proxy serves, so that the check does not visit it."""


def site_findings(
    site: SiteObservations, paths: Sequence[CheckResult], reported: Sequence[Finding], *, is_served: bool
) -> list[Finding]:
    """Return the faults of a site's backends for plain `weave check`, in which the hosts have `reported` others.

    If one proxy reaches the site, a policy that denies another proxy is intended.
    """
    if not all(result.errors for result in paths):
        paths = [result for result in paths if not (result.errors and result.errors[0].has_code(codes.POLICY_DENIES))]
    sites = frozenset({site.name})
    findings = [replace(row, sites=sites) if row.has_code(*SITE_OUTAGES) else row for row in site.findings]
    known = {(finding.code, finding.host) for finding in reported}
    for result in paths:
        findings += [warning for warning in _list_further_causes(result) if (warning.code, warning.host) not in known]
        if not result.errors:
            continue
        fault = codes.SITE_PROBE_FAILED.finding(result.errors[0].host, name=site.name).with_root_cause(result.errors[0])
        fault = replace(fault, container=result.errors[0].container, path_hosts=frozenset(result.checked_hosts))
        fault = fault if is_served else replace(fault, sites=sites)
        backends = (path.trace.destination.container for path in result.path_results)
        fault = fault.affecting(*(backend.container_id for backend in backends if backend is not None))
        is_starting = any(path.trace.destination.address in site.starting_ips for path in result.path_results)
        findings.append(with_workload(fault, site.workloads).qualified_if(is_starting, Qualifier.STARTING))
    return findings


def _list_further_causes(result: CheckResult) -> list[Finding]:
    """Return the root causes of a path other than its first error, as warnings. What was not tested is no fault."""
    return [
        replace(finding, qualifiers=frozenset({Qualifier.UNCONFIRMED}), is_safe_to_fix=False)
        for finding in result.findings
        if severity_of(finding) in (BROKEN, WARNING)
        and finding not in result.errors[:1]
        and not finding.explained_by
        and codes.basis_of(finding) is not Basis.NOT_TESTED
    ]


def ingress_findings(probes: Sequence[IngressProbe], paths: Mapping[str, Sequence[CheckResult]]) -> list[Finding]:
    """Return the faults, and a note for each reason why something was not tested. `paths` has those of each site."""
    faults = [
        probe.fault
        for probe in probes
        if probe.fault and not _is_for_other_proxy(probe, probes) and not _has_failed_path(probe, paths)
    ]
    return faults + describe_untested_ingress(probes)


def list_working_sites(probes: Sequence[IngressProbe]) -> frozenset[str]:
    """Return the sites that were visited, and for which no visit has failed."""
    faults = (probe for probe in probes if probe.fault and not _is_for_other_proxy(probe, probes))
    failed = {probe.target for probe in faults if probe.fault and severity_of(probe.fault) == BROKEN}
    return frozenset(probe.target for probe in probes if probe.proxy and not probe.untested_reason) - failed


def _is_for_other_proxy(probe: IngressProbe, probes: Iterable[IngressProbe]) -> bool:
    """Return whether a router's entry points select another proxy, as with an internal and an external Traefik."""
    if not (probe.is_optional and probe.fault and probe.fault.has_code(codes.SITE_NOT_ROUTED)):
        return False
    return any(other.target == probe.target and other.proxy != probe.proxy and other.is_served for other in probes)


def _has_failed_path(probe: IngressProbe, paths: Mapping[str, Sequence[CheckResult]]) -> bool:
    """Return whether the check of the path from the proxy to the backend has located the same fault."""
    if probe.fault is None or not probe.fault.has_code(codes.SITE_BACKEND_UNRESPONSIVE):
        return False
    failed = (result for result in paths.get(probe.target, ()) if result.errors)
    return any(path.trace.source.host == probe.host for result in failed for path in result.path_results)
