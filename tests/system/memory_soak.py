"""The memory of a router reaches a plateau under steady churn. Needs root.

    .venv/bin/python -m tests.system.memory_soak --minutes 60

In each round, h1 attaches and detaches containers with new names, and a service with a new name comes and goes. The
endpoints of a simulated peer on h3 come and go. A client resolves the new names. An operator reads the report and the
metrics, and runs `weave check`. Both routers may grow in the first half of the soak, while their bounded caches fill.
"""

import argparse
import signal
import sys
import time
from collections.abc import Callable, Sequence
from functools import partial
from statistics import median

from tests.lab.world import World, names_of, world
from tests.system.churn import GET_METRICS, HOSTS, crowd, resident, wait_for_endpoints

ROUND_S = 30.0
CONTAINERS_PER_ROUND = 4
ENDPOINTS = 200
PERIODS = 6
"""The soak is divided into this many periods, each with the median of its samples."""
ARENA_KIB = 1024
"""One arena of Python's allocator."""
INTERN_TABLE_KIB = 940
"""`pathlib` interns each path component, so Python's table of interned strings doubles once, in either half."""
MAX_GROWTH_KIB = ARENA_KIB + INTERN_TABLE_KIB
"""The limit for the second half of the soak."""
PING = "ping -c1 -i0.2 -w1 {name} || {{ ip neighbour; false; }}"
"""The output of a failure shows whether DNS, ARP or the datapath has failed."""


def soak(rounds: int) -> dict[str, list[int]]:
    """Run the rounds. Return the anonymous memory of each router after each round, in KiB."""
    samples: dict[str, list[int]] = {host: [] for host in HOSTS}
    with world("soak", 3, ()) as net:
        net.lab.kill("h3", signal.SIGTERM)
        net.container("h2", "client")
        with crowd(net, ENDPOINTS) as toggle_crowd:
            started_at = time.monotonic()
            for number in range(1, rounds + 1):
                run_round(net, number, toggle_crowd)
                time.sleep(max(0.0, started_at + number * ROUND_S - time.monotonic()))
                for host in HOSTS:
                    samples[host].append(resident(net, host))
                print(f"round {number}:", *(f"{host} {samples[host][-1]} KiB" for host in HOSTS), flush=True)
    return samples


def run_round(net: World, number: int, toggle_crowd: Callable[[], None]) -> None:
    names = [f"r{number}c{index}" for index in range(CONTAINERS_PER_ROUND)]
    service = f"r{number}service"
    toggle_crowd()
    wait_for_endpoints(net, ENDPOINTS)
    with net.containers("h1", *names):
        net.weave("h2", "service", "add", service, "80", f"--of={names[0]}")
        net.wait("h2", lambda report: names_of(report).keys() >= {*names}, "lacks the new names")
        for name in names:
            ping = partial(net.lab.execute, "client", "sh", "-c", PING.format(name=name))
            net.until(ping, lambda done: done.returncode == 0, f"the client does not reach {name}")
        for host in HOSTS:
            net.python(host, GET_METRICS)
        net.lab.client("h1").request_json("GET", "check", timeout_s=2 * ROUND_S)
        net.weave("h2", "service", "rm", service)
    toggle_crowd()
    wait_for_endpoints(net, 0)


def medians_by_period(samples: Sequence[int]) -> list[float]:
    size = len(samples) // PERIODS
    return [median(samples[period * size : (period + 1) * size]) for period in range(PERIODS)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--minutes", type=float, default=60, help="the duration of the soak (60)")
    rounds = int(parser.parse_args().minutes * 60 / ROUND_S)
    if rounds < PERIODS:
        parser.error(f"the soak needs at least {PERIODS * ROUND_S / 60:g} minutes")
    growths_kib = []
    for host, samples in soak(rounds).items():
        medians = medians_by_period(samples)
        growths_kib.append(medians[-1] - medians[PERIODS // 2 - 1])
        print(
            f"{host}: {', '.join(f'{kib / 1024:.1f}' for kib in medians)} MiB; "
            f"second half: {growths_kib[-1]:+.0f} KiB (limit {MAX_GROWTH_KIB})"
        )
    return 0 if max(growths_kib) <= MAX_GROWTH_KIB else 1


if __name__ == "__main__":
    sys.exit(main())
