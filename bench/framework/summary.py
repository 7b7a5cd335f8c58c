"""Combine several runs of a bench into medians and ranges.

The input is the JSON of `Result`. `--against` also passes the JSON of older commits, whose verdicts have no `what`.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from bench.framework.report import AT_LEAST, AT_MOST, NO_GOAL, Row, Verdict
from bench.framework.stats import median

Run = Mapping[str, Any]
"""The JSON of one run."""


@dataclass(frozen=True, slots=True)
class Series:
    """A measurement with a goal, and its value in each run."""

    verdict: Verdict
    """The verdict on the median."""
    values: Sequence[float]


def verdict_series(runs: Sequence[Run]) -> list[Series]:
    """Return the measurements that have a goal, in the order of the bench."""
    by_label: dict[str, list[Mapping[str, Any]]] = defaultdict(list)
    for run in runs:
        for verdict in run["verdicts"]:
            by_label[verdict["label"]].append(verdict)
    return [_series(verdicts) for verdicts in by_label.values()]


def _series(verdicts: Sequence[Mapping[str, Any]]) -> Series:
    values = [verdict["value"] for verdict in verdicts]
    return Series(replace(parse_verdict(verdicts[0]), value=median(values)), values)


def parse_verdict(verdict: Mapping[str, Any]) -> Verdict:
    """Read the JSON of a verdict."""
    goal, unit = verdict["goal"], verdict["unit"]
    sense = AT_MOST if goal.startswith(f"goal{AT_MOST}") else AT_LEAST
    bound_text = goal.removeprefix(f"goal{sense}")
    bound = NO_GOAL if bound_text == "none" else float(bound_text.removesuffix(unit).replace(",", ""))
    return Verdict(
        verdict["label"], verdict["value"], bound, sense, unit, verdict.get("what", ""), verdict.get("range")
    )


def _row_series(runs: Sequence[Run], *, with_rows: bool) -> dict[str, list[Row]]:
    """Return each run's verdicts as rows, by title. `with_rows` adds the measurements that have no goal."""
    by_title: dict[str, list[Row]] = defaultdict(list)
    for run in runs:
        rows = [Row(**row) for row in run["rows"]] if with_rows else []
        verdicts = map(parse_verdict, run["verdicts"])
        rows += [Row(verdict.what or verdict.label, verdict.value, verdict.unit, verdict.range) for verdict in verdicts]
        for title, row in {row.title: row for row in rows}.items():  # a verdict may repeat a row
            by_title[title].append(row)
    return by_title


def combine_rows(runs: Sequence[Run], *, with_rows: bool) -> list[Row]:
    """Return the median and the range of the runs for each measurement. A single run keeps the range of its rounds."""
    combined = []
    for rows in _row_series(runs, with_rows=with_rows).values():
        first = rows[0]
        row = first if len(runs) == 1 else Row.of(first.what, [row.value for row in rows], first.unit, side=first.side)
        combined.append(replace(row, note=_describe_share(len(rows), len(runs))))
    return combined


def combine_notes(runs: Sequence[Run]) -> list[str]:
    """Return each note once, and mark the notes that only some runs have."""
    counts = Counter(note for run in runs for note in dict.fromkeys(run["notes"]))
    return [f"{note} {_describe_share(count, len(runs))}".rstrip() for note, count in counts.items()]


def _describe_share(count: int, run_count: int) -> str:
    return "" if count == run_count else f"in {count} of {run_count} runs"
