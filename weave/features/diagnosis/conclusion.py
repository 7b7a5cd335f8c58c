"""Reduce all results for a path to one verdict and its causes. Pure.

An answered probe outweighs any comparison of settings. If the user specified no port, one port that answers is enough,
because a policy or firewall may block the other ports on purpose.
"""

from collections.abc import Iterator, Sequence

from weave.api.check import (
    PACKETS,
    CheckReport,
    FindingReport,
    FindingState,
    PacketsReport,
    PathReport,
    conclude,
    finding,
    read_finding,
)
from weave.api.trace import BROKEN, DIRECTIONS, REPAIRED, WARNING, StepReport
from weave.features.diagnosis.findings.packets import is_lost_between_hosts
from weave.features.diagnosis.findings.underlay import FILTER, QUEUE
from weave.features.diagnosis.findings.verdict import LINK, in_order
from weave.features.diagnosis.firewall.required_flows import LIMIT

QUALITY = "quality"
"""The category (`Subject`) of findings from probe bursts."""
DISPROVED_BY_REPLY = frozenset({"route", "neighbour", "forwarding", "firewall", "link", "underlay", "forward", "policy",
                                FILTER})
"""The finding categories that a successful probe rules out as broken."""

SUSPECTS = frozenset({"container", "firewall", FILTER, LIMIT, QUEUE})
"""The finding categories that may explain loss or latency. Reported as the cause if no definite cause is found."""


def path_report(paths: Sequence[PathReport]) -> CheckReport:
    """Return the findings of the paths to all addresses of the destination."""
    source, near = paths[0]["Trace"]["From"]["Word"], paths[0]["Trace"][DIRECTIONS][0]["NickName"]
    findings = in_order(item for path in paths for item in _findings(path))
    reached, lost = ([_destination_name(path, of=len(paths)) for path in paths if passes(path) == passed]
                     for passed in (True, False))
    if lost and all(item["State"] != BROKEN for item in findings):
        findings.insert(0, finding(BROKEN, PACKETS, near, "no probe was answered, and the cause is unknown",
                                   "for more detail, run `weave check` without arguments, and `weave trace`"))
    hosts = sorted({direction["NickName"] for path in paths for direction in path["Trace"][DIRECTIONS]})
    summary = f"{source} reaches {', '.join(reached)}" if reached else ""
    report = conclude(findings, hosts=hosts, silent=(), summary=summary, paths=paths)
    if report["Verdict"]["State"] == BROKEN:
        report["Verdict"]["Text"] = (f"{source} does not reach {', '.join(lost)}" if lost
                                     else f"{summary}, with {report['Verdict']['Text']}")
    return report


def is_unexplained(report: CheckReport) -> bool:
    """Return whether probes were lost without a known cause."""
    subjects = {item["Subject"] for item in report["Findings"] if item["State"] == BROKEN}
    return bool(subjects) and subjects <= {PACKETS, QUALITY}


def _destination_name(path: PathReport, *, of: int) -> str:
    """Return the name of the destination, followed by its address unless the name is the address."""
    end = path["Trace"]["To"]
    return f"{end['Word']} ({end['Address']})" if of > 1 or end["Word"] != end["Address"] else end["Word"]


def passes(path: PathReport) -> bool:
    """Return whether a path works: at least one probe to a port of the destination succeeded.

    If no port was probed, a successful ICMP probe is enough.
    """
    services = [item for item in path["Packets"] if item["Flow"] in path["Services"]]
    return any(item["Verdict"]["State"] != BROKEN for item in services or path["Packets"])


def _findings(path: PathReport) -> Iterator[FindingReport]:
    """Yield the findings for one path: root causes first, then unexplained symptoms."""
    near, is_proven = path["Trace"][DIRECTIONS][0]["NickName"], passes(path)
    causes = list(_causes(path, is_proven=is_proven))
    if not is_proven:
        causes = _of_silent_routers(causes)
        if _is_offload(path) and all(item["State"] != BROKEN for item in causes):
            causes.append(_offload(path, near))
    others = list(_names_and_quality(path, near, causes))
    quality = [item for item in others if item["Subject"] == QUALITY]
    lost = [_lost(item, near) for item in _first_failed(path["Packets"], is_proven=is_proven)]
    if is_proven and quality:
        lost = []  # the probe bursts measure loss more accurately
    symptoms = quality if is_proven else [*lost, *quality]
    if not symptoms:
        yield from (item for item in causes if item["Subject"] not in (LIMIT, QUEUE))
    elif _explain(causes, symptoms[0]):
        yield from causes
        lost, others = ([item for item in some if item not in symptoms] for some in (lost, others))
    else:
        yield from causes
    yield from (*lost, *others)


def _names_and_quality(path: PathReport, near: str, causes: Sequence[FindingReport]) -> Iterator[FindingReport]:
    """Yield the DNS and link quality findings. Omit DNS failures caused by a broken container or router."""
    is_isolated = any(item["State"] == BROKEN and (
        item["Subject"] == "router" or (item["Subject"] == "container" and item["Host"] == near)) for item in causes)
    for step in path["Names"]:
        item = _finding(step, near)
        if item is not None and not (is_isolated and item["Subject"] == "names"):
            yield item


def _explain(causes: Sequence[FindingReport], symptom: FindingReport) -> bool:
    """Attach a symptom as evidence to the most likely root cause; return False if no cause was found."""
    cause = _most_likely(causes)
    if cause is None:
        return False
    if cause["State"] == WARNING:
        cause["State"] = symptom["State"]
    cause["Seen"] = cause["Seen"] or symptom["Seen"] or symptom["Cause"]
    return True


def _of_silent_routers(causes: list[FindingReport]) -> list[FindingReport]:
    """Collapse the link failures caused by an unresponsive router into one finding about that router."""
    silent = next((item for item in causes if item["Subject"] == "router" and item["Command"]), None)
    links = [item for item in causes if item["Subject"] == LINK]
    if silent is None or not links:
        return causes
    silent["State"], silent["Seen"] = BROKEN, links[0]["Cause"]
    return [item for item in causes if item not in links]


def _causes(path: PathReport, *, is_proven: bool) -> Iterator[FindingReport]:
    """Yield a finding for each trace step that reports a problem, on the source host and the destination host."""
    is_poor = any(item["Step"] == QUALITY for item in path["Names"])
    hosts = [direction["NickName"] for direction in path["Trace"][DIRECTIONS]]
    for direction, other in zip(path["Trace"][DIRECTIONS], reversed(hosts), strict=True):
        for step in direction["Steps"]:
            item = _finding(step, direction["NickName"], is_proven=is_proven, is_poor=is_poor)
            if item is not None:
                yield {**item, "Other": other} if item["Subject"] == LINK else item


def _most_likely(causes: Sequence[FindingReport]) -> FindingReport | None:
    """Return the most likely cause of packet loss: the first `BROKEN` finding, or else the first suspect finding."""
    return next((item for item in causes if item["State"] == BROKEN), None) or next(
        (item for item in causes if item["Subject"] == LINK or (item["Subject"] in SUSPECTS and item["Command"])), None)


def _first_failed(packets: Sequence[PacketsReport], *, is_proven: bool) -> list[PacketsReport]:
    """Return a list of the first probe result that is `BROKEN`, or with `is_proven` the first `WARNING`."""
    if not is_proven:
        return [item for item in packets if item["Verdict"]["State"] == BROKEN][:1]
    return [item for item in packets if item["Verdict"]["State"] == WARNING][:1]


def _is_offload(path: PathReport) -> bool:
    """Return whether TCP or UDP probes are lost while ICMP echo succeeds, which indicates a NIC offload fault."""
    lost = [item for item in path["Packets"] if item["Flow"] != "icmp" and not item["Answered"]]
    passed = any(item["Flow"] == "icmp" and item["Answered"] == item["Sent"] for item in path["Packets"])
    return passed and any(is_lost_between_hosts(item["Hops"]) for item in lost)


def _offload(path: PathReport, host: str) -> FindingReport:
    seen = [f"{item['Answered']} of {item['Sent']} {item['Flow']} packets were answered" for item in path["Packets"]]
    return finding(BROKEN, "underlay", host, "TCP is lost between the hosts but ping works, which usually means that "
                   "the checksum offload of a NIC corrupts tunnelled packets", "disable TX checksum offload on the "
                   "underlay NIC of both hosts", "ethtool -K eth0 tx off", seen=", ".join(seen))


def _lost(packets: PacketsReport, host: str) -> FindingReport:
    found = _finding(packets["Verdict"], host)
    assert found is not None, "only failed probes are reported"
    return found


def _finding(step: StepReport, host: str, *, is_proven: bool = False, is_poor: bool = False) -> FindingReport | None:
    """Convert a trace step to a finding; return None if the step reports no problem.

    `is_proven` means that probes were answered, which refutes some warnings. `is_poor` means that some probes were
    lost, so every possible cause of loss is reported.
    """
    if step["Step"] == REPAIRED:
        return repaired(host, step)
    is_suspect = is_poor and step["Step"] in SUSPECTS and "Command" in step
    if step["State"] == "ok" or (
            is_proven and step["State"] == WARNING and step["Step"] in DISPROVED_BY_REPLY and not is_suspect):
        return None
    is_broken = step["State"] == BROKEN and not (is_proven and step["Step"] in DISPROVED_BY_REPLY)
    state: FindingState = BROKEN if is_broken else WARNING
    if "Cause" not in step:
        return read_finding(state, step["Step"], host, step["Text"])
    return finding(state, step["Step"], host, step["Cause"], step["Remedy"], step["Command"],
                   seen=step.get("Seen", ""), safe=step.get("Safe", False))


def repaired(host: str, step: StepReport) -> FindingReport:
    """Convert a trace step that reports an automatic repair to a finding."""
    subject, _, text = step["Text"].partition(": ")
    return finding("repaired", subject, host, text)

