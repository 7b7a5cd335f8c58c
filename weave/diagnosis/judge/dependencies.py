"""Add the connections of failing containers to the fault graph. No I/O.

    proxy ──> login server ──> its database
    backend ──> API ──> database, resolver, disk

A failed connection is an error if a client fails, unless the client or the server is starting.
"""

from collections.abc import Iterable, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import PACKETS
from weave.api.diagnosis.findings import ContainerRef, Finding, Qualifier
from weave.api.diagnosis.severity import is_broken
from weave.api.diagnosis.subjects import with_workload, workload_of
from weave.diagnosis.findings.dependencies import (
    CLIENT_SYMPTOMS,
    FAILURES,
    SERVER_FAULTS,
    SERVER_NOT_READY,
    SUSPECTS,
    WAITING,
    list_proxy_failures,
)
from weave.diagnosis.judge.fault_table import repeated_by
from weave.diagnosis.judge.nodes import Node
from weave.diagnosis.observations import DependencyObservations
from weave.diagnosis.render.messages import describe_failed_connection, describe_untested_clients
from weave.diagnosis.results import CheckResult

Results = Sequence[tuple[DependencyObservations, CheckResult]]


def report_stopped_sites(findings: Sequence[Finding]) -> list[Finding]:
    """Make a stopped container an error if its site is down. A drained site names no container, and stays a warning."""
    return [
        replace(finding, qualifiers=finding.qualifiers - {Qualifier.STOPPED})
        if finding.has_code(codes.SITE_DOWN) and finding.container is not None
        else finding
        for finding in findings
    ]


def add_dependencies(findings: Sequence[Finding], results: Results) -> list[Node]:
    """Return the nodes of the failed connections, the deepest first, of `findings`, and of what was not tested."""
    dependencies = [dependency for dependency, _ in results]
    nodes = [*map(Node, findings)]
    proxy_failures = list_proxy_failures([node.finding for node in nodes])
    for node in nodes:
        _relate_to_containers(node, results, is_proxy_failure=node.finding in proxy_failures)
    errors = [(dependency, error) for dependency, result in results if (error := _find_error(dependency, result))]
    connections = [*filter(None, (_build_connection(*error, nodes, dependencies) for error in errors))]
    connections.sort(key=lambda node: (node.finding.has_code(codes.SERVER_MOVED), -len(node.dependent_ids)))
    failed_servers = {dependency.server for dependency, error in errors if error.has_code(*SERVER_FAULTS)}
    skipped = [row.server for row in dependencies if row.is_skipped and row.server not in failed_servers]
    untested = [row for _, result in results for row in result.findings if row.has_code(codes.ADDRESS_NOT_TESTED)]
    return [*connections, *nodes, *map(Node, (*untested, *describe_untested_clients(skipped)))]


def _relate_to_containers(node: Node, results: Results, *, is_proxy_failure: bool) -> None:
    """Record which container of a node fails, which containers depend on the node, and where its servers are."""
    finding, dependencies = node.finding, [dependency for dependency, _ in results]
    if is_proxy_failure:
        proxies = (row for row in dependencies if row.proxy_host and row.proxy_host == finding.host)
        node.failing_ids = frozenset(proxy.client_id for proxy in proxies)
    elif finding.has_code(*SUSPECTS):
        node.dependent_ids = _list_clients(finding.affected_ids, dependencies)
    elif finding.has_code(*FAILURES) and finding.container is not None:
        own = finding.container.container_id
        node.failing_ids = frozenset({own})
        clients = _list_clients([own], dependencies)
        node.dependent_ids = frozenset(id_ for id_ in clients if own not in _list_clients([id_], dependencies))
        unreached = (row for row, result in results if row.client_id == own and not _has_reached(result))
        node.server_peers = frozenset(peer for row in unreached if not row.may_be_optional for peer in row.server_peers)


def _has_reached(result: CheckResult) -> bool:
    return any(probes.answered_count for path in result.path_results for probes in path.probe_results)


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


def _build_connection(
    dependency: DependencyObservations,
    error: Finding,
    nodes: Sequence[Node],
    dependencies: Sequence[DependencyObservations],
) -> Node | None:
    """Return the node of a failed connection; None if no client fails or waits."""
    client_ids = _list_clients([dependency.client_id], dependencies) - dependency.server_ids
    findings = [node.finding for node in nodes]
    own = [node for node in nodes if _container_id(node.finding) == dependency.client_id]
    own = [node for node in own if node.finding.has_code(*CLIENT_SYMPTOMS)]
    failures = [node.finding for node in nodes if not client_ids.isdisjoint(node.failing_ids)]
    symptoms = [*failures, *(node.finding for node in own if node.finding.has_code(*WAITING))]
    if not symptoms:
        return None
    finding = replace(
        describe_failed_connection(dependency.summary, error, failures),
        qualifiers=frozenset({_choose_qualifier(error, dependency, symptoms, findings)}),
    )
    is_server_fault = error.has_code(*SERVER_FAULTS)
    server = error.container or ContainerRef(min(dependency.server_ids, default=""), dependency.server)
    node = Node(with_workload(replace(finding, container=server if is_server_fault else None), dependency.workloads))
    node.client_id, node.dependent_ids = dependency.client_id, client_ids
    node.suspect_ids = error.container_ids or dependency.server_ids.union(() if is_server_fault else (node.client_id,))
    node.is_certain = not (dependency.may_be_optional or error.has_code(codes.SERVER_MOVED))
    node.failing_ids = dependency.server_ids if error.has_code(*FAILURES) else frozenset()
    if is_server_fault:
        container = server if server.container_id else None
        node.finding = replace(node.finding, container=container, workload=workload_of(node.finding))
        node.finding = node.finding.affecting(*dependency.server_ids, *error.container_ids)
    elif not any(repeated_by(node, other) for other in nodes):  # no host has the fault, so it is the client's
        of_client = own[0].finding if own else with_workload(error.affecting(node.client_id), dependency.workloads)
        node.finding = replace(node.finding, workload=workload_of(of_client))
    if error.category == PACKETS and not is_server_fault:
        node.server_peers = dependency.server_peers
    node.finding = node.finding.affecting(node.client_id, *(id_ for row in failures for id_ in row.container_ids))
    return node


def _container_id(finding: Finding) -> str:
    return "" if finding.container is None else finding.container.container_id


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
