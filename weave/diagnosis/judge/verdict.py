"""Turn the observations of a check into its result. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from weave.api.diagnosis.check import CheckReport
from weave.api.diagnosis.findings import NO_HOST, Finding, Host, Qualifier
from weave.api.diagnosis.severity import NOTE, WARNING, is_broken, severity_of
from weave.api.diagnosis.subjects import Evaluation
from weave.diagnosis.findings.dependencies import SERVER_NOT_READY
from weave.diagnosis.judge.addresses import address_findings, untested_address_notes
from weave.diagnosis.judge.causes import fold_host_findings, link_host_findings, link_target_findings
from weave.diagnosis.judge.check_result import build_check_result, combine_ip_versions, report_first_attempt
from weave.diagnosis.judge.dependencies import add_dependencies, report_stopped_sites
from weave.diagnosis.judge.evidence import downgrade_unconfirmed_errors
from weave.diagnosis.judge.fault_table import list_symptoms
from weave.diagnosis.judge.ingress import ingress_findings, list_working_sites, site_findings
from weave.diagnosis.judge.nodes import Node
from weave.diagnosis.judge.queries import explain_failed_lookup
from weave.diagnosis.judge.reassessment import add_bgp_outage, reassess_check_without_port, reassess_loss_beyond_gateway
from weave.diagnosis.observations import (
    ConnectionObservations,
    DependencyObservations,
    NetworkObservations,
    Observations,
    SiteObservations,
)
from weave.diagnosis.recording import observations_to_json
from weave.diagnosis.render.display import fold_identical_findings, name_remote_hosts
from weave.diagnosis.render.messages import Reach, summarise_connection
from weave.diagnosis.results import CheckResult, check_result_to_json


def build_report(observations: Observations, *, record: bool = False) -> CheckReport:
    """Judge the observations, and render the result for the API. With `record`, include the observations."""
    result = judge(observations)
    findings = name_remote_hosts(result.findings, _find_checking_host(observations))
    report = check_result_to_json(replace(result, findings=findings))
    return {**report, "Observations": observations_to_json(observations)} if record else report


def build_evaluation(observed: NetworkObservations) -> Evaluation:
    """Evaluate the observations as `build_report` does, but merge no findings. The reader is on none of the hosts."""
    findings = name_remote_hosts(link_host_findings(_build_network_nodes(observed)), local_host=NO_HOST)
    return Evaluation(
        errors=[finding for finding in findings if is_broken(finding)],
        warnings=[finding for finding in findings if severity_of(finding) == WARNING],
        checked_hosts=frozenset(host.peer for host in observed.checked_hosts),
        working_sites=list_working_sites(observed.ingress),
    )


def _find_checking_host(observations: Observations) -> Host:
    """Return the host that ran the check; `NO_HOST` if the observations do not name it."""
    if isinstance(observations, NetworkObservations):
        return next(iter((*observations.checked_hosts, *observations.unresponsive_hosts)), NO_HOST)
    return observations.host if isinstance(observations, ConnectionObservations) else NO_HOST


def judge(observations: Observations) -> CheckResult:
    """Return the findings of a check, with root causes before their symptoms."""
    if isinstance(observations, NetworkObservations):
        return _judge_network(observations)
    if isinstance(observations, SiteObservations):
        return _judge_site(observations)
    result = _judge_paths(observations) if observations.probed.paths else _judge_without_probes(observations)
    explained = [explain_failed_lookup(finding, observations.unanswered_queries) for finding in result.findings]
    overrides = [
        override.qualified_if(bool(result.errors), Qualifier.EXPLAINS_FAILURE)
        for override in observations.name_overrides
    ]
    warnings = [warning.qualified(Qualifier.UNCONFIRMED) for warning in observations.endpoint_warnings]
    nodes = [*map(Node, (*overrides, *_attribute_to_server(explained, result), *warnings))]
    return replace(result, findings=link_target_findings(nodes, observations.unknown_hosts, observations.suspects))


def _attribute_to_server(findings: Sequence[Finding], result: CheckResult) -> list[Finding]:
    """Name the destination's container in the errors that show a server that is not ready."""
    container = result.path_results[0].trace.destination.container if result.path_results else None
    return [replace(row, container=container) if row.has_code(*SERVER_NOT_READY) else row for row in findings]


def _judge_network(observed: NetworkObservations) -> CheckResult:
    findings = fold_host_findings(link_host_findings(_build_network_nodes(observed)))
    return CheckResult(findings, observed.checked_hosts, observed.summary, observed.unresponsive_hosts)


def _build_network_nodes(observed: NetworkObservations) -> list[Node]:
    site_paths = {site.name: _judge_site_paths(site) for site in observed.sites}
    served = list_working_sites(observed.ingress)
    findings = [
        *observed.findings,
        *(finding for address in observed.addresses for finding in address_findings(address)),
        *untested_address_notes(observed.usage.external_addresses, observed.addresses),
        *(
            finding
            for site in observed.sites
            for finding in site_findings(site, site_paths[site.name], observed.findings, is_served=site.name in served)
        ),
        *ingress_findings(observed.ingress, site_paths),
    ]
    findings = downgrade_unconfirmed_errors(findings, observed.usage, observed.checked_hosts)
    return _add_dependencies(report_stopped_sites(findings), observed.dependencies)


def _judge_site(observed: SiteObservations) -> CheckResult:
    results = _judge_site_paths(observed)
    findings = [*observed.findings, *(finding for result in results for finding in result.findings)]
    findings += ingress_findings(observed.ingress, {observed.name: results})
    findings += [finding for address in observed.addresses for finding in address_findings(address)]
    nodes = _add_dependencies(findings, observed.dependencies)
    has_problem = any(severity_of(node.finding) != NOTE for node in nodes)  # a site that works needs no other host
    return CheckResult(
        fold_identical_findings(link_target_findings(nodes, observed.unknown_hosts if has_problem else ())),
        sorted({host for result in results for host in result.checked_hosts}),
        observed.summary,
        path_results=[path for result in results for path in result.path_results],
    )


def _judge_site_paths(site: SiteObservations) -> list[CheckResult]:
    return [judge(connection) for connection in site.connections]


def _add_dependencies(findings: Sequence[Finding], dependencies: Sequence[DependencyObservations]) -> list[Node]:
    results = [(dependency, judge(dependency.connection)) for dependency in dependencies]
    return add_dependencies(findings, results)


def _judge_paths(observed: ConnectionObservations) -> CheckResult:
    probed = observed.probed
    result = build_check_result(probed.paths)
    if probed.first_attempt:
        first_attempt = build_check_result(probed.first_attempt)
        result = report_first_attempt(result, first_attempt, has_link_changed=probed.has_link_changed)
    if observed.ipv6_paths:
        result = combine_ip_versions(result, build_check_result(observed.ipv6_paths))
    result = reassess_loss_beyond_gateway(result, observed.router_warnings, is_partitioned=observed.is_partitioned)
    result = add_bgp_outage(result, observed.router_warnings, observed.host)
    result = replace(result, findings=[*result.findings, *observed.findings])
    return result if observed.is_explicit_port else reassess_check_without_port(result)


def _judge_without_probes(observed: ConnectionObservations) -> CheckResult:
    if observed.is_published_port_open:
        return CheckResult(observed.findings, [observed.host], summarise_connection(observed, Reach.CERTAIN))
    has_failed = any(is_broken(finding) for finding in observed.findings)
    summary = summarise_connection(observed, Reach.FAILED if has_failed else Reach.LIKELY)
    return CheckResult(observed.findings, [observed.host], summary, has_failed_path=has_failed)


def may_have_cause_on_host(findings: Sequence[Finding]) -> bool:
    """Return whether some type of finding explains one of these findings, so that the hosts are worth reading."""
    symptoms = {*list_symptoms()}
    return any(finding.code in symptoms for finding in findings)
