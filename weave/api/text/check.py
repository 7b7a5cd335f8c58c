"""Render the result of a check as plain text, one finding per line, for scripts and `grep`. No I/O.

`weave.cli.diagnosis.check_page` renders the result for terminals.
"""

from collections.abc import Collection, Iterable, Sequence

from weave.api.diagnosis.check import LABELS, CheckReport, FindingReport, PathCheckReport, ProbeHopReport
from weave.api.diagnosis.quotes import Quotes, assign_quotes
from weave.api.diagnosis.severity import BROKEN, OK, WARNING
from weave.api.diagnosis.trace import DIRECTIONS, TraceReport, format_endpoint
from weave.model.addresses import is_address


def render_check(report: CheckReport, quotes: Quotes | None = None) -> str:
    """Render the findings and the probe results as text. The first line is the worst finding, or else the verdict."""
    state, text = report["Verdict"]["State"], report["Verdict"]["Text"]
    lines = format_findings(report["Findings"], quotes or {})
    if not any(finding["State"] in (BROKEN, WARNING) for finding in report["Findings"]):
        lines.insert(0, f"ok: {text}" if state == OK else f"{LABELS[state]} {text}")
    elif state == WARNING and report["Summary"]:
        lines.append(f"summary: {report['Summary']}")
    lines += [text for path in report["Paths"] for text in format_probe_results(path)]
    return "".join(f"{text}\n" for text in lines)


def format_findings(findings: Sequence[FindingReport], quotes: Quotes) -> list[str]:
    """Return one line for each finding, followed by the indented quotes of its container."""
    lines = []
    for finding, own in zip(findings, assign_quotes(findings, quotes), strict=True):
        lines += [format_finding(finding), *(f"  {source}: {text}" for source, text in own)]
    return lines


def format_finding(finding: FindingReport) -> str:
    """Return a finding as one line. The code comes last, because scripts match the start of the line."""
    where = f" on {finding['Host']}" if finding["Host"] else ""
    seen = f"; seen: {finding['Seen']}" if finding["Seen"] else ""
    return f"{LABELS[finding['State']]} {finding['Subject']}{where}: {finding['Text']}{seen} [{finding['Code']}]"


def format_probe_results(path: PathCheckReport, quoted: Collection[str] = ()) -> Iterable[str]:
    """Yield a heading, then one line for each probed protocol and port.

    If probes were lost, also yield the number of packets seen at each interface on the path. The results in `quoted`
    are not repeated, because a finding has shown them.
    """
    yield f"tried: {_format_probe_sender(path['Trace'])} -> {format_endpoint(path['Trace']['To'])}"
    shown: Sequence[ProbeHopReport] = ()
    for packets in path["Packets"]:
        is_lossy = packets["Answered"] < packets["Sent"]
        if packets["Flow"] == "icmp" and path["Packets"][0]["Answered"] > packets["Answered"] == 0:
            yield "  icmp: no reply; network policy or a firewall may block ping"
            continue
        if is_lossy and shown == packets["Hops"] != []:
            yield f"  {packets['Flow']}: lost at the same place"
            continue
        result = packets["Verdict"].get("Cause", packets["Verdict"]["Text"])
        yield f"  {packets['Flow']}: see above" if result in quoted else f"  {result}"
        if is_lossy:
            shown = packets["Hops"]
            yield from _format_hop_table(shown) if shown else ()


def _format_probe_sender(trace: TraceReport) -> str:
    """Describe the sender of the probes. For an external client's address, that is a host."""
    source = trace["From"]
    if source["NickName"] or not is_address(source["Word"]):
        return format_endpoint(source)
    return f"{trace[DIRECTIONS][0]['NickName']} ({source['Address']}) in place of {source['Word']}"


def _format_hop_table(hops: Sequence[ProbeHopReport]) -> Iterable[str]:
    width = max((len(hop["Place"]) + len(hop["Host"]) + 4 for hop in hops), default=0)
    yield f"    {'SEEN AT':<{width}}  PROBES  REPLIES"
    for hop in hops:
        yield f"    {hop['Place'] + ' on ' + hop['Host']:<{width}}  {hop['There']:>6}  {hop['Back']:>7}"
