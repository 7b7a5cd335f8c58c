"""Format the result of `weave check` for a terminal, as a compiler formats errors. No I/O.

    BROKEN[interface-down] web does not reach db (10.40.0.1)
      cause:     ethwe is down in db
      evidence:  tcp/80: the packets were lost on h2, between the tunnel and the veth of db
      on h2:     nsenter --net=/run/netns/db ip link set ethwe up

If the output is not a terminal, each finding is one line (`weave.api.text.check`).
"""

from collections.abc import Iterator

from weave.api.check import LABELS, CheckReport, FindingReport
from weave.api.findings import BROKEN, WARNING
from weave.api.text.check import format_probe_results
from weave.cli.tables import Terminal

COLOURS = {BROKEN: "bad", WARNING: "warning", "repaired": "ok", "note": "ok", "ok": "ok"}


def render_page(report: CheckReport, screen: Terminal) -> str:
    """Format the result of `weave check` for a terminal."""
    verdict = report["Verdict"]
    findings = report["Findings"]
    blocks: list[list[str]] = []
    if verdict["State"] != BROKEN:
        label = "ok" if verdict["State"] == "ok" else LABELS[WARNING]
        blocks.append([f"{screen.colourise(label, COLOURS[verdict['State']])} {verdict['Text']}"])
    for finding in findings:
        headline = verdict["Text"] if report["Paths"] and not blocks else ""
        blocks.append([*finding_lines(finding, screen, headline)])
    quoted = {text for finding in findings for text in (finding["Cause"], finding["Seen"])}
    blocks += [
        [screen.colourise(line, "faint") for line in format_probe_results(path, quoted)] for path in report["Paths"]
    ]
    return "\n".join("".join(f"{line}\n" for line in block) for block in blocks)


def finding_lines(finding: FindingReport, screen: Terminal, headline: str = "") -> Iterator[str]:
    """Yield the lines of one finding. The command is not wrapped, so that users can copy it."""
    host = finding["Host"]
    command = finding["Command"]
    label = screen.colourise(f"{LABELS[finding['State']]}[{finding['Code']}]", COLOURS[finding["State"]])
    subject = f"{finding['Subject']} on {host}" if host else finding["Subject"]
    yield f"{label} {headline or subject}"
    run = f"on {host}:" if host else "run:"
    fix = f"fix on {host}:" if headline and host and not command else "fix:"
    width = max(len(name) for name in ("evidence:", fix, run if command else ""))
    remedy = finding["Remedy"].replace(f"`{command}`", "the command below") if command else finding["Remedy"]
    for name, text in (("cause:", finding["Cause"]), ("evidence:", finding["Seen"]), (fix, remedy)):
        if text:
            yield from screen.wrap_paragraph(f"  {name:<{width}}  {text}", " " * (width + 4))
    if command:
        yield f"  {run:<{width}}  {command}"
