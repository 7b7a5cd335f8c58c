"""TCP pod to pod by the encrypted modes of the kernel, beside the same made by hand under the same kernel.

Where this kernel lacks WireGuard or ESP it runs under user-mode Linux. Its ciphers use no SIMD and its system calls are
slow, so only ratios are meaningful there. With `--suite`, QEMU counts instructions instead, whatever the load is.
"""

import argparse
import json
import platform
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from tempfile import TemporaryFile

from bench.datapath import handmade_sealed, routed
from bench.datapath.vxlan import attach_pods, wait_for_mode
from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import NO_GOAL, Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.framework.summary import parse_verdict
from bench.testbed import handmade
from bench.testbed.iperf import Path, servers
from tests.lab.members import stop_and_identify
from tests.programs import describe_missing
from weave.api.members import encode_members
from weave.kube.node.files import write_file
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import UNDERLAY, namespace
from weave.net.crypt.capability import probe_kernel

NAME = "kernel-modes"
MEASURED = "TCP by vxlan+wireguard ÷ routed WireGuard; by vxlan+wireguard, vxlan+ipsec ÷ a hand-made VXLAN over each"
GOAL = "≥ 0.95 each"

LAB = "benchmodes"
TRUSTED = "trusted"
PLAIN = "plain-wireguard"
BASELINES = {
    "wireguard": ("hand-made VXLAN over WireGuard", 0.95),
    PLAIN: ("plain WireGuard, host to host", NO_GOAL),
    TRUSTED: ("`vxlan` in trusted subnets", NO_GOAL),
    "ipsec": ("hand-made VXLAN in ESP", 0.95),
}
"""The description and the goal of each comparison, by its label."""
SETTLE_DEADLINE_S = 120.0
BLOCK = (
    "add table inet block; add chain inet block in { type filter hook input priority -300; }; "
    "add rule inet block in udp dport 6785 drop"
)
MODES = (("wireguard", handmade_sealed.wireguard, 202), ("ipsec", handmade_sealed.esp, 204))
MEGA = 1e6


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=9, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=2, help="length of one stream")
    parser.add_argument("--congestion", default="cubic", help="TCP congestion control of every side")
    parser.add_argument("--suite", help="count instructions in QEMU, on this Debian release's kernel")
    parser.add_argument("--counts-instructions", action="store_true", help=argparse.SUPPRESS)


def measure(args: argparse.Namespace) -> Result:
    """Measure under this kernel, or under user-mode Linux."""
    need_root()
    need_program("iperf3", "iperf3")
    need_program("cc", "gcc")
    if missing := describe_missing(["dockerd", "docker"]):
        raise CannotMeasure(missing)
    able = probe_kernel()
    missing_feature = able.wireguard or able.esp4
    return _compare_inside(args) if missing_feature or args.suite else _compare(args)


def _compare(args: argparse.Namespace) -> Result:
    """Build all networks, let the paths of each mode take turns, compare."""
    how = f"one stream of {args.seconds} s, {args.congestion}, {args.rounds} rounds in turns"
    result = Result(NAME, notes=[how, f"kernel {platform.release()}"])
    routed.compare(result, args)
    if args.counts_instructions:
        return result
    with temporary_lab(LAB) as lab, temporary_lab(f"{LAB}t") as trusting_lab:
        _start_members(lab)
        _start_members(trusting_lab, f"--trusted-subnets={UNDERLAY}")
        measured, trusted = attach_pods(lab, args.congestion), attach_pods(trusting_lab, args.congestion)
        wait_for_mode(trusting_lab, trusted, "vxlan", SETTLE_DEADLINE_S)
        for label, below, first in MODES:
            if label == "ipsec":
                for host in ("h1", "h2"):
                    kernel.run(*kernel.inside(namespace(lab.name, host), "nft", BLOCK))
            mtu = wait_for_mode(lab, measured, f"vxlan+{label}", SETTLE_DEADLINE_S)
            a, b = handmade.build(lab.name, mtu, first=first, below=below)
            handmade.wait_for_ping(a.namespace, b.address)
            baselines = {label: Path(a.namespace, b.address, args.congestion)}
            if label == "wireguard":
                baselines[PLAIN] = Path(a.host, handmade_sealed.wireguard_address(first + 1), args.congestion)
                baselines[TRUSTED] = trusted
            pods = [namespace(each_lab.name, "h2", "p2") for each_lab in (lab, trusting_lab)]
            with servers([*pods, b.namespace, b.host]):
                _take_turns(result, f"vxlan+{label}", measured, baselines, args)
    return result


def _start_members(lab: Lab, *options: str) -> None:
    """Start two routers as on Kubernetes: without a password, and with a file of their public keys."""
    file = lab.state_dir("h1") / "members.json"
    hosts = lab.up(2, options=(f"--members-file={file}", *options))
    write_file(file, encode_members(stop_and_identify(lab, host) for host in hosts), 0o600)
    for host in hosts:
        lab.start(host)


def _take_turns(
    result: Result, mode: str, measured: Path, baselines: Mapping[str, Path], args: argparse.Namespace
) -> None:
    """Measure one link mode and its baselines, and add the rows and verdicts to `result`."""
    sides = {mode: measured, **baselines}
    for path in sides.values():
        path.bits_per_second(1)
    rates = interleaved(
        {name: partial(path.bits_per_second, args.seconds) for name, path in sides.items()}, args.rounds
    )
    result.rows.append(Row.of(f"router, {mode}", [rate / MEGA for rate in rates[mode]], "Mb/s"))
    for label in baselines:
        baseline, goal = BASELINES[label]
        result.rows.append(Row.of(baseline, [rate / MEGA for rate in rates[label]], "Mb/s"))
        result.verdicts.append(
            Verdict.of(label, ratios(rates[mode], rates[label]), goal, what=f"TCP throughput, `{mode}` ÷ {baseline}")
        )


def _compare_inside(args: argparse.Namespace) -> Result:
    """Run this bench under user-mode Linux or in QEMU, and return its result."""
    from tests.testbed.vm import machine

    argv = ["--json", f"--rounds={args.rounds}", f"--seconds={args.seconds}", f"--congestion={args.congestion}"]
    guest = "under user-mode Linux, because the host's kernel lacks WireGuard or ESP"
    if args.suite:
        argv.append("--counts-instructions")
        guest = "in QEMU, whose clock counts instructions"
    with TemporaryFile() as output:
        machine.run([sys.executable, "-m", "bench", NAME, *argv], output, suite=args.suite)
        output.seek(0)
        lines = output.read().decode().splitlines()
    if "{" not in lines or "}" not in lines:
        raise CannotMeasure(f"in the guest: {lines[-1] if lines else 'no output'}")
    guest_result = json.loads("\n".join(lines[lines.index("{") : lines.index("}") + 1]))
    return Result(
        NAME,
        [Row(**row) for row in guest_result["rows"]],
        [parse_verdict(verdict) for verdict in guest_result["verdicts"]],
        [*guest_result["notes"], guest],
    )
