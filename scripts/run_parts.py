"""Run or list the parts of CI or of the nightly run. The run continues after a failure, and ends with a table.

build/ci/PART.log has the output of a part, and build/ci/PART.times has the seconds of each of its tests.
The nightly run writes to build/nightly/ instead.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
import tomllib
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

DAYS = ("mon", "tue", "wed", "thu", "fri", "sat", "sun")
MAIN_LANE, GUEST_LANE = "main", "guest"
POLL_S = 0.2
SLOWEST_TESTS = 10
FAILED_TEST = re.compile(r"^(?:FAILED|ERROR) \S+\.py\b.*", re.MULTILINE)
TEST_TIME = re.compile(r"^(\d+\.\d+) (.*)", re.MULTILINE)
AUTOGROUP_NICE = '[ ! -w /proc/self/autogroup ] || echo "$0" > /proc/self/autogroup; exec nice -n "$0" "$@"'
"""With autogroup scheduling, `nice` counts only within a session, so the session needs the same value."""


@dataclass(frozen=True, slots=True)
class Part:
    """An entry of the table, whose header describes the fields."""

    name: str
    about: str
    minutes: int
    run: str
    stage: int = 1
    last_stage: int = 0
    lane: str = MAIN_LANE
    nice: int = 0
    prepares: bool = False
    day: str = ""


class Job:
    """Run the commands of one part in order, also after a failure, and append their output to the part's log."""

    def __init__(self, part: Part, directory: Path, environment: Mapping[str, str], wrapper: Sequence[str]) -> None:
        self.part = part
        self.log = directory / f"{part.name}.log"
        self.result = "not run"
        self.seconds = 0.0
        self._times = self.log.with_suffix(".times")
        self._environment = {**environment, "TESTS_TIMES": str(self._times.absolute())}
        self._wrapper = wrapper
        self._commands = deque(part.run.splitlines())
        self._process: subprocess.Popen[bytes] | None = None
        self._has_failed = False
        self._started_at = 0.0
        self._printed_bytes = 0

    def advance(self) -> bool:
        """Start the next command if the previous command has ended. Return whether the part has ended."""
        if self._process is None:
            self._begin()
        elif self._process.poll() is None:
            return False
        elif self._process.returncode:
            self._has_failed = True
            self._write(f"exit status {self._process.returncode}")
        if not self._commands:
            self._end("FAILED" if self._has_failed else "passed")
            return True
        self._start(self._commands.popleft())
        return False

    def interrupt(self) -> None:
        """Send SIGINT to the running command, and wait until the command has removed its labs."""
        if self.result != "running":
            return
        if self._process and self._process.poll() is None:
            os.killpg(self._process.pid, signal.SIGINT)
            self._process.wait()
        self._end("interrupted")
        self.print_new_output()

    def print_new_output(self) -> None:
        """Copy the new, complete lines of the log to standard output."""
        with self.log.open("rb") as log:
            log.seek(self._printed_bytes)
            output = log.read()
        lines = output[: output.rfind(b"\n") + 1]
        self._printed_bytes += len(lines)
        sys.stdout.buffer.write(lines)
        sys.stdout.flush()

    def _begin(self) -> None:
        self.log.write_bytes(b"")
        self._times.write_bytes(b"")
        self._started_at = time.monotonic()
        self.result = "running"

    def _start(self, command: str) -> None:
        self._write(command)
        with self.log.open("ab") as log:
            self._process = subprocess.Popen(
                [*self._wrapper, "bash", "-uc", command],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def _end(self, result: str) -> None:
        self.result = result
        self.seconds = time.monotonic() - self._started_at
        rows = TEST_TIME.findall(self._times.read_text(encoding="utf-8", errors="replace"))
        for seconds, test in sorted(rows, key=lambda row: -float(row[0]))[:SLOWEST_TESTS]:
            self._write(f"{seconds:>7} s  {test}")
        self._write(f"{self.result} in {self.seconds:.0f} s")

    def _write(self, message: str) -> None:
        with self.log.open("a", encoding="utf-8") as log:
            print(f"[{self.part.name}] {message}", file=log)


def choose_wrapper(part: Part, parts: Sequence[Part], cores: Sequence[int]) -> list[str]:
    """Return the command prefix that sets a part's priority and cores.

    User-mode Linux pins itself to the last core, and misses deadlines if it has to share that core.
    """
    wrapper = ["sh", "-c", AUTOGROUP_NICE, str(part.nice)] if part.nice else []
    has_guest = any(other.stage == part.stage and other.lane == GUEST_LANE for other in parts)
    if has_guest and part.lane != GUEST_LANE and len(cores) > 1:
        wrapper += ["taskset", "--cpu-list", ",".join(map(str, cores[:-1]))]
    return wrapper


def run_stage(stage: int, jobs: Sequence[Job]) -> None:
    """Run the lanes of a stage concurrently. The main lane prints as it runs, and other lanes after each part."""
    lanes: dict[str, deque[Job]] = {}
    for job in jobs:
        if job.part.stage == stage or job.result == "running":
            lanes.setdefault(job.part.lane, deque()).append(job)
    while any(job.part.last_stage <= stage for lane in lanes.values() for job in lane):
        for lane in filter(None, lanes.values()):
            job = lane[0]
            has_ended = job.advance()
            if has_ended or job.part.lane == MAIN_LANE:
                job.print_new_output()
            if has_ended:
                lane.popleft()
        time.sleep(POLL_S)


def print_results(jobs: Sequence[Job], seconds: float, verdict: str) -> None:
    """Print the failed tests, and then the table."""
    for job in jobs:
        if job.result in ("FAILED", "interrupted"):
            for line in FAILED_TEST.findall(job.log.read_text(encoding="utf-8", errors="replace")):
                print(f"[{job.part.name}] {line}")
    print(f"\n{'part':<22}stage  {'lane':<12}{'result':<12}seconds  log")
    for job in jobs:
        part, log = job.part, "" if job.result == "not run" else job.log
        print(f"{part.name:<22}{part.stage:<7}{part.lane:<12}{job.result:<12}{job.seconds:7.0f}  {log}")
    commit = subprocess.run(["git", "describe", "--always", "--dirty"], capture_output=True, text=True, check=False)
    print(f"{verdict} in {seconds:.0f} s at {commit.stdout.strip() or 'an unknown commit'}")


def run(parts: Sequence[Part], directory: Path, variables: Mapping[str, str]) -> bool:
    """Run the parts stage by stage, and return whether all passed."""
    directory.mkdir(parents=True, exist_ok=True)
    environment = {**variables, **os.environ, "TESTS_FORBID_SKIPS": "1"}
    cores = sorted(os.sched_getaffinity(0))
    jobs = [Job(part, directory, environment, choose_wrapper(part, parts, cores)) for part in parts]
    started_at = time.monotonic()
    signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background job would ignore it
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        for stage in sorted({part.stage for part in parts}):
            run_stage(stage, jobs)
    except KeyboardInterrupt:
        for job in jobs:
            job.interrupt()
    has_passed = all(job.result == "passed" for job in jobs)
    print_results(jobs, time.monotonic() - started_at, "passed" if has_passed else "FAILED")
    return has_passed


def read_parts(entries: Mapping[str, Mapping], day: str = "") -> dict[str, Part]:
    """Return the parts of one section of the table; with a day, only the parts of that night."""
    parts = [Part(name, **entry) for name, entry in entries.items()]
    return {part.name: part for part in parts if not day or part.day in ("", day)}


def main() -> int:
    """Return 1 if a part fails."""
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("table", type=Path, help=argparse.SUPPRESS)
    parser.add_argument("parts", nargs="*", metavar="PART", help="run only these parts, one after the other")
    parser.add_argument("--nightly", action="store_true", help="use the parts of the nightly run")
    parser.add_argument("--day", type=str.lower, choices=DAYS, help="use the nightly parts of this weekday")
    parser.add_argument("--list", action="store_true", help="describe the parts")
    parser.add_argument("--json", action="store_true", help="print the names, for a workflow's matrix")
    args = parser.parse_intermixed_args()
    if args.parts and args.day:
        parser.error("name either parts or a day")
    table = tomllib.loads(args.table.read_text(encoding="utf-8"))
    section = "nightly" if args.nightly or args.day else "ci"
    known = read_parts(table[section], args.day)
    if unknown := [name for name in args.parts if name not in known]:
        parser.error(f"unknown part {unknown[0]!r}; choose from: {' '.join(known)}")
    alone = [replace(known[name], stage=1, last_stage=0, lane=MAIN_LANE, nice=0) for name in dict.fromkeys(args.parts)]
    parts = alone or list(known.values())
    if args.json:
        print(json.dumps([part.name for part in parts if not part.prepares]))
    elif args.list:
        for part in parts:
            print(f"{part.name:<21}{part.day:<4}{part.minutes:>3} min  {part.about}")
    else:
        return 0 if run(parts, Path("build", section), table["variables"]) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
