"""Make the failed connections of a container the causes of its symptoms. No I/O.

The outcome decides the severity: a cause is an error if its client fails, unless the client or the server is starting.
"""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.findings import Finding, Qualifier
from weave.api.severity import is_broken
from weave.diagnosis.findings.dependencies import CLIENT_SYMPTOMS, FAILURES, WAITING
from weave.diagnosis.observations import DependencyObservations
from weave.diagnosis.results import CheckResult

SERVER_NOT_READY = (codes.LISTENER_MISSING, codes.SERVER_NOT_ACCEPTING, codes.CONNECTION_REFUSED)
"""The errors of a path that works, to a server that does not."""


def attribute_to_server(result: CheckResult) -> CheckResult:
    """Name the destination's container in the errors that show a server that is not ready."""
    container = result.path_results[0].trace.destination.container if result.path_results else None
    findings = [
        replace(finding, container=container) if finding.has_code(*SERVER_NOT_READY) else finding
        for finding in result.findings
    ]
    return replace(result, findings=findings)


def report_crashed_sites(findings: Sequence[Finding]) -> list[Finding]:
    """Make a stopped site an error if its container has crashed, and was not stopped by the operator."""
    crashed = {_container_id(finding) for finding in findings if finding.has_code(codes.CONTAINER_NOT_RUNNING)} - {""}
    return [
        replace(finding, qualifiers=finding.qualifiers - {Qualifier.STOPPED})
        if finding.has_code(codes.SITE_DOWN) and _container_id(finding) in crashed
        else finding
        for finding in findings
    ]


def link_dependencies(
    findings: Sequence[Finding], dependencies: Sequence[tuple[DependencyObservations, CheckResult]]
) -> list[Finding]:
    """Add the first error of each failed connection, and mark the symptoms of its client as explained."""
    linked, causes = list(findings), []
    for dependency, result in dependencies:
        symptoms = [finding for finding in findings if _is_symptom_of(finding, dependency)]
        error = next(iter([*result.errors, *dependency.findings]), None)
        if not symptoms:
            continue
        if error is None:
            linked += [finding for finding in result.findings if finding.has_code(codes.ADDRESS_NOT_TESTED)]
            continue
        qualifier = _choose_qualifier(error, dependency, symptoms, findings)
        causes.append(
            replace(
                error,
                cause=f"{dependency.summary}: {error.cause}",
                evidence=next((symptom.cause for symptom in symptoms if symptom.has_code(*FAILURES)), error.evidence),
                container=None,
                qualifiers=frozenset({qualifier}),
            ).affecting(dependency.client_id)
        )
        linked = [
            _explain(finding, error, qualifier) if _is_symptom_of(finding, dependency) else finding
            for finding in linked
            if not _is_repeated_by(finding, error, dependency)
        ]
    return [*causes, *linked]


def _container_id(finding: Finding) -> str:
    return "" if finding.container is None else finding.container.container_id


def _is_symptom_of(finding: Finding, dependency: DependencyObservations) -> bool:
    return finding.has_code(*CLIENT_SYMPTOMS) and _container_id(finding) == dependency.client_id


def _is_repeated_by(finding: Finding, error: Finding, dependency: DependencyObservations) -> bool:
    """Return whether the finding about a failed connection makes another finding redundant."""
    if finding.has_code(*WAITING):
        return _is_symptom_of(finding, dependency)
    return (finding.code, finding.host, finding.cause) == (error.code, error.host, error.cause)


def _explain(symptom: Finding, error: Finding, qualifier: Qualifier) -> Finding:
    """Return a symptom without its own fix, which would blame the application."""
    explained = replace(symptom, remedy="", fix_command="", explained_by=symptom.explained_by or error.code)
    return explained.qualified_if(qualifier is Qualifier.STARTING, qualifier)


def _choose_qualifier(
    error: Finding, dependency: DependencyObservations, symptoms: Sequence[Finding], findings: Sequence[Finding]
) -> Qualifier:
    failures = [symptom for symptom in symptoms if symptom.has_code(*FAILURES)]
    if not failures and error.has_code(codes.POLICY_DENIES):
        return Qualifier.HARMLESS  # the policy does what it says, and the client works without that server
    lasting = [failure for failure in failures if Qualifier.STARTING not in failure.qualifiers]
    if (failures and not lasting) or _is_server_starting(error, dependency, findings):
        return Qualifier.STARTING
    if any(map(is_broken, lasting)):
        return Qualifier.EXPLAINS_FAILURE
    # A client that was idle has not connected to a new IP either.
    is_confirmed = not error.has_code(codes.SERVER_MOVED) or any(symptom.has_code(*WAITING) for symptom in symptoms)
    is_in_use = any(failure.qualifiers.isdisjoint((Qualifier.STOPPED, Qualifier.UNUSED)) for failure in lasting)
    if is_in_use and is_confirmed and not dependency.may_be_optional:
        return Qualifier.EXPLAINS_FAILURE
    return Qualifier.UNCONFIRMED


def _is_server_starting(error: Finding, dependency: DependencyObservations, findings: Sequence[Finding]) -> bool:
    """Return whether a server is not ready because it is new. A server in a restart loop is always new."""
    is_restarting = any(
        finding.container is not None and dependency.server in (finding.container.workload, finding.container.name)
        for finding in findings
        if finding.has_code(codes.CONTAINER_NOT_RUNNING)
    )
    return dependency.is_starting and error.has_code(*SERVER_NOT_READY) and not is_restarting
