"""Build the fault graph from the rows of `fault_table`. Its roots are the causes. No I/O.

    peer-down ── peer-unreachable ─┬─ site-down
                                   └─ server-gone ── site-application-error

A finding has at most one cause, and no edge closes a cycle, so the graph is a forest.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from weave.api.diagnosis.findings import Finding, Qualifier
from weave.api.diagnosis.severity import is_broken
from weave.diagnosis.judge.fault_table import TABLE, Effect, Row
from weave.diagnosis.judge.nodes import Node
from weave.diagnosis.render.messages import support_with


class FaultGraph:
    """Links the nodes of one check."""

    def __init__(self, nodes: Sequence[Node], rows: Sequence[Row] = TABLE, optional: Collection[Node] = ()) -> None:
        """The `optional` nodes are listed only as the root cause of another node, and absorb no node."""
        self._nodes = nodes
        self._optional = {*optional}
        self._parents: dict[Node, Node] = {}
        self._absorbed: set[Node] = set()
        self._quoting: set[Node] = set()
        """The causes that have a symptom as their evidence."""
        self._edges: list[tuple[Node, Node, Effect]] = []
        """Each cause with its symptom. If one row has several causes for a symptom, only the first is its parent."""
        for position, node in enumerate(nodes):
            node.position = position
        self._keep_known_causes()
        for row in rows:
            self._apply(row)
        for cause, symptom, effect in self._edges:
            self._propagate(cause, symptom, effect)
        for symptom in self._parents:
            if symptom.finding.sites and is_broken(symptom.finding):
                root = self._root_of(symptom)
                root.finding = replace(root.finding, sites=root.finding.sites | symptom.finding.sites)

    def _keep_known_causes(self) -> None:
        """Link the findings that the evaluation of their own path has explained."""
        for symptom in (node for node in self._nodes if node.finding.explained_by):
            causes = (node for node in self._nodes if node.finding.code == symptom.finding.explained_by)
            if (cause := next((node for node in causes if not node.finding.explained_by), None)) is not None:
                self._add_edge(cause, symptom, Effect.NESTS)

    def _apply(self, row: Row) -> None:
        eligible = (
            self._nodes if Effect.NESTS in row.effect else [node for node in self._nodes if node not in self._optional]
        )
        causes = [node for node in eligible if row.causes(node.finding)]
        symptoms = [node for node in self._nodes if causes and node not in self._parents and row.symptoms(node.finding)]
        for symptom in symptoms:
            for cause in causes:
                is_open = symptom not in self._absorbed and cause is not symptom
                if is_open and row.relation(cause, symptom) and symptom not in self._lineage(cause):
                    self._add_edge(cause, symptom, row.effect)

    def _add_edge(self, cause: Node, symptom: Node, effect: Effect) -> None:
        self._edges.append((cause, symptom, effect))
        if effect & (Effect.NESTS | Effect.ABSORBS):
            self._parents.setdefault(symptom, cause)
        if Effect.ABSORBS in effect:
            self._absorbed.add(symptom)
        if Effect.QUOTES in effect and cause not in self._quoting:
            self._quoting.add(cause)
            cause.finding = cause.finding.with_evidence(symptom.finding)
        if Effect.SUPPORTS in effect:
            cause.finding = support_with(cause.finding, symptom.finding)

    def _propagate(self, cause: Node, symptom: Node, effect: Effect) -> None:
        if Effect.WARNS in effect:
            cause.finding = cause.finding.qualified(Qualifier.EXPLAINS_WARNING)
        if Effect.PROVES in effect:
            cause.finding = cause.finding.qualified(Qualifier.EXPLAINS_FAILURE)
        if Effect.RAISES in effect:
            for node in self._lineage(cause):
                node.finding = _as_cause_of(node.finding, symptom.finding)
        if Effect.EXCUSES in effect:
            is_starting = bool(cause.client_id) and Qualifier.STARTING in cause.finding.qualifiers
            symptom.finding = symptom.finding.without_fix().qualified_if(is_starting, Qualifier.STARTING)
        if Effect.ABSORBS in effect and symptom.client_id:
            heir = next(node for node in self._lineage(cause) if node not in self._absorbed)
            heir.finding = heir.finding.affecting(*symptom.finding.affected_ids)

    def _lineage(self, node: Node) -> Iterator[Node]:
        """Yield a node, its cause, and so on up to the root."""
        yield node
        while node in self._parents:
            node = self._parents[node]
            yield node

    def _root_of(self, node: Node) -> Node:
        """Return the root cause of a node, which may be that node."""
        return [*self._lineage(node)][-1]

    def list_nodes(self) -> list[Node]:
        """Return the nodes that are not absorbed. The finding of each has its root cause, and its fault's number."""
        needed = {self._root_of(node) for node in self._nodes if node not in self._optional}
        omitted = self._absorbed | (self._optional - needed)
        listed = [node for node in self._nodes if node not in omitted]
        for node in listed:
            root = self._root_of(node)
            explained_by = "" if root is node else root.finding.code
            node.finding = replace(node.finding, explained_by=explained_by, fault=root.position + 1)
        return listed


def _as_cause_of(cause: Finding, symptom: Finding) -> Finding:
    """Return a root cause that is at least as severe as its symptom."""
    if is_broken(symptom):
        return cause.qualified(Qualifier.EXPLAINS_FAILURE)
    return cause.qualified_if(not is_broken(cause), Qualifier.EXPLAINS_WARNING)
