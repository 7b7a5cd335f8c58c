"""`weave compose` against the baselines of plain Docker.

Each part is a module with `add_options` and `measure`, and builds its own hosts.
"""

import argparse
from collections.abc import Sequence

from bench.deploy import commands, holds, images, moves, updates
from bench.framework.harness import need_root, run
from bench.framework.report import Result

NAME = "deploy"
GOAL = "an update loses no request, and takes the container's start time + 4 s; only changed layers are sent"
PUBLISHES_ROWS = True
PARTS = {"images": images, "updates": updates, "holds": holds, "moves": moves, "commands": commands}


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=list(PARTS), help="what to measure")
    for part in PARTS.values():
        part.add_options(parser)


def measure(args: argparse.Namespace) -> Result:
    """Measure the parts in turn, and join their results."""
    need_root()
    result = Result(NAME)
    for name in args.parts:
        part: Result = PARTS[name].measure(args)
        result.rows += part.rows
        result.verdicts += part.verdicts
        result.notes += part.notes
    return result
