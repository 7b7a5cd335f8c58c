"""`python -m bench all`: measure the benches that lack a current result, store the results, and regenerate the tables.

Every finished run is kept below `build/`, so the same command resumes after an interrupt or a failure. A result
replaces the published result only when all its runs are complete. The benches of the README come first, and take turns:
a slow period of the machine then touches one run of each, not all runs of one.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.framework import machine, results, tables
from bench.framework.harness import REPOSITORY, CannotMeasure, exclusive, need_root
from bench.framework.registry import Bench, benches
from bench.framework.report import Result, table
from bench.framework.results import Provenance, Record
from bench.framework.summary import Run, combine_notes, combine_rows, verdict_series

README_RUNS = 5
DEADLINE_S = 1800
CLEANUP_DEADLINE_S = 300
MAX_ERROR_CHARACTERS = 2000


def main(argv: Sequence[str]) -> int:
    """Run the benches; return 1 if a bench is left without a current result."""
    known = benches()
    parser = argparse.ArgumentParser(prog="python -m bench all", allow_abbrev=False)
    parser.add_argument("names", nargs="*", metavar="NAME", help="only these benches (without a name: all)")
    parser.add_argument("--again", action="store_true", help="also measure the benches that have a current result")
    args = parser.parse_args(argv)
    if unknown := [name for name in args.names if name not in known]:
        parser.error(f"there is no bench {unknown[0]!r}; there are {', '.join(known)}")
    try:
        need_root()
        with exclusive("all"):
            suite = Suite(machine.read_provenance(), results.PATH, REPOSITORY / "build" / "bench-runs")
            failed = suite.measure([known[name] for name in dict.fromkeys(args.names or known)], again=args.again)
    except CannotMeasure as exc:
        print(f"cannot measure: {exc}", file=sys.stderr)
        return 1
    finally:
        tables.write_pages(results.load())
    if failed:
        print(f"incomplete: {', '.join(failed)}; to resume, repeat the command", file=sys.stderr)
    return 1 if failed else 0


def run_once(
    name: str, options: Sequence[str], *, python: Path = Path(sys.executable), checkout: Path = REPOSITORY
) -> Run:
    """Run one bench in a separate process, and return its result; raise `CannotMeasure` if there is none."""
    command = [str(python), "-m", "bench", name, "--json", *options]
    # In its own session, the bench gets one signal after ctrl-c. A second signal would abort its cleanup.
    with subprocess.Popen(
        command, cwd=checkout, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            output, errors = process.communicate(timeout=DEADLINE_S)
        except subprocess.TimeoutExpired as exc:
            raise CannotMeasure(f"no result within {DEADLINE_S} s") from exc
        finally:
            _stop(process)
    if process.returncode:
        raise CannotMeasure(errors.strip()[-MAX_ERROR_CHARACTERS:] or f"exit status {process.returncode}")
    result: Run = json.loads(output)
    return result


def _stop(process: subprocess.Popen[str]) -> None:
    """Let a running bench remove its lab, which would otherwise slow down the next bench."""
    if process.poll() is None:
        process.terminate()
        with suppress(subprocess.TimeoutExpired):
            process.communicate(timeout=CLEANUP_DEADLINE_S)
        process.kill()


@dataclass(frozen=True, slots=True)
class Suite:
    """Measures benches for one source on one machine."""

    provenance: Provenance
    results_path: Path
    runs_directory: Path
    """Has the finished runs of each bench that needs further runs."""
    run_bench: Callable[[str, Sequence[str]], Run] = run_once
    wait_until_idle: Callable[[], None] = machine.wait_until_idle

    def measure(self, selected: Sequence[Bench], *, again: bool = False) -> list[str]:
        """Do the missing runs, and return the names of the benches with a failed run."""
        records = results.load(self.results_path)
        current = {name for name, record in records.items() if record.provenance.is_comparable(self.provenance)}
        schedule = self._schedule([bench for bench in selected if again or bench.name not in current])
        failed = set()
        for number, bench in enumerate(schedule, 1):
            print(f"run {number} of {len(schedule)}: {bench.name}", flush=True)
            self.wait_until_idle()
            try:
                run = self.run_bench(bench.name, bench.in_suite)
            except CannotMeasure as exc:
                print(f"{bench.name} failed: {exc}", file=sys.stderr, flush=True)
                failed.add(bench.name)
            else:
                for line in table(run.get("table", ())):
                    print(line)
                self._store(bench, [*self._finished_runs(bench), run])
        return sorted(failed)

    def _schedule(self, selected: Sequence[Bench]) -> list[Bench]:
        runs = [
            (turn, bench) for bench in selected for turn in range(len(self._finished_runs(bench)), _run_count(bench))
        ]
        return [bench for _, bench in sorted(runs, key=lambda run: (-_run_count(run[1]), run[0]))]

    def _finished_runs(self, bench: Bench) -> list[Run]:
        if not self._runs_path(bench).exists():
            return []
        stored = json.loads(self._runs_path(bench).read_text(encoding="utf-8"))
        return stored["runs"] if Provenance(**stored["provenance"]).is_comparable(self.provenance) else []

    def _store(self, bench: Bench, runs: Sequence[Run]) -> None:
        if len(runs) < _run_count(bench):
            results.write_json(self._runs_path(bench), {"provenance": asdict(self.provenance), "runs": runs})
            return
        record = Record(
            self.provenance, len(runs), combine_rows(runs, with_rows=bench.publishes_rows), combine_notes(runs)
        )
        results.save({**results.load(self.results_path), bench.name: record}, self.results_path)
        self._runs_path(bench).unlink(missing_ok=True)
        print(Result(bench.name, verdicts=[series.verdict for series in verdict_series(runs)]).last_line(), flush=True)

    def _runs_path(self, bench: Bench) -> Path:
        return self.runs_directory / f"{bench.name}.json"


def _run_count(bench: Bench) -> int:
    return README_RUNS if bench.name in tables.README_BENCHES else 1
