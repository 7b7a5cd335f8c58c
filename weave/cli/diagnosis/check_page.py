"""Format the result of `weave check` for a terminal. No I/O.

    BROKEN[interface-down] web does not reach db (10.40.0.1): ethwe is down in db
      evidence:  tcp/80: the packets were lost on h2, between the tunnel and the veth of db
      on h2:     nsenter --net=/run/netns/db ip link set ethwe up

The first line is the verdict and its most likely cause. Each root cause is one block, with its symptoms beneath it. The
notes, the details of symptoms and the probe counters need `--verbose`. Scripts get one line for each finding
(`weave.api.text.check`).
"""

from collections.abc import Iterator, Sequence

from weave.api.codes import finding_types_by_code
from weave.api.diagnosis.check import LABELS, BreakdownReport, CheckReport, FindingReport
from weave.api.diagnosis.findings import Basis
from weave.api.diagnosis.quotes import Quotes, assign_quotes
from weave.api.diagnosis.severity import BROKEN, NOTE, OK, WARNING
from weave.api.text.check import format_probe_results
from weave.api.text.formatting import put_protocol_first
from weave.cli.tables import Terminal

COLOURS = {BROKEN: "bad", WARNING: "warning", NOTE: "faint", OK: "ok"}
MAX_SYMPTOMS = 3
"""The number of symptoms beneath a cause."""


def render_page(
    report: CheckReport, screen: Terminal, quotes: Quotes | None = None, *, is_verbose: bool = False
) -> str:
    """Format the result of `weave check` for a terminal."""
    findings = report["Findings"]
    problems = [finding for finding in findings if finding["State"] in (BROKEN, WARNING)]
    shown = findings if is_verbose else [finding for finding in problems if not finding.get("ExplainedBy")]
    blocks = [] if problems else [[_verdict_line(report, screen)]]
    for finding, own_quotes in zip(shown, assign_quotes(shown, quotes or {}), strict=True):
        headline = _path_headline(report) if not blocks else ""
        details = [*own_quotes, *(() if is_verbose else _list_symptom_rows(finding, problems))]
        blocks.append([*_finding_lines(finding, screen, headline, details, is_verbose=is_verbose)])
    if is_verbose:
        quoted = {text for finding in findings for text in (finding["Cause"], finding["Seen"])}
        blocks += [
            [screen.colourise(line, "faint") for line in format_probe_results(path, quoted)] for path in report["Paths"]
        ]
    if code := next((finding["Code"] for finding in shown if finding["Code"] in finding_types_by_code()), ""):
        blocks[-1].append(screen.colourise(f"`weave help {code}` explains the code", "faint"))
    return "\n".join("".join(f"{line}\n" for line in block) for block in blocks)


def _list_symptom_rows(root: FindingReport, problems: Sequence[FindingReport]) -> list[tuple[str, str]]:
    """Return the first symptoms of a cause, except the symptom that is its evidence."""
    texts = [
        f"on {row['Host']}: {row['Cause']}" if row["Host"] else row["Cause"]
        for row in problems
        if (row.get("ExplainedBy"), row.get("Fault")) == (root["Code"], root.get("Fault"))
        and row["Cause"] != root["Seen"]
    ]
    if len(texts) > MAX_SYMPTOMS + 1:
        texts[MAX_SYMPTOMS:] = [f"--verbose shows {len(texts) - MAX_SYMPTOMS} more"]
    return [("symptom", put_protocol_first(text)) for text in texts]


def _verdict_line(report: CheckReport, screen: Terminal) -> str:
    """Return the only line of a check without problems. The line also says what no check can test from here."""
    state = report["Verdict"]["State"]
    untested = [finding["Cause"] for finding in report["Findings"] if finding.get("Basis") == Basis.NOT_TESTED]
    text = put_protocol_first("; ".join([report["Verdict"]["Text"], *untested]))
    return f"{screen.colourise(LABELS[state], COLOURS[state])} {text}"


def _path_headline(report: CheckReport) -> str:
    return report["Summary"] if report["Paths"] else ""


def _describe_place(finding: FindingReport) -> str:
    """Return the host of a finding, with its container's workload if the message has only the container's name."""
    if not finding["Host"]:
        return finding["Subject"]
    workload = finding["Container"].get("Workload", "") if "Container" in finding else ""
    return f"on {finding['Host']}" if workload in finding["Cause"] else f"{workload} on {finding['Host']}"


def _finding_lines(
    finding: FindingReport, screen: Terminal, headline: str, details: Sequence[tuple[str, str]], *, is_verbose: bool
) -> Iterator[str]:
    """Yield the lines of one finding. The command is not wrapped, so that users can copy it."""
    host, command, state = finding["Host"], finding["Command"], finding["State"]
    breakdown = finding.get("Breakdown") or BreakdownReport(Summary=finding["Cause"], Hosts={})
    label = f"{NOTE if state == NOTE else LABELS[state]}[{finding['Code']}]"
    place = put_protocol_first(headline) or _describe_place(finding)
    yield f"{screen.colourise(label, COLOURS[state])} {place}: {put_protocol_first(breakdown['Summary'])}"
    remedy = finding["Remedy"].replace(f"`{command}`", "the command below") if command else finding["Remedy"]
    is_about_peer = finding["Subject"] == "mesh" and bool(finding["Other"])
    rows = [
        *breakdown["Hosts"].items(),
        ("evidence", put_protocol_first(finding["Seen"])),
        *details,
        ("caused by", finding.get("ExplainedBy", "")),
        ("rule", finding.get("Rule", "") if is_verbose else ""),
        (f"fix on {host}" if headline and host and not (command or is_about_peer) else "fix", remedy),
    ]
    run = f"on {host}" if host else "run"
    width = 1 + max((len(name) for name, text in (*rows, (run, command)) if text), default=0)
    for name, text in rows:
        if text:
            yield from screen.wrap_paragraph(f"  {name + ':':<{width}}  {text}", " " * (width + 4))
    if command:
        yield f"  {run + ':':<{width}}  {command}"
