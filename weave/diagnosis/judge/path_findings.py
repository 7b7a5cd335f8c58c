"""List the findings of one path: the root causes, and the symptoms that no cause explains. No I/O.

An answered probe outweighs any problem that was inferred from settings.
"""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.check import PACKETS
from weave.api.diagnosis.findings import NO_HOST, Finding, Qualifier
from weave.api.diagnosis.severity import OK, is_broken, severity_of
from weave.diagnosis.categories import FILTER, LIMIT, LINK, QUALITY, QUEUE
from weave.diagnosis.findings.paths.packets import SIZE
from weave.diagnosis.judge.fault_table import LOSS_ROWS, SILENT_ROUTER_ROWS, Row, may_drop_packets
from weave.diagnosis.judge.graph import FaultGraph
from weave.diagnosis.judge.nodes import Node
from weave.diagnosis.judge.path_verdict import (
    PORT_RULES,
    SILENT_UDP,
    THIRD_PARTY_DNAT,
    is_path_working,
    probes_that_decide_verdict,
)
from weave.diagnosis.render.messages import add_egress_path
from weave.diagnosis.results import PathCheckResult

SLOW_CONNECTION_MS = 1500
"""The time to open a connection above which more than one SYN was lost, or the path is very slow."""
DISPROVED_BY_REPLY = frozenset(
    {"route", "neighbour", "forwarding", "firewall", "link", "underlay", "forward", "policy", "address", FILTER}
)
"""The finding categories whose warnings a successful probe refutes."""
LISTENER_FAULTS = (codes.LISTENER_MISSING, codes.LISTENER_WRONG_ADDRESS)
DESTINATION_FAULTS = (codes.PROBES_UNANSWERED, codes.ONLY_PROXY_ANSWERED, codes.CONNECTION_REFUSED)
"""The verdicts on probes whose fix is on the destination's host."""


def untested_request_warnings(path: PathCheckResult) -> Iterator[Finding]:
    """Yield a warning for each port that only a real request can test: HTTP rules, or a silent UDP server."""
    source, destination = path.trace.source.address, path.trace.destination.address
    for probes in path.probe_results:
        if probes.verdict.has_code(codes.UDP_ARRIVED):
            yield codes.UDP_REPLIES_NOT_TESTED.finding(flow=probes.flow_name)
        elif probes.is_answered_by_http_proxy and probes.has_passed:
            yield codes.HTTP_REQUESTS_NOT_TESTED.finding(flow=probes.flow_name, source=source, destination=destination)


def _slow_connection_warnings(path: PathCheckResult) -> list[Finding]:
    """Return a warning for each TCP port whose probes were answered only because of the long timeout."""
    return [
        codes.CONNECTIONS_SLOW.finding(flow=probes.flow_name, seconds=probes.rtt_ms / 1000)
        for probes in path.probe_results
        if probes.protocol == "tcp" and probes.rtt_ms is not None and probes.rtt_ms > SLOW_CONNECTION_MS
    ]


def partly_tested_warnings(destination: str, what: str, count: int, limit: int) -> list[Finding]:
    """Return a warning if the destination has more ports, addresses or backends (`what`) than the check probes."""
    if count <= limit:
        return []
    return [codes.PARTLY_TESTED.finding(tested=limit, count=count, what=what, destination=destination)]


def path_findings(path: PathCheckResult) -> list[Finding]:
    """Return the findings for one path: root causes first, then unexplained symptoms."""
    hosts = path.trace.hosts  # any of them may have lost the probes
    return [
        replace(finding, path_hosts=hosts) if finding.category in (PACKETS, QUALITY) else finding
        for finding in _list_causes_and_symptoms(path)
    ]


def _list_causes_and_symptoms(path: PathCheckResult) -> list[Finding]:
    has_passed = is_path_working(path)
    causes = list(_findings_from_trace(path, has_passed=has_passed))
    if not has_passed:
        causes = _link(causes, SILENT_ROUTER_ROWS)
    tests = [*_dns_and_quality_findings(path, causes), *_slow_connection_warnings(path)]
    quality = [finding for finding in tests if finding.category == QUALITY]
    # The probe bursts measure loss more accurately than the few probes of a port.
    lost = [
        verdict
        for verdict in _lost_probe_findings(path, has_passed=has_passed)
        if not (has_passed and quality) or verdict.has_code(*THIRD_PARTY_DNAT)
    ]
    symptoms = quality if has_passed else [*lost, *quality]
    if not symptoms:
        return [*(cause for cause in causes if cause.category not in (LIMIT, QUEUE)), *lost, *tests]
    linked = _link([*causes, replace(symptoms[0], path_hosts=path.trace.hosts)], LOSS_ROWS)
    if len(linked) > len(causes):  # no step of the trace explains the symptom
        return [*causes, *lost, *tests]
    return [*linked, *(finding for finding in (*lost, *tests) if finding not in symptoms)]


def _link(findings: Sequence[Finding], rows: Sequence[Row]) -> list[Finding]:
    return [node.finding for node in FaultGraph([*map(Node, findings)], rows).list_nodes()]


def _lost_probe_findings(path: PathCheckResult, *, has_passed: bool) -> list[Finding]:
    """Return the verdict on the first flow that did not pass. For an external destination, add the egress path.

    Unanswered UDP comes last, because it proves no loss.
    """
    deciding = sorted(probes_that_decide_verdict(path), key=lambda probes: probes.verdict.has_code(*SILENT_UDP))
    forward = path.trace.directions[0]
    egress_path = [step for step in forward.steps if (step.category, severity_of(step)) == ("forward", OK)]
    return [
        replace(
            add_egress_path(probes.verdict, egress_path),
            host=(probes.verdict.has_code(*DESTINATION_FAULTS) and path.trace.destination.host) or forward.host,
        ).qualified_if(has_passed, Qualifier.PROBES_PASSED)
        for probes in deciding
        if not probes.has_passed
    ][:1]


def _dns_and_quality_findings(path: PathCheckResult, causes: Sequence[Finding]) -> Iterator[Finding]:
    """Yield the DNS and link quality findings. Omit DNS failures caused by a broken container or router."""
    source_host = path.trace.directions[0].host
    is_isolated = any(
        cause.category in ("router", "isolation")
        or cause.has_code(codes.SERVICE_IN_OTHER_SUBNET)
        or (cause.category == "container" and cause.host == source_host)
        for cause in causes
        if is_broken(cause)
    )
    has_foreign_snat = any(cause.has_code(codes.EGRESS_FOREIGN_SNAT) for cause in causes)
    is_bypass_proven = any(step.has_code(codes.EGRESS_IP_BYPASSED) for step in path.dns_and_quality_findings)
    has_listener_fault = any(cause.has_code(*LISTENER_FAULTS) for cause in causes)
    for step in path.dns_and_quality_findings:
        if has_listener_fault and step.has_code(codes.UDP_REPLIES_NOT_TESTED):
            continue
        if step.category == "egress" and (has_foreign_snat or (is_bypass_proven and not is_broken(step))):
            continue
        if severity_of(step) != OK and not (is_isolated and step.category == "names"):
            is_disproved = step.category == "router" and is_path_working(path)
            yield replace(step, host=step.host or source_host).qualified_if(is_disproved, Qualifier.PROBES_PASSED)


def _findings_from_trace(path: PathCheckResult, *, has_passed: bool) -> Iterator[Finding]:
    """Yield a finding for each trace step that reports a problem, on the source host and the destination host.

    If the path passed its probes, errors become warnings, and the warnings that the replies contradict are omitted. If
    some probes were lost, keep every possible cause of packet loss.
    """
    is_lossy = any(step.category == QUALITY for step in path.dns_and_quality_findings)
    has_reply = any(probes.answered_count for probes in probes_that_decide_verdict(path))
    directions = path.trace.directions
    for direction, opposite in zip(directions, reversed(directions), strict=True):
        for step in direction.steps:
            is_disproved = has_passed and _would_probes_detect_fault(step, path)
            is_suspect = is_lossy and may_drop_packets(step)
            may_drop_replies = not has_reply and step.has_code(*PORT_RULES)
            if severity_of(step) == OK or step.category == "names":  # real queries have tested DNS
                continue
            if is_disproved and step.has_code(*LISTENER_FAULTS) and path.trace.destination.is_on_overlay:
                continue  # a REDIRECT or TPROXY rule in the destination serves the port
            is_refuted = is_disproved and step.category in DISPROVED_BY_REPLY
            if is_broken(step) or is_suspect or may_drop_replies or not is_refuted:
                finding = replace(
                    step, host=direction.host, other_host=opposite.host if step.category == LINK else NO_HOST
                )
                is_fatal = step.has_code(codes.TRACE_HOST_UNREACHABLE) and not has_passed
                finding = finding.qualified_if(is_fatal, Qualifier.EXPLAINS_FAILURE)
                yield finding.qualified_if(is_broken(step) and is_disproved, Qualifier.PROBES_PASSED)


def _would_probes_detect_fault(step: Finding, path: PathCheckResult) -> bool:
    """Return whether the probes of a path would have failed if the fault in a trace step affected that path."""
    if step.has_code(*LISTENER_FAULTS):
        return not any(probes.is_answered_by_http_proxy for probes in path.probe_results)
    if step.has_code(codes.VETH_MTU_TOO_SMALL):
        return any(test.category == SIZE for test in path.dns_and_quality_findings)
    # The kernel completes handshakes for a blocked server, and a reply does not show the source address after SNAT.
    return not step.has_code(codes.SERVER_NOT_ACCEPTING, codes.SERVER_NOT_READING, codes.EGRESS_FOREIGN_SNAT)
