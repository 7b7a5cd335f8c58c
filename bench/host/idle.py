"""The CPU time and the disk writes of idle hosts.

A Kubernetes node (see `bench.host.kube_node`) and four labs of two hosts are idle at the same time. The disk writes are
those of the node's three programs, including their logs. The labs keep their state in `/run`, so for them the bench
counts the state files that were modified.
"""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from bench.framework.harness import CannotMeasure, need_root, run
from bench.framework.report import AT_MOST, Result, Row, Verdict
from bench.host.kube_node import Node, observe_node
from bench.mesh.clusters import cluster_options
from bench.sleeve import arena
from bench.testbed.processes import READY_DEADLINE_S, cpu_seconds, end_process, written_bytes
from bench.testbed.watching import wait
from weave.lab.lab import Lab, temporary_lab
from weave.lab.names import UNDERLAY, namespace
from weave.lab.state import load

NAME = "idle"
MEASURED = (
    "idle CPU of the router, the sleeve, weave-npc, the agent, the owner of a VIP and a host of a joined cluster; "
    "bytes written to disk per idle hour and per attach"
)
GOAL = "an idle host writes nothing"
PUBLISHES_ROWS = True

LAB = "benchidle"
HOST = "h1"
VIP = str(UNDERLAY.network_address + 201)
SETTLE_S = 110.0
"""The agent first reads its membership file up to 102 s after its start. With `relatime`, that read updates the file's
access time, which the kernel can count as one written page."""
ATTACHES = 10
HOUR_S = 3600
IDLE_WRITES = "disk writes of an idle Kubernetes node"
MODIFIED_FILES = "state files modified on the other idle hosts"


def main(argv: Sequence[str]) -> int:
    """Run the bench."""
    return run(NAME, measure, argv, options=_options)


def _options(parser: argparse.ArgumentParser) -> None:
    parser.add_argument("--idle", type=float, default=60.0, help="seconds to measure; most timers repeat within 60 s")


def measure(args: argparse.Namespace) -> Result:
    """Start all hosts, measure them while they are idle, and then attach containers to the node."""
    need_root()
    with ExitStack() as stack:
        labs = [stack.enter_context(temporary_lab(f"{LAB}{suffix}")) for suffix in "abcd"]
        plain, sleeve, vip, joined = labs
        _start_pair(plain)
        _start_pair(sleeve, *arena.OPTIONS)
        _start_vip_owner(vip)
        _start_joined_clusters(joined)
        pids = {
            "router with one peer": _router_pid(plain),
            "router with one peer over the sleeve": _router_pid(sleeve),
            "sleeve": arena.sleeve_pid(namespace(sleeve.name, HOST)),
            "router that owns one VIP": _router_pid(vip),
            "router of a joined cluster": _router_pid(joined),
        }
        state_dirs = [lab.state_dir(HOST) for lab in labs]
        return observe_node(LAB, sys.executable, partial(_measure_idle, pids, state_dirs, args.idle))


def _start_pair(lab: Lab, *options: str) -> None:
    lab.up(2, options=options)
    _connect_containers(lab)


def _start_vip_owner(lab: Lab) -> None:
    lab.up(2, options=[f"--trusted-subnets={UNDERLAY}"])
    lab.weave(HOST, "expose")
    lab.run(HOST, "web", arguments=("--default-route", "--label=app=web"))
    lab.weave(
        HOST, "service", "add", "web", "80", "--of=label:app=web", f"--external-ip={VIP}", f"--prefer-host={HOST}"
    )
    wait(
        lambda: VIP in lab.execute(HOST, "ip", "neigh", "show", "proxy").stdout,
        "the host does not own the VIP",
        READY_DEADLINE_S,
    )


def _start_joined_clusters(lab: Lab) -> None:
    for number in (1, 2):
        lab.up(number, options=cluster_options(number))
    _connect_containers(lab)


def _connect_containers(lab: Lab) -> None:
    """Attach a container to each host, and wait until the containers reach each other."""
    lab.run(HOST, "p1")
    address = lab.run("h2", "p2")[0].partition("/")[0]
    wait(
        lambda: lab.execute("p1", "ping", "-c1", "-W1", address).returncode == 0,
        f"the containers of the lab {lab.name} do not reach each other",
        READY_DEADLINE_S,
    )


def _router_pid(lab: Lab) -> int:
    router = load(lab.name).hosts[HOST].router
    assert router is not None, "the host was started"
    return router.pid


def _measure_idle(lab_pids: Mapping[str, int], state_dirs: Sequence[Path], idle_s: float, node: Node) -> Result:
    pids = {**lab_pids, **{f"Kubernetes node, {name}": pid for name, pid in node.pids.items()}}
    time.sleep(SETTLE_S)
    started_at, written = time.time(), _written_by(node)
    cpu_s = {name: cpu_seconds(pid) for name, pid in pids.items()}
    time.sleep(idle_s)
    rows = [
        Row(f"CPU: {name}", (cpu_seconds(pid) - cpu_s[name]) / idle_s * 100, "% of a core")
        for name, pid in pids.items()
    ]
    per_hour = (_written_by(node) - written) / idle_s * HOUR_S
    modified = [str(path) for state in state_dirs for path in state.rglob("*") if path.stat().st_mtime > started_at]
    rows += [
        Row(IDLE_WRITES, per_hour, "B/h"),
        Row(MODIFIED_FILES, len(modified), note=" ".join(modified)),
        Row("disk writes of a Kubernetes node per attached container", _bytes_per_attach(node), "B"),
    ]
    verdicts = [
        Verdict("written", per_hour, 0, AT_MOST, "B/h", what=IDLE_WRITES),
        Verdict("modified", len(modified), 0, AT_MOST, what=MODIFIED_FILES),
    ]
    return Result(
        NAME,
        rows,
        verdicts,
        [f"measured for {idle_s:g} s; disk writes are whole pages, without the file system's journal"],
    )


def _written_by(node: Node) -> int:
    return sum(map(written_bytes, node.pids.values()))


def _bytes_per_attach(node: Node) -> float:
    written = _written_by(node)
    with ExitStack() as stack:
        for _ in range(ATTACHES):
            container = subprocess.Popen(
                ["unshare", "--net", "sh", "-c", "echo; exec sleep infinity"], stdout=subprocess.PIPE, text=True
            )
            stack.callback(end_process, container)
            assert container.stdout is not None
            container.stdout.readline()  # the network namespace exists
            _attach(node, container.pid)
        written = _written_by(node) - written
    if not written:
        raise CannotMeasure("the kernel counts no disk writes for an attach; /var/tmp must be on a disk")
    return written / ATTACHES


def _attach(node: Node, pid: int) -> None:
    environment = {**os.environ, "WEAVE_SOCKET": str(node.control_socket)}
    command = [sys.executable, "-m", "weave", "attach", f"pid:{pid}"]
    process = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    if process.returncode:
        raise CannotMeasure(f"`weave attach` failed: {process.stderr.strip()}")
