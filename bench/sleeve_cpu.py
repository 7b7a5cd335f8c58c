"""CPU time that the sleeve's processes use for a GB of TCP, beside those of wireguard-go and nebula, in turns."""

import argparse
from collections.abc import Sequence

from bench import streams
from bench.arena import NEBULA, SLEEVE, WIREGUARD
from bench.harness import run
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import median, paired_ratio

NAME = "sleeve-cpu"
MEASURED = "CPU seconds of the daemons per GB of TCP, both hosts ÷ the better of wireguard-go and nebula"
GOAL = "≤ 0.5"
IN_SUITE = ("--rounds", "2")

LAB = "benchcpu"


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=streams.options)


def measure(args: argparse.Namespace) -> Result:
    """Let all sides take turns; compare."""
    measured = streams.measure(args, LAB, (SLEEVE, WIREGUARD, NEBULA))
    better = min((WIREGUARD, NEBULA), key=lambda name: median(measured.costs[name]))
    return Result(
        NAME,
        [Row.of(name, samples, "s/GB") for name, samples in measured.costs.items()],
        [Verdict("cpu_over_better", paired_ratio(measured.costs[SLEEVE], measured.costs[better]), 0.5, AT_MOST)],
        [measured.note],
    )
