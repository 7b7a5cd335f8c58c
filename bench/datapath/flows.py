"""The cost of flow accounting, compared with the same host without the accounting table and with `conntrack -E`.

    h1    web  ---> db        db accepts at every port

For the speeds the router is down, so that the table can come and go.
"""

import argparse
import json
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from bench.framework.harness import REPOSITORY, CannotMeasure, need_program, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.testbed.iperf import Path as TcpPath
from bench.testbed.iperf import servers
from bench.testbed.processes import cpu_seconds, usage
from weave.api.client import Client
from weave.features.flows.ruleset import SHARED_FLOWS_PER_S, build_flow_counter_table
from weave.lab import kernel
from weave.lab.controllers import start_controllers
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import namespace
from weave.lab.state import load
from weave.nft.hooks import FLOWS
from weave.nft.table import table_replacement_script

NAME = "flows"
MEASURED = "processor at 1,000 connections/s; memory for 20,000 pairs; speed ÷ without; until a denial is shown"
GOAL = "≤ 0.5%; ≤ 20 MiB; ≥ 0.95; ≤ 2 s"
IN_SUITE = ("--rounds", "5")

RATE = 1000
PAIRS = 20_000
BURST, BURSTS = 2000, 3
"""A burst is over in a fifth of a second, so there are more of them than of streams."""
FIRST_PORT = 10_000
PORT, CLOSED = 80, 81
LAB = "benchflows"
COUNTED, NOT_COUNTED = "counted", "not counted"
RULES = {
    COUNTED: table_replacement_script(build_flow_counter_table()),
    NOT_COUNTED: f"table {FLOWS}\ndelete table {FLOWS}",
}
DEADLINE_S = 30.0
GIGA = 1e9
ALL_PORTS = "table ip bench { chain c { type nat hook prerouting priority -100; tcp dport != 5201 redirect to :80; }; }"
TRACKED = "table ip tracked { chain c { type filter hook input priority 0; ct state new counter; }; }"
SERVE = """
import socket, sys
s = socket.create_server(("", int(sys.argv[1])), backlog=4096)
print("ready", flush=True)
while True:
    c, _ = s.accept()
    c.close()
"""
CLIENT = """
import socket, sys, time
def connect(port):
    s = socket.socket()
    s.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\\1\\0\\0\\0\\0\\0\\0\\0")
    s.connect((sys.argv[1], port))
    s.close()
print("ready", flush=True)
for line in sys.stdin:
    first, count, rate = map(int, line.split())
    began = time.perf_counter()
    for number in range(count):
        if rate:
            time.sleep(max(0, began + number / rate - time.perf_counter()))
        connect(first + number if first else 80)
    print(count / (time.perf_counter() - began), flush=True)
"""


@dataclass(frozen=True, slots=True)
class Side:
    """The lab with its client."""

    lab: Lab
    client: subprocess.Popen[str]
    address: str

    def connect(self, count: int, *, first: int = 0, rate: int = 0) -> float:
        """Open connections one after the other, each to the next port from `first` on; return how many a second."""
        assert self.client.stdin is not None
        assert self.client.stdout is not None
        print(first, count, rate, file=self.client.stdin, flush=True)
        line = self.client.stdout.readline()
        if not line:
            raise CannotMeasure("the client ended")
        return float(line)

    def compare(self, measure: Callable[[], float], rounds: int) -> dict[str, list[float]]:
        """Measure something with the table that counts and without it, in turns."""
        host = namespace(self.lab.name, "h1")

        def measure_with(rules: str) -> float:
            kernel.run(*kernel.inside(host, "nft", rules))
            return measure()

        return interleaved({name: partial(measure_with, rules) for name, rules in RULES.items()}, rounds)

    @property
    def router(self) -> int:
        """Return the process of the router."""
        process = load(self.lab.name).hosts["h1"].router
        assert process is not None
        return process.pid


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--seconds", type=int, default=20, help="how long 1,000 connections are opened each second")
    parser.add_argument("--rounds", type=int, default=15, help="times that both are compared")


def measure(args: argparse.Namespace) -> Result:
    """Count, and compare."""
    need_root()
    need_program("conntrack", "conntrack")
    need_program("iperf3", "iperf3")
    with scratch(NAME) as place, _side() as side:
        path = TcpPath(namespace(side.lab.name, "h1", "web"), side.address)
        side.lab.kill("h1")
        rates = side.compare(lambda: side.connect(BURST), args.rounds * BURSTS)
        with servers([namespace(side.lab.name, "h1", "db")]):
            speeds = side.compare(lambda: path.bits_per_second(1), args.rounds)
        side.lab.start("h1")
        measured, conntrack = _processor(side, args.seconds)
        before = usage(side.router).own_mib
        side.connect(PAIRS, first=FIRST_PORT, rate=SHARED_FLOWS_PER_S)
        Client(side.lab.socket("h1")).request_json("GET", "flows")
        grown = usage(side.router).own_mib - before
        shown = [_denial(side, place) for _ in range(3)]
    return Result(
        NAME,
        [
            *(Row.of(f"connections/s, {name}", samples, "/s") for name, samples in rates.items()),
            *(
                Row.of(f"one TCP stream, {name}", [speed / GIGA for speed in samples], "Gb/s")
                for name, samples in speeds.items()
            ),
            Row.of(f"router at {RATE} connections/s", [measured], "% of a core"),
            Row.of("conntrack -E at the same", [conntrack], "% of a core"),
        ],
        [
            Verdict(
                "processor",
                measured,
                0.5,
                AT_MOST,
                "%",
                what=f"additional CPU usage of the router at {RATE:,} connections per second",
            ),
            Verdict("memory", grown, 20, AT_MOST, "MiB", what="memory for 20,000 pairs of client and port"),
            Verdict.of(
                "rate",
                ratios(rates[COUNTED], rates[NOT_COUNTED]),
                0.95,
                what="connections per second with recording ÷ without",
            ),
            Verdict.of(
                "throughput",
                ratios(speeds[COUNTED], speeds[NOT_COUNTED]),
                0.95,
                what="TCP throughput with recording ÷ without",
            ),
            Verdict.of("denial", shown, 2, AT_MOST, "s", what="time until a denied connection is shown"),
        ],
        ["both containers are on one host; for the two ratios, the router is stopped and only the kernel counts"],
    )


def _processor(side: Side, seconds: int) -> tuple[float, float]:
    """Return which part of a core the router and `conntrack -E` use for connections at a steady rate, in percent."""
    idle = cpu_seconds(side.router)
    time.sleep(seconds)
    began = cpu_seconds(side.router)
    idle = began - idle
    events = subprocess.Popen(
        kernel.inside(namespace(side.lab.name, "h1", "db"), "conntrack", "-E"),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        side.connect(RATE * seconds, rate=RATE)
        return (100 * (cpu_seconds(side.router) - began - idle) / seconds, 100 * cpu_seconds(events.pid) / seconds)
    finally:
        events.terminate()
        events.wait()


def _denial(side: Side, place: Path) -> float:
    """Return how long after a packet was refused `weave flows --denied` has it."""
    policies = place / "policies"
    if not policies.exists():
        policies.mkdir()
        (policies / "closed.json").write_text(json.dumps(_closed()))
        start_controllers(side.lab, policies)
    client = Client(side.lab.socket("h1"))
    count = _denied(client)
    began = time.monotonic()
    side.lab.execute(
        "web",
        sys.executable,
        "-ISc",
        f"import socket, sys\ns = socket.socket()\ns.settimeout(0.2)\ns.connect_ex((sys.argv[1], {CLOSED}))",
        side.address,
    )
    while _denied(client) <= count:
        if time.monotonic() > began + DEADLINE_S:
            raise CannotMeasure("a denied connection is never shown")
        time.sleep(0.02)
    return time.monotonic() - began


def _denied(client: Client) -> int:
    """Return how many connections were denied so far."""
    report = client.request_json("GET", "flows", query={"denied": "true"})
    assert isinstance(report, dict)
    return sum(flow["Connections"] for flow in report["Flows"])


def _closed() -> object:
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": "closed"},
        "spec": {
            "podSelector": {"matchLabels": {"app": "db"}},
            "ingress": [{"ports": [{"port": 1, "endPort": CLOSED - 1}]}],
        },
    }


@contextmanager
def _side() -> Iterator[Side]:
    with temporary_lab(LAB) as lab, ExitStack() as stack:
        lab.up(1)
        address = lab.run("h1", "db", arguments=["--label", "app=db"])[0]
        lab.run("h1", "web")
        inside = namespace(LAB, "h1", "db")
        for rules in (ALL_PORTS, TRACKED):
            kernel.run(*kernel.inside(inside, "nft", rules))
        stack.enter_context(_ready(inside, SERVE, str(PORT)))
        client = stack.enter_context(_ready(namespace(LAB, "h1", "web"), CLIENT, address))
        yield Side(lab, client, address)


@contextmanager
def _ready(inside: str, script: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(
        kernel.inside(inside, sys.executable, "-ISc", script, *words),
        cwd=REPOSITORY,
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    try:
        assert process.stdout is not None
        if process.stdout.readline() != "ready\n":
            raise CannotMeasure("a part of the bench does not start")
        yield process
    finally:
        process.kill()
        process.communicate()
