"""One TCP stream at a time through each side of an arena, in turns: what arrives, and what the daemons use for it."""

import argparse
from collections.abc import Sequence
from dataclasses import dataclass, field

from bench.framework.stats import turns
from bench.sleeve.arena import RELAYED, Side, arena
from bench.testbed.iperf import Path

GIGA = 1e9


@dataclass(slots=True)
class Streams:
    """What was measured, by side, one sample a round."""

    rates: dict[str, list[float]] = field(default_factory=dict)
    """Bits per second that arrived."""
    costs: dict[str, list[float]] = field(default_factory=dict)
    """CPU seconds of the daemons, both ends together, for each GB."""
    note: str = ""


def options(parser: argparse.ArgumentParser) -> None:
    """Add the options of the streams."""
    parser.add_argument("--rounds", type=int, default=5, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=2, help="length of one stream")
    parser.add_argument("--congestion", default="cubic", help="TCP congestion control of every side")


def measure(args: argparse.Namespace, lab: str, names: Sequence[str]) -> Streams:
    """Let these sides take turns."""
    samples = Streams(note=f"one stream of {args.seconds} s, {args.congestion}, {args.rounds} rounds in each run")
    with arena(lab, with_relayed=RELAYED in names) as there:
        for name in names:
            Path(there.sides[name].client, there.sides[name].address, args.congestion).bits_per_second(1)
        for name in turns(names, args.rounds):
            rate, cost = _stream(there.sides[name], args.seconds, args.congestion)
            samples.rates.setdefault(name, []).append(rate)
            samples.costs.setdefault(name, []).append(cost)
    return samples


def _stream(side: Side, seconds: int, congestion: str) -> tuple[float, float]:
    before = side.cpu_seconds()
    rate = Path(side.client, side.address, congestion).bits_per_second(seconds)
    return rate, (side.cpu_seconds() - before) / (rate * seconds / 8 / GIGA)
