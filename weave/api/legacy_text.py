"""Translate text to codes. This is the only module that reads the wording of a message. No I/O.

Older routers send their findings, trace steps, link reasons and IPAM status without codes. The fragments below are
the wording of those releases, so they never change. The errors of mesh connections have no code in any release.

Error messages have the form "cause; fix". This module also splits them, for display only.
"""

import re
from collections.abc import Callable, Collection, Iterable
from typing import NamedTuple, cast

from weave.api import codes
from weave.api.check import CheckReport, FindingReport, FindingState, FindingType, PathReport, conclude, finding
from weave.api.report import ConnectionReport, IpamReport, LinkCode, LinkReport, Report
from weave.api.trace import BROKEN, DIRECTIONS, UNCLASSIFIED, StepReport, TraceReport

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
    "the sleeve looks for a path": LinkCode.SLEEVE_STARTING,
    "VXLAN does not get through": LinkCode.VXLAN_FAILED,
    "one of the two hosts is behind a NAT": LinkCode.BEHIND_NAT,
    "a firewall": LinkCode.PROBES_UNANSWERED,
    "large packets vanish on the way": LinkCode.LARGE_PROBES_LOST,
    "not direct: ": LinkCode.NOT_DIRECT,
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
    "cannot connect to ourself: the address is our own": "self-connection",
    "the other end was revoked": "revoked",
    "two machines have the same identity (a copied disk?)": "cloned",
    _CLONED: "cloned",
    "cannot resolve": "unresolved",
    "connection refused": "refused",
    "no route to host": "no-route",
    "no answer": "timeout",
    "has not answered": "dead",
}
_RETRY = re.compile(r"; (retry|dialled) in \d+ s$")
"""The retry countdown at the end of a connection error. It changes every second."""
_COMMAND = re.compile(r"`([^`]+)`")


class ConnectionFailure(NamedTuple):
    """The error of a mesh connection. The code is empty if the error is not a known one."""

    code: str
    cause: str
    remedy: str


def code_of(subject: str, text: str) -> str:
    """Return the code of an older router's finding or trace step."""
    for known_subject, fragments, finding_type in _FINDINGS:
        if subject == known_subject and all(fragment in text for fragment in fragments):
            return finding_type.code
    return UNCLASSIFIED


def read_finding(state: FindingState, subject: str, host: str, text: str) -> FindingReport:
    """Build a finding from one string that has both the cause and the fix."""
    cause, remedy = _split_cause(text)
    quoted = _COMMAND.search(remedy)
    command = "" if quoted is None else quoted[1]
    return {**finding(state, subject, host, cause, remedy, command, code=code_of(subject, text)), "Text": text}


def read_warning(text: str) -> FindingReport:
    """Build a finding from a router's warning that has no code."""
    return read_finding(BROKEN, "router", "", text)


def read_error(finding_type: FindingType, message: str, host: str = "") -> FindingReport:
    """Build a finding of a known type from an error message that has both the cause and the fix."""
    typed = finding_type.finding(host, message=message)
    return {**read_finding(typed["State"], typed["Subject"], host, typed["Text"]), "Code": typed["Code"]}


def read_errors(
    finding_type: FindingType, messages: Callable[[], Iterable[str | None]]
) -> Callable[[], list[FindingReport]]:
    """Return a `Component.warnings` callback for a source of error messages. None stands for no error."""
    return lambda: [read_error(finding_type, message) for message in messages() if message is not None]


def router_warnings(report: Report) -> list[FindingReport]:
    """Return the warnings of a router's report as findings."""
    router = report["Router"]
    return router["Findings"] if "Findings" in router else [read_warning(text) for text in router["Warnings"]]


def link_codes(link: LinkReport) -> Collection[str]:
    """Return the conditions (`LinkCode`) of a link."""
    if "Codes" in link:
        return link["Codes"]
    return [code for fragment, code in _LINKS.items() if fragment in link["Reason"]]


def ipam_code(ipam: IpamReport) -> str:
    """Return the status of an allocator as a code."""
    translated = (code for prefix, code in _IPAM.items() if ipam["Status"].startswith(prefix))
    return ipam.get("Code") or next(translated, "waiting")


def connection_error(connection: ConnectionReport) -> ConnectionFailure:
    """Return the code, the cause and the fix of a failing mesh connection."""
    text = _RETRY.sub("", connection["Info"])
    cause, _, remedy = text.partition("; ")
    code = next((code for fragment, code in _CONNECTIONS.items() if fragment in text), "")
    return ConnectionFailure(code, cause, remedy)


def complete_step(step: StepReport) -> StepReport:
    """Add the code to an older router's trace step, and split its text into the cause and the fix."""
    if step.get("Code"):
        return step
    read = read_finding(BROKEN, step["Step"], "", step["Text"])
    if "Cause" in step or step["State"] == "ok" or not read["Remedy"]:
        return {**step, "Code": read["Code"]}
    return {
        **step,
        "Code": read["Code"],
        "Cause": read["Cause"],
        "Remedy": read["Remedy"],
        "Command": "",
        "Seen": "",
        "Safe": False,
    }


def complete_trace(trace: TraceReport) -> TraceReport:
    """Add the fields that older routers omit from a trace. The CLI may be newer than the router."""
    return {
        **trace,
        DIRECTIONS: [
            {**direction, "Steps": [*map(complete_step, direction["Steps"])]} for direction in trace[DIRECTIONS]
        ],
    }


def complete(received: object) -> CheckReport:
    """Add the fields that older routers omit from a check report. The CLI may be newer than the router."""
    report = cast("CheckReport", received)
    findings: list[FindingReport] = [
        {**read_finding(row["State"], row["Subject"], row["Host"], row["Text"]), **row} for row in report["Findings"]
    ]
    if isinstance(received, dict) and "Verdict" in received:
        return {**report, "Findings": findings}
    paths: list[PathReport] = [{**path, "Services": path.get("Services", [])} for path in report["Paths"]]
    return conclude(
        findings, hosts=report["Hosts"], unresponsive=report["Silent"], summary=report["Summary"], paths=paths
    )


def _split_cause(text: str) -> tuple[str, str]:
    """Split a finding's text into cause and fix, at the first semicolon outside parentheses."""
    depth = 0
    for mark in re.finditer(r"[()]|; ", text):
        if mark[0] == "; " and not depth:
            return text[: mark.start()], text[mark.end() :]
        depth = max(0, depth + (mark[0] == "(") - (mark[0] == ")"))
    return text, ""
