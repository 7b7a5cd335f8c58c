"""Follow the symptoms of a container along its connections, and make the deepest failure their cause. No I/O.

    proxy ──> login server ──> its database
    backend ──> API ──> database, resolver, disk

The outcome decides the severity: a cause is an error if a client fails, unless the client or the server is starting.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Qualifier
from weave.api.diagnosis.severity import is_broken
from weave.api.diagnosis.subjects import Directory
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.findings.dependencies import FAILURES, MAX_LISTED, SUSPECTS, WAITING, list_proxy_failures
from weave.diagnosis.judge.causes import as_cause_of
from weave.diagnosis.observations import DependencyObservations
from weave.diagnosis.results import CheckResult

SERVER_NOT_READY = (codes.LISTENER_MISSING, codes.SERVER_NOT_ACCEPTING, codes.CONNECTION_REFUSED)
"""The errors of a path that works, to a server that does not."""
SERVER_FAULTS = (
    *SERVER_NOT_READY,
    codes.CONTAINER_NOT_RUNNING,
    codes.CONTAINER_START_FAILED,
    codes.REQUESTS_UNREAD,
    codes.SERVER_GONE,
    codes.SERVER_UNREADY,
)
"""The errors of a connection whose subject is the server."""


class _FailedConnection(NamedTuple):
    """A connection that fails, with the containers that depend on it."""

    dependency: DependencyObservations
    error: Finding
    client_ids: frozenset[str]
    """The client, its own clients, and so on. A deeper connection has more clients."""

    @property
    def is_inferred(self) -> bool:
        """Return whether only the flows show the error. An idle client has not followed its server either."""
        return self.error.has_code(codes.SERVER_MOVED)


def attribute_to_server(result: CheckResult) -> CheckResult:
    """Name the destination's container in the errors that show a server that is not ready."""
    container = result.path_results[0].trace.destination.container if result.path_results else None
    findings = [
        replace(finding, container=container) if finding.has_code(*SERVER_NOT_READY) else finding
        for finding in result.findings
    ]
    return replace(result, findings=findings)


def report_stopped_sites(findings: Sequence[Finding]) -> list[Finding]:
    """Make a stopped container an error if its site is down. A drained site names no container, and stays a warning."""
    return [
        replace(finding, qualifiers=finding.qualifiers - {Qualifier.STOPPED})
        if finding.has_code(codes.SITE_DOWN) and finding.container is not None
        else finding
        for finding in findings
    ]


def link_dependencies(
    findings: Sequence[Finding], results: Sequence[tuple[DependencyObservations, CheckResult]], directory: Directory
) -> list[Finding]:
    """Add the first error of each failed connection, and mark the symptoms of all its clients as explained."""
    dependencies = [dependency for dependency, _ in results]
    failed, working, untested = [], [], []
    for dependency, result in results:
        client_ids = _list_clients([dependency.client_id], dependencies)
        if (error := _find_error(dependency, result)) is not None:
            failed.append(_FailedConnection(dependency, error, client_ids))
        else:
            untested += [finding for finding in result.findings if finding.has_code(codes.ADDRESS_NOT_TESTED)]
            if result.path_results:
                working.append(dependency)
    failed.sort(key=lambda connection: (connection.is_inferred, -len(connection.client_ids)))
    linked, causes = list(findings), []
    for connection in failed:
        dependency, error = connection.dependency, connection.error
        symptoms = _list_symptoms(connection, findings, dependencies)
        if not symptoms:
            continue
        qualifier = _choose_qualifier(error, dependency, symptoms, findings)
        cause = _describe_cause(connection, symptoms, qualifier, findings, directory)
        deeper = next((other for other in failed if _is_behind(other, connection)), None)
        if deeper is not None:
            cause = _explain(cause, deeper.error)
        elif (suspect := _find_suspect(connection, linked)) is not None:
            linked[linked.index(suspect)] = as_cause_of(suspect, cause)
            cause = _explain(cause, suspect)
        causes.append(cause)
        explained = _list_symptoms(connection, linked, dependencies)
        linked = [
            _explain(finding, error, is_starting=qualifier is Qualifier.STARTING) if finding in explained else finding
            for finding in linked
            if not (_is_repeated_by(finding, connection) or (finding in explained and finding.has_code(*WAITING)))
        ]
    linked = [_name_working_servers(finding, working) for finding in _link_suspects(linked, dependencies)]
    return [*causes, *linked, *untested]


def _name_working_servers(finding: Finding, working: Sequence[DependencyObservations]) -> Finding:
    """Name the servers of an application that fails without a known cause. A probe does not log in to a server."""
    if finding.explained_by or not finding.has_code(codes.SITE_APPLICATION_ERROR):
        return finding
    servers = sorted({row.server for row in working if row.client_id == _container_id(finding)})
    if not servers:
        return finding
    listed = abbreviate_list(servers, MAX_LISTED)
    remedy = f"{finding.remedy}, and of {listed}, which it reaches, but which may refuse its login"
    return replace(finding, remedy=remedy)


def _find_error(dependency: DependencyObservations, result: CheckResult) -> Finding | None:
    """Return the error of a connection. The kernel of a hung server still completes handshakes, which is a warning."""
    hung = (row for row in result.findings if row.has_code(codes.SERVER_NOT_ACCEPTING, codes.REQUESTS_UNREAD))
    return next(iter([*result.errors, *hung, *dependency.findings]), None)


def _list_clients(container_ids: Iterable[str], dependencies: Sequence[DependencyObservations]) -> frozenset[str]:
    """Return some containers, and all containers that use them directly or indirectly."""
    clients = [*container_ids]
    for server in clients:  # the list grows
        clients += {row.client_id for row in dependencies if server in row.server_ids}.difference(clients)
    return frozenset(clients)


def _list_failures(
    client_ids: frozenset[str], findings: Sequence[Finding], dependencies: Sequence[DependencyObservations]
) -> list[Finding]:
    """Return the findings that some containers fail, which may be proxies."""
    proxy_hosts = {row.proxy_host for row in dependencies if row.proxy_host and row.client_id in client_ids}
    in_proxies = [failure for failure in list_proxy_failures(findings) if failure.host in proxy_hosts]
    return [row for row in findings if row.has_code(*FAILURES) and _container_id(row) in client_ids] + in_proxies


def _list_symptoms(
    connection: _FailedConnection, findings: Sequence[Finding], dependencies: Sequence[DependencyObservations]
) -> list[Finding]:
    dependency = connection.dependency
    waiting = [row for row in findings if row.has_code(*WAITING) and _container_id(row) == dependency.client_id]
    return [*_list_failures(connection.client_ids - dependency.server_ids, findings, dependencies), *waiting]


def _is_behind(deeper: _FailedConnection, connection: _FailedConnection) -> bool:
    """Return whether the server of a connection may fail because of a deeper connection. A cycle has no deeper end."""
    return (
        not deeper.is_inferred
        and not deeper.dependency.may_be_optional
        and connection.error.has_code(*FAILURES)
        and connection.client_ids < deeper.client_ids
        and not connection.dependency.server_ids.isdisjoint(deeper.client_ids)
    )


def _find_suspect(connection: _FailedConnection, findings: Sequence[Finding]) -> Finding | None:
    """Return a finding that says why the server of a connection fails."""
    if not connection.error.has_code(*FAILURES):
        return None
    suspects = (finding for finding in findings if finding.has_code(*SUSPECTS))
    return next((suspect for suspect in suspects if suspect.affected_ids & connection.dependency.server_ids), None)


def _describe_cause(
    connection: _FailedConnection,
    symptoms: Sequence[Finding],
    qualifier: Qualifier,
    findings: Sequence[Finding],
    directory: Directory,
) -> Finding:
    """Return the finding about a failed connection. Its subject is the server, a host, or else the client."""
    dependency, error = connection.dependency, connection.error
    failures = [symptom for symptom in symptoms if not symptom.has_code(*WAITING)]
    affected = {dependency.client_id, *(id_ for failure in failures for id_ in failure.container_ids)}
    if error.has_code(*SERVER_FAULTS):
        affected |= dependency.server_ids | error.container_ids
        server = ContainerRef(min(dependency.server_ids, default=""), dependency.server)
        subject = directory.subject_of(replace(error, container=error.container or server))
    elif any(_is_repeated_by(finding, connection) for finding in findings):
        subject = directory.subject_of(error)
    else:
        client = next((row.subject for row in symptoms if _container_id(row) == dependency.client_id), None)
        subject = client or directory.subject_of(error.affecting(dependency.client_id))
    return replace(
        error,
        cause=f"{dependency.summary}: {error.cause}" if dependency.summary else error.cause,
        evidence=failures[0].cause if failures else error.evidence,
        container=None,
        qualifiers=frozenset({qualifier}),
        subject=subject,
    ).affecting(*affected)


def _link_suspects(findings: Sequence[Finding], dependencies: Sequence[DependencyObservations]) -> list[Finding]:
    """Explain the remaining failures by a server that accepts connections but fails itself, or by a suspect."""
    linked = list(findings)
    for index, suspect in enumerate(findings):
        if suspect.has_code(*SUSPECTS):
            client_ids = _list_clients(suspect.affected_ids, dependencies)
        elif suspect.has_code(*FAILURES) and (server := _container_id(suspect)):
            client_ids = frozenset(
                client
                for client in _list_clients([server], dependencies)
                if server not in _list_clients([client], dependencies)
            )
        else:
            continue
        for symptom in _list_failures(client_ids, linked, dependencies):
            if not symptom.explained_by:
                linked[index] = as_cause_of(linked[index], symptom)
                linked[linked.index(symptom)] = _explain(symptom, suspect)
    return linked


def _container_id(finding: Finding) -> str:
    return "" if finding.container is None else finding.container.container_id


def _is_repeated_by(finding: Finding, connection: _FailedConnection) -> bool:
    """Return whether the error of a connection is also a finding of its host."""
    dependency, error, _ = connection
    if (finding.code, finding.host, finding.other_host) != (error.code, error.host, error.other_host):
        return False
    clients = () if error.has_code(*SERVER_FAULTS) else (dependency.client_id,)
    suspects = error.container_ids or dependency.server_ids.union(clients)
    return not finding.container_ids or not finding.container_ids.isdisjoint(suspects)


def _explain(symptom: Finding, error: Finding, *, is_starting: bool = False) -> Finding:
    """Return a symptom without its own fix, which would blame the application."""
    explained = replace(symptom, remedy="", fix_command="", explained_by=symptom.explained_by or error.code)
    return explained.qualified_if(is_starting, Qualifier.STARTING)


def _choose_qualifier(
    error: Finding, dependency: DependencyObservations, symptoms: Sequence[Finding], findings: Sequence[Finding]
) -> Qualifier:
    failures = [symptom for symptom in symptoms if not symptom.has_code(*WAITING)]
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
