"""VIP failover: downtime after the owner loses power and after `weave stop`, compared with keepalived; a busy drain.

    h1, h2  a server each, the address of the service, and one of keepalived        outside  calls both addresses

A host without power is unplugged from the underlay, and takes its server with it. keepalived has its defaults, and
forwards to the server of its own host. For the drain, finished UDP queries fill the owner's conntrack table, and a
client keeps using its TCP connections.
"""

import argparse
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

from bench.framework.harness import CannotMeasure, need_root, run, scratch
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.framework.stats import ratios
from bench.testbed.processes import answering
from weave.lab import kernel
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import SWITCH, UNDERLAY, namespace
from weave.traffic.vip.kernel.lan import LEASE_ADDRESS

NAME = "outside"
MEASURED = "time without an answer at an outside address after a power cut and after a stop of its holder; keepalived"
GOAL = "≤ 1.5 s after a power cut, ≤ 0.3 s after `weave stop`; sooner than keepalived; a drain loses no connection"

LAB = "benchoutside"
OURS, THEIRS = (str(UNDERLAY.network_address + number) for number in (201, 202))
PORT = 8080
HOSTS = ("h1", "h2")
WATCHED_S, STOP_WATCHED_S = 9, 4
LONGEST_CALL_S = 0.2
SETTLE_S = 30.0
PORTS_PER_SOURCE = 60_000
Ask = Callable[[str], float]
SERVE = """
import socket, sys
server = socket.create_server(("0.0.0.0", int(sys.argv[1])), backlog=512)
print("ready", flush=True)
while True:
    client, _ = server.accept()
    try:
        client.sendall(b"x")
        client.close()
    except OSError:
        pass  # a check of the router
"""
CALL = """
import socket, sys, time
print("ready", flush=True)
for line in sys.stdin:  # an address, and for how long to call it: the longest time without an answer
    address, seconds = line.split()
    last = time.monotonic()
    until, longest = last + float(seconds), 0.0
    while time.monotonic() < until:
        try:
            with socket.create_connection((address, 80), 0.1) as server:
                server.settimeout(0.1)
                if server.recv(1):
                    now = time.monotonic()
                    longest, last = max(longest, now - last), now
        except OSError:
            pass
        time.sleep(0.005)
    print(max(longest, time.monotonic() - last), flush=True)
"""
ECHO_PORT = 7000
ECHO = """
import resource, selectors, socket, sys
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
server = socket.create_server(("0.0.0.0", int(sys.argv[1])), backlog=4096)
queries = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
queries.bind(("0.0.0.0", int(sys.argv[1])))
selector = selectors.DefaultSelector()
selector.register(server, selectors.EVENT_READ)
selector.register(queries, selectors.EVENT_READ)
print("ready", flush=True)
while True:
    for key, _ in selector.select():
        if key.fileobj is server:
            selector.register(server.accept()[0], selectors.EVENT_READ)
        elif key.fileobj is queries:
            queries.sendto(*queries.recvfrom(100))
        else:
            try:
                is_open = key.fileobj.send(key.fileobj.recv(100))
            except OSError:
                is_open = False
            if not is_open:
                selector.unregister(key.fileobj).fileobj.close()
"""
BUSY_CLIENT = """
import resource, socket, sys, time
resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
server, sources, connections = (sys.argv[1], int(sys.argv[2])), sys.argv[3:], []
def query(number):
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
        client.bind((sources[number % len(sources)], 1024 + number // len(sources)))
        client.sendto(b"?", server)
        if number % 100 == 0:  # lets the servers keep up
            client.settimeout(5)
            client.recv(1)
def works(connection):
    try:
        connection.sendall(b"?")
        return connection.recv(1) == b"?"
    except OSError:
        return False
print("ready", flush=True)
for line in sys.stdin:  # a command and a count; the result is the number of working connections
    command, count = line.split()
    for number in range(int(count)):
        if command == "query":
            query(number)
        elif command == "connect":
            connections.append(socket.create_connection(server, 10))
        else:
            connections = [*filter(works, connections)]
    print(len(connections), flush=True)
"""
KEEPALIVED = """
vrrp_instance A {{
  state BACKUP
  interface eth0
  virtual_router_id 51
  priority {priority}
  virtual_ipaddress {{ {address}/32 }}
}}
"""
LEAD = """
table ip vrrp {{
  chain arriving {{
    type nat hook prerouting priority -100; ip daddr {address} tcp dport 80 dnat to {server}:{port};
  }}
  chain leaving {{
    type nat hook postrouting priority 90; oifname "weave" ct status dnat ct original ip daddr {address} masquerade;
  }}
}}
"""


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--rounds", type=int, default=3, help="times that each holder fails")
    parser.add_argument("--entries", type=int, default=200_000, help="finished UDP queries before the drain")
    parser.add_argument("--connections", type=int, default=1000, help="open TCP connections during the drain")


def measure(args: argparse.Namespace) -> Result:
    """Fail the VIP owners in turn, and measure the time until the VIP answers again."""
    need_root()
    keepalived = shutil.which("keepalived")
    with temporary_lab(LAB) as lab, scratch(NAME) as directory, ExitStack() as running:
        lab.up(len(HOSTS), options=(f"--trusted-subnets={UNDERLAY}",))
        _plug_in_client()
        ask = running.enter_context(answering(lab, SWITCH, "outside", CALL))
        for host, priority in zip(HOSTS, (150, 100), strict=True):
            lab.weave(host, "expose")
            name = f"server-{host}"
            server = lab.run(host, name, arguments=("--default-route", "--label=app=web"))[0].partition("/")[0]
            running.enter_context(answering(lab, host, name, SERVE, str(PORT)))
            running.enter_context(answering(lab, host, name, ECHO, str(ECHO_PORT)))
            if keepalived:
                running.enter_context(_keepalived(keepalived, directory, host, priority, server))
        lab.weave("h1", "service", "add", "shop", f"80:{PORT}", "--of", "label:app=web", "--outside", OURS)
        for address in (OURS, THEIRS) if keepalived else (OURS,):
            _wait(lambda address=address: ask(f"{address} 0.3") < LONGEST_CALL_S, address)  # type: ignore[misc]
        cut, stopped, rival = [], [], []
        for _ in range(args.rounds):
            cut.append(_gap(lab, ask, _holder(lab), is_cut=True))
            stopped.append(_gap(lab, ask, _holder(lab), is_cut=False))
            if keepalived:
                rival.append(_rival_gap(ask))
        drain_rows, lost = _drain_under_load(lab, args.entries, args.connections)
    result = Result(
        NAME,
        [Row.of("power cut of the holder", cut, "s"), Row.of("weave stop", stopped, "s")],
        [
            Verdict.of("power cut", cut, 1.5, AT_MOST, "s", what="downtime of a VIP after its owner loses power"),
            Verdict.of("stop", stopped, 0.3, AT_MOST, "s", what="downtime of a VIP after `weave stop` on its owner"),
        ],
    )
    result.rows += drain_rows
    result.verdicts.append(
        Verdict(
            "connections lost in a drain",
            lost,
            0,
            AT_MOST,
            what=f"TCP connections lost in `weave drain`, out of {args.connections:,}",
        )
    )
    if rival:
        result.rows.append(Row.of("power cut, keepalived", rival, "s"))
        result.verdicts.append(
            Verdict.of(
                "keepalived's power cut to ours",
                ratios(rival, cut),
                1,
                what="downtime after a power cut, keepalived with its default timers ÷ weave",
            )
        )
    else:
        result.notes.append("not compared with keepalived, which is not installed (Debian package keepalived)")
    return result


def _drain_under_load(lab: Lab, entries: int, connections: int) -> tuple[list[Row], float]:
    """Drain the owner of a busy VIP. Return the measurements, and the number of lost connections."""
    sources = [str(UNDERLAY.network_address + 100 + number) for number in range(entries // PORTS_PER_SOURCE + 1)]
    for source in sources:
        kernel.run("ip", "-n", namespace(LAB, SWITCH, "outside"), "address", "add", f"{source}/24", "dev", "eth0")
    ports = (str(ECHO_PORT), f"{ECHO_PORT}/udp")
    lab.weave("h1", "service", "add", "echo", *ports, "--of", "label:app=web", "--outside", OURS)
    _wait(lambda: all(_has_all_backends(lab, host) for host in HOSTS), OURS)
    owner = _holder(lab)
    lab.execute(owner, "sysctl", "-qw", "net.netfilter.nf_conntrack_udp_timeout=600")  # a slow client keeps up too
    with answering(lab, SWITCH, "outside", BUSY_CLIENT, OURS, str(ECHO_PORT), *sources) as client:
        client(f"connect {connections}")
        client(f"query {entries}")
        tracked = int(lab.execute(owner, "sysctl", "-n", "net.netfilter.nf_conntrack_count").stdout)
        started_at = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            drain = pool.submit(lab.execute, owner, "weave", "drain", timeout=60)
            while not drain.done():
                client("use 1")
        duration_s = time.monotonic() - started_at
        lost = connections - client("use 2")
    if drain.result().returncode or _holder(lab) == owner:
        raise CannotMeasure(f"the drain has failed, and has lost {lost:g} connections: {drain.result().stderr}")
    return [
        Row("conntrack entries of the drained owner", tracked),
        Row("weave drain", duration_s, "s"),
        Row("connections lost in the drain", lost, note=f"of {connections}"),
    ], lost


def _has_standby(lab: Lab, host: str) -> bool:
    return any(candidate["State"] == "next" for vip in lab.report(host)["Outside"] for candidate in vip["Hosts"])


def _has_all_backends(lab: Lab, host: str) -> bool:
    """Return whether a host reports every backend of every service as up."""
    states = [[backend["State"] for backend in service["Backends"]] for service in lab.report(host)["Services"]]
    return states == [["up"] * len(HOSTS)] * 2


def _plug_in_client() -> None:
    outside = namespace(LAB, SWITCH, "outside")
    kernel.add_namespace(outside)
    kernel.plug(
        namespace(LAB, SWITCH),
        outside,
        port="outside",
        mac="02:1a:b0:01:00:02",
        address=f"{UNDERLAY.network_address + 250}/{UNDERLAY.prefixlen}",
    )


def _holder(lab: Lab) -> str:
    """Return the owner of the VIP, as both hosts report it."""
    deadline = time.monotonic() + SETTLE_S
    while time.monotonic() < deadline:
        reported = {str(row["Holder"]) for host in HOSTS for row in lab.report(host)["Outside"]}
        if len(reported) == 1 and reported <= {*HOSTS}:
            return reported.pop()
        time.sleep(0.2)
    raise CannotMeasure(f"the hosts do not agree on the owner of {OURS}")


def _gap(lab: Lab, ask: Ask, holder: str, *, is_cut: bool) -> float:
    """Return the downtime after the VIP owner fails. The failed host is restored afterwards."""
    _wait(lambda: all(_has_standby(lab, host) for host in HOSTS), OURS)
    with _later(lambda: _fail(lab, holder, is_cut=is_cut)):
        longest = ask(f"{OURS} {WATCHED_S if is_cut else STOP_WATCHED_S}")
    there = namespace(LAB, holder)
    if is_cut:  # a machine that was off has lost its VIP lease
        kernel.run("ip", "-n", there, "address", "flush", "dev", "lo", "to", str(LEASE_ADDRESS))
        kernel.run("ip", "-n", namespace(LAB, SWITCH), "link", "set", holder, "up")
    lab.start(holder)
    return longest


def _fail(lab: Lab, holder: str, *, is_cut: bool) -> None:
    if is_cut:
        kernel.run("ip", "-n", namespace(LAB, SWITCH), "link", "set", holder, "down")
        lab.kill(holder)
    else:
        lab.execute(holder, "weave", "stop")


def _rival_gap(ask: Ask) -> float:
    """Return the downtime after keepalived's master loses power."""
    port = ("ip", "-n", namespace(LAB, SWITCH), "link", "set", HOSTS[0])
    with _later(lambda: kernel.run(*port, "down")):
        longest = ask(f"{THEIRS} {WATCHED_S}")
    kernel.run(*port, "up")
    _wait(
        lambda: (
            THEIRS in kernel.run("ip", "-n", namespace(LAB, HOSTS[0]), "address", "show", "dev", "eth0")
            and ask(f"{THEIRS} 0.3") < LONGEST_CALL_S
        ),
        THEIRS,
    )
    return longest


@contextmanager
def _later(job: Callable[[], object]) -> Iterator[None]:
    """Do something a moment after the block has begun."""
    timer = threading.Timer(1.0, job)
    timer.start()
    yield
    timer.join()


def _wait(holds: Callable[[], bool], address: str) -> None:
    deadline = time.monotonic() + SETTLE_S
    while not holds():
        if time.monotonic() > deadline:
            raise CannotMeasure(f"the VIP {address} does not answer")
        time.sleep(0.1)


@contextmanager
def _keepalived(program: str, directory: Path, host: str, priority: int, server: str) -> Iterator[None]:
    """Run keepalived on a host, with the rules that forward to the server."""
    there, place = namespace(LAB, host), directory / host
    place.mkdir()
    (place / "conf").write_text(KEEPALIVED.format(priority=priority, address=THEIRS))
    kernel.run(*kernel.inside(there, "nft", "-f", "-"), stdin=LEAD.format(address=THEIRS, server=server, port=PORT))
    with (place / "log").open("wb") as log:
        process = subprocess.Popen(
            kernel.inside(
                there,
                program,
                "-n",
                "-l",
                "-P",
                "-f",
                str(place / "conf"),
                "-p",
                str(place / "pid"),
                "-r",
                str(place / "vrrp"),
            ),
            stdout=log,
            stderr=log,
        )
    try:
        yield
    finally:
        process.terminate()
        process.wait()
