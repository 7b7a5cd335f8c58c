"""Put the findings of a check into the fault graph, and order its causes and symptoms. No I/O."""

from collections.abc import Iterable, Sequence

from weave.api import codes
from weave.api.diagnosis.check import LABELS
from weave.api.diagnosis.findings import Basis, Finding, Qualifier
from weave.api.diagnosis.severity import severity_of
from weave.api.diagnosis.subjects import PEER_STATES, UNREACHABLE_HOSTS
from weave.diagnosis.categories import FILTER, LIMIT, MTU, QUEUE
from weave.diagnosis.judge.fault_table import LINK_ROWS
from weave.diagnosis.judge.graph import FaultGraph
from weave.diagnosis.judge.nodes import Node
from weave.diagnosis.render.display import defer_fixes, fold_identical_findings, fold_timeouts

_ONLY_AS_CAUSE = (codes.PING_LIMITED.category, LIMIT, MTU, QUEUE, FILTER)
"""The categories of findings that are common on healthy hosts."""
_OUTAGE_CATEGORIES = (codes.SITE_DOWN.category, codes.PUBLISHED_PORT_DEAD.category)
_EXPLAINING = (Qualifier.EXPLAINS_FAILURE, Qualifier.EXPLAINS_WARNING)


def merge_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Keep one finding for each fault of a path, the most severe first."""
    graph = FaultGraph([*map(Node, findings)], LINK_ROWS)
    return fold_identical_findings(node.finding for node in graph.list_nodes())


def merge_host_findings(findings: Iterable[Finding]) -> list[Finding]:
    """Link the findings about whole hosts to their root causes, and fold them for display."""
    return fold_host_findings(link_host_findings([*map(Node, findings)]))


def fold_host_findings(linked: Sequence[Finding]) -> list[Finding]:
    """Fold the timeouts, and the identical findings of several hosts."""
    return sorted(fold_identical_findings(fold_timeouts(linked)), key=_importance)


def link_host_findings(nodes: Sequence[Node]) -> list[Finding]:
    """Return the causes, and then the symptoms. A possible cause of packet loss is dropped if it explains no loss."""
    linked = defer_fixes([node.finding for node in FaultGraph(nodes).list_nodes()])
    explaining = {row.fault for row in linked if row.explained_by or not row.qualifiers.isdisjoint(_EXPLAINING)}
    kept = (row for row in linked if row.category not in _ONLY_AS_CAUSE or row.fault in explaining)
    return sorted(kept, key=_importance)


def link_target_findings(
    nodes: Sequence[Node], unknown_hosts: Sequence[Finding], suspects: Sequence[Finding] = ()
) -> list[Finding]:
    """Return the causes and symptoms of one connection or site.

    The result has the `unknown_hosts` that no node names, and those `suspects` that are the root cause of a node.
    A fault of a host is only as severe as its effect on the target.
    """
    known = {(node.finding.code, node.peer) for node in nodes}
    named = {node.subject for node in nodes if _is_about_absent_host(node.finding)}
    unknown = [node for node in _build_unconfirmed(unknown_hosts) if node.subject not in named]
    known |= {(node.finding.code, node.peer) for node in unknown}
    added = [node for node in _build_unconfirmed(suspects) if (node.finding.code, node.peer) not in known]
    graph = FaultGraph([*added, *unknown, *nodes], optional=added)
    linked = defer_fixes([node.finding for node in graph.list_nodes()])
    return sorted(linked, key=lambda finding: ([*LABELS].index(severity_of(finding)), bool(finding.explained_by)))


def _build_unconfirmed(findings: Sequence[Finding]) -> list[Node]:
    return [Node(finding.qualified(Qualifier.UNCONFIRMED)) for finding in findings]


def _is_about_absent_host(finding: Finding) -> bool:
    """Return whether a finding says that a host's containers are unknown, or says why."""
    return finding.has_code(
        *UNREACHABLE_HOSTS, *PEER_STATES, codes.LAN_UNREACHABLE, codes.ROUTER_UNRESPONSIVE, codes.RUNTIME_UNRESPONSIVE
    )


def _importance(finding: Finding) -> tuple[int, ...]:
    """Return the sort key of plain `weave check`. A silent router changes the exit status, unlike other warnings."""
    return (
        [*LABELS].index(severity_of(finding)),
        bool(finding.explained_by),
        not finding.has_code(codes.ROUTER_UNRESPONSIVE, codes.ROUTER_MUST_RESTART),
        not _is_about_absent_host(finding),
        codes.basis_of(finding) is Basis.NOT_TESTED,
        _is_outage(finding),
        _is_outage(finding) and finding.container is None,
    )


def _is_outage(finding: Finding) -> bool:
    """Return whether a finding says what clients see. Any other error may be its cause."""
    return finding.category in _OUTAGE_CATEGORIES or finding.has_code(codes.SERVICE_DOWN, codes.SERVICE_EMPTY)
