"""`python -m bench tables`: generate the tables of the README and of docs/performance.md from the stored results.

A page has the results of some benches between the lines `<!-- bench: NAME ... -->` and `<!-- end -->`. The blocks
of `SUMMARIES` select single results instead. All other text is written by hand, and must stay true whatever the
results are.
"""

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from bench.framework.harness import REPOSITORY
from bench.framework.headlines import SUMMARIES, Headline
from bench.framework.report import Row, markdown_table
from bench.framework.results import Record

README, PERFORMANCE = PAGES = (REPOSITORY / "README.md", REPOSITORY / "docs" / "performance.md")
BLOCK = re.compile(r"^<!-- bench: ([\w -]+) -->$.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)
SIDE = re.compile(r"\{([^}]*)\}")
NOT_MEASURED = "not measured"
README_BENCHES = ("docker-peers", "sleeve", "sleeve-fairness", "dns")
"""The README's comparisons, and the others that need as many runs."""


def write_pages(records: Mapping[str, Record]) -> None:
    """Regenerate the blocks of all pages."""
    for page in PAGES:
        page.write_text(render(page.read_text(encoding="utf-8"), records), encoding="utf-8")


def render(text: str, records: Mapping[str, Record]) -> str:
    """Return the text of a page with regenerated blocks."""

    def render_block(block: re.Match[str]) -> str:
        headlines = SUMMARIES.get(block[1])
        paragraphs = _summary(headlines, records) if headlines else _results(block[1].split(), records)
        return "\n\n".join([f"<!-- bench: {block[1]} -->", *filter(None, paragraphs), "<!-- end -->"])

    return BLOCK.sub(render_block, text)


def _results(names: Sequence[str], records: Mapping[str, Record]) -> Iterator[str]:
    for name in filter(records.__contains__, names):
        record = records[name]
        yield from map(_table, _group_by_sides([row for row in record.rows if row.side]))
        yield _table([row for row in record.rows if not row.side])
        yield _bullets([*_provenances([name], records), *record.notes])
    if missing := [name for name in names if name not in records]:
        yield f"No published result: {_commands(missing)}."


def _summary(headlines: Sequence[Headline], records: Mapping[str, Record]) -> Iterator[str]:
    cells = [_headline_cells(headline, records[headline.bench]) for headline in headlines]
    yield "\n".join(markdown_table(("measurement", "weave", "compared with"), cells))
    names = list(dict.fromkeys(headline.bench for headline in headlines))
    machines = dict.fromkeys(records[name].provenance.machine for name in names)
    yield f"From {_commands(names)}, on {' and on '.join(machines)}."


def _headline_cells(headline: Headline, record: Record) -> tuple[str, str, str]:
    by_side = {row.side: _cell(row) for row in record.rows if row.what == headline.what}

    def fill(template: str) -> str:
        return SIDE.sub(lambda side: by_side.get(side[1], NOT_MEASURED), template)

    return headline.title, fill(headline.weave), fill(headline.baseline)


def _group_by_sides(rows: Sequence[Row]) -> list[list[Row]]:
    """Split the rows into tables. A measurement starts a new table if it has no side of the previous table."""
    tables: list[list[Row]] = []
    for what in dict.fromkeys(row.what for row in rows):
        measurement = [row for row in rows if row.what == what]
        if not tables or {row.side for row in tables[-1]}.isdisjoint(row.side for row in measurement):
            tables.append([])
        tables[-1] += measurement
    return tables


def _table(rows: Sequence[Row]) -> str:
    """Return a table with one column for each side; an empty string if there are no rows."""
    sides = list(dict.fromkeys(row.side for row in rows))
    by_description: dict[str, dict[str, str]] = defaultdict(dict)
    for row in rows:
        by_description[row.what][row.side] = _cell(row)
    cells = [
        (what.strip(), *(by_side.get(side, NOT_MEASURED) for side in sides)) for what, by_side in by_description.items()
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
