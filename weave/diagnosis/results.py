"""The results of traces, probes and checks, and their conversion to the JSON of the API. No I/O."""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from weave.api import codes
from weave.api.diagnosis.check import (
    CheckReport,
    FindingReport,
    HopKind,
    PathCheckReport,
    ProbeResultReport,
    VerdictReport,
    build_verdict,
    finding_to_json,
)
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.diagnosis.severity import OK, deciding_rule, is_broken, severity_of
from weave.api.diagnosis.trace import DIRECTIONS, TraceReport, step_to_json
from weave.diagnosis.trace.endpoints import TraceEndpoint
from weave.model.addresses import IPAddress

STARTING_CODES = (codes.STILL_STARTING, codes.ROUTER_STARTING, codes.PEER_RESTARTING)
HOP_TEMPLATES = {
    HopKind.VETH: "the veth of {}",
    HopKind.BRIDGE: "the bridge",
    HopKind.TUNNEL: "tunnel {}",
    HopKind.PROXY: "the HTTP proxy",
    HopKind.LAN: "the LAN",
    HopKind.EGRESS_IP: "the egress IP {}",
    HopKind.OTHER: "{}",
}


@dataclass(frozen=True, slots=True)
class CapturePoint:
    """An interface at which probes are counted."""

    kind: HopKind
    name: str = ""
    """The container of a veth, the device of a tunnel, or the egress IP."""

    def __str__(self) -> str:
        return HOP_TEMPLATES[self.kind].format(self.name)


HTTP_PROXY_PORT = CapturePoint(HopKind.PROXY)


@dataclass(frozen=True, slots=True)
class HopPacketCounts:
    """The number of probes and replies that were captured at one interface on the path."""

    host: str
    capture_point: CapturePoint
    probe_count: int
    reply_count: int

    def __str__(self) -> str:
        return f"{self.capture_point} on {self.host}"


@dataclass(frozen=True, slots=True)
class ProbeResult:
    """The result of probing one protocol and port."""

    flow_name: str
    """The protocol and the port, such as `tcp/80` or `icmp`."""
    sent_count: int
    answered_count: int
    rtt_ms: float | None
    hops: Sequence[HopPacketCounts]
    verdict: Finding
    pod_targets: Sequence[tuple[IPAddress, int]] = ()
    """The pods and ports to which the sender's host has DNATed the probes, as kube-proxy does for a ClusterIP."""

    @property
    def protocol(self) -> str:
        """Return the protocol of the flow. Routers exchange it as a part of the flow's name."""
        return self.flow_name.partition("/")[0]

    @property
    def has_passed(self) -> bool:
        """Return whether the probes passed. Probes that neither passed nor failed are inconclusive."""
        return severity_of(self.verdict) == OK

    @property
    def has_failed(self) -> bool:
        """Return whether the probes failed."""
        return is_broken(self.verdict)

    @property
    def is_answered(self) -> bool:
        """Return whether the probes were answered and passed. SCTP is probed only with ICMP, so it never counts."""
        return bool(self.answered_count) and self.has_passed and self.protocol != "sctp"

    @property
    def is_answered_by_http_proxy(self) -> bool:
        """Return whether the HTTP proxy answered the probes."""
        return any(hop.capture_point == HTTP_PROXY_PORT for hop in self.hops)


@dataclass(frozen=True, slots=True)
class OneWayTrace:
    """The steps of the forward or the return path, as checked by the host at the start of that path."""

    host: Host
    steps: Sequence[Finding] = ()


@dataclass(frozen=True, slots=True)
class TwoWayTrace:
    """The settings on the path between two endpoints."""

    source: TraceEndpoint
    destination: TraceEndpoint
    directions: Sequence[OneWayTrace]

    def all_steps(self) -> Iterator[Finding]:
        """Yield the steps of all directions."""
        return (step for direction in self.directions for step in direction.steps)

    @property
    def hosts(self) -> frozenset[Host]:
        """Return the hosts that have traced a direction."""
        return frozenset(direction.host for direction in self.directions)

    @property
    def policy_denials(self) -> list[Finding]:
        """Return the steps in which network policy denies the traced packet."""
        return [step for step in self.all_steps() if step.has_code(codes.POLICY_DENIES)]


@dataclass(frozen=True, slots=True)
class PathCheckResult:
    """The trace and the probes from a source to one address of the destination."""

    trace: TwoWayTrace
    probe_results: Sequence[ProbeResult]
    dns_and_quality_findings: Sequence[Finding] = ()
    """The results of DNS queries, large packets and probe bursts, and what could not be tested."""
    flows_expected_to_connect: Sequence[str] = ()
    """The flows whose port is open or was requested. Other probes only test reachability."""


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of `weave check`."""

    findings: Sequence[Finding]
    checked_hosts: Sequence[Host]
    summary: str = ""
    unresponsive_hosts: Sequence[Host] = ()
    path_results: Sequence[PathCheckResult] = ()
    has_failed_path: bool = False
    """A probed path fails, and `summary` says which."""

    @property
    def errors(self) -> list[Finding]:
        """Return the findings with the severity `broken`."""
        return [finding for finding in self.findings if is_broken(finding)]


def trace_to_json(trace: TwoWayTrace) -> TraceReport:
    """Render a trace for the API."""
    return {
        "From": trace.source.to_json(),
        "To": trace.destination.to_json(),
        DIRECTIONS: [
            {
                "Peer": direction.host.peer,
                "NickName": direction.host.nickname,
                "Steps": [*map(step_to_json, direction.steps)],
            }
            for direction in trace.directions
        ],
    }


def check_result_to_json(result: CheckResult) -> CheckReport:
    """Render the result of a check for the API."""
    findings = [*map(_judged_finding_to_json, result.findings)]
    return {
        "Verdict": _verdict_to_json(result, findings),
        "Findings": findings,
        "Hosts": [host.nickname for host in result.checked_hosts],
        "Silent": [host.nickname for host in result.unresponsive_hosts],
        "Summary": result.summary,
        "Paths": [*map(_path_to_json, result.path_results)],
    }


def _judged_finding_to_json(finding: Finding) -> FindingReport:
    rule = deciding_rule(finding)
    row: FindingReport = {
        **finding_to_json(finding),
        "Basis": codes.basis_of(finding),
        "Rule": "" if rule is None else rule.qualifier,
        "ExplainedBy": finding.explained_by,
    }
    if finding.fault:
        row["Fault"] = finding.fault
    if _is_starting(finding):
        row["Starting"] = True
    return row


def _is_starting(finding: Finding) -> bool:
    """Return whether a finding is about something that is starting, or that its restart policy starts again."""
    if finding.has_code(codes.CONTAINER_NOT_RUNNING):
        return Qualifier.RESTARTING in finding.qualifiers
    return Qualifier.STARTING in finding.qualifiers or finding.has_code(*STARTING_CODES)


def _verdict_to_json(result: CheckResult, findings: Sequence[FindingReport]) -> VerdictReport:
    verdict = build_verdict(findings, [*map(str, result.unresponsive_hosts)], result.summary)
    if verdict["State"] != OK and result.path_results:
        is_failure = result.has_failed_path and result.errors
        verdict["Text"] = result.summary if is_failure else f"{result.summary}; {verdict['Text']}"
    return verdict


def _path_to_json(path: PathCheckResult) -> PathCheckReport:
    return {
        "Trace": trace_to_json(path.trace),
        "Packets": [*map(_probe_result_to_json, path.probe_results)],
        "Names": [*map(step_to_json, path.dns_and_quality_findings)],
        "Services": list(path.flows_expected_to_connect),
    }


def _probe_result_to_json(result: ProbeResult) -> ProbeResultReport:
    return {
        "Flow": result.flow_name,
        "Sent": result.sent_count,
        "Answered": result.answered_count,
        "RTTms": result.rtt_ms,
        "Hops": [
            {"Host": hop.host, "Place": str(hop.capture_point), "There": hop.probe_count, "Back": hop.reply_count}
            for hop in result.hops
        ],
        "Verdict": step_to_json(result.verdict),
    }
