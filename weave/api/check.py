"""The report of `weave check`, as the JSON of `GET /check`: a verdict, findings, and probe counters.

A finding has a cause, the affected host, a fix (`Remedy` and `Command`) and evidence (`Seen`). `Text` joins the cause
and the fix; routers of earlier versions send only `Text`.
"""

import re
from collections.abc import Mapping, Sequence
from typing import Literal, NotRequired, TypedDict, cast

from weave.api.trace import BROKEN, WARNING, State, StepReport, TraceReport, join_message

FindingState = Literal["broken", "doubt", "repaired", "note"]
LABELS: Mapping[FindingState, str] = {BROKEN: "BROKEN", WARNING: "?", "repaired": "WAS BROKEN", "note": "ok"}
"""The label of each severity, the most severe first. A note explains a condition that is unusual but harmless."""
PACKETS = "packets"
"""The subject of findings about probe packets."""
THIS_HOST = "this host"
"""The `Host` that a feature gives to a finding about its own host. A finding without a host is about the network."""
_COMMAND = re.compile(r"`([^`]+)`")


class ContainerRef(TypedDict):
    """Identifies the container of a finding."""

    ID: str
    Name: str


class FindingReport(TypedDict):
    """One finding of `weave check`: an error, a warning, a recent repair, or a note."""

    State: FindingState
    Subject: str
    """The affected component, such as firewall, route, link or names."""
    Host: str
    """The host that has the problem. The command must run on this host."""
    Text: str
    """The cause, followed by the fix."""
    Cause: str
    Remedy: str
    """The fix as an instruction; empty if the command needs no explanation."""
    Command: str
    """The fix as a command for a root shell on the host; empty if there is no such command."""
    Seen: str
    """The observation that supports the finding."""
    Other: str
    """The remote host, if the finding is about a link."""
    Safe: bool
    """`weave check --fix` may run the command on this host."""
    Container: NotRequired[ContainerRef]
    """The container that has lost its interface, and that therefore no longer appears in the router's report."""


class HopReport(TypedDict):
    """The number of probe packets (`There`) and replies (`Back`) captured at one interface on the path."""

    Host: str
    Place: str
    There: int
    Back: int


class PacketsReport(TypedDict):
    """The result of probing one protocol and port: packets sent and answered, RTT, and counts at each hop."""

    Flow: str
    """The probed protocol and port, such as `tcp/80` or `icmp`."""
    Sent: int
    Answered: int
    RTTms: float | None
    Hops: list[HopReport]
    Verdict: StepReport


class PathReport(TypedDict):
    """The trace, probe and DNS results for the path from a source to one address of the destination."""

    Trace: TraceReport
    Packets: list[PacketsReport]
    Names: list[StepReport]
    Services: list[str]
    """The `Flow` of each probe whose port is open or was requested. Other probes only test reachability."""


class VerdictReport(TypedDict):
    """The overall result of `weave check` in one line, shared by the CLI, the web UI and API clients."""

    State: State
    Text: str


class CheckReport(TypedDict):
    """The result of `weave check`."""

    Verdict: VerdictReport
    Findings: list[FindingReport]
    Hosts: list[str]
    """Hosts whose routers answered."""
    Silent: list[str]
    """Hosts whose routers did not answer."""
    Summary: str
    Paths: list[PathReport]
    """The probed paths, one per destination address; empty if the whole mesh was checked."""


def finding(
    state: FindingState,
    subject: str,
    host: str,
    cause: str,
    remedy: str = "",
    command: str = "",
    *,
    seen: str = "",
    other: str = "",
    safe: bool = False,
) -> FindingReport:
    """Build a finding of `weave check`. Its `Text` joins the cause and the fix."""
    return {
        "State": state,
        "Subject": subject,
        "Host": host,
        "Text": join_message(cause, remedy, command),
        "Cause": cause,
        "Remedy": remedy,
        "Command": command,
        "Seen": seen,
        "Other": other,
        "Safe": safe,
    }


def problem(
    state: FindingState,
    subject: str,
    cause: str,
    remedy: str = "",
    command: str = "",
    *,
    seen: str = "",
    other: str = "",
    safe: bool = False,
) -> FindingReport:
    """Build a finding whose `Host` the caller fills in later."""
    return finding(state, subject, "", cause, remedy, command, seen=seen, other=other, safe=safe)


def read_finding(state: FindingState, subject: str, host: str, text: str) -> FindingReport:
    """Build a finding by splitting `text` into a cause and a fix.

    A router's warnings, and the check reports of older routers, have the cause and the fix in one string.
    """
    cause, remedy = _split_cause(text)
    command = _COMMAND.search(remedy)
    return {**finding(state, subject, host, cause, remedy, "" if command is None else command[1]), "Text": text}


def _split_cause(text: str) -> tuple[str, str]:
    """Split a finding's text into cause and fix, at the first semicolon outside parentheses."""
    depth = 0
    for mark in re.finditer(r"[()]|; ", text):
        if mark[0] == "; " and not depth:
            return text[: mark.start()], text[mark.end() :]
        depth = max(0, depth + (mark[0] == "(") - (mark[0] == ")"))
    return text, ""


def conclude(
    findings: Sequence[FindingReport],
    *,
    hosts: Sequence[str],
    unresponsive: Sequence[str],
    summary: str,
    paths: Sequence[PathReport] = (),
) -> CheckReport:
    """Build the report of `weave check`. Its verdict is `ok` only if all hosts answered without error or warning."""
    broken = sum(item["State"] == BROKEN for item in findings)
    warnings = sum(item["State"] == WARNING for item in findings)
    verdict: VerdictReport = {"State": "ok", "Text": summary}
    if broken:
        verdict = {"State": BROKEN, "Text": plural(broken, "problem")}
    elif unresponsive:
        verdict = {"State": WARNING, "Text": f"{len(hosts)} of {len(hosts) + len(unresponsive)} hosts answered"}
    elif warnings:
        verdict = {"State": WARNING, "Text": f"{summary}; {plural(warnings, 'warning')}"}
    return {
        "Verdict": verdict,
        "Findings": list(findings),
        "Hosts": list(hosts),
        "Silent": list(unresponsive),
        "Summary": summary,
        "Paths": list(paths),
    }


def complete(received: object) -> CheckReport:
    """Add the fields that older routers omit from a check report. The CLI may be newer than the router."""
    report = cast("CheckReport", received)
    if isinstance(received, dict) and "Verdict" in received:
        return report
    findings = [
        {**read_finding(item["State"], item["Subject"], item["Host"], item["Text"]), **item}
        for item in report["Findings"]
    ]
    paths: list[PathReport] = [{**path, "Services": path.get("Services", [])} for path in report["Paths"]]
    return conclude(
        cast("list[FindingReport]", findings),
        hosts=report["Hosts"],
        unresponsive=report["Silent"],
        summary=report["Summary"],
        paths=paths,
    )


def plural(count: int, noun: str) -> str:
    """Return a count with its noun, such as `1 host` or `2 hosts`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def is_broken(report: CheckReport) -> bool:
    """Return whether the report has a finding with the severity `broken`."""
    return any(item["State"] == BROKEN for item in report["Findings"])


def is_well(report: CheckReport) -> bool:
    """Return whether all known hosts answered and no finding has the severity `broken`."""
    return not is_broken(report) and not report["Silent"]
