"""Whether a router has more to do because there are ten times as many containers on other hosts.

    h1  the router that is measured, with one container that asks for a name every few milliseconds
    h2  a peer that announces 600 interfaces, and then 6,000

With each number of interfaces the router is idle, then its web page is open, then its metrics are read too. The highest
DNS latency shows how long one task blocks the thread that serves DNS.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

from bench.framework.harness import CannotMeasure, need_program, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import median
from bench.testbed.processes import cpu_seconds
from weave.lab import kernel, probes
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace, underlay_address
from weave.lab.state import load

NAME = "scale"
MEASURED = "with 6,000 containers elsewhere ÷ with 600: processor time idle, with a web page open, for metrics"
GOAL = "≤ 1.5 each"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "3")

FACTOR = 10
GOAL_RATIO = 1.5
MILLI = 1000
SETTLE_S = 20.0
KNOWN_DEADLINE_S = 120.0
PAGE_S = 10.0
READINGS = 20
CONTAINER = "p1"
IDLE, PAGE, METRICS, WAIT = "idle", "page", "metrics", "longest wait for a name"
LOADS = {IDLE: "idle", PAGE: "with the web UI open", METRICS: "while metrics are scraped"}
ASK = """
import socket, sys, time
name, server, seconds = sys.argv[1], sys.argv[2], float(sys.argv[3])
labels = b"".join(bytes([len(word)]) + word.encode() for word in name.split("."))
query = bytes([0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0]) + labels + bytes([0, 0, 1, 0, 1])
asker = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
asker.connect((server, 53))
asker.settimeout(10)
longest, until = 0.0, time.monotonic() + seconds
while time.monotonic() < until:
    began = time.monotonic()
    asker.send(query)
    asker.recv(512)
    longest = max(longest, time.monotonic() - began)
    time.sleep(0.002)
print(longest)
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--endpoints", type=int, default=600, help="the usual number")
    parser.add_argument("--seconds", type=float, default=60, help="how long the router is left alone")
    parser.add_argument("--rounds", type=int, default=5, help="times that the page is open, and metrics are read")


def measure(args: argparse.Namespace) -> Result:
    """Measure the router with the usual number of interfaces elsewhere, and with ten times as many."""
    need_root()
    need_program("curl", "curl")
    taken: dict[int, dict[str, list[float]]] = {}
    with temporary_lab("benchscale") as lab:
        lab.up(2)
        lab.run("h1", CONTAINER)
        lab.kill("h2")
        for count in (args.endpoints, args.endpoints * FACTOR):
            with _crowd(lab, count):
                taken[count] = _measure(lab, args.seconds, args.rounds)
    few, many = taken
    descriptions = {
        IDLE: f"CPU time of an idle router in {args.seconds:g} s",
        PAGE: f"CPU time in {PAGE_S:g} s with the web UI open",
        METRICS: f"CPU time for {READINGS} scrapes of the metrics",
        WAIT: "highest DNS latency during the scrapes",
    }
    rows = [
        Row.of(description, [value * MILLI for value in taken[count][what]], "ms", side=f"{count:,} remote containers")
        for what, description in descriptions.items()
        for count in taken
    ]
    verdicts = [
        Verdict.of(
            what,
            [cpu_s / max(median(taken[few][what]), 0.01) for cpu_s in taken[many][what]],
            GOAL_RATIO,
            AT_MOST,
            what=f"CPU time of a router with {many:,} remote containers ÷ with {few:,}, {load}",
        )
        for what, load in LOADS.items()
    ]
    return Result(NAME, rows, verdicts)


def _measure(lab: Lab, seconds: float, rounds: int) -> dict[str, list[float]]:
    started = load(lab.name).hosts["h1"].router
    assert started is not None
    router = started.pid
    time.sleep(SETTLE_S)
    taken = {IDLE: [_spent(router, lambda: time.sleep(seconds))], PAGE: [], METRICS: [], WAIT: []}
    for _ in range(rounds):
        with _page(lab):
            taken[PAGE].append(_spent(router, lambda: time.sleep(PAGE_S)))
            with _asking(lab) as waits:
                taken[METRICS].append(_spent(router, lambda: _read_metrics(lab)))
            taken[WAIT] += waits
    return taken


def _spent(pid: int, job: Callable[[], None]) -> float:
    """Return how much processor time a process used while a job was done."""
    before = cpu_seconds(pid)
    job()
    return cpu_seconds(pid) - before


def _read_metrics(lab: Lab) -> None:
    for _ in range(READINGS):
        lab.client("h1").request_or_raise("GET", "metrics")


@contextmanager
def _page(lab: Lab) -> Iterator[None]:
    """Keep the web page open as a browser does."""
    words = ["curl", "-sSN", "--unix-socket", str(lab.socket("h1")), "http://weave/events?pairs"]
    with subprocess.Popen(words, stdout=subprocess.DEVNULL) as process:
        try:
            time.sleep(1)  # what is sent first is the price of opening it
            yield
        finally:
            process.kill()


@contextmanager
def _asking(lab: Lab) -> Iterator[list[float]]:
    """Have the container ask for its own name; the result gets its longest wait."""
    server = str(lab.report("h1")["DNS"]["Address"]).rpartition(":")[0]
    inside = kernel.inside(
        namespace(lab.name, "h1", CONTAINER), sys.executable, "-ISc", ASK, f"{CONTAINER}.weave.local", server, "3"
    )
    waits: list[float] = []
    with subprocess.Popen(inside, stdout=subprocess.PIPE, text=True) as process:
        yield waits
        output, _ = process.communicate()
    if process.returncode:
        raise CannotMeasure(f"{server} did not answer a container in time")
    waits.append(float(output))


@contextmanager
def _crowd(lab: Lab, count: int) -> Iterator[None]:
    """Have a peer announce so many interfaces, and wait until the router knows them."""
    words = kernel.inside(
        namespace(lab.name, "h2"),
        sys.executable,
        "-m",
        "tests.lab.crowd",
        str(underlay_address(2)),
        str(underlay_address(1)),
        str(count),
    )
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            process.stdout.readline()
            print(file=process.stdin, flush=True)
            probes.wait_for(
                lambda: len(lab.report("h1")["Endpoints"]),
                lambda known: known >= count,
                f"the router does not know {count} interfaces",
                KNOWN_DEADLINE_S,
            )
            yield
        finally:
            process.kill()
