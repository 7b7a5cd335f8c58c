"""Services: connections by the address of a service, directly to its container, and through haproxy, in turns.

    h1  client, haproxy          h2  server

Then the time until 100 clients know that one of three containers is gone: the tables of as many network namespaces.
Also the router's CPU time for changing one service, among 10 and among 1,000 services.
"""

import argparse
import os
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import trio

from bench.framework.harness import CannotMeasure, need_program, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved, ratios, ratios_to_median
from bench.testbed.processes import answering, cpu_seconds
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import UNDERLAY, namespace
from weave.lab.state import load
from weave.model.addresses import parse_address
from weave.net.host.namespace import new_namespace
from weave.traffic.balancing.pools import BackendAddress, Frontend, Pool
from weave.traffic.balancing.slots import assign_hash_slots
from weave.traffic.services.namespaces import ServiceClient
from weave.traffic.services.tables import ContainerServiceTables

NAME = "services"
MEASURED = "a service beside its container and haproxy: connections, throughput; a change in the tables of 100 clients"
GOAL = "≥ 0.95 and ≥ 0.85 of direct; ahead of haproxy; ≤ 100 ms, ≤ 50 ms of processor time; ≤ 2 times at 1,000"
IN_SUITE = ("--rounds", "5")

LAB = "benchservices"
PORT, SERVICE_PORT, PROXY_PORT = 8080, 8082, 8081
"""The service has a server of its own: a client's port must not mean two connections to one server."""
CHUNK = 1 << 18
CONNECTIONS, CHUNKS, SHORT_TURNS = 60, 200, 5
"""What one turn takes, about 20 ms, and how many turns make a round. A busy machine changes its speed more slowly."""
FEW_SERVICES, CHANGES = 10, 20
GIGA, MILLI = 1e9, 1e3
SERVE = f"""
import contextlib, socket, sys, threading
data = bytes({CHUNK})

def serve(connection):
    with connection, contextlib.suppress(ConnectionError):  # checks end with a reset
        while asked := connection.recv(16):
            for _ in range(int(asked)):
                connection.sendall(data)
            connection.sendall(b".")

listener = socket.create_server(("0.0.0.0", int(sys.argv[1])), backlog=512)
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"""
ASK = f"""
import socket, statistics, sys, time
print("ready", flush=True)
for line in sys.stdin:
    address, port, connections, chunks = line.split()
    try:
        socket.create_connection((address, int(port)), timeout=5).close()
    except OSError:
        print(-1, flush=True)
        continue
    times = []
    for _ in range(int(connections)):
        start = time.perf_counter()
        with socket.create_connection((address, int(port)), timeout=5) as connection:
            connection.sendall(chunks.encode())
            left = int(chunks) * {CHUNK} + 1
            while left:
                left -= len(connection.recv(min(left, {CHUNK}))) or sys.exit("cut off")
        times.append(time.perf_counter() - start)
    print(statistics.median(times), flush=True)
"""
PROXY = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen service
    bind :{port}
    server one {server} check
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=15, help="times that each path is measured")
    parser.add_argument("--clients", type=int, default=100, help="clients whose tables are updated")
    parser.add_argument("--services", type=int, default=1000, help="services among which one is changed")


def measure(args: argparse.Namespace) -> Result:
    """Use the three paths in turns, then change the tables of many clients."""
    need_root()
    haproxy = need_program("haproxy", "haproxy")
    with temporary_lab(LAB) as lab, scratch(NAME) as directory, ExitStack() as running:
        lab.up(2, options=(f"--trusted-subnets={UNDERLAY}",))
        server = lab.run("h2", "server")[0].partition("/")[0]
        lab.run("h1", "client")
        proxy = lab.run("h1", "proxy")[0].partition("/")[0]
        for port in (PORT, SERVICE_PORT):
            running.enter_context(answering(lab, "h2", "server", SERVE, str(port)))
        running.enter_context(_proxy(lab, haproxy, directory, f"{server}:{PORT}"))
        words = ("service", "add", "shop", f"80:{SERVICE_PORT}", "--of", "server")
        service = lab.weave("h1", *words).strip()
        ask = running.enter_context(answering(lab, "h1", "client", ASK))
        paths = {"direct": f"{server} {PORT}", "service": f"{service} 80", "haproxy": f"{proxy} {PROXY_PORT}"}
        for path in paths.values():
            _wait(lambda path=path: ask(f"{path} 1 1"))  # type: ignore[misc]
        connecting = interleaved(
            {
                name: lambda path=path: MILLI * ask(f"{path} {CONNECTIONS} 0")  # type: ignore[misc]
                for name, path in paths.items()
            },
            SHORT_TURNS * args.rounds,
        )
        rates = interleaved(
            {
                name: lambda path=path: 8 * CHUNK * CHUNKS / GIGA / ask(f"{path} 1 {CHUNKS}")  # type: ignore[misc]
                for name, path in paths.items()
            },
            SHORT_TURNS * args.rounds,
        )
        few = _change_one(lab, range(1, FEW_SERVICES), args.rounds)
        many = _change_one(lab, range(FEW_SERVICES, args.services), args.rounds)
    elapsed, used = trio.run(_change, args.clients)
    return Result(
        NAME,
        [
            *(Row.of(f"new connection, {name}", samples, "ms") for name, samples in connecting.items()),
            *(Row.of(f"throughput, {name}", samples, "Gb/s") for name, samples in rates.items()),
            Row.of(f"change in {args.clients} clients", elapsed, "ms"),
            Row.of("its processor time", used, "ms"),
            Row.of(f"CPU time to change one of {FEW_SERVICES} services", few, "ms"),
            Row.of(f"CPU time to change one of {args.services} services", many, "ms"),
        ],
        [
            Verdict.of(
                "connections",
                ratios(connecting["direct"], connecting["service"]),
                0.95,
                what="connections per second to a service IP ÷ to the backend's own IP",
            ),
            Verdict.of(
                "throughput",
                ratios(rates["service"], rates["direct"]),
                0.85,
                what="TCP throughput to a service IP ÷ to the backend's own IP",
            ),
            Verdict.of(
                "connections to haproxy's",
                ratios(connecting["haproxy"], connecting["service"]),
                1,
                what="connections per second to a service IP ÷ through haproxy",
            ),
            Verdict.of(
                "throughput to haproxy's",
                ratios(rates["service"], rates["haproxy"]),
                1,
                what="TCP throughput to a service IP ÷ through haproxy",
            ),
            Verdict.of(
                "change",
                elapsed,
                100,
                AT_MOST,
                "ms",
                what=f"time to remove a backend from the tables of {args.clients} clients",
            ),
            Verdict.of("its cost", used, 50, AT_MOST, "ms", what="CPU time for that removal"),
            Verdict.of(
                f"change among {args.services} to among {FEW_SERVICES}",
                ratios_to_median(many, few),
                2,
                AT_MOST,
                what=f"CPU time to change one of {args.services:,} services ÷ one of {FEW_SERVICES}",
            ),
        ],
        ["client and haproxy on one host, the server on another"],
    )


def _change_one(lab: Lab, numbers: range, rounds: int) -> list[float]:
    """Add services, then change the backend port of one service. Return the CPU time of h2's router per change.

    On h1, the scan of the client's conntrack entries would hide the cost of the other services.
    """

    def put(number: int, target: int) -> None:
        client.request_or_raise(
            "PUT", "service", f"s{number}", query={"ports": f"80:{target}", "of": "server", "check": "none"}
        )

    client, router, costs = lab.client("h2"), load(lab.name).hosts["h2"].router, []
    assert router is not None
    for number in numbers:
        put(number, PORT)
    _wait(lambda: 0 if all(service["Backends"] for service in lab.report("h2")["Services"]) else -1)
    for _ in range(rounds):
        before = cpu_seconds(router.pid)
        for change in range(CHANGES):
            put(1, PORT + 1 - change % 2)
        costs.append(MILLI * (cpu_seconds(router.pid) - before) / CHANGES)
    return costs


async def _change(count: int) -> tuple[list[float], list[float]]:
    """Take one of three containers out of a service, and put it back, several times."""
    webs = tuple(BackendAddress(parse_address(f"10.32.0.{number}"), PORT) for number in (1, 2, 3))
    frontend, tables = Frontend(parse_address("10.32.0.9"), "tcp", 80), ContainerServiceTables()
    elapsed, used = [], []
    with ExitStack() as opened:
        clients = []
        for number in range(count):
            descriptor = new_namespace()
            opened.callback(os.close, descriptor)
            clients.append(ServiceClient("", f"c{number}", str(number), (), Path(f"/proc/self/fd/{descriptor}")))
        await tables.track_clients(clients, is_complete=True)
        for turn in range(9):
            began, processor = time.perf_counter(), time.process_time()
            await tables.apply_frontend_changes(
                {client: {frontend: assign_hash_slots(Pool(webs[: 3 - turn % 2]))} for client in clients}
            )
            elapsed.append(MILLI * (time.perf_counter() - began))
            used.append(MILLI * (time.process_time() - processor))
    if tables.clients != clients:
        raise CannotMeasure("not all clients have the table")
    return elapsed[1:], used[1:]  # the first time, `nft` makes the tables


def _wait(attempt: Callable[[], float]) -> None:
    """Retry until a connection succeeds: haproxy must start, and the router must health-check the backend."""
    deadline = time.monotonic() + 10
    while attempt() < 0:
        if time.monotonic() > deadline:
            raise CannotMeasure("the server does not answer")
        time.sleep(0.1)


@contextmanager
def _proxy(lab: Lab, haproxy: str, directory: Path, server: str) -> Iterator[None]:
    configuration = directory / "haproxy.cfg"
    configuration.write_text(PROXY.format(port=PROXY_PORT, server=server))
    process = subprocess.Popen(
        kernel.inside(namespace(lab.name, "h1", "proxy"), haproxy, "-db", "-f", str(configuration)),
        stderr=subprocess.DEVNULL,
    )
    try:
        yield
    finally:
        process.terminate()
        process.wait()
