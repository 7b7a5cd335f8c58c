"""HTTP rules: what the proxy adds to a request, and what a request costs it with few and with many rules.

Containers of one host: a client, and four servers that answer at once. They have no HTTP rule, 10 rules, 1,000 for
different paths, and 1,000 for different hosts. Each request has another path, and matches the rule that is tried last.

The processor time is that of haproxy. It contains the kernel's work for what haproxy sends, up to the socket of the
client or server, but neither what these two do, nor what they send. The processor time depends on the
machine, so it is also compared with a plain haproxy: a reverse proxy without rules, in a container of the same host.
"""

import argparse
import json
import os
from collections.abc import Sequence
from contextlib import ExitStack

from bench.framework.harness import need_program, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import interleaved, ratios
from bench.testbed.processes import answering, cpu_seconds
from weave.lab.controllers import start_controllers
from weave.lab.lab import Lab, temporary_lab
from weave.npc.http.config import haproxy_thread_count
from weave.npc.http.namespace import PID

NAME = "http"
MEASURED = "a request through the proxy for HTTP rules: added latency; its processor time; 1,000 rules against 10"
GOAL = "≤ 0.15 ms; ≤ 60 µs; ≤ 1.2 times"
IN_SUITE = ("--rounds", "5")

LAB = "benchhttp"
RULES = {"open": 0, "few": 10, "many": 1000, "hosts": 1000}
TITLES = {"open": "no rules", "few": "10 rules", "many": "1,000 paths", "hosts": "1,000 hosts"}
CONNECTIONS = 32
MICRO = 1e6
MILLI = 1e3

SERVE = """
import contextlib, socket, threading
answer = b"HTTP/1.1 200 OK\\r\\nContent-Length: 2\\r\\n\\r\\nok"

def serve(connection):
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    with connection, contextlib.suppress(ConnectionResetError):  # the client is killed in the end
        while connection.recv(65536):
            connection.sendall(answer)

listener = socket.create_server(("0.0.0.0", 80), backlog=100)
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()
"""

ASK = """
import itertools, json, socket, statistics, sys, time
asked = (b"GET /service999/items/%d HTTP/1.1\\r\\nHost: service999\\r\\n\\r\\n" % n for n in itertools.count())
kept = {}
print("ready", flush=True)
for line in sys.stdin:
    address, connections, requests = line.split()
    key = address, int(connections)
    if key not in kept:
        kept[key] = [socket.create_connection((address, 80), timeout=5) for _ in range(key[1])]
        for connection in kept[key]:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    times = []
    for _ in range(int(requests) // key[1]):
        start = time.perf_counter()
        for connection in kept[key]:
            connection.sendall(next(asked))
        for connection in kept[key]:
            assert connection.recv(65536).startswith(b"HTTP/1.1 200"), "refused"
        times.append(time.perf_counter() - start)
    print(json.dumps(statistics.median(times)), flush=True)
"""

PLAIN = """
import os, socket, sys
listener, configuration = socket.create_server(("0.0.0.0", 80), backlog=100), os.memfd_create("haproxy.cfg", 0)
listener.set_inheritable(True)
os.write(configuration, f'''
global
    nbthread {sys.argv[2]}
    maxconn 1000
listen plain
    mode http
    http-reuse never
    bind fd@{listener.fileno()}
    timeout connect 5s
    timeout client 1h
    timeout server 1h
    server open {sys.argv[1]}:80
'''.encode())
print("ready", flush=True)
input()
print(os.getpid(), flush=True)
os.execvp("haproxy", ["haproxy", "-db", "-f", f"/proc/self/fd/{configuration}"])
"""
"""Prints its pid after the first line of input, and then executes the plain haproxy."""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=15, help="times that the client asks each server")
    parser.add_argument("--requests", type=int, default=1600, help="requests of one sample")


def measure(args: argparse.Namespace) -> Result:
    """Ask the servers in turns, over one connection and over many."""
    need_root()
    need_program("haproxy", "haproxy")
    with temporary_lab(LAB) as lab, scratch(NAME) as directory, ExitStack() as running:
        (directory / "rules.json").write_text(
            json.dumps({"items": [_policy(name, count) for name, count in RULES.items() if count]})
        )
        lab.up(1)
        start_controllers(lab, directory)
        addresses = {name: _container(lab, name) for name in (*RULES, "client", "plain")}
        for name in RULES:
            running.enter_context(answering(lab, "h1", name, SERVE))
        ask = running.enter_context(answering(lab, "h1", "client", ASK))
        threads = str(haproxy_thread_count(os.cpu_count() or 1))
        plain = int(running.enter_context(answering(lab, "h1", "plain", PLAIN, addresses["open"], threads))("start"))

        def latency(name: str) -> float:
            return MILLI * ask(f"{addresses[name]} 1 {args.requests // 4}")

        def cost(name: str) -> float:
            ask(f"{addresses[name]} {CONNECTIONS} {CONNECTIONS}")
            pid = plain if name == "plain" else _proxy_pid(lab)
            before = cpu_seconds(pid)
            ask(f"{addresses[name]} {CONNECTIONS} {4 * args.requests}")
            return MICRO * (cpu_seconds(pid) - before) / (4 * args.requests)

        times = interleaved({name: lambda name=name: latency(name) for name in RULES}, args.rounds)
        costs = interleaved(
            {name: lambda name=name: cost(name) for name in ("plain", "few", "many", "hosts")}, args.rounds
        )
    added = [proxied - direct for proxied, direct in zip(times["few"], times["open"], strict=True)]
    return Result(
        NAME,
        [
            *(Row.of(f"request, {title}", times[name], "ms") for name, title in TITLES.items()),
            Row.of("processor time of a plain haproxy", costs["plain"], "µs"),
            *(
                Row.of(f"processor time of the proxy, {TITLES[name]}", costs[name], "µs")
                for name in RULES
                if RULES[name]
            ),
            Row.of("10 rules ÷ plain haproxy", [a / b for a, b in zip(costs["few"], costs["plain"], strict=True)]),
        ],
        [
            Verdict.of("added", added, 0.15, AT_MOST, "ms", what="latency that HTTP rules add to a request"),
            Verdict.of("cost", costs["few"], 60, AT_MOST, "µs", what="CPU time of haproxy per request, with 10 rules"),
            Verdict.of(
                "many rules",
                ratios(costs["many"], costs["few"]),
                1.2,
                AT_MOST,
                what="CPU time per request with 1,000 path rules ÷ with 10",
            ),
            Verdict.of(
                "many hosts",
                ratios(costs["hosts"], costs["few"]),
                1.2,
                AT_MOST,
                what="CPU time per request with 1,000 host rules ÷ with 10",
            ),
        ],
        [f"HTTP keep-alive; latency with one connection, CPU time with {CONNECTIONS} connections"],
    )


def _policy(name: str, count: int) -> object:
    patterns = [
        {"host": f"service{number}"} if name == "hosts" else {"method": "GET", "path": f"/service{number}/items/[0-9]+"}
        for number in range(1000 - count, 1000)
    ]
    return {
        "apiVersion": "cilium.io/v2",
        "kind": "CiliumNetworkPolicy",
        "metadata": {"name": name},
        "spec": {
            "endpointSelector": {"matchLabels": {"app": name}},
            "ingress": [
                {
                    "fromEndpoints": [{"matchLabels": {"app": "client"}}],
                    "toPorts": [{"ports": [{"port": "80", "protocol": "TCP"}], "rules": {"http": patterns}}],
                }
            ],
        },
    }


def _container(lab: Lab, name: str) -> str:
    return lab.run("h1", name, arguments=["--label", f"app={name}"])[0].partition("/")[0]


def _proxy_pid(lab: Lab) -> int:
    return int((lab.npc_socket("h1").with_suffix(".http") / PID).read_text())
