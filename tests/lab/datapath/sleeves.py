"""Find a lab's sleeve processes, and wait for links that use the sleeve."""

import os
import signal
from pathlib import Path

from tests.lab.world import World, names_of
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import namespace

MAX_LOST_PINGS = 10
"""A fifth of a second of pings. A restart of the sleeve loses more."""
HOSTS = ("h1", "h2", "h3")
TRANSFER = read_script("tcp/bulk_echo_client")


def sleeved(world: World, *hosts: str) -> None:
    """Wait until every pair of hosts has an encrypted path."""
    names = hosts or HOSTS
    for host in names:
        others = set(names) - {host}
        world.wait(host, lambda seen, others=others: others <= up(seen), "has no sleeve to all others")  # type: ignore[misc]


def up(report) -> set[str]:
    return {
        row["NickName"]
        for row in report["Links"]
        if row["Mode"] == "sleeve"
        and row["Quality"] is not None
        and row["Quality"]["RTTms"] is not None
        and "no answer" not in row["Reason"]
    }


def sleeve_pid(world: World, host: str) -> int:
    """Return the process id of a host's sleeve."""
    [pid] = sleeve_pids(world, host)
    return pid


def sleeve_pids(world: World, host: str) -> list[int]:
    """Return the process ids of a host's sleeves."""
    return [
        pid for pid in kernel.pids_in(namespace(world.lab.name, host)) if b"weave.net.sleeve.main" in command_of(pid)
    ]


def command_of(pid: int) -> bytes:
    """Return the command line of a process; nothing if it has already exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except FileNotFoundError, ProcessLookupError:
        return b""


def kill_sleeve_and_await_recovery(net: World) -> None:
    """Kill the sleeve of h2, and wait until a new sleeve carries the traffic of its containers."""
    address = names_of(net.report("h1"))["c2"]
    before = sleeve_pid(net, "h2")
    os.kill(before, signal.SIGKILL)
    net.until(lambda: sleeve_pids(net, "h2"), lambda pids: len(pids) == 1 and pids != [before], "no new sleeve")
    sleeved(net, "h1", "h2")
    net.until(lambda: net.reaches("c1", address), bool, "c2 is not reached")


LOSE = """
table bridge lossy {
  chain forward {
    type filter hook forward priority 0;
    ip saddr { 198.51.100.1, 198.51.100.3 } ip daddr { 198.51.100.1, 198.51.100.3 } numgen random mod 100 < 30 drop
  }
}
"""
