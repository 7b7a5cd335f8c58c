"""`getaddrinfo` in a Docker container (see `containers`), and the queries per second of the DNS server.

Weave DNS, dnsmasq and unbound know the same 1,000 Kubernetes services, and listen on the loopback interface with one
thread each. They are pinned to one core, and the clients to the other cores. Each server is measured under three loads:

* saturated by `dns_load.c`, with 100 queries outstanding. The goal applies to this rate. The server's CPU usage shows
  whether the server was the bottleneck.
* dnsperf, with 100 queries outstanding from 4 sockets. dnsperf can be the bottleneck.
* dnsperf, with one query at a time.
"""

import argparse
import os
import re
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

from bench.dns.containers import measure_containers
from bench.framework.harness import REPOSITORY, CannotMeasure, need_program, run, scratch
from bench.framework.report import Result, Row, Verdict
from bench.framework.stats import interleaved, median, paired_ratio
from bench.testbed.processes import cpu_seconds
from weave.lab import kernel

NAME = "dns"
MEASURED = "`getaddrinfo` in a Docker container ÷ the bridge driver; the server's queries/s ÷ dnsmasq, ÷ unbound"
GOAL = "container's name ≤ 1, public name ≤ 1.15; server ≥ 1.5"
PUBLISHES_ROWS = True
IN_SUITE = ("--rounds", "2")

HOST = "127.0.0.1"
PORTS = {"weave": 15353, "dnsmasq": 15354, "unbound": 15355}
DOMAIN = "cluster.local"
NAMES = {f"s{number:03}.shop.svc.{DOMAIN}": f"10.96.{number // 250}.{number % 250 + 1}" for number in range(1000)}
"""The names have the same length, because `dns_load.c` sends them with GSO."""
RIVALS = {"dnsmasq": "ratio", "unbound": "ratio-unbound"}
"""The label of the verdict against each server."""
GOAL_RATIO = 1.5
SATURATED_PERCENT = 85
NOT_SATURATED = "a server was not saturated, so the ratios are unreliable; repeat on an idle machine"
WARM_UP_S = 0.2
LATENCY_S = 0.3
READY_DEADLINE_S = 15.0
END_DEADLINE_S = 5.0
SLACK_S = 15.0
MICRO = 1e6


@dataclass(frozen=True, slots=True)
class Sample:
    """The results of one server in one round."""

    rate: float
    """Queries per second of the saturated server."""
    cpu_percent: float
    """CPU usage of the saturated server."""
    dnsperf_rate: float
    latency_us: float
    """The latency with one query at a time."""


@dataclass(frozen=True, slots=True)
class Clients:
    """The two load generators."""

    program: Path
    """The compiled `dns_load.c`."""
    queries: Path
    """The input file of dnsperf."""
    taskset: Sequence[str]

    @staticmethod
    def build(directory: Path, cpus: Sequence[int]) -> Clients:
        """Compile the client, and write the queries for dnsperf."""
        clients = Clients(directory / "dns_load", directory / "queries", _taskset(cpus))
        source = Path(__file__).with_name("dns_load.c")
        kernel.run(need_program("cc", "gcc"), "-O2", "-o", str(clients.program), str(source))
        clients.queries.write_text("".join(f"{name} A\n" for name in NAMES))
        return clients

    def measure(self, port: int, pid: int, seconds: float) -> Sample:
        """Measure one server under each load."""
        before = cpu_seconds(pid)
        replies, elapsed_s = self.saturate(port, seconds)
        cpu_s = cpu_seconds(pid) - before
        loaded = perf(HOST, port, self.queries, seconds / 2, inside=self.taskset)
        serial = perf(HOST, port, self.queries, LATENCY_S, "-q", "1", "-c", "1", inside=self.taskset)
        return Sample(replies / elapsed_s, cpu_s / elapsed_s * 100, loaded["rate"], serial["latency"] * MICRO)

    def saturate(self, port: int, seconds: float) -> tuple[int, float]:
        """Run `dns_load.c`; return the number of replies and the elapsed seconds."""
        queries = [_encode_query(query_id, name) for query_id, name in enumerate(NAMES)]
        command = [*self.taskset, str(self.program), str(port), str(seconds), str(len(queries[0]))]
        done = subprocess.run(
            command, input=b"".join(queries), capture_output=True, check=False, timeout=seconds + SLACK_S
        )
        if done.returncode:
            raise CannotMeasure(f"dns_load at port {port}: {done.stderr.decode().strip()}")
        replies, elapsed_s = done.stdout.split()
        return int(replies), float(elapsed_s)


def _encode_query(query_id: int, name: str) -> bytes:
    """Return a recursive query for an A record, without EDNS, as dnsperf sends it."""
    labels = b"".join(bytes([len(label)]) + label.encode() for label in name.split("."))
    return struct.pack("!6H", query_id, 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--only", choices=("containers", "server"), help="measure only this part")
    parser.add_argument("--lookup-rounds", type=int, default=7, help="times that each driver's container is measured")
    parser.add_argument("--python", default=sys.executable, help="the interpreter whose router serves the containers")
    parser.add_argument("--rounds", type=int, default=5, help="times that every server is asked")
    parser.add_argument("--seconds", type=float, default=1.0, help="time that a server is saturated in each round")


def measure(args: argparse.Namespace) -> Result:
    """Measure the selected parts."""
    parts = []
    if args.only != "server":
        parts.append(measure_containers(NAME, args.python, args.lookup_rounds))
    if args.only != "containers":
        parts.append(_measure_servers(args))
    return Result(
        NAME,
        [row for part in parts for row in part.rows],
        [verdict for part in parts for verdict in part.verdicts],
        [note for part in parts for note in part.notes],
    )


def _measure_servers(args: argparse.Namespace) -> Result:
    """Start the servers, and measure them in turns."""
    need_program("dnsperf", "dnsperf")
    *client_cpus, server_cpu = sorted(os.sched_getaffinity(0))
    if not client_cpus:
        raise CannotMeasure("the server and the client need a core each, but only one core is available")
    with scratch(NAME) as place, ExitStack() as stack:
        clients = Clients.build(place, client_cpus)
        sides = {}
        for name, command in _commands(place).items():
            process = stack.enter_context(_server(name, [*_taskset([server_cpu]), *command]))
            clients.saturate(PORTS[name], WARM_UP_S)
            sides[name] = partial(clients.measure, PORTS[name], process.pid, args.seconds)
        samples = interleaved(sides, args.rounds)
    return compare(samples, f"{args.rounds} rounds of {args.seconds:g} s in turns, each server pinned to the same core")


def _taskset(cpus: Sequence[int]) -> list[str]:
    return ["taskset", "-c", ",".join(map(str, cpus))]


def compare(samples: Mapping[str, Sequence[Sample]], note: str) -> Result:
    """Return the rows and verdicts for the samples of each server."""
    rates = {name: [sample.rate for sample in rounds] for name, rounds in samples.items()}
    dnsperf_rates = {name: [sample.dnsperf_rate for sample in rounds] for name, rounds in samples.items()}
    rows = []
    for name, rounds in samples.items():
        rows += [
            Row.of("saturated", rates[name], "queries/s", side=name),
            Row.of("CPU usage while saturated", [sample.cpu_percent for sample in rounds], "%", side=name),
            Row.of("with dnsperf", dnsperf_rates[name], "queries/s", side=name),
            Row.of("latency of a single query", [sample.latency_us for sample in rounds], "µs", side=name),
        ]
    rows += [
        Row(f"with dnsperf, weave ÷ {name}", paired_ratio(dnsperf_rates["weave"], dnsperf_rates[name]))
        for name in RIVALS
    ]
    verdicts = [
        Verdict(label, paired_ratio(rates["weave"], rates[name]), GOAL_RATIO, what=f"saturated, weave ÷ {name}")
        for name, label in RIVALS.items()
    ]
    is_saturated = all(
        median(sample.cpu_percent for sample in rounds) >= SATURATED_PERCENT for rounds in samples.values()
    )
    return Result(NAME, rows, verdicts, [note] if is_saturated else [note, NOT_SATURATED])


def _commands(place: Path) -> dict[str, list[str]]:
    hosts = place / "hosts"
    hosts.write_text("".join(f"{address} {name}\n" for name, address in NAMES.items()))
    unbound = place / "unbound.conf"
    unbound.write_text(_unbound_conf(place))
    return {
        "weave": [sys.executable, "-c", "from bench.dns.server import serve; serve()"],
        "dnsmasq": [
            need_program("dnsmasq", "dnsmasq-base"),
            "--keep-in-foreground",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            f"--addn-hosts={hosts}",
            f"--port={PORTS['dnsmasq']}",
            f"--listen-address={HOST}",
            "--bind-interfaces",
            f"--local=/{DOMAIN}/",
            "--pid-file=",
            "--user=root",
            "--log-facility=/dev/null",
        ],
        "unbound": [need_program("unbound", "unbound"), "-d", "-c", str(unbound)],
    }


def _unbound_conf(place: Path) -> str:
    options = [
        f"interface: {HOST}@{PORTS['unbound']}",
        "num-threads: 1",
        "do-daemonize: no",
        "use-syslog: no",
        'username: ""',
        'chroot: ""',
        'pidfile: ""',
        f'directory: "{place}"',
        f'logfile: "{place}/unbound.log"',
        "access-control: 127.0.0.0/8 allow",
        f'local-zone: "{DOMAIN}." static',
        *(f'local-data: "{name}. 1 IN A {address}"' for name, address in NAMES.items()),
    ]
    return "server:\n" + "".join(f"  {option}\n" for option in options) + "remote-control:\n  control-enable: no\n"


@contextmanager
def _server(name: str, command: Sequence[str]) -> Iterator[subprocess.Popen[bytes]]:
    """Run one server while the block runs, once it answers."""
    process = subprocess.Popen(command, cwd=REPOSITORY, stdin=subprocess.DEVNULL)
    try:
        _wait_answering(name, process)
        yield process
    finally:
        process.terminate()
        try:
            process.wait(END_DEADLINE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _wait_answering(name: str, process: subprocess.Popen[bytes]) -> None:
    deadline = time.monotonic() + READY_DEADLINE_S
    first = next(iter(NAMES))
    dig = [need_program("dig", "bind9-dnsutils"), f"@{HOST}", "-p", str(PORTS[name]), "+short", "+tries=1", "+time=1"]
    while time.monotonic() < deadline:
        if process.poll() is not None:
            raise CannotMeasure(f"{name} ended at once with status {process.returncode}")
        output = subprocess.run([*dig, first], capture_output=True, text=True, check=False)
        if output.stdout.strip() == NAMES[first]:
            return
        time.sleep(0.05)
    raise CannotMeasure(f"{name} does not answer on port {PORTS[name]}")


def perf(
    server: str, port: int, queries: Path, seconds: float, *options: str, inside: Sequence[str] = ()
) -> dict[str, float]:
    """Let dnsperf ask for some seconds; return what it says. `inside` is the command that runs it somewhere else."""
    command = [
        *inside,
        "dnsperf",
        "-s",
        server,
        "-p",
        str(port),
        "-d",
        str(queries),
        "-l",
        f"{seconds:g}",
        "-T",
        "1",
        *(options or ("-c", "4", "-q", "100")),
    ]
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=seconds + SLACK_S)
    patterns = {
        "rate": r"Queries per second:\s+([\d.]+)",
        "count": r"Queries completed:\s+(\d+)",
        "latency": r"Average Latency \(s\):\s+([\d.]+)",
        "good": r"Response codes:\s+NOERROR (\d+)",
    }
    matches = {name: re.search(pattern, done.stdout) for name, pattern in patterns.items()}
    output = {name: float(match[1]) for name, match in matches.items() if match is not None}
    if output.keys() != patterns.keys() or output["good"] != output["count"]:
        raise CannotMeasure(f"dnsperf at {server}, port {port}: {done.stderr.strip() or done.stdout.strip()[-400:]}")
    return output


def serve() -> None:
    """Be our side: a server that knows the services, until terminated."""
    import trio

    from weave.dns.cluster.services import ClusterService
    from weave.dns.cluster.zone import ClusterZone
    from weave.dns.records.record_store import RecordStore
    from weave.dns.server import DnsConfig, DnsServer
    from weave.model.names import PeerName

    record_store = RecordStore(me=PeerName("7a:00:00:00:00:01"), ranges=[ip_network("10.32.0.0/12")])
    record_store.cluster = ClusterZone(DOMAIN, [])
    for name, address in NAMES.items():
        service, namespace, *_ = name.split(".")
        record_store.cluster.set_service_records(name, ClusterService(namespace, service, (ip_address(address),)))
    record_store.kubernetes_services_changed()
    server = DnsServer(record_store, DnsConfig(port=PORTS["weave"], resolv_conf=Path("/dev/null")))
    server.listen([ip_address(HOST)])
    trio.run(server.run)
