"""Whether a host with ten times as many containers is slower: one more container, one more name, a restart.

Each container has an interface, an address and a name. On a host with 80 and then 800 of them, one more is attached and
detached, one more name is registered, and the router is killed and started. A restart adopts every container, so ten
times as many may take it up to ten times as long.
"""

import argparse
import time
from collections.abc import Sequence

from bench.containers.attach import attach
from bench.framework.harness import need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import ratios_to_median
from weave.api.client import Client
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace

NAME = "growth"
MEASURED = "with 800 containers on a host ÷ with 80: attach; register a name; restart"
GOAL = "≤ 1.5; ≤ 1.5; ≤ 10"
PUBLISHES_ROWS = True

FACTOR = 10
MILLI = 1000
SETTLE_S = 10.0
"""New containers look for duplicates of their IPv6 addresses, and tell their multicast groups."""
PROBE = "probe"
ATTACH, NAME_ADDED, RESTART = "attach", "name", "restart"
ACTIONS = {ATTACH: "attach a container", NAME_ADDED: "register a DNS name", RESTART: "restart the router"}
BOUNDS = {ATTACH: 1.5, NAME_ADDED: 1.5, RESTART: FACTOR}


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--containers", type=int, default=80, help="the usual size")
    parser.add_argument("--rounds", type=int, default=30, help="times that one more is attached and named")


def measure(args: argparse.Namespace) -> Result:
    """Fill a host to the usual size, and then to ten times that."""
    need_root()
    sizes = args.containers, args.containers * FACTOR
    taken: dict[int, dict[str, list[float]]] = {}
    with temporary_lab("benchgrow") as lab:
        lab.up(1)
        client, count = lab.client("h1"), 0
        kernel.add_namespace(namespace(lab.name, "h1", PROBE))
        for size in sizes:
            for number in range(count, size):
                container = namespace(lab.name, "h1", f"c{number}")
                kernel.add_namespace(container)
                attach(client, container)
            count = size
            time.sleep(SETTLE_S)
            taken[size] = _one_more(lab, client, args.rounds)
    rows = [
        Row.of(ACTIONS[what], [value * MILLI for value in taken[size][what]], "ms", side=f"{size} local containers")
        for what in BOUNDS
        for size in sizes
    ]
    few, many = sizes
    return Result(
        NAME,
        rows,
        [
            Verdict.of(
                what,
                ratios_to_median(taken[many][what], taken[few][what]),
                bound,
                AT_MOST,
                what=f"time to {ACTIONS[what]} with {many} local containers ÷ with {few}",
            )
            for what, bound in BOUNDS.items()
        ],
        [],
    )


def _one_more(lab: Lab, client: Client, rounds: int) -> dict[str, list[float]]:
    probe = namespace(lab.name, "h1", PROBE)
    times: dict[str, list[float]] = {what: [] for what in BOUNDS}
    for number in range(rounds):
        began = time.perf_counter()
        attach(client, probe)
        attached = time.perf_counter()
        client.request_or_raise("PUT", "name", PROBE, "192.0.2.9", body={"fqdn": f"n{number}.weave.local."})
        times[NAME_ADDED].append(time.perf_counter() - attached)
        times[ATTACH].append(attached - began)
        client.request_json("DELETE", "attachment", probe)
    lab.kill("h1")
    began = time.perf_counter()
    lab.start("h1")
    times[RESTART].append(time.perf_counter() - began)
    return times
