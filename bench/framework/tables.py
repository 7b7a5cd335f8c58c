"""`python -m bench tables`: generate the tables of the README and of the manual from the stored results.

A page has the results of some benches between the lines `<!-- bench: NAME ... -->` and `<!-- end -->`. The blocks
of `SUMMARIES` select single results instead. All other text is written by hand, and must stay true whatever the
results are.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from bench.framework.harness import REPOSITORY
from bench.framework.headlines import SELECTED_ROWS, SUMMARIES, Headline
from bench.framework.report import Row, markdown_table
from bench.framework.results import Record

MANUAL_PAGES = (REPOSITORY / "docs" / "performance.md", REPOSITORY / "docs" / "reference" / "benchmarks.md")
"""Each bench has one block on one of these pages."""
PAGES = (REPOSITORY / "README.md", *MANUAL_PAGES)
BLOCK = re.compile(r"^<!-- bench: ([\w -]+) -->$.*?^<!-- end -->$", re.MULTILINE | re.DOTALL)
SIDE = re.compile(r"\{([^}]*)\}")
PROVENANCE = "provenance"
"""The block with the date and the machine of each result."""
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
        paragraphs = _paragraphs(block[1], records)
        return "\n\n".join([f"<!-- bench: {block[1]} -->", *filter(None, paragraphs), "<!-- end -->"])

    return BLOCK.sub(render_block, text)


def _paragraphs(block: str, records: Mapping[str, Record]) -> Iterable[str]:
    if block == PROVENANCE:
        return [_provenances(records)]
    if block in SUMMARIES:
        return _summary(SUMMARIES[block], records)
    return _results(block.split(), records)


def _results(names: Sequence[str], records: Mapping[str, Record]) -> Iterator[str]:
    """Yield a table for each comparison of sides, one table of all other rows, and the notes."""
    stored = {name: records[name] for name in names if name in records}
    cells = []
    for name, record in stored.items():
        rows = [row for row in record.rows if re.match(SELECTED_ROWS.get(name, ""), row.what)]
        yield from (_table(name, group) for group in _group_by_sides([row for row in rows if row.side]))
        cells += [(row.what.strip(), _cell(row), f"`{name}`") for row in rows if not row.side]
    if cells:
        yield "\n".join(markdown_table(("measurement", "result", "bench"), cells))
    yield _bullets(f"`{name}`: {'; '.join(record.notes)}" for name, record in stored.items() if record.notes)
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


def _table(name: str, rows: Sequence[Row]) -> str:
    """Return a bench's table with one column for each side."""
    sides = list(dict.fromkeys(row.side for row in rows))
    by_description: dict[str, dict[str, str]] = defaultdict(dict)
    for row in rows:
        by_description[row.what][row.side] = _cell(row)
    cells = [
        (what.strip(), *(by_side.get(side, NOT_MEASURED) for side in sides)) for what, by_side in by_description.items()
    ]
    return "\n".join(markdown_table((_commands([name]), *sides), cells))


def _cell(row: Row) -> str:
    return f"{row.quantity()} {row.note}".rstrip()


def _provenances(records: Mapping[str, Record]) -> str:
    names_by_text = defaultdict(list)
    for name, record in records.items():
        count = "1 run" if record.runs == 1 else f"{record.runs} runs"
        names_by_text[f"{record.provenance.date}, {count} on {record.provenance.machine}"].append(f"`{name}`")
    return _bullets(f"{text}: {', '.join(names)}" for text, names in sorted(names_by_text.items(), reverse=True))


def _commands(names: Sequence[str]) -> str:
    return ", ".join(f"`bench {name}`" for name in names)


def _bullets(lines: Iterable[str]) -> str:
    return "\n".join(f"* {line}." for line in lines)
