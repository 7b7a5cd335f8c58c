"""Run make targets that call pytest at the same time, print their progress, and end with one summary.

Each suite writes its output to build/test-NAME.log. That output is printed only if the suite fails.
"""

import argparse
import re
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path

PROGRESS_INTERVAL_S = 20
LOGS = Path("build")
PERCENT = re.compile(r"\[ *(\d+)%\]")
ITEM_COUNT = re.compile(r"^\d+ workers \[(\d+) items\]", re.MULTILINE)
OUTCOMES = re.compile(r"^[.sxXFE]+(?= +\[|$)", re.MULTILINE)
RESULT_LINE = re.compile(r"^=* ?(\d+ \w+(?:, \d+ \w+)*) in \d", re.MULTILINE)
SKIP_LINE = re.compile(r"^SKIPPED .*\n", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class Suite:
    """A running or finished make target."""

    name: str
    log: Path
    process: subprocess.Popen[bytes]

    def read_output(self) -> str:
        """Return what the suite has printed so far."""
        return self.log.read_text(encoding="utf-8", errors="replace")

    def describe_progress(self) -> str:
        """Return the name and the percentage of finished tests. pytest prints one only after each 72 tests."""
        output = self.read_output()
        if items := ITEM_COUNT.search(output):
            finished = sum(map(len, OUTCOMES.findall(output)))
            return f"{self.name} {min(100, 100 * finished // int(items[1]))}%"
        percents = PERCENT.findall(output) or ["0"]
        return f"{self.name} {percents[-1]}%"


def count_results(output: str) -> Counter[str]:
    """Return the numbers in pytest's last result line, by outcome."""
    lines = RESULT_LINE.findall(output) or [""]
    return Counter({outcome: int(count) for count, outcome in re.findall(r"(\d+) (\w+)", lines[-1])})


def start(name: str, make_args: Sequence[str], stack: ExitStack) -> Suite:
    """Start a suite. The stack waits for its process, so that it can remove its labs after ctrl-c."""
    log = LOGS / f"test-{name}.log"
    with log.open("wb") as output:
        process = subprocess.Popen(["make", "--no-print-directory", *make_args], stdout=output, stderr=output)
    return Suite(name, log, stack.enter_context(process))


def wait(suites: Sequence[Suite], started_at: float) -> None:
    """Print the progress until all suites have ended."""
    for suite in suites:
        while suite.process.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                suite.process.wait(PROGRESS_INTERVAL_S)
            progress = ", ".join(other.describe_progress() for other in suites)
            print(f"test: after {time.monotonic() - started_at:3.0f} s: {progress}", flush=True)


def main() -> int:
    """Return 1 if a suite fails."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--suite", nargs="+", action="append", required=True, metavar=("NAME", "MAKE_ARG"))
    args = parser.parse_args()
    LOGS.mkdir(exist_ok=True)
    started_at = time.monotonic()
    with ExitStack() as stack:
        suites = [start(name, make_args, stack) for name, *make_args in args.suite]
        print(f"test: running; the output is in {', '.join(str(suite.log) for suite in suites)}", flush=True)
        wait(suites, started_at)
    results = Counter[str]()
    for suite in suites:
        output = suite.read_output()
        print(output if suite.process.returncode else "".join(SKIP_LINE.findall(output)), end="")
        results += count_results(output)
    failed_suites = [suite.name for suite in suites if suite.process.returncode]
    verdict = f"FAILED ({', '.join(failed_suites)})" if failed_suites else "passed"
    failures = results["failed"] + results["error"] + results["errors"]
    print(f"test: {verdict} after {time.monotonic() - started_at:.0f} s")
    print(f"test: {results['passed']} passed, {failures} failed, {results['skipped']} skipped")
    return 1 if failed_suites else 0


if __name__ == "__main__":
    sys.exit(main())
