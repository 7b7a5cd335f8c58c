"""The report of `weave check`, as the JSON of `GET /check`: a verdict, findings, and probe counters.

A finding has a code, a cause, the affected host, a fix (`Remedy` and `Command`) and evidence (`Seen`). `Text` joins the
cause and the fix. `weave.api.codes` defines all codes, and `weave.api.legacy_text` adds what older routers omit.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, NotRequired, TypedDict

from weave.api.trace import BROKEN, UNCLASSIFIED, WARNING, State, StepReport, TraceReport, join_message, step

FindingState = Literal["broken", "doubt", "repaired", "note"]
LABELS: Mapping[FindingState, str] = {BROKEN: "BROKEN", WARNING: "?", "repaired": "WAS BROKEN", "note": "ok"}
"""The label of each severity, the most severe first. A note explains a condition that is unusual but harmless."""
PACKETS = "packets"
"""The subject of findings about probe packets."""
THIS_HOST = "this host"
"""The `Host` that a feature gives to a finding about its own host. A finding without a host is about the network."""


class ContainerRef(TypedDict):
    """Identifies the container of a finding."""

    ID: str
    Name: str


class FindingReport(TypedDict):
    """One finding of `weave check`: an error, a warning, a recent repair, or a note."""

    Code: str
    """The stable identifier of the kind of finding. Programs compare the code, never the text."""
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
    code: str = UNCLASSIFIED,
) -> FindingReport:
    """Build a finding from rendered text. Its `Text` joins the cause and the fix."""
    return {
        "Code": code,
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


@dataclass(frozen=True, slots=True)
class FindingType:
    """A kind of finding or trace step: its stable code, its default subject and severity, and its message templates.

    The templates have the syntax of `str.format`. The caller passes a value for each field.
    """

    code: str
    subject: str
    severity: FindingState | State
    cause: str
    remedy: str = ""
    command: str = ""
    evidence: str = ""
    is_safe: bool = False
    """`weave check --fix` may run the command."""

    def finding(
        self,
        host: str = "",
        /,
        *,
        state: FindingState | None = None,
        subject: str = "",
        other: str = "",
        **fields: object,
    ) -> FindingReport:
        """Render a finding about `host`. `state` and `subject` replace the defaults; `other` is a link's peer."""
        severity = state or self.severity
        assert severity != "ok", "a passed step is no finding"
        cause, remedy, command, seen = self._render(fields)
        return finding(
            severity,
            subject or self.subject,
            host,
            cause,
            remedy,
            command,
            seen=seen,
            other=other,
            safe=self.is_safe,
            code=self.code,
        )

    def step(self, *, state: State | None = None, **fields: object) -> StepReport:
        """Render a trace step. `state` replaces the default severity."""
        severity = state or self.severity
        assert severity != "note" and severity != "repaired", "notes and repairs are not steps"  # noqa: PLR1714, PT018
        cause, remedy, command, seen = self._render(fields)
        return step(self.subject, severity, cause, remedy, command, seen=seen, safe=self.is_safe, code=self.code)

    def matches(self, result: FindingReport | StepReport) -> bool:
        """Return whether a finding or a trace step has this code."""
        return result["Code"] == self.code

    def _render(self, fields: Mapping[str, object]) -> list[str]:
        return [template.format_map(fields) for template in (self.cause, self.remedy, self.command, self.evidence)]


def has_code(result: FindingReport | StepReport, *types: FindingType) -> bool:
    """Return whether a finding or a trace step has the code of one of `types`."""
    return any(finding_type.matches(result) for finding_type in types)


def caused_by(symptom: FindingReport, cause: FindingReport) -> FindingReport:
    """Return `symptom`, extended with the message, the fix and the evidence of its cause."""
    message = f"{symptom['Cause']}: {cause['Cause']}"
    return {
        **symptom,
        "Text": join_message(message, cause["Remedy"], cause["Command"]),
        "Cause": message,
        "Remedy": cause["Remedy"],
        "Command": cause["Command"],
        "Seen": cause["Seen"],
    }


def as_step(problem: FindingReport) -> StepReport:
    """Convert an error or a warning about this host to a trace step."""
    assert problem["State"] in (BROKEN, WARNING), "repairs and notes are not steps"
    return step(
        problem["Subject"],
        BROKEN if problem["State"] == BROKEN else WARNING,
        problem["Cause"],
        problem["Remedy"],
        problem["Command"],
        seen=problem["Seen"],
        safe=problem["Safe"],
        code=problem["Code"],
    )


def as_finding(result: StepReport, state: FindingState, host: str) -> FindingReport:
    """Convert a trace step of `host` to a finding with the severity `state`."""
    return finding(
        state,
        result["Step"],
        host,
        result.get("Cause", result["Text"]),
        result.get("Remedy", ""),
        result.get("Command", ""),
        seen=result.get("Seen", ""),
        safe=result.get("Safe", False),
        code=result["Code"],
    )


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


def plural(count: int, noun: str) -> str:
    """Return a count with its noun, such as `1 host` or `2 hosts`."""
    return f"{count} {noun}{'' if count == 1 else 's'}"


def is_broken(report: CheckReport) -> bool:
    """Return whether the report has a finding with the severity `broken`."""
    return any(item["State"] == BROKEN for item in report["Findings"])


def is_well(report: CheckReport) -> bool:
    """Return whether all known hosts answered and no finding has the severity `broken`."""
    return not is_broken(report) and not report["Silent"]
