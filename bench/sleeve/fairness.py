"""An upload through the sleeve on a home uplink: beside a neighbour's upload, and alone with random loss.

    container on h2 --+                                       +-- container on h1
                      +-- queue, 20 Mbit/s -- delay, loss --+
    neighbour --------+                                       +-- server

The queue is a token bucket filter that drops at its tail. A flow's fair share is half of what one TCP stream gets.
"""

import argparse
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass

from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import Result, Row, Verdict
from bench.framework.stats import interleaved, median
from bench.sleeve.arena import OPTIONS
from bench.sleeve.delay_line import DelayLine, delay_line
from bench.testbed import handmade
from bench.testbed.iperf import Path, servers
from weave.api.report import MODE_SLEEVE
from weave.lab import kernel
from weave.lab.lab import temporary_lab
from weave.lab.names import SWITCH, host_name, namespace, underlay_address

NAME = "sleeve-fairness"
MEASURED = "a neighbour's upload beside the sleeve ÷ its fair share; at 0.5% random loss, the sleeve ÷ the bare path"
GOAL = "≥ 0.7; ≥ 1.5"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "1")

LAB = "benchfair"
FAIRNESS_GOAL = 0.7
SPEEDUP_GOAL = 1.5
LOSS = 0.005
MEGA = 1e6
TCP_PAYLOAD_SHARE = 1448 / 1514
"""The share of an Ethernet frame that is TCP payload."""
BURST_BYTES = 4000
"""The token bucket splits larger GSO packets, so that it drops single packets, as a real link does."""
SLOW_START_S = 2
HOME_BRIDGE = "br1"
SERVER_NUMBER = 231
NEIGHBOUR_NUMBER = 232


@dataclass(frozen=True, slots=True)
class Uplink:
    """The two paths that share the uplink."""

    sleeve: Path
    bare: Path
    line: DelayLine

    def rates(self, paths: Sequence[Path], seconds: int, loss: float = 0.0) -> list[float]:
        """Run one upload on each path at the same time, and return their rates in Mbit/s."""
        self.line.set_loss(loss)
        with ThreadPoolExecutor() as pool:
            return list(pool.map(lambda path: path.bits_per_second(seconds, omit_s=SLOW_START_S) / MEGA, paths))


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=5, help="times that every case is measured")
    parser.add_argument("--seconds", type=int, default=8, help="length of a single upload; shared ones take twice that")
    parser.add_argument("--rate", type=int, default=20, help="rate of the uplink in Mbit/s")
    parser.add_argument("--rtt-ms", type=int, default=30, help="round-trip time without queueing")
    parser.add_argument("--queue-ms", type=int, default=16, help="length of the queue")
    parser.add_argument("--congestion", default="cubic", help="TCP congestion control of every upload")


def measure(args: argparse.Namespace) -> Result:
    """Measure the three cases in turns."""
    with _build_uplink(args) as uplink:
        rates = interleaved(
            {
                "shared": lambda: uplink.rates([uplink.bare, uplink.sleeve], 2 * args.seconds),
                "lossy sleeve": lambda: uplink.rates([uplink.sleeve], args.seconds, LOSS),
                "lossy bare": lambda: uplink.rates([uplink.bare], args.seconds, LOSS),
            },
            args.rounds,
        )
    neighbour, shared_sleeve = zip(*rates["shared"], strict=True)
    [lossy_sleeve] = zip(*rates["lossy sleeve"], strict=True)
    [lossy_bare] = zip(*rates["lossy bare"], strict=True)
    fair_share = args.rate * TCP_PAYLOAD_SHARE / 2
    fairness = [rate / fair_share for rate in neighbour]
    speedups = [sleeve / bare for sleeve, bare in zip(lossy_sleeve, lossy_bare, strict=True)]
    return Result(
        NAME,
        [
            Row.of("shared uplink: neighbour", neighbour, "Mbit/s"),
            Row.of("shared uplink: sleeve", shared_sleeve, "Mbit/s"),
            Row.of("shared uplink: neighbour ÷ its fair share", fairness),
            Row.of(f"{LOSS:.1%} random loss: sleeve", lossy_sleeve, "Mbit/s"),
            Row.of(f"{LOSS:.1%} random loss: bare path", lossy_bare, "Mbit/s"),
            Row.of(f"{LOSS:.1%} random loss: sleeve ÷ bare path", speedups),
        ],
        [
            Verdict(
                "neighbour_over_fair_share",
                median(fairness),
                FAIRNESS_GOAL,
                what="shared uplink: neighbour ÷ its fair share",
            ),
            Verdict(
                "sleeve_over_bare_path",
                median(speedups),
                SPEEDUP_GOAL,
                what=f"{LOSS:.1%} random loss: sleeve ÷ bare path",
            ),
        ],
        [
            f"{args.rate} Mbit/s, RTT {args.rtt_ms} ms, a queue of {args.queue_ms} ms, {args.congestion}; "
            f"the fair share is {fair_share:.2g} Mbit/s"
        ],
    )


@contextmanager
def _build_uplink(args: argparse.Namespace) -> Iterator[Uplink]:
    need_root()
    need_program("iperf3", "iperf3")
    with ExitStack() as stack:
        lab = stack.enter_context(temporary_lab(LAB))
        switch = namespace(lab.name, SWITCH)
        kernel.add_underlay_switch(switch)
        kernel.run("ip", "-n", switch, "link", "add", HOME_BRIDGE, "up", "type", "bridge", "forward_delay", "0")
        bridges = {"uplink": HOME_BRIDGE, "downlink": kernel.BRIDGE}
        line = stack.enter_context(delay_line(switch, bridges, args.rtt_ms / 2 / 1000))
        queue = f"tbf rate {args.rate}mbit burst {BURST_BYTES} limit {args.rate * args.queue_ms * 1000 // 8}"
        kernel.run(*kernel.inside(switch, "tc", "qdisc", "add", "dev", "uplink", "root", *queue.split()))
        lab.up(2, options=(*OPTIONS, "--no-vxlan"))
        server, neighbour = (handmade.bare_host(lab.name, number) for number in (SERVER_NUMBER, NEIGHBOUR_NUMBER))
        for port in ("h2", host_name(NEIGHBOUR_NUMBER)):
            kernel.run("ip", "-n", switch, "link", "set", port, "master", HOME_BRIDGE)
        address = lab.run("h1", "store")[0].partition("/")[0]
        lab.run("h2", "backup")
        client = namespace(lab.name, "h2", "backup")
        handmade.wait_for_ping(client, address)
        if [link["Mode"] for link in lab.report("h2")["Links"]] != [MODE_SLEEVE]:
            raise CannotMeasure("the link between the two hosts does not use the sleeve")
        stack.enter_context(servers([server, namespace(lab.name, "h1", "store")]))
        bare = Path(neighbour, str(underlay_address(SERVER_NUMBER)), args.congestion)
        yield Uplink(Path(client, address, args.congestion), bare, line)
