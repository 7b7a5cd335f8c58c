"""`python -m bench all`: run every bench several times and print one table of medians and ranges.

The benches take turns: a slow period of the machine then touches one run of each, not all runs of one.
"""

import argparse
import json
import os
import platform
import subprocess
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from bench.harness import REPOSITORY, CannotMeasure
from bench.registry import benches
from bench.report import AT_MOST, number, table
from bench.stats import median

RUNS = 5
DEADLINE_S = 1800
HEADINGS = ("bench", "median", "range", "goal", "")


@dataclass(frozen=True, slots=True)
class Figure:
    """One measurement with a goal, over all runs."""

    bench: str
    label: str
    unit: str
    goal: str
    values: tuple[float, ...]

    def row(self) -> tuple[str, ...]:
        """Return the cells of its line."""
        middle, least, most = median(self.values), min(self.values), max(self.values)
        bound = float(self.goal.removeprefix("goal").lstrip("<=").removesuffix(self.unit).replace(",", ""))
        is_met = middle <= bound if self.goal.startswith(f"goal{AT_MOST}") else middle >= bound
        sign = "≤" if self.goal.startswith(f"goal{AT_MOST}") else "≥"
        spread = f"{number(least)} to {number(most)}" if len(self.values) > 1 else ""
        return (
            f"{self.bench} {self.label}",
            f"{number(middle)}{self.unit}",
            spread,
            f"{sign} {number(bound)}{self.unit}",
            "met" if is_met else "short",
        )


def summarise(name: str, results: Sequence[Mapping[str, object]]) -> list[Figure]:
    """Return the results of one bench from the JSON of its runs."""
    by_label: dict[str, Figure] = {}
    for result in results:
        verdicts = result["verdicts"]
        assert isinstance(verdicts, list)
        for verdict in verdicts:
            known = by_label.get(verdict["label"])
            values = (*(known.values if known else ()), verdict["value"])
            by_label[verdict["label"]] = Figure(name, verdict["label"], verdict["unit"], verdict["goal"], values)
    return list(by_label.values())


def main(argv: Sequence[str]) -> int:
    """Run the benches in turns; return 1 where one could not be measured."""
    known = benches()
    parser = argparse.ArgumentParser(
        prog="python -m bench all", allow_abbrev=False, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these benches (without a name: all)")
    parser.add_argument("--runs", type=int, default=RUNS, help="runs of each bench")
    args = parser.parse_args(argv)
    names = args.names or list(known)
    unknown = [name for name in names if name not in known]
    if unknown:
        parser.error(f"there is no bench {unknown[0]!r}; there are {', '.join(known)}")
    results: dict[str, list[Mapping[str, object]]] = {name: [] for name in names}
    failed: dict[str, str] = {}
    for turn in range(args.runs):
        for name in names:
            options = known[name].in_suite
            if options is None and turn:
                continue
            print(f"run {turn + 1} of {args.runs}: {name}", file=sys.stderr, flush=True)
            try:
                results[name].append(run_once(name, options or ()))
            except CannotMeasure as exc:
                failed[name] = str(exc)
    print(f"{args.runs} runs each, {datetime.now(UTC):%Y-%m-%d}, {_machine()}")
    rows = [figure.row() for name in names for figure in summarise(name, results[name])]
    print("\n".join([*table([HEADINGS, *rows]), *(f"{name}: not measured: {why}" for name, why in failed.items())]))
    return 1 if failed else 0


def run_once(
    name: str, options: Sequence[str], *, python: Path = Path(sys.executable), checkout: Path = REPOSITORY
) -> Mapping[str, object]:
    """Run one bench in a separate process, and return its result; raise `CannotMeasure` if there is none."""
    try:
        process = subprocess.run(
            [python, "-m", "bench", name, "--json", *options],
            cwd=checkout,
            capture_output=True,
            text=True,
            check=False,
            timeout=DEADLINE_S,
        )
    except subprocess.TimeoutExpired as exc:
        raise CannotMeasure(f"no result within {DEADLINE_S} s") from exc
    if process.returncode:
        raise CannotMeasure((process.stderr.strip().splitlines() or ["it printed nothing"])[-1])
    result: Mapping[str, object] = json.loads(process.stdout)
    return result


def _machine() -> str:
    """Return processor, cores and kernel."""
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return f"{os.cpu_count()} cores of {next(models, platform.machine())}, Linux {platform.release()}"
