"""Observe a lab, for the demo and the tests: read reports, open connections, and poll."""

import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from weave.errors import EnvironmentFailure, WeaveError
from weave.lab.lab import Lab

MIN_POLL_INTERVAL_S = 0.05
MAX_POLL_INTERVAL_S = 0.4
POLL_BACKOFF = 0.2
"""The interval is this share of the time waited so far. A poll costs from 5 ms (a report) to 250 ms (a command)."""

SERVER = """
import socket, sys
s = socket.create_server(("0.0.0.0", int(sys.argv[1])), backlog=64)
while True:
    c, _ = s.accept()
    c.sendall(sys.argv[2].encode())
    c.close()
"""
"""A TCP server that sends its name to each client."""

CLIENT = """
import socket, sys, time
until = time.monotonic() + 5
def visit(place):
    while True:
        try:
            c = socket.create_connection((place, int(sys.argv[1])), timeout=5)
            c.settimeout(5)
            return c.makefile().read() or "-"
        except ConnectionRefusedError as exc:  # the server is not listening yet
            if time.monotonic() > until:
                return f"ERROR {exc}"
            time.sleep(0.05)
        except OSError as exc:
            return f"ERROR {exc}"
for place in sys.argv[2:]:
    print(place, visit(place))
"""
"""A TCP client that connects to all given addresses and prints the responses."""

RESOLVE = """
import socket, sys
for name in sys.argv[1:]:
    try:
        print(name, *sorted({a[4][0] for a in socket.getaddrinfo(name, 80, type=socket.SOCK_STREAM)}))
    except OSError as exc:
        print(name, "ERROR", exc)
"""

STREAM = """
import socket, sys, time
c = socket.create_connection((sys.argv[1], int(sys.argv[2])), timeout=5)
c.settimeout(5)
sent, until = 0, time.monotonic() + float(sys.argv[3])
while time.monotonic() < until:
    c.sendall(b"x" * 64)
    assert len(c.recv(64, socket.MSG_WAITALL)) == 64
    sent += 1
    time.sleep(0.005)
print(sent)
"""
"""A TCP client that exchanges small messages with `ECHO` for some seconds, and prints the number of messages."""

ECHO = """
import socket, sys
s = socket.create_server(("0.0.0.0", int(sys.argv[1])))
while True:
    c, _ = s.accept()
    while data := c.recv(65536):
        c.sendall(data)
    c.close()
"""


def wait_for[Result](
    poll: Callable[[], Result], accept: Callable[[Result], bool], failure_message: str, deadline_s: float
) -> Result:
    """Call `poll` until `accept` approves a result, and return that result.

    After `deadline_s`, raise `EnvironmentFailure` with a message that starts with `failure_message`.
    """
    started = time.monotonic()
    while True:
        failure = ""
        try:
            seen = poll()
            if accept(seen):
                return seen
        except WeaveError as exc:
            failure = f" ({exc})"
        waited_s = time.monotonic() - started
        if waited_s > deadline_s:
            raise EnvironmentFailure(f"{failure_message} within {deadline_s:g} s{failure}")
        time.sleep(min(max(MIN_POLL_INTERVAL_S, POLL_BACKOFF * waited_s), MAX_POLL_INTERVAL_S))


def report_section(report: Mapping[str, object], name: str) -> Mapping[str, object]:
    """Return the section `name` of a router's status report."""
    part = report.get(name)
    if not isinstance(part, dict):
        raise EnvironmentFailure(f"the router's status report has no section {name}")
    return part


def report_table_rows(section_data: Mapping[str, object], name: str) -> list[Mapping[str, object]]:
    """Return the JSON objects listed under the key `name` in a section of a router's status report."""
    listed = section_data.get(name)
    return [row for row in listed if isinstance(row, dict)] if isinstance(listed, list) else []


def connected_peers(report: Mapping[str, object]) -> set[str]:
    """Return the nicknames of a router's connected peers."""
    connections = report_table_rows(report_section(report, "Router"), "Connections")
    return {str(row["NickName"]) for row in connections if row.get("State") == "established"}


def run(lab: Lab, location: str, *words: str, timeout: float = 30.0) -> str:
    """Run a command on a host or in a container; if it fails, raise `EnvironmentFailure` with its last output line."""
    done = lab.execute(location, *words, timeout=timeout)
    if done.returncode:
        lines = (done.stderr or done.stdout).strip().splitlines() or [f"exit status {done.returncode}"]
        raise EnvironmentFailure(f"`{' '.join(words)[:120]}` in {location}: {lines[-1]}")
    return done.stdout


@contextmanager
def run_in_background(lab: Lab, location: str, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command in a container for the duration of the `with` block."""
    command, environment = lab.command(location, words)
    process = subprocess.Popen(
        command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def index_by_first_word(lines: Sequence[str]) -> dict[str, str]:
    """Map the first word of each line to the rest of the line."""
    return {line.partition(" ")[0]: line.partition(" ")[2].strip() for line in lines if line.strip()}
