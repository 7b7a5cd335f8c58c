"""`python -m bench NAME --against COMMIT`: run one bench on this checkout and on another commit, in turns.

The other commit runs its own version of the bench with its own dependencies, because benches import weave's internals.
Only the measurements that both versions have under one label are compared. A bench with the option `--python` runs only
the other commit's programs, so that commit does not need to have the bench.
"""

import argparse
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path

from bench.harness import REPOSITORY, CannotMeasure
from bench.registry import benches
from bench.report import AT_MOST, number, table
from bench.stats import interleaved, median
from bench.suite import Figure, run_once, summarise

OPTION = "--against"
RUNS = 3
CHECKOUTS = REPOSITORY / "build" / "against"


def main(name: str, argv: Sequence[str]) -> int:
    """Print the ratio of each measurement to that of the commit; return 1 if either side could not be measured."""
    parser = argparse.ArgumentParser(prog=f"python -m bench {name}", allow_abbrev=False)
    parser.add_argument(OPTION, required=True, metavar="COMMIT", help="the commit to compare this checkout with")
    parser.add_argument("--runs", type=int, default=RUNS, help="runs on each side")
    args, options = parser.parse_known_args(argv)
    if args.runs < 1:
        parser.error("--runs must be at least 1")
    try:
        checkout = _check_out(args.against)
        sides = {
            "current": partial(run_once, name, options),
            "baseline": partial(_run_baseline, name, options, checkout),
        }
        results = interleaved(sides, args.runs)
        rows = compare(summarise(name, results["current"]), summarise(name, results["baseline"]))
    except CannotMeasure as exc:
        print(f"{name}: cannot measure: {exc}", file=sys.stderr)
        return 1
    print("\n".join(table([(name, "this checkout", args.against, "ratio", "range", "better"), *rows])))
    return 0


def _run_baseline(name: str, options: Sequence[str], checkout: Path) -> Mapping[str, object]:
    python = checkout / ".venv/bin/python"
    if benches()[name].has_python_option:
        return run_once(name, [*options, f"--python={python}"])
    return run_once(name, options, python=python, checkout=checkout)


def compare(current: Sequence[Figure], baseline: Sequence[Figure]) -> list[tuple[str, ...]]:
    """Return a table row for each common measurement. Each run is divided by the baseline's run of the same round."""
    by_label: Mapping[str, Figure] = {figure.label: figure for figure in baseline}
    rows = [_compare_figure(figure, by_label[figure.label]) for figure in current if figure.label in by_label]
    if not rows:
        raise CannotMeasure("the two commits have no measurement in common")
    return rows


def _compare_figure(current: Figure, baseline: Figure) -> tuple[str, ...]:
    ratios = [value / base for value, base in zip(current.values, baseline.values, strict=False) if base]
    return (
        current.label,
        f"{number(median(current.values))}{current.unit}",
        f"{number(median(baseline.values))}{baseline.unit}",
        number(median(ratios)) if ratios else "",
        f"{number(min(ratios))} to {number(max(ratios))}" if len(ratios) > 1 else "",
        "lower" if current.goal.startswith(f"goal{AT_MOST}") else "higher",
    )


def _check_out(commit: str) -> Path:
    """Unpack a commit below `build/`, and install its dependencies there. A second call reuses the directory."""
    revision = _run("git", "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}").strip()
    checkout = CHECKOUTS / revision
    if not (checkout / ".git").exists():
        _run("git", "clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, checkout)
    _run("git", "-C", checkout, "checkout", "--quiet", "--force", "--detach", revision)
    print(f"setting up {commit} in {checkout}", file=sys.stderr, flush=True)
    _run(checkout / "scripts/setup.sh", "bench")
    return checkout


def _run(*command: str | Path) -> str:
    process = subprocess.run(command, cwd=REPOSITORY, capture_output=True, text=True, check=False)
    if process.returncode:
        raise CannotMeasure(f"`{' '.join(map(str, command))}` failed: {process.stderr.strip()[-400:]}")
    return process.stdout
