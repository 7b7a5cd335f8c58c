"""Combine several runs of a bench into medians and ranges, as a Markdown table for the documentation.

The input is the JSON of `Result`. `--against` also passes the JSON of older commits, whose verdicts have no `what`.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from bench.report import AT_LEAST, AT_MOST, Row, Verdict, markdown_table
from bench.stats import median

MIN_PUBLISHED_RUNS = 5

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
    first = verdicts[0]
    values = [verdict["value"] for verdict in verdicts]
    sense = AT_MOST if first["goal"].startswith(f"goal{AT_MOST}") else AT_LEAST
    bound = float(first["goal"].removeprefix(f"goal{sense}").removesuffix(first["unit"]).replace(",", ""))
    return Series(Verdict(first["label"], median(values), bound, sense, first["unit"], first.get("what", "")), values)


def as_markdown(name: str, runs: Sequence[Run]) -> str:
    """Return a table of all rows and verdicts, followed by the notes that all runs share."""
    cells = [
        (what.strip(), _quantity(values, unit, len(runs)), "") for (what, unit, _), values in _row_values(runs).items()
    ]
    for series in verdict_series(runs):
        verdict = series.verdict
        quantity = _quantity(series.values, verdict.unit, len(runs))
        cells.append((verdict.what or verdict.label.replace("_", " "), quantity, _goal(verdict)))
    lines = markdown_table((f"`{name}`", f"median (range) of {_count_runs(len(runs))}", "goal"), cells)
    notes = [f"* Each run: {note}." for note in runs[0]["notes"] if all(note in run["notes"] for run in runs)]
    if len(runs) < MIN_PUBLISHED_RUNS:
        notes.append(f"* Do not publish these results: that takes at least {MIN_PUBLISHED_RUNS} runs.")
    return "\n".join([*lines, "", *notes]).rstrip()


def _row_values(runs: Sequence[Run]) -> dict[tuple[str, str, int], list[float]]:
    """Return the values by description, unit and occurrence, because a bench may repeat a description."""
    values: dict[tuple[str, str, int], list[float]] = defaultdict(list)
    for run in runs:
        occurrences: Counter[tuple[str, str]] = Counter()
        for row in run["rows"]:
            key = (row["what"], row["unit"])
            occurrences[key] += 1
            values[*key, occurrences[key]].append(row["value"])
    return values


def _quantity(values: Sequence[float], unit: str, run_count: int) -> str:
    quantity = Row.of("", values, unit).quantity()
    return quantity if len(values) == run_count else f"{quantity}, in only {_count_runs(len(values))}"


def _goal(verdict: Verdict) -> str:
    sign = "≤" if verdict.sense == AT_MOST else "≥"
    bound = f"{verdict.bound:g} {verdict.unit}".rstrip()
    return f"{sign} {bound}: {'met' if verdict.is_met else 'not met'}"


def _count_runs(count: int) -> str:
    return "1 run" if count == 1 else f"{count} runs"
