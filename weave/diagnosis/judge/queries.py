"""Explain unanswered DNS queries with the paths to their nameservers. No I/O."""

from collections.abc import Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.diagnosis.judge.check_result import build_check_result
from weave.diagnosis.judge.path_verdict import probes_that_decide_verdict
from weave.diagnosis.observations import QueryObservations
from weave.diagnosis.render.messages import add_last_hop, describe_denied_query


def explain_failed_lookup(finding: Finding, queries: Sequence[QueryObservations]) -> Finding:
    """Return a finding with the first fault on the path of its DNS query, or else with the query's last hop."""
    own = [query for query in queries if query.lookup == finding.lookup]
    for query in own:
        if (fault := _find_fault(query)) is not None:
            return replace(_add_root_cause(finding, query, fault), host=fault.host)
    last_hops = [
        probes.hops[-1]
        for query in own
        for path in query.paths
        for probes in probes_that_decide_verdict(path)
        if probes.hops and probes.hops[-1].probe_count and not probes.answered_count
    ]
    if not last_hops:
        return finding
    return add_last_hop(finding, last_hops[-1])


def _find_fault(query: QueryObservations) -> Finding | None:
    if not query.paths:
        return next(iter(query.service_faults), None)
    result = build_check_result(query.paths)
    return next(iter(result.errors), None) if result.has_failed_path else None


def _add_root_cause(finding: Finding, query: QueryObservations, fault: Finding) -> Finding:
    """Return a symptom with its cause. If policy makes the lookup fail, the finding does not blame the resolver."""
    if query.lookup.addresses or not fault.has_code(codes.POLICY_DENIES):
        return finding.with_root_cause(fault)
    return replace(describe_denied_query(query.lookup.name, query.paths[0], fault), qualifiers=finding.qualifiers)
