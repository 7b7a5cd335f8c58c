"""Combine the paths to all addresses of a destination into one result. No I/O.

A failed path is only a warning if a real client would connect to another address of the name.
"""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import PACKETS
from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.severity import is_broken
from weave.diagnosis.judge.causes import merge_findings
from weave.diagnosis.judge.path_findings import path_findings
from weave.diagnosis.judge.path_verdict import (
    failed_flow_names,
    has_mixed_port_results,
    is_ipv6_disabled_in_source,
    is_path_working,
    is_route_missing_in_source,
    probes_that_decide_verdict,
)
from weave.diagnosis.judge.reassessment import filtered_probe_warnings, unsent_probe_warnings
from weave.diagnosis.render.messages import Reach, name_failing_address, summarise_failed_paths, summarise_paths
from weave.diagnosis.results import CheckResult, PathCheckResult
from weave.diagnosis.trace.endpoints import LAN


def build_check_result(paths: Sequence[PathCheckResult]) -> CheckResult:
    """Return the findings of the paths to all addresses of the destination, and to the backends behind them."""
    hosts = sorted({direction.host for path in paths for direction in path.trace.directions})
    findings = _merge_path_findings(paths)
    if inconclusive := filtered_probe_warnings(paths, findings) or unsent_probe_warnings(paths, findings):
        return CheckResult(inconclusive, hosts, summarise_paths(paths[:1], Reach.LIKELY), path_results=paths)
    unreachable = [
        (path, failed_flow_names(path) if has_mixed_port_results(path) else [])
        for path in paths
        if not is_path_working(path) and _find_fallback(path, paths) is None
    ]
    findings += _fallback_warnings(paths)
    if not unreachable:
        findings += _untested_client_path_warnings(paths[0])
        return CheckResult(findings, hosts, _summarise_working_paths(paths, findings), path_results=paths)
    if not any(is_broken(finding) for finding in findings):
        findings.insert(0, codes.CAUSE_UNKNOWN.finding(paths[0].trace.directions[0].host))
    return CheckResult(findings, hosts, summarise_failed_paths(unreachable), path_results=paths, has_failed_path=True)


def combine_ip_versions(over_ipv4: CheckResult, over_ipv6: CheckResult) -> CheckResult:
    """Return the result for an external name with A and AAAA records. A failure of only IPv6 is a warning.

    Clients skip an address to which they have no route. Behind NAT64, only IPv6 works.
    """
    if over_ipv4.has_failed_path:
        return over_ipv4 if over_ipv6.errors else build_check_result([*over_ipv4.path_results, *over_ipv6.path_results])
    working = next(filter(is_path_working, over_ipv4.path_results), None)
    failing = [
        path
        for path in over_ipv6.path_results
        if not (is_route_missing_in_source(path) or is_ipv6_disabled_in_source(path))
        and any(is_broken(finding) for finding in path_findings(path))
    ]
    if working is None or not failing or not over_ipv6.errors:
        return over_ipv4
    name, address = working.trace.destination.user_argument, failing[0].trace.destination.address
    causes = [
        name_failing_address(finding, address, with_version=True).qualified(Qualifier.OTHER_ADDRESS_WORKS)
        for finding in path_findings(failing[0])
        if is_broken(finding)
    ]
    fallback = codes.ADDRESS_NEEDS_FALLBACK.finding(
        name=name, failing=address, working=working.trace.destination.address
    )
    return replace(over_ipv4, findings=[*over_ipv4.findings, *causes, fallback])


def _merge_path_findings(paths: Sequence[PathCheckResult]) -> list[Finding]:
    """Merge the findings of all paths. A failing backend explains the lost probes of its service IP."""
    findings = [
        (path.trace.destination.is_on_overlay, _compare_with_other_addresses(finding, path, paths))
        for path in paths
        for finding in path_findings(path)
    ]
    has_cause = any(is_endpoint and is_broken(finding) for is_endpoint, finding in findings)
    return merge_findings(
        finding for is_endpoint, finding in findings if is_endpoint or finding.category != PACKETS or not has_cause
    )


def _compare_with_other_addresses(finding: Finding, path: PathCheckResult, paths: Sequence[PathCheckResult]) -> Finding:
    """Prefix an error with its address if another address of the name works. With a fallback, return a warning."""
    failing, working = path.trace.destination.address, _working_paths_of_same_name(path, paths)
    if not is_broken(finding) or finding.category == "names" or not working or is_path_working(path):
        return finding
    versions = {other.trace.destination.address.version for other in working}
    named = name_failing_address(finding, failing, with_version=failing.version not in versions)
    return named.qualified_if(_find_fallback(path, paths) is not None, Qualifier.OTHER_ADDRESS_WORKS)


def _working_paths_of_same_name(path: PathCheckResult, paths: Sequence[PathCheckResult]) -> list[PathCheckResult]:
    """Return the working paths to the other addresses of a name. A service may have the name of its backend."""
    own = path.trace.destination
    return [
        other
        for other in paths
        if (endpoint := other.trace.destination).user_argument == own.user_argument
        and endpoint.address != own.address
        and (not endpoint.is_service) == (not own.is_service)
        and is_path_working(other)
    ]


def _find_fallback(path: PathCheckResult, paths: Sequence[PathCheckResult]) -> PathCheckResult | None:
    """Return the path to another address of the name, at which a TCP client connects after `path` has failed.

    A UDP client does not fall back, an external client may have only one IP version, and a workload is no DNS name.
    """
    if is_path_working(path) or not path.trace.source.is_on_overlay:
        return None
    if "/" in path.trace.destination.user_argument:
        return None
    needed = set(path.flows_expected_to_connect) - _connected_tcp_flows(path)
    for other in _working_paths_of_same_name(path, paths):
        if (connected := _connected_tcp_flows(other)) and connected >= needed:
            return other
    return None


def _connected_tcp_flows(path: PathCheckResult) -> set[str]:
    connected = {probes.flow_name for probes in path.probe_results if probes.is_answered and probes.protocol == "tcp"}
    return connected.intersection(path.flows_expected_to_connect)


def _fallback_warnings(paths: Sequence[PathCheckResult]) -> list[Finding]:
    return [
        codes.ADDRESS_NEEDS_FALLBACK.finding(
            name=path.trace.destination.user_argument,
            failing=path.trace.destination.address,
            working=fallback.trace.destination.address,
        )
        for path in paths
        if (fallback := _find_fallback(path, paths)) is not None
    ]


def _untested_client_path_warnings(path: PathCheckResult) -> list[Finding]:
    """Return a warning if a host sent the probes in place of the external client that the user specified."""
    source, host = path.trace.source, path.trace.directions[0].host
    if source.is_on_overlay or source.user_argument == LAN:
        return []
    return [
        codes.CLIENT_PATH_NOT_TESTED.finding(
            host=host, sender=source.address, client=source.user_argument, address=path.trace.destination.address
        )
    ]


def _summarise_working_paths(paths: Sequence[PathCheckResult], findings: Sequence[Finding]) -> str:
    source, version = paths[0].trace.source, paths[0].trace.destination.address.version
    reached = [
        _find_fallback(path, paths) or path for path in paths if path.trace.destination.address.version == version
    ]
    if any(map(is_broken, findings)):
        return summarise_paths(reached, Reach.UNLIKELY)
    # An external client sends no probes itself, and a silent router cannot evaluate policy for that client.
    is_evaluated = source.is_on_overlay or not any(
        finding.category == "router" or finding.has_code(codes.CLIENT_PATH_NOT_TESTED) for finding in findings
    )
    is_certain = is_evaluated and any(probes.has_passed for probes in probes_that_decide_verdict(paths[0]))
    return summarise_paths(reached, Reach.CERTAIN if is_certain else Reach.LIKELY)


def report_first_attempt(result: CheckResult, first_attempt: CheckResult, *, has_link_changed: bool) -> CheckResult:
    """Add a warning if only a repeated check passed; a note if a link has changed its mode, which costs probes."""
    if result.errors or not first_attempt.errors:
        return result
    loss = first_attempt.errors[0]
    retry = codes.PASSED_ON_RETRY.finding(loss.host, symptom=loss.cause).qualified_if(
        has_link_changed, Qualifier.HARMLESS
    )
    return replace(result, findings=[*result.findings, retry])
