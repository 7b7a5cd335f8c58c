"""`python -m bench tables`: generate the tables of the README and of docs/performance.md from the stored results.

A page has the results of some benches between the lines `<!-- bench: NAME ... -->` and `<!-- end -->`. The README's
block has the name `summary`. All other text is written by hand, and must stay true whatever the results are.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from bench.framework.harness import REPOSITORY
from bench.framework.report import Row, markdown_table
from bench.framework.results import Record

README, PERFORMANCE = PAGES = (REPOSITORY / "README.md", REPOSITORY / "docs" / "performance.md")
BLOCK = re.compile(r"^<!-- bench: ([\w -]+) -->$.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)
SUMMARY = "summary"
COMPARISON = "docker-peers"
HEADLINES = {
    "sleeve": {
        "sleeve ÷ wireguard-go": "encrypted TCP throughput through the sleeve ÷ wireguard-go",
        "sleeve ÷ nebula": "encrypted TCP throughput through the sleeve ÷ Nebula",
    },
    "sleeve-fairness": {
        "shared uplink: neighbour ÷ its fair share": "a neighbour's upload beside the sleeve ÷ its fair share"
    },
    "dns": {
        "`getaddrinfo` of a container's name, weave ÷ bridge": "DNS lookup time, container's name ÷ bridge driver",
        "`getaddrinfo` of a public name, weave ÷ bridge": "DNS lookup time, public name ÷ bridge driver",
    },
}
"""The README's description of some rows, by bench and by the row's title."""
README_BENCHES = (COMPARISON, *HEADLINES)


def write_pages(records: Mapping[str, Record]) -> None:
    """Regenerate the blocks of all pages."""
    for page in PAGES:
        page.write_text(render(page.read_text(encoding="utf-8"), records), encoding="utf-8")


def render(text: str, records: Mapping[str, Record]) -> str:
    """Return the text of a page with regenerated blocks."""

    def render_block(block: re.Match[str]) -> str:
        paragraphs = _summary(records) if block[1] == SUMMARY else _results(block[1].split(), records)
        return "\n\n".join([f"<!-- bench: {block[1]} -->", *filter(None, paragraphs), "<!-- end -->"])

    return BLOCK.sub(render_block, text)


def _results(names: Sequence[str], records: Mapping[str, Record]) -> Iterator[str]:
    for name in filter(records.__contains__, names):
        record = records[name]
        yield _table([row for row in record.rows if row.side])
        yield _table([row for row in record.rows if not row.side])
        yield _bullets([*_provenances([name], records), *record.notes])
    if missing := [name for name in names if name not in records]:
        yield f"No published result: {_commands(missing)}."


def _summary(records: Mapping[str, Record]) -> Iterator[str]:
    comparison = records[COMPARISON]
    yield _table([row for row in comparison.rows if row.side and not row.is_detail])
    yield _bullets(comparison.notes)
    cells = []
    for name, descriptions in HEADLINES.items():
        results = {row.title: _cell(row) for row in records[name].rows}
        cells += [(description, results.get(title, "not measured")) for title, description in descriptions.items()]
    yield "\n".join(markdown_table(("compared with other tunnels and Docker's DNS", "result"), cells))
    yield "\n".join(f"{provenance}." for provenance in _provenances(README_BENCHES, records))


def _table(rows: Sequence[Row]) -> str:
    """Return a table with one column for each side; an empty string if there are no rows."""
    sides = list(dict.fromkeys(row.side for row in rows))
    by_description: dict[str, dict[str, str]] = defaultdict(dict)
    for row in rows:
        by_description[row.what][row.side] = _cell(row)
    cells = [
        (what.strip(), *(by_side.get(side, "not measured") for side in sides))
        for what, by_side in by_description.items()
    ]
    return "\n".join(markdown_table(("measurement", *(side or "result" for side in sides)), cells)) if rows else ""


def _cell(row: Row) -> str:
    return f"{row.quantity()} {row.note}".rstrip()


def _provenances(names: Sequence[str], records: Mapping[str, Record]) -> list[str]:
    names_by_text = defaultdict(list)
    for name in names:
        runs, provenance = records[name].runs, records[name].provenance
        count = "1 run" if runs == 1 else f"{runs} runs"
        names_by_text[f"{count} on {provenance.date}; commit: {provenance.commit}; {provenance.machine}"].append(name)
    return [f"{_commands(group)}: {text}" for text, group in names_by_text.items()]


def _commands(names: Sequence[str]) -> str:
    return ", ".join(f"`bench {name}`" for name in names)


def _bullets(notes: Sequence[str]) -> str:
    return "\n".join(f"* {note[0].upper()}{note[1:]}." for note in notes)
