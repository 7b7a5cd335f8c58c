"""Joined clusters: throughput and failover through a relay in a lab, and a host's idle traffic in the simulator.

The lab has three clusters of one host each. The second host relays between the other two after their path is cut.
"""

import argparse
import time
from collections.abc import Sequence

from bench.framework.harness import need_program, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import ratios
from bench.mesh.clusters_idle import idle_traffic
from bench.testbed.iperf import Path, servers
from weave.lab import probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace, underlay_address

NAME = "clusters"
MEASURED = "TCP through a relay ÷ direct; outage after the direct path is cut; idle bytes with 10 clusters ÷ 1 cluster"
GOAL = "≥ 0.4; ≤ 6 s; ≤ 1.5"

LAB = "benchclusters"
DEADLINE_S = 60.0
GIGA = 1e9
CLUSTERS = 10


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=3, help="number of throughput measurements on each path")
    parser.add_argument("--seconds", type=int, default=2, help="length of one measurement")
    parser.add_argument("--hosts", type=int, default=5, help="hosts in each simulated cluster")


def measure(args: argparse.Namespace) -> Result:
    """Measure the lab, then the simulation."""
    need_root()
    need_program("iperf3", "iperf3")
    with temporary_lab(LAB) as lab:
        addresses = _join(lab)
        outage_s = _cut(lab, addresses["h3"])
        paths = [Path(namespace(lab.name, "h1", "p1"), addresses[host]) for host in ("h2", "h3")]
        with servers([namespace(lab.name, "h2", "p2"), namespace(lab.name, "h3", "p3")]):
            direct, relayed = zip(
                *([path.bits_per_second(args.seconds) / GIGA for path in paths] for _ in range(args.rounds)),
                strict=True,
            )
    unnamed, alone, joined, relay = idle_traffic(CLUSTERS, args.hosts)
    return Result(
        NAME,
        [
            Row.of("direct, encrypted", direct, "Gb/s"),
            Row.of("through the relay", relayed, "Gb/s"),
            *(
                Row(f"idle host {what}", idle.total, "B/s", note=str(idle))
                for what, idle in (
                    ("without --cluster-name", unnamed),
                    ("of one named cluster", alone),
                    (f"with {CLUSTERS} clusters of {args.hosts} hosts", joined),
                )
            ),
            Row("idle rendezvous relay, sleeve alone", relay, "B/s"),
            Row("idle growth of the mesh messages alone", joined.messages / alone.messages),
            Row("idle traffic of a named cluster ÷ an unnamed cluster", alone.total / unnamed.total),
        ],
        [
            Verdict.of(
                "relayed_over_direct",
                ratios(relayed, direct),
                0.4,
                what="TCP throughput through a relay ÷ the direct encrypted path",
            ),
            Verdict(
                "outage", outage_s, 6, AT_MOST, "s", what="outage after the direct path between two clusters is cut"
            ),
            Verdict(
                "idle_growth",
                joined.total / alone.total,
                1.5,
                AT_MOST,
                what=f"idle traffic of a host with {CLUSTERS} joined clusters of {args.hosts} hosts ÷ with one",
            ),
        ],
        ["idle bytes are IPv4 packets sent: mesh messages and the sleeve are simulated; TCP is calculated"],
    )


def cluster_options(number: int) -> list[str]:
    """Return the options of a lab host that is a cluster of its own, and joins the cluster of the first host."""
    return [
        "--password",
        "bench bench bench",
        f"--cluster-name=c{number}",
        "--network-range=10.32.0.0/11",
        f"--ipalloc-range=10.{32 + number}.0.0/16",
        "--ipalloc-init=consensus=1",
        f"--cluster-peer={underlay_address(1)}",
    ]


def _join(lab: Lab) -> dict[str, str]:
    """Start one cluster on each host; return the address of each host's container."""
    addresses = {}
    for number in (1, 2, 3):
        lab.up(number, options=cluster_options(number))
        addresses[f"h{number}"] = lab.run(f"h{number}", f"p{number}")[0].partition("/")[0]
    for place, host in (("p1", "h2"), ("p1", "h3"), ("p2", "h3")):
        _await_ping(lab, place, addresses[host])
    return addresses


def _cut(lab: Lab, address: str) -> float:
    """Cut the path between the first and the third host; return the seconds until a ping is answered again."""
    lab.cut("h1", "h3")
    began = time.monotonic()
    _await_ping(lab, "p1", address)
    return time.monotonic() - began


def _await_ping(lab: Lab, place: str, address: str) -> None:
    probes.wait_for(
        lambda: lab.execute(place, "ping", "-c1", "-i0.1", "-w1", address).returncode,
        lambda status: status == 0,
        f"{place} does not reach {address}",
        DEADLINE_S,
    )
