"""How much longer a name takes at the DNS address that is the same on all hosts than at the router's own address.

    container p1 ── 10.32.0.1 ────────> router of h1
                 ── 169.254.253.53 ───> router of h1
                 ── 169.254.253.54 ───> router of h2, over VXLAN; asked while that of h1 restarts

Queries are sent one at a time, so the result is the lookup latency that an application sees.
"""

import argparse
from collections.abc import Sequence
from functools import partial

from bench.dns import DNS_PORT, MICRO, perf
from bench.harness import need_program, need_root, run, scratch
from bench.report import AT_MOST, Result, Row, Verdict
from bench.stats import interleaved, median
from weave.lab import kernel, probes
from weave.lab.lab import temporary_lab
from weave.lab.names import namespace

NAME = "dns-address"
MEASURED = "a local name at the address that all hosts share, µs longer than at the router's own"
GOAL = "≤ 200 µs"
IN_SUITE = ("--rounds", "4")

FIRST, SECOND = "169.254.253.53", "169.254.253.54"
ROUND_S = 0.5
READY_DEADLINE_S = 30.0


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=9, help="times that every address is asked")


def measure(args: argparse.Namespace) -> Result:
    """Ask two hosts from a container, at each address in turns."""
    need_root()
    need_program("dnsperf", "dnsperf")
    with temporary_lab("benchdns") as lab, scratch(NAME) as place:
        lab.up(2, options=(f"--dns-address={FIRST},{SECOND}",))
        for host in ("h1", "h2"):
            lab.execute(host, "weave", "expose")
        lab.run("h1", "p1", arguments=("--default-route",))
        own = str(lab.report("h1")["DNS"]["Address"]).rpartition(":")[0]
        queries = place / "queries"
        queries.write_text("p1.weave.local A\n")
        for server in (own, FIRST, SECOND):
            probes.wait_for(
                partial(lab.execute, "p1", "dig", f"@{server}", "+short", "+tries=1", "p1.weave.local"),
                lambda done: "10." in done.stdout,
                f"{server} does not answer",
                READY_DEADLINE_S,
            )
        inside = kernel.inside(namespace(lab.name, "h1", "p1"))
        sides = {
            server: partial(perf, server, DNS_PORT, queries, ROUND_S, "-q", "1", "-c", "1", inside=inside)
            for server in (own, FIRST, SECOND)
        }
        taken = {
            server: [output["latency"] * MICRO for output in rounds]
            for server, rounds in interleaved(sides, args.rounds).items()
        }
    longer = median([shared - direct for shared, direct in zip(taken[FIRST], taken[own], strict=True)])
    titles = {own: "the router's own address", FIRST: "the shared address", SECOND: "the second one, another host"}
    return Result(
        NAME,
        [Row.of(titles[server], rounds, "µs") for server, rounds in taken.items()],
        [Verdict("longer", longer, 200, AT_MOST, "µs")],
        [f"{args.rounds} rounds of {ROUND_S:g} s in turns, one query at a time"],
    )
