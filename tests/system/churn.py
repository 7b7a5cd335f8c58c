"""Containers that come and go leave nothing behind.

    .venv/bin/python -m tests.system.churn --cycles 2000 --endpoints 5000

h1 attaches and detaches containers. A simulated peer on h3 (`crowd`) announces and withdraws endpoints, which h1 and h2
program and remove. Snapshots of both hosts before and afterwards must be equal: devices, FDB entries, neighbours,
multicast groups, nftables, allocated addresses, gossip, rows of the state file, open files, threads, and memory.
"""

import argparse
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from tests.lab.world import Box, World, world
from tests.scripts import read_script
from weave.errors import EnvironmentFailure
from weave.lab import kernel
from weave.lab.names import namespace, underlay_address

HOSTS = ("h1", "h2")
BOXES = 8
"""Containers that are attached and detached, again and again."""
WARM_UP_CYCLES = 40
"""Cycles before the first snapshot, in which caches and pools fill."""
CLEANUP_S = 60.0
"""A router removes thousands of endpoints one by one."""
MEMORY_KIB = 6 * 1024
"""By how much a router may have grown: the allocator keeps what it got, and freed addresses rest for a while."""
MAX_TOMBSTONES = 64
"""For each peer in each gossip channel."""

COUNTED = ("files", "threads")
Snapshot = Mapping[str, object]


def churn(cycles: int, endpoints: int) -> None:
    """Run the cycles, and raise `AssertionError` if anything is left behind."""
    with world("churn", 3, ()) as net, ExitStack() as stack:
        net.lab.kill("h3", signal.SIGTERM)
        toggle = stack.enter_context(crowd(net, endpoints))
        boxes = [stack.enter_context(net.box("h1", f"b{number}")) for number in range(BOXES)]

        def run_cycles(count: int) -> None:
            toggle()
            wait_for_endpoints(net, endpoints)
            attach_and_detach(net, boxes, count)
            toggle()
            wait_for_endpoints(net, 0)

        run_cycles(WARM_UP_CYCLES)
        before, memory = stable_snapshots(net), {host: resident(net, host) for host in HOSTS}
        run_cycles(cycles)
        for host in HOSTS:
            wait_for_cleanup(net, host, before[host])
            grown = resident(net, host) - memory[host]
            print(f"{host}: {cycles} cycles, {endpoints} endpoints: {grown:+} KiB, from {memory[host]} KiB")
            assert grown < MEMORY_KIB, f"{host} has grown by {grown} KiB"


@contextmanager
def crowd(net: World, endpoints: int) -> Iterator[Callable[[], None]]:
    """Have a crowd on h3 that comes when the result is called, goes when it is called again, and so on."""
    words = kernel.inside(
        namespace(net.lab.name, "h3"),
        sys.executable,
        "-m",
        "tests.lab.crowd",
        str(underlay_address(3)),
        str(underlay_address(1)),
        str(endpoints),
    )
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None

        def toggle() -> None:
            assert process.stdin is not None
            assert process.stdout is not None
            print(file=process.stdin, flush=True)
            assert process.stdout.readline() in ("here\n", "gone\n")

        try:
            assert process.stdout.readline() == "joined\n"
            for host in HOSTS:
                net.wait(
                    host,
                    lambda seen: any(row["NickName"] == "crowd" and row["Mode"] == "vxlan" for row in seen["Links"]),
                    "does not see the crowd",
                )
            yield toggle
        finally:
            process.kill()


def wait_for_cleanup(net: World, host: str, before: Snapshot) -> None:
    """Wait until a host has what it had before, and nothing else."""
    left: dict[str, tuple[object, object]] = {}

    def compare() -> bool:
        nonlocal left
        left = differences(before, snapshot(net, host))
        return not left

    try:
        net.until(compare, bool, "something is left", CLEANUP_S)
    except EnvironmentFailure as exc:
        raise AssertionError(f"{host}: {exc}; before and after: {left}") from exc


def attach_and_detach(net: World, boxes: list[Box], cycles: int) -> None:
    """Attach and detach."""
    for number in range(cycles):
        box = boxes[number % len(boxes)]
        net.attach("h1", box)
        net.lab.client("h1").request_or_raise("DELETE", "attachment", box.netns)


def wait_for_endpoints(net: World, endpoints: int) -> None:
    """Wait until both hosts have programmed that many interfaces of the crowd."""
    for host in HOSTS:
        net.until(
            lambda host=host: net.inside(host, "bridge", "fdb", "show", "dev", "vxlan-6784").count(  # type: ignore[misc]
                " dst 198.51.100.3 "
            ),
            lambda seen: seen == endpoints + 1,
            f"{host} does not have them all",
            CLEANUP_S,
        )


def stable_snapshots(net: World) -> dict[str, Snapshot]:
    """Return what both hosts have, once it does not change any more."""
    seen: list[dict[str, Snapshot]] = [{}]

    def again() -> bool:
        seen.append({host: snapshot(net, host) for host in HOSTS})
        return seen[-1] == seen[-2]

    net.until(again, bool, "the hosts do not come to rest", CLEANUP_S)
    return seen[-1]


def differences(before: Snapshot, after: Snapshot) -> dict[str, tuple[object, object]]:
    """Return the entries that differ. Open files and threads may decrease, because idle ones are closed."""
    return {
        name: (was, after[name])
        for name, was in before.items()
        if after[name] != was and not (name in COUNTED and after[name] < was)
    }  # type: ignore[operator]


def snapshot(net: World, host: str) -> Snapshot:
    """Return weave's state on a host."""
    report, pid = net.report(host), net.pid(host)
    forwarding = net.inside(host, "bridge", "fdb", "show").splitlines()
    groups = net.inside(host, "bridge", "mdb", "show").splitlines()
    return {
        "devices": sorted(kernel.list_interfaces(namespace(net.lab.name, host))),
        "forwarding": sorted(line for line in forwarding if "extern_learn" in line or " dst " in line),
        "neighbours": sorted(net.inside(host, "ip", "neigh", "show", "nud", "permanent").splitlines()),
        "groups": sorted(line for line in groups if " port veth" in line),
        "nftables": sorted(net.inside(host, "nft", "-s", "list", "ruleset").split()),
        "addresses": (report["IPAM"]["ActiveIPs"], report["IPAM"]["PendingAllocates"]),
        "names": len(report["DNS"]["Entries"]),
        "endpoints": sorted(row["MAC"] for row in report["Endpoints"]),
        "gossip": not any(count > 2 * MAX_TOMBSTONES for count in gossip(net, host).values()),
        "rows": rows(net.state(host) / "weave.db"),
        "files": len(os.listdir(f"/proc/{pid}/fd")),
        "threads": len(os.listdir(f"/proc/{pid}/task")),
    }


def gossip(net: World, host: str) -> dict[str, float]:
    """Return how many entries of each channel a router holds, but of the ring, which may be cut into more blocks."""
    text = net.python(host, GET_METRICS)
    found = dict(line.rsplit(" ", 1) for line in text.splitlines() if line.startswith("weave_gossip_entries{"))
    return {name: float(count) for name, count in found.items() if '"ipam"' not in name}


def rows(database: Path) -> dict[str, int]:
    """Return how many rows a state file has of what belongs to containers, by table."""
    with tempfile.TemporaryDirectory() as name:
        for file in database.parent.glob(database.name + "*"):
            shutil.copy(file, name)
        with closing(sqlite3.connect(Path(name) / database.name)) as connection:
            try:
                found = Counter(dict(connection.execute("SELECT tab, count(*) FROM entry GROUP BY tab")))
            except sqlite3.DatabaseError:  # copied in the middle of a write
                return {}
    return {table: found[table] for table in ("router.containers", "router.names", "router.leases", "ipam.used")}


def resident(net: World, host: str) -> int:
    """Return the anonymous memory of a router, in KiB."""
    status = Path(f"/proc/{net.pid(host)}/status").read_text()
    return int(next(line.split()[1] for line in status.splitlines() if line.startswith("RssAnon:")))


GET_METRICS = read_script("http/get_local_metrics")


def main() -> int:
    """Run the given number of cycles."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--cycles", type=int, default=2000, help="how often a container is attached and detached")
    parser.add_argument("--endpoints", type=int, default=5000, help="interfaces of the crowd")
    args = parser.parse_args()
    churn(args.cycles, args.endpoints)
    return 0


if __name__ == "__main__":
    sys.exit(main())
