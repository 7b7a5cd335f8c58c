"""TCP pod to pod through the sleeve, beside wireguard-go, nebula and the bare underlay, one stream each, in turns."""

import argparse
from collections.abc import Sequence

from bench.framework.harness import run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import median, paired_ratio
from bench.sleeve import streams
from bench.sleeve.arena import NEBULA, RAW, RELAYED, SLEEVE, WIREGUARD

NAME = "sleeve"
MEASURED = "TCP pod to pod, encrypted ÷ wireguard-go; ÷ nebula; ÷ raw veth; CPU time per GB ÷ the better tunnel"
GOAL = "≥ 2; ≥ 7; ≥ 0.25; ≤ 0.5"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "2")

LAB = "benchsleeve"
GOALS = (("over_wireguard_go", WIREGUARD, 2), ("over_nebula", NEBULA, 7), ("over_raw", RAW, 0.25))


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    streams.options(parser)
    parser.add_argument("--relayed", action="store_true", help="measure also what goes through a third host")


def measure(args: argparse.Namespace) -> Result:
    """Let all sides take turns; compare."""
    measured = streams.measure(args, LAB, (SLEEVE, WIREGUARD, NEBULA, RAW, *([RELAYED] if args.relayed else [])))
    rows = [
        Row.of("TCP throughput", [rate / streams.GIGA for rate in samples], "Gbit/s", side=name)
        for name, samples in measured.rates.items()
    ]
    costs = {name: measured.costs[name] for name in (SLEEVE, WIREGUARD, NEBULA)}
    rows += [Row.of("CPU time of both daemons", samples, "s/GB", side=name) for name, samples in costs.items()]
    if args.relayed:
        rows.append(Row(f"{RELAYED} ÷ direct", paired_ratio(measured.rates[RELAYED], measured.rates[SLEEVE])))
    verdicts = [
        Verdict(label, paired_ratio(measured.rates[SLEEVE], measured.rates[name]), goal, what=f"{SLEEVE} ÷ {name}")
        for label, name, goal in GOALS
    ]
    cost_ratio = paired_ratio(costs[SLEEVE], min(costs[WIREGUARD], costs[NEBULA], key=median))
    verdicts.append(Verdict("cpu_over_better", cost_ratio, 0.5, AT_MOST, what="CPU time, sleeve ÷ the better tunnel"))
    return Result(NAME, rows, verdicts, [measured.note])
