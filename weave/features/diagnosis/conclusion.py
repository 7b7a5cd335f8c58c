"""Reduce all results for a path to one verdict and its causes. No I/O.

An answered probe outweighs any problem that was inferred from settings. A path works only if every port that the
destination serves works.
"""

from collections.abc import Iterator, Sequence

from weave.api import codes
from weave.api.check import (
    PACKETS,
    CheckReport,
    FindingReport,
    PacketsReport,
    PathReport,
    as_finding,
    conclude,
    has_code,
)
from weave.api.trace import BROKEN, DIRECTIONS, WARNING, StepReport
from weave.features.diagnosis.findings.packets import PROXY, SIZE
from weave.features.diagnosis.findings.underlay import FILTER, QUEUE
from weave.features.diagnosis.findings.verdict import LINK, merge_findings
from weave.features.diagnosis.firewall.required_flows import LIMIT

QUALITY = "quality"
"""The category (`Subject`) of findings from probe bursts."""

DISPROVED_BY_REPLY = frozenset(
    {"route", "neighbour", "forwarding", "firewall", "link", "underlay", "forward", "policy", "address", FILTER}
)
"""The finding categories that a successful probe rules out as broken."""

SUSPECTS = frozenset({"container", "firewall", FILTER, LIMIT, QUEUE})
"""The finding categories that may explain loss or latency. Reported as the cause if no definite cause is found."""


def path_report(paths: Sequence[PathReport]) -> CheckReport:
    """Return the findings of the paths to all addresses of the destination, and to the backends behind them."""
    source, source_host = paths[0]["Trace"]["From"]["Word"], paths[0]["Trace"][DIRECTIONS][0]["NickName"]
    found = [(path, item) for path in paths for item in _findings(path)]
    has_cause = any(item["State"] == BROKEN and path["Trace"]["To"]["Peer"] for path, item in found)
    findings = merge_findings(
        item
        for path, item in found  # a failing backend explains the failure of its service IP
        if path["Trace"]["To"]["Peer"] or item["Subject"] != PACKETS or not has_cause
    )
    is_v6 = ":" in paths[0]["Trace"]["To"]["Address"]
    reached = dict.fromkeys(
        _destination_name(path) for path in paths if passes(path) and (":" in path["Trace"]["To"]["Address"]) == is_v6
    )
    lost = [
        _destination_name(path) + (f" on {', '.join(failed_flows(path))}" if is_partly_open(path) else "")
        for path in paths
        if not passes(path)
    ]
    hosts = sorted({direction["NickName"] for path in paths for direction in path["Trace"][DIRECTIONS]})
    if limits := _tripped_limits(paths, findings):
        summary = f"{source} may reach {_destination_name(paths[0])}"
        return conclude(limits, hosts=hosts, unresponsive=(), summary=summary, paths=paths)
    if lost and all(item["State"] != BROKEN for item in findings):
        findings.insert(0, codes.CAUSE_UNKNOWN.finding(source_host))
    is_certain = any(item["Verdict"]["State"] == "ok" for item in _deciding_probes(paths[0])) and (
        paths[0]["Trace"]["From"]["Peer"] or all(item["Subject"] != "router" for item in findings)
    )
    verb = "reaches" if is_certain else "may reach"  # a silent router cannot evaluate policy for an external client
    summary = f"{source} does not reach {', '.join(lost)}" if lost else f"{source} {verb} {', '.join(reached)}"
    report = conclude(findings, hosts=hosts, unresponsive=(), summary=summary, paths=paths)
    if report["Verdict"]["State"] == BROKEN:
        report["Verdict"]["Text"] = summary if lost else f"{summary}, with {report['Verdict']['Text']}"
    return report


def _tripped_limits(paths: Sequence[PathReport], findings: Sequence[FindingReport]) -> list[FindingReport]:
    """Return the limits on new connections that can explain all errors. Probes that trip a limit prove nothing."""
    errors = [finding for finding in findings if finding["State"] == BROKEN]
    if not errors or not all(
        error["Subject"] == PACKETS or has_code(error, codes.LARGE_SEGMENTS_LOST) for error in errors
    ):
        return []
    return merge_findings(
        as_finding(step, WARNING, direction["NickName"])
        for path in paths
        for direction in path["Trace"][DIRECTIONS]
        for step in direction["Steps"]
        if codes.CONNECTION_LIMIT.matches(step)
    )


def compare_ping_with_ports(path: PathReport) -> list[StepReport]:
    """Return the steps in `Names`, after comparing the results of ping with those of the TCP and UDP probes.

    Firewalls often limit or block ICMP. So lost pings are only a warning if the ports work, and large packets are
    untested if neither a ping nor a full-sized TCP segment was answered.
    """
    steps, ports = path["Names"], [item for item in _deciding_probes(path) if item["Flow"] != "icmp"]
    sizes = [item for item in steps if item["Step"] == SIZE]
    if lost := [item for item in sizes if item["State"] == BROKEN]:
        return [*(item for item in steps if item["Step"] not in (SIZE, QUALITY)), {**lost[0], "Step": QUALITY}]
    if not ports or any(item["Verdict"]["State"] != "ok" for item in ports):
        return steps
    flows, target = ", ".join(item["Flow"] for item in ports), path["Trace"]["To"]["Word"]
    if not sizes and any(item["Flow"] == "icmp" and not item["Answered"] for item in path["Packets"]):
        return [*steps, codes.LARGE_PACKETS_NOT_TESTED.step(flows=flows, target=target)]
    if any(map(codes.LARGE_PINGS_LOST.matches, steps)):
        if any(map(codes.SEGMENTS_CLAMPED.matches, steps)):  # TCP sends no packet of that size
            return [step for step in steps if not codes.LARGE_PINGS_LOST.matches(step)]
        if not path["Trace"]["To"]["Peer"]:  # TCP probes test only the outbound direction
            return [
                codes.MTU_BLACK_HOLE.step(target=target, evidence=item.get("Seen", ""))
                if codes.LARGE_PINGS_LOST.matches(item)
                else item
                for item in steps
            ]
        if not sizes:  # no TCP segment contradicts the pings
            return steps
    return [
        codes.PINGS_LOST.step(flows=flows, target=target, evidence=item.get("Seen", ""))
        if (item["Step"], item["State"]) == (QUALITY, BROKEN) and all(map(is_answered, ports))
        else item
        for item in steps
    ]


def tolerate_denials(report: CheckReport) -> CheckReport:
    """Turn the faults of a report into warnings if all of them are denials by policy, which may be intended."""
    broken = [item for item in report["Findings"] if item["State"] == BROKEN]
    if not all(map(codes.POLICY_DENIES.matches, broken)):
        return report
    return conclude(
        [{**item, "State": WARNING} if item in broken else item for item in report["Findings"]],
        hosts=report["Hosts"],
        unresponsive=(),
        summary=report["Summary"],
        paths=report["Paths"],
    )


def is_unexplained(report: CheckReport) -> bool:
    """Return whether probes were lost without a known cause."""
    subjects = {item["Subject"] for item in report["Findings"] if item["State"] == BROKEN}
    return bool(subjects) and subjects <= {PACKETS, QUALITY}


def _destination_name(path: PathReport) -> str:
    """Return the name of the destination, followed by its address unless the name is the address."""
    endpoint = path["Trace"]["To"]
    return (
        f"{endpoint['Word']} ({endpoint['Address']})" if endpoint["Word"] != endpoint["Address"] else endpoint["Word"]
    )


def failed_flows(path: PathReport) -> list[str]:
    """Return the probed protocols and ports that failed. ICMP counts only if no port is served."""
    return [item["Flow"] for item in _deciding_probes(path) if item["Verdict"]["State"] == BROKEN]


def _deciding_probes(path: PathReport) -> list[PacketsReport]:
    """Return the probes of the served ports. If there are none, return those that a proxy answered, or else all."""
    if path["Services"]:
        return [item for item in path["Packets"] if item["Flow"] in path["Services"]]
    return [item for item in path["Packets"] if any(hop["Place"] == PROXY for hop in item["Hops"])] or path["Packets"]


def is_partly_open(path: PathReport) -> bool:
    """Return whether some served ports of a path work, and others fail."""
    return 0 < len(failed_flows(path)) < len(path["Services"])


def is_answered(packets: PacketsReport) -> bool:
    """Return whether the probes of a flow were answered, and their verdict is `ok`.

    An SCTP flow never counts as answered, because it is probed only with ICMP.
    """
    return bool(packets["Answered"]) and packets["Verdict"]["State"] == "ok" and not packets["Flow"].startswith("sctp")


def passes(path: PathReport) -> bool:
    """Return whether every port that the destination serves works. If it serves none, one reply is enough.

    Unanswered UDP probes, or a single lost probe, count as a failure only if the trace found a fault or a dead host.
    """
    answered = {item["Flow"] for item in _deciding_probes(path) if is_answered(item)}
    steps = [item for direction in path["Trace"][DIRECTIONS] for item in direction["Steps"]]
    return (bool(answered) and answered >= {*path["Services"]}) or (
        len(_deciding_probes(path)) >= max(1, len(path["Services"]))
        and not failed_flows(path)
        and all(item["State"] != BROKEN and not codes.TRACE_HOST_UNREACHABLE.matches(item) for item in steps)
    )


def _findings(path: PathReport) -> Iterator[FindingReport]:
    """Yield the findings for one path: root causes first, then unexplained symptoms."""
    source_host, has_passed = path["Trace"][DIRECTIONS][0]["NickName"], passes(path)
    causes = list(_causes(path, has_passed=has_passed))
    if not has_passed:
        causes = _merge_unresponsive_router(causes)
    others = list(_names_and_quality(path, source_host, causes))
    quality = [item for item in others if item["Subject"] == QUALITY]
    lost = [found for item in _deciding_probes(path) if (found := _finding(item["Verdict"], source_host)) is not None]
    lost = [{**item, "State": WARNING} for item in lost[:1]] if has_passed else lost[:1]
    for item in lost:  # for an external destination, state how the packets left the weave network
        item["Seen"] += "".join(
            step["Text"]
            for step in path["Trace"][DIRECTIONS][0]["Steps"]
            if (step["Step"], step["State"]) == ("forward", "ok")
        )
    if has_passed and quality:
        lost = []  # the probe bursts measure loss more accurately
    symptoms = quality if has_passed else [*lost, *quality]
    if not symptoms:
        causes = [item for item in causes if item["Subject"] not in (LIMIT, QUEUE)]
    elif _explain(causes, symptoms[0]):
        lost, others = ([item for item in some if item not in symptoms] for some in (lost, others))
    yield from (*causes, *lost, *others)


def _names_and_quality(path: PathReport, source_host: str, causes: Sequence[FindingReport]) -> Iterator[FindingReport]:
    """Yield the DNS and link quality findings. Omit DNS failures caused by a broken container or router."""
    is_isolated = any(
        item["State"] == BROKEN
        and (
            item["Subject"] in ("router", "isolation")
            or (item["Subject"] == "container" and item["Host"] == source_host)
        )
        for item in causes
    )
    for item in filter(None, (_finding(found, source_host) for found in path["Names"])):
        if not (is_isolated and item["Subject"] == "names"):
            yield {**item, "State": WARNING} if item["Subject"] == "router" and passes(path) else item


def _explain(causes: Sequence[FindingReport], symptom: FindingReport) -> bool:
    """Attach a symptom as evidence to the most likely root cause; return False if no cause was found.

    The most likely cause is the first `BROKEN` finding, or else the first that is about a link or a fixable suspect.
    """
    cause = next((item for item in causes if item["State"] == BROKEN), None) or next(
        (item for item in causes if item["Subject"] == LINK or (item["Subject"] in SUSPECTS and item["Command"])), None
    )
    if cause is None:
        return False
    if cause["State"] == WARNING:
        cause["State"] = symptom["State"]
    cause["Seen"] = cause["Seen"] or (symptom["Subject"] == QUALITY and symptom["Seen"]) or symptom["Cause"]
    return True


def _merge_unresponsive_router(causes: list[FindingReport]) -> list[FindingReport]:
    """Collapse the link failures caused by an unresponsive router into one finding about that router."""
    unresponsive = next(
        (item for item in causes if has_code(item, codes.ROUTER_UNRESPONSIVE, codes.TRACE_HOST_UNREACHABLE)), None
    )
    links = [item for item in causes if item["Subject"] == LINK]
    if unresponsive is None or not (links or codes.TRACE_HOST_UNREACHABLE.matches(unresponsive)):
        return causes
    unresponsive["State"], unresponsive["Seen"] = BROKEN, links[0]["Cause"] if links else ""
    return [item for item in causes if item not in links]


def _causes(path: PathReport, *, has_passed: bool) -> Iterator[FindingReport]:
    """Yield a finding for each trace step that reports a problem, on the source host and the destination host."""
    is_lossy = any(item["Step"] == QUALITY for item in path["Names"])
    hosts = [direction["NickName"] for direction in path["Trace"][DIRECTIONS]]
    for direction, other in zip(path["Trace"][DIRECTIONS], reversed(hosts), strict=True):
        for found in direction["Steps"]:
            item = _finding(found, direction["NickName"], has_passed=has_passed, is_lossy=is_lossy)
            if item is not None and item["Subject"] != "names":  # real queries have tested DNS
                yield {**item, "Other": other} if item["Subject"] == LINK else item


def _finding(step: StepReport, host: str, *, has_passed: bool = False, is_lossy: bool = False) -> FindingReport | None:
    """Convert a trace step to a finding; return None if the step reports no problem.

    If the path passed its probes (`has_passed`), omit the warnings that the replies contradict. If some probes were
    lost (`is_lossy`), report every possible cause of packet loss.
    """
    is_suspect = is_lossy and step["Step"] in SUSPECTS and "Command" in step
    if step["State"] == "ok" or (
        has_passed and step["State"] == WARNING and step["Step"] in DISPROVED_BY_REPLY and not is_suspect
    ):
        return None
    is_broken = step["State"] == BROKEN and not (has_passed and step["Step"] in DISPROVED_BY_REPLY)
    return as_finding(step, BROKEN if is_broken else WARNING, host)
