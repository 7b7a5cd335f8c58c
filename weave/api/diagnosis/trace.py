"""The report of `weave trace`, as the JSON of `GET /trace`: the routes, devices and rules between two interfaces.

A trace has two directions. The source's host checks the forward path, and the destination's host checks the return
path.
"""

from collections.abc import Iterable, Mapping
from typing import Final, NotRequired, TypedDict

from weave.api.diagnosis.findings import Finding, Severity
from weave.api.diagnosis.severity import BROKEN, OK, WARNING, severity_of

SYMBOLS: Mapping[Severity, str] = {OK: "ok", WARNING: "?", BROKEN: "BROKEN"}
DIRECTIONS: Final = "Legs"
"""The JSON key of a trace's forward and return path."""
STEP_WIDTH = 10
REPAIRED = "repaired"
"""The name of steps that report a problem that was just repaired."""
_SYMBOL_WIDTH = max(map(len, SYMBOLS.values()))


class TraceStepReport(TypedDict):
    """The result of checking one component on a packet's path, such as a route or a neighbour entry."""

    Code: str
    """The stable identifier of the result (see `weave.api.codes`). Programs compare the code, never the text."""
    Step: str
    """The checked component, such as container, policy, route, neighbour, forwarding or link."""
    State: Severity
    Text: str
    """The result as a sentence, followed by the fix if the step is broken."""
    Cause: NotRequired[str]
    """The first part of `Text`, if the step has a fix."""
    Remedy: NotRequired[str]
    Command: NotRequired[str]
    """A command for a root shell of the host that reports the step."""
    Seen: NotRequired[str]
    """The observation that supports the result."""
    Safe: NotRequired[bool]
    """`weave check --fix` may run the command on that host."""


class TraceDirectionReport(TypedDict):
    """The results for the forward or the return path of a trace, as reported by the host at the start of that path."""

    Peer: str
    NickName: str
    Steps: list[TraceStepReport]


class TraceEndpointReport(TypedDict):
    """The source or the destination of a trace."""

    Word: str
    """The address or name that the user specified."""
    Address: str
    ContainerID: str
    """The container id. This field and the following fields are empty if no endpoint has the address."""
    Interface: str
    MAC: str
    Peer: str
    NickName: str


class PublishedConnectionReport(TypedDict):
    """A connection on the path to a published port, as network policy sees it."""

    From: str
    To: str
    Port: str
    UnknownClient: bool
    """`docker-proxy` opens the connection, so `From` has no meaning."""


class TraceReport(TypedDict):
    """A trace between two endpoints."""

    From: TraceEndpointReport
    To: TraceEndpointReport
    Legs: list[TraceDirectionReport]
    Published: NotRequired[list[PublishedConnectionReport]]
    """Only if `To` is a published port. `Legs` then has the path to the host, if any, and the path to the container."""


def step_to_json(step: Finding) -> TraceStepReport:
    """Render a trace step for the API. A step without a fix has only the keys `Code`, `Step`, `State` and `Text`."""
    row: TraceStepReport = {"Code": step.code, "Step": step.category, "State": severity_of(step), "Text": step.text}
    if step.has_fix:
        row |= {
            "Cause": step.cause,
            "Remedy": step.remedy,
            "Command": step.fix_command,
            "Seen": step.evidence,
            "Safe": step.is_safe_to_fix,
        }
    return row


def list_failed_steps(trace: TraceReport) -> list[str]:
    """Return the host and name of each broken step."""
    return list(
        dict.fromkeys(
            f"{direction['NickName']}, {step['Step']}"
            for direction in trace[DIRECTIONS]
            for step in direction["Steps"]
            if step["State"] == BROKEN
        )
    )


def render_trace(trace: TraceReport) -> str:
    """Return a trace as text."""
    lines = [f"{format_endpoint(trace['From'])} -> {format_endpoint(trace['To'])}"]
    titles = "from {}", "and back, from {}" if trace["To"]["Peer"] else "then on {}"
    for direction, title in zip(trace[DIRECTIONS], titles, strict=False):
        lines += ["", title.format(direction["NickName"]), *_render_steps(direction["Steps"])]
    return "\n".join([*lines, "", _render_verdict(trace), ""])


def format_endpoint(endpoint: TraceEndpointReport) -> str:
    """Describe a source or destination: the name that the user specified, the address, the interface and the host."""
    interface = f"{endpoint['Interface']} " if endpoint["Interface"] else ""
    where = f", {interface}on {endpoint['NickName']}" if endpoint["NickName"] else ""
    return (
        f"{endpoint['Word']} ({endpoint['Address']}{where})"
        if endpoint["Word"] != endpoint["Address"]
        else endpoint["Address"] + where
    )


def _render_steps(steps: Iterable[TraceStepReport]) -> Iterable[str]:
    for step in steps:
        yield f"  {SYMBOLS[step['State']]:<{_SYMBOL_WIDTH}}  {step['Step']:<{STEP_WIDTH}}  {step['Text']}"


def _render_verdict(trace: TraceReport) -> str:
    if broken := list_failed_steps(trace):
        return f"Broken: {'; '.join(broken)}."
    steps = [step for direction in trace[DIRECTIONS] for step in direction["Steps"]]
    compared = ", ".join(
        dict.fromkeys(step["Step"] for step in steps if step["State"] == "ok" and step["Step"] != REPAIRED)
    )
    warnings = " Steps marked ? are warnings." if any(step["State"] == WARNING for step in steps) else ""
    return (
        f"Compared and correct: {compared or 'nothing'}.{warnings}\nNo packet was sent; to send probes, run `weave "
        f"check {trace['From']['Word']} {trace['To']['Word']}`."
    )
