"""Translate the text of older routers to codes. This is the only module that reads the wording of a message. No I/O.

Older routers send their findings, trace steps, connection errors, link reasons and IPAM status without codes. The
fragments below are the wording of those releases, so they never change.
"""

import re
from collections.abc import Collection
from dataclasses import replace
from typing import cast

from weave.api import codes
from weave.api.check import (
    CheckReport,
    FindingReport,
    HopKind,
    PathCheckReport,
    build_verdict,
    finding_to_json,
    parse_finding,
)
from weave.api.findings import UNCLASSIFIED, Finding
from weave.api.report import ConnectionReport, IpamReport, LinkCondition, LinkReport, Report
from weave.api.severity import BROKEN, OK, Severity, as_reported
from weave.api.trace import DIRECTIONS, TraceReport, TraceStepReport, step_to_json
from weave.model.connection_failures import ConnectionFailure, FailureCode

_CLONED = "another machine runs with the key of this peer"
_BY_SOURCE = ", because of the client's source address"
_ROUTED = "that this host forwards"
_FINDINGS = (
    ("policy", ("is denied",), codes.POLICY_DENIES),
    ("router", ("is unreachable, so this direction was not traced",), codes.TRACE_HOST_UNREACHABLE),
    ("router", ("is connected but does not respond",), codes.ROUTER_UNRESPONSIVE),
    ("router", (_CLONED,), codes.HOST_CLONED),
    ("firewall", ("perhaps: ",), codes.FIREWALL_MAY_DROP),
    ("firewall", (_ROUTED, _BY_SOURCE), codes.FIREWALL_DROPS_ROUTED_SOURCE),
    ("firewall", (_BY_SOURCE,), codes.FIREWALL_DROPS_SOURCE),
    ("firewall", (_ROUTED,), codes.FIREWALL_DROPS_ROUTED),
)
"""The subject and the fragments of each message on which a verdict depends. The first match counts."""
_LINKS = {
    "the sleeve looks for a path": LinkCondition.SLEEVE_STARTING,
    "VXLAN does not get through": LinkCondition.VXLAN_FAILED,
    "one of the two hosts is behind a NAT": LinkCondition.BEHIND_NAT,
    "a firewall": LinkCondition.PROBES_UNANSWERED,
    "large packets vanish on the way": LinkCondition.LARGE_PROBES_LOST,
    "not direct: ": LinkCondition.NOT_DIRECT,
}
_IPAM = {
    f"conflict: {_CLONED}": "cloned",
    "conflict: ": "conflict",
    "all IP ranges owned by unreachable peers": "owners-unreachable",
    "asking the other peers": "syncing",
    "awaiting": "awaiting-consensus",
    "priming": "awaiting-consensus",
    "ready": "ready",
    "idle": "idle",
}
"""The code of each IPAM status, by its prefix."""
_CONNECTIONS = {
    "cannot connect to ourself: the address is our own": FailureCode.SELF_CONNECTION,
    "the other end was revoked": FailureCode.REVOKED,
    "two machines have the same identity (a copied disk?)": FailureCode.CLONED,
    _CLONED: FailureCode.CLONED,
    "cannot resolve": FailureCode.UNRESOLVED,
    "connection refused": FailureCode.REFUSED,
    "no route to host": FailureCode.NO_ROUTE,
    "no answer": FailureCode.TIMEOUT,
    "has not answered": FailureCode.DEAD,
}
HOP_LABELS = {
    HopKind.VETH: "the veth of ",
    HopKind.BRIDGE: "the bridge",
    HopKind.TUNNEL: "tunnel ",
    HopKind.PROXY: "the HTTP proxy",
    HopKind.LAN: "the LAN",
    HopKind.EGRESS_IP: "the egress IP ",
    HopKind.OTHER: "",
}
"""The prefix by which routers of all versions name a capture point on the wire. The name of the interface follows."""
_RETRY = re.compile(r"; (retry|dialled) in \d+ s$")
"""The retry countdown at the end of a connection error. It changes every second."""
_COMMAND = re.compile(r"`([^`]+)`")


def _legacy_text_to_code(subject: str, text: str) -> str:
    for known_subject, fragments, finding_type in _FINDINGS:
        if subject == known_subject and all(fragment in text for fragment in fragments):
            return finding_type.code
    return UNCLASSIFIED


def upgrade_legacy_finding(finding: Finding) -> Finding:
    """Add the code to a finding of an older router."""
    return finding if finding.code else replace(finding, code=_legacy_text_to_code(finding.subject, finding.text))


def parse_legacy_finding(severity: Severity, subject: str, text: str, host: str = "") -> Finding:
    """Parse an older router's finding or trace step, which is one string with both the cause and the fix."""
    cause, remedy = (text, "") if severity == OK else _split_cause_and_fix(text)
    quoted = _COMMAND.search(remedy)
    command = "" if quoted is None else quoted[1]
    finding = Finding(_legacy_text_to_code(subject, text), subject, cause, remedy, command, host=host)
    return as_reported(finding, severity)


def parse_legacy_trace_step(severity: Severity, subject: str, text: str) -> Finding:
    """Parse an older router's trace step. A command that it quotes may be meant for a container, so it stays text."""
    return replace(parse_legacy_finding(severity, subject, text), fix_command="")


def parse_hop_label(label: str) -> tuple[HopKind, str]:
    """Return the kind and the name of a capture point."""
    return next((kind, label.removeprefix(prefix)) for kind, prefix in HOP_LABELS.items() if label.startswith(prefix))


def router_warnings(report: Report) -> list[Finding]:
    """Return the warnings of a router's report as findings."""
    router = report["Router"]
    if "Findings" in router:
        return [*map(parse_finding, router["Findings"])]
    return [parse_legacy_finding(BROKEN, "router", text) for text in router["Warnings"]]


def link_reason_codes(link: LinkReport) -> Collection[str]:
    """Return the conditions (`LinkCondition`) of a link."""
    if "Codes" in link:
        return link["Codes"]
    conditions = [code for fragment, code in _LINKS.items() if fragment in link["Reason"]]
    return [*conditions, LinkCondition.RELAYED] if link["Address"].startswith("via ") else conditions


def ipam_status_code(ipam: IpamReport) -> str:
    """Return the status of an allocator as a code."""
    translated = (code for prefix, code in _IPAM.items() if ipam["Status"].startswith(prefix))
    return ipam.get("Code") or next(translated, "waiting")


def pending_allocation_subnets(ipam: IpamReport) -> list[str]:
    """Return the subnet of each request that waits for an address."""
    if "PendingSubnets" in ipam:
        return ipam["PendingSubnets"]
    last_words = (request.rpartition(" ")[2] for request in ipam["PendingAllocates"])
    return [subnet if "/" in subnet else ipam["DefaultSubnet"] for subnet in last_words]


def parse_connection_failure(connection: ConnectionReport) -> ConnectionFailure | None:
    """Return the error of a failing mesh connection; None if the connection has not failed."""
    if failure := connection.get("Failure"):
        return ConnectionFailure(failure["Cause"], failure["Code"], failure["Remedy"])
    if connection["State"] not in ("failed", "retrying") or not connection["Info"]:
        return None
    text = _RETRY.sub("", connection["Info"])
    cause, _, remedy = text.partition("; ")
    code = next((code for fragment, code in _CONNECTIONS.items() if fragment in text), FailureCode.OTHER)
    return ConnectionFailure(cause, code, remedy)


def _upgrade_legacy_step(step: TraceStepReport) -> TraceStepReport:
    if step.get("Code"):
        return step
    return {**step_to_json(parse_legacy_trace_step(step["State"], step["Step"], step["Text"])), **step}


def upgrade_legacy_trace(trace: TraceReport) -> TraceReport:
    """Add the fields that older routers omit from a trace. The CLI may be newer than the router."""
    return {
        **trace,
        DIRECTIONS: [
            {**direction, "Steps": [*map(_upgrade_legacy_step, direction["Steps"])]} for direction in trace[DIRECTIONS]
        ],
    }


def upgrade_legacy_check_report(received: object) -> CheckReport:
    """Add the fields that older routers omit from a check report. The CLI may be newer than the router."""
    report = cast("CheckReport", received)
    findings: list[FindingReport] = [
        {**finding_to_json(parse_legacy_finding(row["State"], row["Subject"], row["Text"])), **row}
        for row in report["Findings"]
    ]
    if isinstance(received, dict) and "Verdict" in received:
        return {**report, "Findings": findings}
    paths: list[PathCheckReport] = [{**path, "Services": path.get("Services", [])} for path in report["Paths"]]
    verdict = build_verdict(findings, report["Silent"], report["Summary"])
    return {**report, "Verdict": verdict, "Findings": findings, "Paths": paths}


def _split_cause_and_fix(text: str) -> tuple[str, str]:
    """Split a finding's text into cause and fix, at the first semicolon outside parentheses."""
    depth = 0
    for mark in re.finditer(r"[()]|; ", text):
        if mark[0] == "; " and not depth:
            return text[: mark.start()], text[mark.end() :]
        depth = max(0, depth + (mark[0] == "(") - (mark[0] == ")"))
    return text, ""
