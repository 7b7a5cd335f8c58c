"""Time every interface that users wait for, in networks of several sizes, healthy and broken.

This checkout and the baseline each run a network with the same generated workloads, on the same Python and libraries.
They take turns in each measurement. Both networks start with 4 containers, and grow to each size. A column `CPU` has
the CPU time of the command, plus that of both hosts' daemons.

    python -m bench interfaces --rows "weave check" --sizes 400 --baseline none
"""

import argparse
import random
import re
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path

from bench.containers.docker_clusters import CLIENT_HOST, add_docker_options, check_docker_options, in_parallel
from bench.framework.against import install_beside
from bench.framework.harness import CannotMeasure, run
from bench.framework.report import AT_MOST, Result, Verdict
from bench.interfaces.catalog import INTERFACES
from bench.interfaces.gaps import CURRENT, MINIMAL_SIZE, Case, summarize
from bench.interfaces.network import Network, Sample, open_network
from bench.interfaces.workloads import generate_workloads
from weave.errors import WeaveError

NAME = "interfaces"
MEASURED = "each command, the web UI, metrics, CNI, Docker and memory; 40 and 400 containers, healthy and broken"
GOAL = (
    "÷ release 3.1.0: ≤ 1; `status`, `ps`, `policy ls` ≤ 2/3; `check` ≤ 1/2, and broken ≤ 2 times healthy; growth ≤ 10"
)
PUBLISHES_ROWS = True

BASELINE = "7845a60"
"""Release 3.1.0."""
NO_BASELINE = "none"
PUBLISHED_BUDGET_FACTOR = 3
SETTLE_S = 3.0
"""The time in which the hosts exchange new containers and the states of backends."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="generates the workloads; random")
    parser.add_argument("--rows", type=re.compile, default="", metavar="REGEX", help="only the matching interfaces")
    parser.add_argument("--sizes", type=int, nargs="+", default=[40, 400], help="containers on both hosts together")
    parser.add_argument("--baseline", default=BASELINE, metavar="COMMIT", help=f"or `{NO_BASELINE}`")
    parser.add_argument("--rounds", type=int, default=5, help="maximum samples of a row")
    parser.add_argument("--budget", type=float, default=0.5, help="seconds after which a row starts no further round")
    add_docker_options(parser)


def measure(args: argparse.Namespace) -> Result:
    """Start the networks, and measure the selected interfaces at each size."""
    check_docker_options(args)
    if min(args.sizes) < MINIMAL_SIZE:
        raise CannotMeasure(f"--sizes must be at least {MINIMAL_SIZE}")
    cases = _select_cases(args.rows, args.sizes)
    if not cases:
        raise CannotMeasure("no interface matches --rows")
    pythons = {CURRENT: Path(args.python)}
    if args.baseline != NO_BASELINE:
        pythons[args.baseline] = install_beside(args.baseline)
    with ExitStack() as stack:
        networks = {
            side: stack.enter_context(open_network(f"benchif{number}", python, args.docker))
            for number, (side, python) in enumerate(pythons.items())
        }
        sampler = Sampler(networks, args.rounds, args.budget)
        for size in sorted({case.size for case in cases}):
            print(f"growing to {size} containers", file=sys.stderr, flush=True)
            workloads = generate_workloads(args.seed, size)
            in_parallel(lambda network: network.grow(workloads), networks.values())  # noqa: B023 - called at once
            for is_broken in (False, True):
                sampler.measure_state([case for case in cases if (case.size, case.is_broken) == (size, is_broken)])
    if not sampler.samples[CURRENT]:
        raise CannotMeasure("; ".join(sampler.failures))
    notes = [f"seed {args.seed}", *sampler.failures]
    result = summarize(NAME, sampler.samples[CURRENT], sampler.samples.get(args.baseline, {}), args.baseline, notes)
    if sampler.failures:
        result.verdicts.append(Verdict("failed", len(sampler.failures), 0, AT_MOST, what="measurements that failed"))
    return result


def _select_cases(pattern: re.Pattern[str], sizes: Sequence[int]) -> list[Case]:
    cases = []
    for interface in INTERFACES:
        if not pattern.search(interface.name.replace("`", "")):
            continue
        selected = {*(sizes if interface.in_larger_networks else ())}
        if interface.in_minimal_network:
            selected.add(MINIMAL_SIZE)
        for size in sorted(selected):
            cases.append(Case(interface, size, is_broken=False))
            if interface.reads_health and any(workload.has_service for workload in generate_workloads(0, size)):
                cases.append(Case(interface, size, is_broken=True))
    return cases


class Sampler:
    """Collects the samples of each side. A failed case is reported, and does not discard the other cases."""

    def __init__(self, networks: Mapping[str, Network], rounds: int, budget_s: float) -> None:
        self._networks = networks
        self._rounds = rounds
        self._budget_s = budget_s
        self._is_warm = False
        self.samples: dict[str, dict[Case, list[Sample]]] = {side: {} for side in networks}
        self.failures: list[str] = []

    def measure_state(self, cases: Sequence[Case]) -> None:
        """Bring all networks into the common state of some cases, and measure these cases."""
        if not cases:
            return
        with ExitStack() as stack:
            for network in self._networks.values():
                stack.enter_context(network.serve(is_broken=cases[0].is_broken))
            time.sleep(SETTLE_S)
            if not self._is_warm:
                in_parallel(lambda network: network.cluster.run_check(CLIENT_HOST), self._networks.values())
                self._is_warm = True
            for case in cases:
                self._measure_case(case)

    def _measure_case(self, case: Case) -> None:
        title = f"{case.interface.name}, {case.network}"
        print(title, file=sys.stderr, flush=True)
        sides = list(self._networks) if case.size <= case.interface.max_baseline_size else [CURRENT]
        with ExitStack() as stack:
            for side in sides:
                stack.enter_context(case.interface.fixture(self._networks[side]))
            in_parallel(Network.wait_until_quiet, self._networks.values())
            self._take_samples(case, title, sides)

    def _take_samples(self, case: Case, title: str, sides: list[str]) -> None:
        deadline = time.monotonic() + self._budget_s * (PUBLISHED_BUDGET_FACTOR if case.interface.is_published else 1)
        for _ in range(self._rounds):
            for side in sides.copy():
                try:
                    sample = case.interface.measure(self._networks[side], case.is_broken)
                except WeaveError as exc:
                    self.failures.append(f"{title}, {side}: {exc}")
                    sides.remove(side)
                else:
                    self.samples[side].setdefault(case, []).append(sample)
            sides.reverse()
            if time.monotonic() > deadline:
                return
