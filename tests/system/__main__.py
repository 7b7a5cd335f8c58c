"""Run the labs of a seed, or replay one of them. Needs root.

python -m tests.system --seed 7                  all labs of this seed
python -m tests.system --seed 7 --lab 3          one lab
python -m tests.system --seed 7 --link sleeve    the labs with this link mode
python -m tests.system --seed 7 --soak 30        one random lab with a random schedule of 30 events
python -m tests.system --seed 7 --chaos 10       one random lab with 10 rounds of overlapping faults
python -m tests.system --lab 0 --events drain    one lab with other events; `--events none` probes only at rest
python -m tests.system --setup egress sleeve --events flush --cells 'lan → external IP by ARP.*h2.*IPv4'
python -m tests.system --lab 0 --check-all       compare every cell with `weave check FROM TO`, not only a sample
python -m tests.system --list                    the default labs, and the known failures in each

If this kernel lacks WireGuard or ESP, the labs with these tunnels run under user-mode Linux, one at a time.
"""

import argparse
import os
import shlex
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import replace
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory

from tests import programs
from tests.lab.stock import describe_missing_feature
from tests.system.matrix import FINAL_EVENTS, Event, Link
from tests.system.plan import DEFAULT_SEED, LABS, SETTINGS, Scenario, chaos, parse_setup, plan, replay_command, soak
from tests.system.runner import GRACE_S, run
from tests.system.verdict import MAX_SHOWN, Verdict, cases, cause
from tests.testbed.vm import machine


def report(grace_s: float, checks_all: bool, job: tuple[str, Scenario]) -> bool:
    """Run a scenario, print its verdict, and return whether it passed."""
    command, scenario = job
    started = time.monotonic()

    def show_progress(event: Event, verdict: Verdict) -> None:
        print(
            f"{time.monotonic() - started:4.0f} s, event {event}, {scenario.setup}: {len(verdict.failures)} failures",
            *verdict.failures[-1:],
            sep="; the last: ",
            file=sys.stderr,
            flush=True,
        )

    verdict = run(scenario, grace_s, show_progress, checks_all=checks_all)
    print(
        f"{'FAILED' if verdict.failures else 'passed'} in {time.monotonic() - started:.0f} s, {verdict.cells} cells, "
        f"{verdict.checked} compared with `weave check` ({len(verdict.rechecked)} more than once): {scenario}",
        *(f"    compared again: {line}" for line in verdict.rechecked[:MAX_SHOWN]),
        *(f"    known ({count}): {name}" for name, count in sorted(verdict.known.items())),
        *([verdict.describe_failures(command)] if verdict.failures else []),
        sep="\n",
        flush=True,
    )
    return not verdict.failures


def describe(command: str, scenario: Scenario) -> None:
    """Print a scenario, and the known failures that it must show."""
    causes = {
        known.cause
        for event in scenario.events
        for case in cases(scenario.setup, event)
        if (known := cause(case)) and known.is_certain(case)
    }
    print(command, f"    {scenario}", *(f"    known: {name}" for name in sorted(causes)), sep="\n")


def select(args: argparse.Namespace) -> list[tuple[str, Scenario]]:
    """Return the scenarios that the options select, each with the command that replays it."""
    if args.soak:
        scenarios = {f"--soak {args.soak}": soak(args.seed, args.soak)}
    elif args.chaos:
        scenarios = {f"--chaos {args.chaos}": chaos(args.seed, args.chaos)}
    elif args.setup is not None:
        scenarios = {shlex.join(["--setup", *args.setup]): Scenario(parse_setup(args.setup), (Event.NONE,))}
    else:
        scenarios = {f"--lab {index}": lab for index, lab in enumerate(plan(args.seed)) if args.lab in (None, index)}
    options = ["--events", *args.events] if args.events else []
    options += ["--cells", args.cells] if args.cells else []
    options += ["--check-all"] if args.check_all else []
    events = args.events and (Event.NONE, *(event for event in args.events if event is not Event.NONE))
    return [
        (
            replay_command(args.seed, f"{selection} {shlex.join(options)}".strip()),
            replace(scenario, events=events or scenario.events, only=args.cells),
        )
        for selection, scenario in scenarios.items()
        if args.link is None or scenario.setup.link in args.link
    ]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=DEFAULT_SEED)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("--lab", type=int, choices=range(LABS), help="run only this lab")
    choice.add_argument("--link", nargs="+", type=Link, choices=list(Link), help="run the labs with these link modes")
    choice.add_argument("--soak", type=int, metavar="EVENTS", help="run a random schedule of this many events")
    choice.add_argument("--chaos", type=int, metavar="ROUNDS", help="run this many rounds of overlapping faults")
    choice.add_argument(
        "--setup",
        nargs="*",
        choices=SETTINGS,
        metavar="SETTING",
        help=f"run one lab with these settings: {', '.join(SETTINGS)}",
    )
    parser.add_argument(
        "--events",
        nargs="+",
        type=Event,
        metavar="EVENT",
        help=f"run these events instead of the planned events: {', '.join(Event)}",
    )
    parser.add_argument(
        "--cells",
        default="",
        metavar="REGEX",
        help="probe only the cells whose description matches, and skip plain `weave check`",
    )
    parser.add_argument(
        "--check-all",
        action="store_true",
        help="compare every cell with `weave check FROM TO`; takes about a minute for each event",
    )
    parser.add_argument("--list", action="store_true", help="run nothing")
    parser.add_argument("--jobs", type=int, default=3, help="labs that run at the same time (3)")
    parser.add_argument(
        "--grace",
        type=float,
        default=GRACE_S,
        metavar="SECONDS",
        help=f"how much later than the docs say a cell may work ({GRACE_S:g})",
    )
    args = parser.parse_args()
    if any(event in FINAL_EVENTS for event in (args.events or [])[:-1]):
        parser.error(f"only the last event may be one of: {', '.join(FINAL_EVENTS)}")
    jobs = select(args)
    if args.list:
        for job in jobs:
            describe(*job)
        return 0
    in_guest = [job for job in jobs if job[1].setup.link.needs_stock_kernel and describe_missing_feature()]
    passed = [
        machine.run([*shlex.split(command), f"--grace={args.grace}"], sys.stdout.buffer) == 0 for command, _ in in_guest
    ]
    jobs = [job for job in jobs if job not in in_guest]
    with (
        TemporaryDirectory(prefix="weave-programs-") as directory,
        ProcessPoolExecutor(args.jobs, get_context("fork")) as pool,
    ):
        programs.link_programs(Path(directory))
        os.environ["PATH"] = directory
        longest_first = sorted(jobs, key=lambda job: -len(job[1].events))
        passed += pool.map(partial(report, args.grace, args.check_all), longest_first)
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
