"""The report of `weave check`, as the JSON of `GET /check`: a verdict, findings, and probe counters.

`FindingReport` is the JSON of a `weave.api.diagnosis.findings.Finding`. `weave.api.codes` defines all codes.
"""

from collections.abc import Callable, Mapping, Sequence
from enum import Enum, auto
from typing import NotRequired, TypedDict

from weave.api.diagnosis.findings import Breakdown, ContainerRef, Finding, Host, Severity
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, WARNING, as_reported, severity_of
from weave.api.diagnosis.trace import TraceReport, TraceStepReport

LABELS: Mapping[Severity, str] = {BROKEN: "BROKEN", WARNING: "?", NOTE: "ok", OK: "ok"}
"""The label of each severity, the most severe first."""
PACKETS = "packets"
"""The category of findings about probe packets."""


class HopKind(Enum):
    """The kind of interface at which probes are counted."""

    VETH = auto()
    BRIDGE = auto()
    TUNNEL = auto()
    PROXY = auto()
    LAN = auto()
    EGRESS_IP = auto()
    OTHER = auto()
    """An interface that only a newer router knows."""


class ContainerRefReport(TypedDict):
    """Identifies the container of a finding."""

    ID: str
    Name: str
    Workload: NotRequired[str]
    """PROJECT/SERVICE, for a container of Compose."""


class BreakdownReport(TypedDict):
    """The cause of a finding as a summary, and what each host adds to it."""

    Summary: str
    Hosts: dict[str, str]


class FindingReport(TypedDict):
    """One finding of `weave check`: an error, a warning or a note."""

    Code: str
    """The stable identifier of the kind of finding. Programs compare the code, never the text."""
    State: Severity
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
    Container: NotRequired[ContainerRefReport]
    """The container that has an ignored label, has lost its interface, does not run, or fails its requests."""
    Affected: NotRequired[list[str]]
    """The IDs of the containers whose labels, sites, services or ports the finding is about."""
    Breakdown: NotRequired[BreakdownReport]
    Basis: NotRequired[str]
    """How the finding is known: measured, reported, inferred or not-tested."""
    Rule: NotRequired[str]
    """The rule that has decided `State`; empty if the finding has the default severity of its code."""
    ExplainedBy: NotRequired[str]
    """The code of the finding that is the root cause of this finding; empty for a root cause."""
    Fault: NotRequired[int]
    """A number that a root cause shares with its symptoms. It has a meaning only within one report."""
    Starting: NotRequired[bool]
    """Present and true if the finding is about something that is starting or restarting, for `weave check --wait`."""


class ProbeHopReport(TypedDict):
    """The number of probe packets (`There`) and replies (`Back`) captured at one interface on the path."""

    Host: str
    Place: str
    There: int
    Back: int


class ProbeResultReport(TypedDict):
    """The result of probing one protocol and port: packets sent and answered, RTT, and counts at each hop."""

    Flow: str
    """The probed protocol and port, such as `tcp/80` or `icmp`."""
    Sent: int
    Answered: int
    RTTms: float | None
    Hops: list[ProbeHopReport]
    Verdict: TraceStepReport


class PathCheckReport(TypedDict):
    """The trace, probe and DNS results for the path from a source to one address of the destination."""

    Trace: TraceReport
    Packets: list[ProbeResultReport]
    Names: list[TraceStepReport]
    Services: list[str]
    """The `Flow` of each probe whose port is open or was requested. Other probes only test reachability."""


class VerdictReport(TypedDict):
    """The overall result of `weave check` in one line, shared by the CLI, the web UI and API clients."""

    State: Severity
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
    Paths: list[PathCheckReport]
    """The probed paths, one per destination address; empty if the whole mesh was checked."""
    Observations: NotRequired[dict[str, object]]
    """On request, the input of the judge, which `weave check --replay` reads. Its format is no stable interface."""


def finding_to_json(finding: Finding) -> FindingReport:
    """Render a finding for the API."""
    row: FindingReport = {
        "Code": finding.code,
        "State": severity_of(finding),
        "Subject": finding.category,
        "Host": finding.host.nickname,
        "Text": finding.text,
        "Cause": finding.cause,
        "Remedy": finding.remedy,
        "Command": finding.fix_command,
        "Seen": finding.evidence,
        "Other": finding.other_host.nickname,
        "Safe": finding.is_safe_to_fix,
    }
    if finding.container is not None:
        row["Container"] = {"ID": finding.container.container_id, "Name": finding.container.name}
        if finding.container.workload:
            row["Container"]["Workload"] = finding.container.workload
    if finding.affected_ids:
        row["Affected"] = sorted(finding.affected_ids)
    if finding.breakdown is not None:
        row["Breakdown"] = {"Summary": finding.breakdown.summary, "Hosts": dict(finding.breakdown.text_by_host)}
    return row


def parse_finding(row: FindingReport, find_host: Callable[[str], Host] = Host.named) -> Finding:
    """Parse a finding of the API, which has only the nicknames of its hosts."""
    container, breakdown = row.get("Container"), row.get("Breakdown")
    finding = Finding(
        row["Code"],
        row["Subject"],
        row["Cause"],
        row["Remedy"],
        row["Command"],
        row["Seen"],
        find_host(row["Host"]),
        find_host(row["Other"]),
        row["Safe"],
        None if container is None else ContainerRef(container["ID"], container["Name"], container.get("Workload", "")),
        breakdown=None if breakdown is None else Breakdown(breakdown["Summary"], tuple(breakdown["Hosts"].items())),
        affected_ids=frozenset(row.get("Affected", ())),
    )
    return as_reported(finding, row["State"])


def build_verdict(findings: Sequence[FindingReport], unresponsive: Sequence[str], summary: str) -> VerdictReport:
    """Return the verdict of `weave check`, which names the most important of the sorted findings.

    The verdict is `ok` only if all hosts answered without an error or a warning.
    """
    roots_first = sorted(findings, key=lambda row: bool(row.get("ExplainedBy")))
    worst = next((row for state in (BROKEN, WARNING) for row in roots_first if row["State"] == state), None)
    if worst is not None:
        place = f"on {worst['Host']}: " if worst["Host"] else ""
        return {"State": worst["State"], "Text": f"{place}{worst['Cause']}"}
    if unresponsive:
        return {"State": WARNING, "Text": f"no answer from {', '.join(unresponsive)}"}
    return {"State": OK, "Text": summary}


def pluralise(count: int, noun: str) -> str:
    """Return a count with its noun, such as `1 host` or `2 hosts`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def is_healthy(report: CheckReport) -> bool:
    """Return whether all known hosts answered and no finding has the severity `broken`."""
    return all(row["State"] != BROKEN for row in report["Findings"]) and not report["Silent"]
