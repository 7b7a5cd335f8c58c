"""`python -m bench NAME --against COMMIT`: run one bench on this checkout and on another commit, in turns.

The other commit runs its own version of the bench with its own dependencies, because benches import weave's internals.
Only the measurements that both versions have under one label are compared. A bench with the option `--python` runs only
the other commit's programs, so that commit does not need to have the bench.
"""

import argparse
import sys
import sysconfig
from collections import defaultdict
from collections.abc import Sequence
from functools import partial
from itertools import chain
from pathlib import Path

from bench.framework.harness import REPOSITORY, CannotMeasure, command_output
from bench.framework.registry import benches
from bench.framework.report import AT_MOST, Row, table
from bench.framework.stats import interleaved
from bench.framework.suite import run_once
from bench.framework.summary import Run, Series, verdict_series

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
        checkout = _set_up(args.against)
        sides = {
            "current": partial(run_once, name, options),
            "baseline": partial(_run_baseline, name, options, checkout),
        }
        results = interleaved(sides, args.runs)
        rows = _compare_runs(results["current"], results["baseline"])
    except CannotMeasure as exc:
        print(f"{name}: cannot measure: {exc}", file=sys.stderr)
        return 1
    print("\n".join(table([(name, "this checkout", args.against, "ratio", "better"), *rows])))
    return 0


def _run_baseline(name: str, options: Sequence[str], checkout: Path) -> Run:
    python = checkout / ".venv/bin/python"
    if benches()[name].has_python_option:
        return run_once(name, [*options, f"--python={python}"])
    return run_once(name, options, python=python, checkout=checkout)


def _compare_runs(current: Sequence[Run], baseline: Sequence[Run]) -> list[tuple[str, ...]]:
    rows = [*compare_rows(current, baseline), *compare(verdict_series(current), verdict_series(baseline))]
    if not rows:
        raise CannotMeasure("the two commits have no measurement in common")
    return rows


def compare(current: Sequence[Series], baseline: Sequence[Series]) -> list[tuple[str, ...]]:
    """Return a table row for each common measurement. Each run is divided by the baseline's run of the same round."""
    by_label = {series.verdict.label: series for series in baseline}
    return [_compare(series, by_label[series.verdict.label]) for series in current if series.verdict.label in by_label]


def compare_rows(current: Sequence[Run], baseline: Sequence[Run]) -> list[tuple[str, ...]]:
    """Return a table row for each row that both commits print under one title."""
    after, before = (_titled_rows(runs) for runs in (current, baseline))
    return [
        (title, *_quantities([row.value for row in rows], [row.value for row in before[title]], rows[0].unit), "")
        for title, rows in after.items()
        if title in before
    ]


def _titled_rows(runs: Sequence[Run]) -> dict[str, list[Row]]:
    """Return the rows of all runs by title. Older commits have other keys in their rows."""
    by_title = defaultdict(list)
    for stored in chain.from_iterable(run["rows"] for run in runs):
        row = Row(stored["what"], stored["value"], stored["unit"], side=stored.get("side", ""))
        by_title[row.title].append(row)
    return by_title


def _compare(current: Series, baseline: Series) -> tuple[str, ...]:
    verdict = current.verdict
    better = "lower" if verdict.sense == AT_MOST else "higher"
    return verdict.label, *_quantities(current.values, baseline.values, verdict.unit), better


def _quantities(current: Sequence[float], baseline: Sequence[float], unit: str) -> tuple[str, ...]:
    ratios = [value / base for value, base in zip(current, baseline, strict=False) if base]
    return (
        *(Row.of("", values, unit).quantity() for values in (current, baseline)),
        Row.of("", ratios).quantity() if ratios else "",
    )


def install_beside(commit: str) -> Path:
    """Install a commit's weave on this Python, with this checkout's libraries; return the interpreter that runs it."""
    checkout = _check_out(commit)
    venv = checkout / "build" / f"venv-{sys.implementation.cache_tag}"
    python = venv / "bin" / "python"
    if not python.with_name("weave").exists():
        command_output(sys.executable, "-m", "venv", "--without-pip", venv)
        site_packages = Path(sysconfig.get_path("purelib", "venv", {"base": str(venv)}))
        (site_packages / "libraries.pth").write_text(sysconfig.get_path("purelib"), encoding="utf-8")
        command_output(python, "-m", "pip", "install", "--no-deps", "--no-build-isolation", "--editable", checkout)
    return python


def _set_up(commit: str) -> Path:
    """Install a commit with its own dependencies, and return its checkout."""
    checkout = _check_out(commit)
    print(f"setting up {commit} in {checkout}", file=sys.stderr, flush=True)
    command_output(checkout / "scripts/setup.sh", "bench")
    return checkout


def _check_out(commit: str) -> Path:
    """Unpack a commit below `build/`. A second call reuses the directory."""
    revision = command_output("git", "rev-parse", "--verify", "--end-of-options", f"{commit}^{{commit}}").strip()
    checkout = CHECKOUTS / revision
    if not (checkout / ".git").exists():
        command_output("git", "clone", "--quiet", "--shared", "--no-checkout", REPOSITORY, checkout)
    command_output("git", "-C", checkout, "checkout", "--quiet", "--force", "--detach", revision)
    return checkout
