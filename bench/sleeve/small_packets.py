"""Small packets through the sleeve, beside wireguard-go and nebula: 64-byte UDP datagrams that arrive, and pings."""

import argparse
import json
import subprocess
from collections.abc import Sequence

from bench.framework.harness import CannotMeasure, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import median, ratios, turns
from bench.sleeve.arena import NEBULA, SLEEVE, WIREGUARD, Side, arena, round_trip_us
from weave.lab import kernel

NAME = "sleeve-small"
MEASURED = "64-byte packets/s that arrive, and ping, pod to pod, encrypted ÷ the better of wireguard-go and nebula"
GOAL = "≥ 1.5; ≤ 1"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "3")

LAB = "benchsmall"
SIZE_BYTES = 64


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=2, help="length of one stream")


def measure(args: argparse.Namespace) -> Result:
    """Let all sides take turns; compare."""
    rates: dict[str, list[float]] = {}
    pings: dict[str, list[float]] = {}
    with arena(LAB) as there:
        for name in turns(list(there.sides), args.rounds):
            rates.setdefault(name, []).append(_packets_per_second(there.sides[name], args.seconds))
            pings.setdefault(name, []).append(round_trip_us(there.sides[name]))
    rows = [
        Row.of("64-byte packets received", [rate / 1000 for rate in samples], "kpps", side=name)
        for name, samples in rates.items()
    ]
    rows += [Row.of("ping round-trip time", samples, "µs", side=name) for name, samples in pings.items()]
    faster = max((WIREGUARD, NEBULA), key=lambda name: median(rates[name]))
    nearer = min((WIREGUARD, NEBULA), key=lambda name: median(pings[name]))
    return Result(
        NAME,
        rows,
        [
            Verdict.of(
                "packets_over_better",
                ratios(rates[SLEEVE], rates[faster]),
                1.5,
                what="64-byte packets received per second, sleeve ÷ the better of wireguard-go and Nebula",
            ),
            Verdict.of(
                "ping_over_better",
                ratios(pings[SLEEVE], pings[nearer]),
                1,
                AT_MOST,
                what="ping round-trip time, sleeve ÷ the better of wireguard-go and Nebula",
            ),
        ],
        [f"UDP with {SIZE_BYTES} bytes of payload; {args.rounds} rounds of {args.seconds} s"],
    )


def _packets_per_second(side: Side, seconds: int) -> float:
    """Send as many small datagrams as the sender can, and return how many arrived each second."""
    words = ["iperf3", "-J", "-u", "-b0", "-l", str(SIZE_BYTES), "-c", side.address, "-t", str(seconds)]
    done = subprocess.run(
        kernel.inside(side.client, *words), capture_output=True, text=True, timeout=seconds + 30, check=False
    )
    try:
        end = json.loads(done.stdout)["end"]["sum"]
        return float(end["packets"] - end["lost_packets"]) / float(end["seconds"])
    except (ValueError, KeyError) as exc:
        raise CannotMeasure(f"iperf3 -u from {side.client}: {(done.stderr or done.stdout).strip()[-200:]}") from exc
