"""TCP pod to pod by the encrypted modes of the kernel, beside the same made by hand under the same kernel.

Where this kernel lacks WireGuard or ESP it runs in the virtual machine of `tests.vm`: on an emulated processor only
ratios are meaningful, not absolute results.
"""

import argparse
import json
import platform
import shlex
import sys
from collections.abc import Sequence

from bench import handmade, handmade_sealed
from bench.harness import CannotMeasure, need_program, need_root, run
from bench.iperf import Path, servers
from bench.report import Result, Row, Verdict
from bench.stats import interleaved, median
from bench.vxlan import attach_pods, wait_for_mode
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace
from weave.net.crypt.capability import probe_kernel

NAME = "kernel-modes"
MEASURED = "TCP pod to pod by vxlan+wireguard, vxlan+ipsec ÷ the same by a hand-made VXLAN over WireGuard, in ESP"
GOAL = "≥ 0.95 each"

LAB = "benchmodes"
PASSWORD = ("--password", "bench bench bench")
BOUND = 0.95
SETTLE_DEADLINE_S = 400.0
"""For an emulated router; others take a few seconds."""
MACHINE_DEADLINE_S = 1800.0
BLOCK = (
    "add table inet block; add chain inet block in { type filter hook input priority -300; }; "
    "add rule inet block in udp dport 6785 drop"
)
MODES = (("wireguard", handmade_sealed.wireguard, 202), ("ipsec", handmade_sealed.esp, 204))
MEGA = 1e6
INSIDE = """
export TERM=dumb  # the console is a terminal that cannot erase a line
{python} -c 'from tests.vm.network import relax
relax()
from bench.kernel_modes import main
main({argv})'
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=9, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=2, help="length of one stream")
    parser.add_argument("--congestion", default="cubic", help="TCP congestion control of every side")


def measure(args: argparse.Namespace) -> Result:
    """Measure under this kernel, or in the virtual machine."""
    need_root()
    need_program("iperf3", "iperf3")
    able = probe_kernel()
    lack = able.wireguard or able.esp4
    return _compare_inside(args, lack) if lack else _compare(args)


def _compare(args: argparse.Namespace) -> Result:
    """Build all networks, let the two of each mode take turns, compare."""
    how = f"one stream of {args.seconds} s, {args.congestion}, {args.rounds} rounds in turns"
    result = Result(NAME, notes=[how, f"kernel {platform.release()}"])
    with temporary_lab(LAB) as lab:
        lab.up(2, options=PASSWORD)
        measured = attach_pods(lab, args.congestion)
        for label, below, first in MODES:
            if label == "ipsec":
                for host in ("h1", "h2"):
                    kernel.run(*kernel.inside(namespace(lab.name, host), "nft", BLOCK))
            mtu = wait_for_mode(lab, measured, f"vxlan+{label}", SETTLE_DEADLINE_S)
            a, b = handmade.build(lab.name, mtu, first=first, below=below)
            handmade.wait_for_ping(a.namespace, b.address)
            with servers([namespace(lab.name, "h2", "p2"), b.namespace]):
                _take_turns(result, label, measured, Path(a.namespace, b.address, args.congestion), args)
    return result


def _take_turns(result: Result, label: str, ours: Path, theirs: Path, args: argparse.Namespace) -> None:
    """Measure one mode and add what was found."""
    sides = {f"router, vxlan+{label}": ours, f"hand-made, {label}": theirs}
    for path in sides.values():
        path.bits_per_second(1)
    rates = interleaved(
        {
            name: (lambda path=path: path.bits_per_second(args.seconds))  # type: ignore[misc]
            for name, path in sides.items()
        },
        args.rounds,
    )
    quotients = [a / b for a, b in zip(*rates.values(), strict=True)]
    result.rows += [Row.of(name, [rate / MEGA for rate in samples], "Mb/s") for name, samples in rates.items()]
    result.rows.append(Row.of(f"{label}: router ÷ hand-made, round by round", quotients))
    result.verdicts.append(Verdict(label, median(quotients), BOUND))


def _compare_inside(args: argparse.Namespace, lack: str) -> Result:
    """Run this bench in the virtual machine and return what it found there."""
    from tests.testbed.vm import machine

    argv = ["--json", f"--rounds={args.rounds}", f"--seconds={args.seconds}", f"--congestion={args.congestion}"]
    commands = INSIDE.format(python=shlex.quote(sys.executable), argv=json.dumps(argv))
    lines = [line.rstrip() for line in machine.run(commands, MACHINE_DEADLINE_S)]
    if "{" not in lines or "}" not in lines:
        output = [line for line in lines if line and not line.startswith((machine.STATUS, "["))]  # "[": of its kernel
        raise CannotMeasure(f"in the virtual machine: {output[-1] if output else 'it said nothing'}")
    guest_result = json.loads("\n".join(lines[lines.index("{") : lines.index("}") + 1]))
    return Result(
        NAME,
        [Row(**row) for row in guest_result["rows"]],
        [Verdict(verdict["label"], verdict["value"], BOUND) for verdict in guest_result["verdicts"]],
        [*guest_result["notes"], f"in an emulator, for here {lack}"],
    )
