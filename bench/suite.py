"""`python -m bench all`: run benches several times, and print their medians and ranges as Markdown tables.

The benches take turns: a slow period of the machine then touches one run of each, not all runs of one.
"""

import argparse
import json
import os
import platform
import subprocess
import sys
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from bench.harness import REPOSITORY, CannotMeasure
from bench.registry import benches
from bench.summary import MIN_PUBLISHED_RUNS, Run, as_markdown

DEADLINE_S = 1800


def main(argv: Sequence[str]) -> int:
    """Run the benches in turns; return 1 where one could not be measured."""
    known = benches()
    parser = argparse.ArgumentParser(
        prog="python -m bench all", allow_abbrev=False, formatter_class=argparse.ArgumentDefaultsHelpFormatter
    )
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these benches (without a name: all)")
    parser.add_argument("--runs", type=int, default=MIN_PUBLISHED_RUNS, help="runs of each bench")
    args = parser.parse_args(argv)
    if args.runs < 1:
        parser.error("--runs must be at least 1")
    names = list(dict.fromkeys(args.names or known))
    unknown = [name for name in names if name not in known]
    if unknown:
        parser.error(f"there is no bench {unknown[0]!r}; there are {', '.join(known)}")
    results: dict[str, list[Run]] = {name: [] for name in names}
    failed: list[str] = []
    for turn in range(1, args.runs + 1):
        for name in names:
            print(f"run {turn} of {args.runs}: {name}", file=sys.stderr, flush=True)
            try:
                results[name].append(run_once(name, known[name].in_suite))
            except CannotMeasure as exc:
                failed.append(f"{name}: run {turn} not measured: {exc}")
                print(failed[-1], file=sys.stderr, flush=True)
    tables = [as_markdown(name, runs) for name, runs in results.items() if runs]
    print("\n\n".join([f"Measured on {datetime.now(UTC):%Y-%m-%d}, on {_machine()}.", *tables, *failed]))
    return 1 if failed else 0


def run_once(
    name: str, options: Sequence[str], *, python: Path = Path(sys.executable), checkout: Path = REPOSITORY
) -> Run:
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
    result: Run = json.loads(process.stdout)
    return result


def _machine() -> str:
    """Return processor, cores and kernel."""
    lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    models = (line.partition(":")[2].strip() for line in lines if line.startswith("model name"))
    return f"{os.cpu_count()} cores of {next(models, platform.machine())}, Linux {platform.release()}"
