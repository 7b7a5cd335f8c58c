"""Test every kind of container, as a server and as a client, through a history of events. Needs root.

python -m tests.system.containers --seed 7                             all setups, with all events in a random order
python -m tests.system.containers --runtime podman --events reboot     one setup, with these events
python -m tests.system.containers --runtime docker --docker 28         another version of Docker
python -m tests.system.containers --release 7845a60                    the routers and weave-npc of another commit
"""

import argparse
import os
import sys
import time
from contextlib import chdir
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory

from tests import programs
from tests.lab.dockerd import INSTALLED, SUITES
from tests.lab.releases import weave_release
from tests.system.containers.matrix import Event, Runtime, Setup
from tests.system.containers.plan import Scenario, plan
from tests.system.containers.runner import run
from tests.system.runner import GRACE_S
from tests.system.verdict import Verdict


def report(scenario: Scenario, args: argparse.Namespace) -> bool:
    """Run a scenario, print its verdict with all failures, and return whether it passed."""
    started = time.monotonic()

    def show_progress(event: Event, verdict: Verdict) -> None:
        elapsed_s = time.monotonic() - started
        progress = f"{elapsed_s:4.0f} s, event {event}, {scenario.setup}: {len(verdict.failures)} failures"
        print(progress, *verdict.failures[-1:], sep="; the last: ", file=sys.stderr)

    verdict = run(scenario, args.docker, args.grace, show_progress)
    result = "FAILED" if verdict.failures else "passed"
    print(
        f"{result} in {time.monotonic() - started:.0f} s, {verdict.cells} cells: {scenario.setup}",
        *(f"    known ({count}): {name}" for name, count in sorted(verdict.known.items())),
        *verdict.failures,
        *[f"to replay: {scenario.replay_command} --docker {args.docker}"] * bool(verdict.failures),
        sep="\n",
        flush=True,
    )
    return not verdict.failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seed", type=int, default=1, help="chooses the order of the events (1)")
    parser.add_argument("--runtime", type=Runtime, choices=list(Runtime), help="run one lab, with this runtime on h1")
    parser.add_argument("--exposed", action="store_true", help="with --runtime: run `weave expose` on both hosts")
    parser.add_argument("--events", nargs="*", type=Event, metavar="EVENT", help=f"run these: {', '.join(Event)}")
    parser.add_argument("--docker", choices=[INSTALLED, *SUITES], default=INSTALLED, help="the version of Docker")
    parser.add_argument("--release", metavar="COMMIT", help="test this commit instead of the working tree")
    parser.add_argument(
        "--grace", type=float, default=GRACE_S, metavar="SECONDS", help=f"the wait for allowed cells ({GRACE_S:g})"
    )
    args = parser.parse_args()
    scenarios = [
        scenario if args.events is None else replace(scenario, events=tuple(args.events))
        for scenario in plan(args.seed)
        if args.runtime is None or scenario.setup == Setup(args.runtime, args.exposed)
    ]
    with (
        TemporaryDirectory(prefix="weave-programs-") as directory,
        TemporaryDirectory(prefix="weave-release-") as release,
    ):
        source = weave_release(args.release, Path(release)) if args.release else programs.PROJECT
        programs.link_programs(Path(directory))
        os.environ["PATH"] = directory
        if args.release:
            os.environ["PYTHONPATH"] = str(source)
        with chdir(source):  # `python -m` imports from the working directory first
            passed = [report(scenario, args) for scenario in scenarios]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
