"""Format the result of `weave check` for a terminal: the verdict, each fix with its host, and the evidence. No I/O.

    BROKEN  web does not reach db: ethwe is down in db
      on h2:  nsenter --net=/run/netns/db ip link set ethwe up
      seen:   3 of 3 packets arrived at h2, none at db

If the output is not a terminal, each finding is one line (`weave.api.text.check`).
"""

from collections.abc import Iterable

from weave.api.check import LABELS, CheckReport, FindingReport
from weave.api.text.check import probe_lines
from weave.api.trace import WARNING
from weave.cli.tables import Screen

COLOURS = {"broken": "bad", WARNING: "warning", "repaired": "ok", "note": "ok", "ok": "ok"}


def render_page(report: CheckReport, screen: Screen) -> str:
    """Format the result of `weave check` for a terminal."""
    verdict, findings = report["Verdict"], report["Findings"]
    lines: list[str] = []
    headline = ""
    if verdict["State"] != "broken":
        label = "ok" if verdict["State"] == "ok" else LABELS[WARNING]
        lines += _labelled(label, verdict["State"], verdict["Text"], screen)
    elif report["Paths"] and findings:
        headline = f"{verdict['Text']}: "
    for item in findings:
        lines += finding_lines(item, screen, headline)
        headline = ""
    for path in report["Paths"]:
        lines += ["", *(screen.paint(text, "faint") for text in probe_lines(path))]
    return "".join(f"{line}\n" for line in lines)


def finding_lines(item: FindingReport, screen: Screen, headline: str = "") -> Iterable[str]:
    """Yield the lines of one finding. The fix command gets an unwrapped line, so that users can copy it."""
    yield from _labelled(LABELS[item["State"]], item["State"], f"{headline}{item['Cause']}", screen)
    place = f"on {item['Host']}:" if item["Host"] else "run:"
    rows = [("do:" if item["Command"] else place, item["Remedy"]), (place, item["Command"]), ("seen:", item["Seen"])]
    width = max(len(place), len("seen:"))
    for name, text in rows:
        if text and text is item["Command"]:
            yield f"  {name:<{width}}  {text}"
        elif text:
            yield from screen.paragraph(f"  {name:<{width}}  {text}", " " * (width + 4))


def _labelled(label: str, state: str, text: str, screen: Screen) -> list[str]:
    first, *others = screen.paragraph(f"{label:<6}  {text}", " " * 8)
    return [screen.paint(label, COLOURS[state]) + first[len(label) :], *others]
