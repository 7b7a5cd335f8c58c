"""Count how often a VIP moves while nothing fails, on a busy machine.

    h1, h2  own an IPv4 and an IPv6 VIP        gateway  answers their probes

With two hosts, no witness can veto a failover. Each busy loop is a session of its own, as each router is, so that the
scheduler's autogroups do not shield the routers. For an hour at a load of 20: `--duration 3600 --load 20`.
"""

import argparse
import os
import subprocess
import time
from collections.abc import Sequence
from contextlib import ExitStack

from bench.framework.harness import CannotMeasure, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from weave.lab import kernel, probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import SWITCH, UNDERLAY, namespace

NAME = "vip-moves"
MEASURED = "moves of an IPv4 and an IPv6 VIP without a failure, under CPU load"
GOAL = "no move"
IN_SUITE = ("--load", "20")

LAB = "benchvipmoves"
HOSTS = ("h1", "h2")
GATEWAYS = (str(UNDERLAY.network_address + 254), "fd00:51::254")
VIPS = (str(UNDERLAY.network_address + 201), "fd00:51::201")
CONTAINER_RANGE_6 = "fd00:77::/64"
SAMPLE_S = 5.0
SETTLE_S = 60.0
ACQUISITION_LOG = "acquired a VIP"
"""Each acquisition counts as a move, also if the VIP returns before a report could show it."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--duration", type=int, default=30, help="seconds to watch the VIPs")
    parser.add_argument("--load", type=int, default=0, help="busy loops to run; 0 uses only the machine's own load")


def measure(args: argparse.Namespace) -> Result:
    """Watch the VIPs, and sample the load average."""
    need_root()
    with temporary_lab(LAB) as lab:
        _set_up(lab)
        before = _count_acquisitions(lab)
        if before < len(VIPS):
            raise CannotMeasure(f"the routers do not log {ACQUISITION_LOG!r}")
        loads = _run_under_load(args.load, args.duration)
        moves = _count_acquisitions(lab) - before
        _wait_for_owners(lab)
    rows = [
        Row("duration", args.duration, "s"),
        Row("moves", moves),
        Row("load average, mean", sum(loads) / len(loads), note=f"{os.cpu_count()} cores, {args.load} busy loops"),
        Row("load average, lowest", min(loads)),
        Row("load average, highest", max(loads)),
    ]
    what = f"spurious VIP failovers in {args.duration:g} s, beside {args.load} CPU-bound processes"
    return Result(NAME, rows, [Verdict("moves", moves, 0, AT_MOST, what=what)])


def _set_up(lab: Lab) -> None:
    lab.up(len(HOSTS), options=(f"--trusted-subnets={UNDERLAY}", f"--ipalloc-range=10.32.0.0/12,{CONTAINER_RANGE_6}"))
    gateway = namespace(LAB, SWITCH, "gateway")
    kernel.add_namespace(gateway)
    address = f"{GATEWAYS[0]}/{UNDERLAY.prefixlen}"
    kernel.plug(namespace(LAB, SWITCH), gateway, port="gateway", mac="02:1a:b0:01:00:02", address=address)
    kernel.run("ip", "-n", gateway, "address", "add", f"{GATEWAYS[1]}/64", "dev", "eth0", "nodad")
    for number, host in enumerate(HOSTS, 1):
        there = namespace(LAB, host)
        kernel.run("ip", "-n", there, "address", "add", f"fd00:51::{number}/64", "dev", "eth0", "nodad")
        kernel.run(*kernel.inside(there, "sysctl", "-qw", "net.ipv6.conf.all.forwarding=1"))
        for next_hop in GATEWAYS:
            kernel.run("ip", "-n", there, "route", "replace", "default", "via", next_hop)
        lab.weave(host, "expose", "net:default", f"net:{CONTAINER_RANGE_6}")
        lab.run(host, f"server-{host}", arguments=("--default-route", "--label=app=web"))
    external_ips = (f"--external-ip={vip}" for vip in VIPS)
    lab.weave(HOSTS[0], "service", "add", "shop", "80", "--of=label:app=web", "--check=none", *external_ips)
    _wait_for_owners(lab)


def _wait_for_owners(lab: Lab) -> None:
    """Wait until each host reports an owner and a standby for each VIP."""
    probes.wait_for(
        lambda: [
            sorted(candidate["State"] for candidate in vip["Hosts"])
            for host in HOSTS
            for vip in lab.report(host)["Outside"]
        ],
        lambda states: states == [["holds", "next"]] * len(HOSTS) * len(VIPS),
        "a VIP has no owner or no standby",
        SETTLE_S,
    )


def _count_acquisitions(lab: Lab) -> int:
    return sum(lab.log_file(host).read_text().count(ACQUISITION_LOG) for host in HOSTS)


def _run_under_load(busy_loops: int, duration_s: int) -> list[float]:
    """Wait for a duration while busy loops run; return the samples of the one-minute load average."""
    command = ("timeout", str(duration_s + SETTLE_S), "sh", "-c", "while :; do :; done")  # ends even if the bench dies
    with ExitStack() as running:
        for _ in range(busy_loops):
            loop = running.enter_context(subprocess.Popen(command, start_new_session=True))
            running.callback(loop.terminate)
        end, loads = time.monotonic() + duration_s, list[float]()
        while not loads or time.monotonic() < end:
            time.sleep(max(0.0, min(SAMPLE_S, end - time.monotonic())))
            loads.append(os.getloadavg()[0])
    return loads
