"""Processor time of TCP between containers on two hosts: in VXLAN, and without it (`--direct-subnets`).

Two pairs of hosts of one network take turns. Only the first pair has the option.
"""

import argparse
import json
import subprocess
import sys
from collections.abc import Mapping, Sequence
from functools import partial
from pathlib import Path as FilePath

from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import AT_MOST, NO_GOAL, Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.testbed.iperf import Path, servers
from bench.testbed.processes import cpu_seconds
from weave.lab import kernel, probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import SWITCH, UNDERLAY, host_name, namespace
from weave.nft.hooks import DIRECT as TABLE

NAME = "direct"
GOAL = "without offloads, ≤ 0.8 of VXLAN's"
IN_SUITE = ("--rounds", "3")
LAB = "benchdirect"
GIGA = 1e9
PROC = FilePath("/proc")
SETTLE_DEADLINE_S = 30.0
WARM_UP_S = 2
"""The flow cache starts during the first stream."""
VXLAN, DIRECT = "VXLAN", "direct"
CARDS: Mapping[str, Mapping[int, int]] = {
    "all offloads": {},
    "no checksum or segmentation offload": {0x1F: 0, 0x24: 0, 0x17: 0, 0x19: 0, 0x2C: 1},
}
"""What network cards do for the kernel: requests of SIOCETHTOOL (linux/ethtool.h) for TSO, GSO, checksums,
scatter-gather and GRO, each with its value. Without the first four, the receiver still merges packets."""
SET_OFFLOADS = """
import ctypes, fcntl, json, socket, struct, sys
for device in sys.argv[2:]:
    for request, value in json.loads(sys.argv[1]).items():
        data = ctypes.create_string_buffer(struct.pack("II", int(request), value))
        fcntl.ioctl(socket.socket(), 0x8946, struct.pack("16sP16x", device.encode(), ctypes.addressof(data)))
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=7, help="times that every side is measured")
    parser.add_argument("--seconds", type=int, default=2, help="length of one stream")


def measure(args: argparse.Namespace) -> Result:
    """Send streams in turns, over cards with and without offloads."""
    need_root()
    need_program("iperf3", "iperf3")
    rows, verdicts = list[Row](), list[Verdict]()
    with temporary_lab(LAB) as lab:
        lab.up(2, options=(f"--direct-subnets={UNDERLAY}",))
        lab.up(4)
        pairs = {DIRECT: _path(lab, 1, "direct"), VXLAN: _path(lab, 3, "vxlan")}
        with servers([namespace(lab.name, "h2", "p2"), namespace(lab.name, "h4", "p4")]):
            for path in pairs.values():
                path.bits_per_second(WARM_UP_S)
            for card, offloads in CARDS.items():
                hosts = [host_name(number) for number in range(1, 5)]
                for host in hosts:
                    _set_offloads(namespace(lab.name, host), offloads, "eth0")
                _set_offloads(namespace(lab.name, SWITCH), offloads, *hosts)
                costs = interleaved(
                    {name: partial(_processor_time, path, args.seconds) for name, path in pairs.items()}, args.rounds
                )
                rows += [Row.of(f"{name}, {card}", samples, "s/GB") for name, samples in costs.items()]
                cost_ratios = ratios(costs[DIRECT], costs[VXLAN])
                verdicts.append(
                    Verdict.of(
                        "offloads" if not offloads else "none",
                        cost_ratios,
                        NO_GOAL if not offloads else 0.8,
                        AT_MOST,
                        what=f"CPU time of a TCP stream, direct mode ÷ VXLAN, {card}",
                    )
                )
    return Result(NAME, rows, verdicts, [f"CPU time of both ends per GB; {args.rounds} rounds of {args.seconds} s"])


def _path(lab: Lab, number: int, mode: str) -> Path:
    """Attach a container on each of two hosts, and wait until packets between them travel in this mode."""
    here, there = host_name(number), host_name(number + 1)
    client, server = f"p{number}", f"p{number + 1}"
    lab.run(here, client)
    address = lab.run(there, server)[0]
    probes.wait_for(
        lambda: lab.report(here),
        lambda seen: any(
            link["Mode"] == mode for link in probes.report_table_rows(seen, "Links") if link["NickName"] == there
        ),
        f"{here} has no link to {there} in mode {mode}",
        SETTLE_DEADLINE_S,
    )
    if mode == "direct":
        probes.wait_for(
            lambda: lab.execute(here, "nft", "list", "map", *str(TABLE).split(), "remote4").stdout,
            lambda seen: f" {address} " in seen,
            f"{here} does not send directly to {address}",
            SETTLE_DEADLINE_S,
        )
    return Path(namespace(lab.name, here, client), address)


def _set_offloads(host: str, offloads: Mapping[int, int], *devices: str) -> None:
    kernel.run(*kernel.inside(host, sys.executable, "-ISc", SET_OFFLOADS, json.dumps(offloads), *devices))


def _processor_time(path: Path, seconds: int) -> float:
    """Send a stream; return the processor time of both ends for each GB.

    The kernel does a part of the work in threads of its own, which do not belong to iperf3.
    """
    before_s = _softirq_seconds()
    done = subprocess.run(
        kernel.inside(path.client, "iperf3", "-J", "-c", path.address, "-t", str(seconds)),
        capture_output=True,
        text=True,
        check=False,
    )
    try:
        end = json.loads(done.stdout)["end"]
        use, received = end["cpu_utilization_percent"], end["sum_received"]
        share = (float(use["host_total"]) + float(use["remote_total"])) / 100
        used_s = share * float(received["seconds"]) + _softirq_seconds() - before_s
        return used_s / (float(received["bytes"]) / GIGA)
    except (ValueError, KeyError, ZeroDivisionError) as exc:
        raise CannotMeasure(f"iperf3 did not measure: {done.stdout[-200:] or done.stderr}") from exc


def _softirq_seconds() -> float:
    """Return the processor time of the threads that handle packets when the processes cannot."""
    threads = (int(place.parent.name) for place in PROC.glob("[0-9]*/comm") if _name(place).startswith("ksoftirqd/"))
    return sum(map(cpu_seconds, threads))


def _name(place: FilePath) -> str:
    try:
        return place.read_text()
    except OSError:
        return ""  # it has just ended
