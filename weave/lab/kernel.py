"""Create a lab's namespaces, underlay bridge and partition rules with iproute2 and nft.

Users can run the same commands by hand. If a command fails, the error quotes the last line of its output.
"""

import json
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path

from weave.errors import EnvironmentFailure

COMMAND_TIMEOUT_S = 20.0
NETNS_DIR = Path("/run/netns")
CUT_TABLE = "weavelab"


def run(*words: str, stdin: str | None = None) -> str:
    """Run a command and return its output; on failure, raise `EnvironmentFailure` with its last output line."""
    try:
        done = subprocess.run(
            words, input=stdin, capture_output=True, text=True, timeout=COMMAND_TIMEOUT_S, check=False
        )
    except FileNotFoundError as exc:
        raise EnvironmentFailure(f"{words[0]} is not installed; the lab needs iproute2 and nftables") from exc
    except subprocess.TimeoutExpired as exc:
        raise EnvironmentFailure(f"`{' '.join(words)}` did not finish within {COMMAND_TIMEOUT_S:g} s") from exc
    if done.returncode:
        lines = (done.stderr or done.stdout).strip().splitlines() or [f"exit status {done.returncode}"]
        if "mount --make-rslave /" in lines[-1]:
            raise EnvironmentFailure(
                "a lab needs the chroot's root directory DIR to be a mount point; leave "
                "the chroot, run `mount --bind DIR DIR`, and enter the chroot again"
            )
        raise EnvironmentFailure(f"`{' '.join(words)}` failed: {lines[-1]}")
    return done.stdout


def inside(namespace: str, *words: str) -> list[str]:
    """Return the command that runs `words` in a namespace, with the namespace's own /etc files."""
    return ["ip", "netns", "exec", namespace, *words]


def namespaces(prefix: str) -> list[str]:
    """Return the sorted names of the network namespaces with this prefix."""
    if not NETNS_DIR.is_dir():
        return []
    return sorted(entry.name for entry in NETNS_DIR.iterdir() if entry.name.startswith(prefix))


def add_namespace(name: str) -> None:
    """Create a network namespace, with the loopback device up."""
    run("ip", "netns", "add", name)
    run("ip", "-n", name, "link", "set", "lo", "up")


def delete_namespace(name: str) -> None:
    """Remove a namespace and its devices."""
    run("ip", "netns", "delete", name)


def pids_in(name: str) -> list[int]:
    """Return the PIDs of the processes in a namespace."""
    return [int(word) for word in run("ip", "netns", "pids", name).split()]


def add_switch(name: str) -> None:
    """Create the underlay: a namespace with a learning bridge, without a forwarding delay."""
    add_namespace(name)
    # the underlay is plain Ethernet, so iptables must not filter it
    run("ip", "netns", "exec", name, "sysctl", "-q", "-w", "net.ipv6.conf.all.disable_ipv6=1")
    run("ip", "-n", name, "link", "add", "br0", "type", "bridge", "stp_state", "0", "forward_delay", "0")
    run("ip", "-n", name, "link", "set", "br0", "up")
    run("ip", "netns", "exec", name, "nft", "-f", "-", stdin=_cut_rules([]))


def plug(switch: str, host: str, *, port: str, mac: str, address: str) -> None:
    """Create eth0 in a host's namespace, with this address and MAC, and connect it to the underlay."""
    run(
        "ip",
        "-n",
        switch,
        "link",
        "add",
        port,
        "master",
        "br0",
        "up",
        "type",
        "veth",
        "peer",
        "name",
        "eth0",
        "address",
        mac,
        "netns",
        host,
    )
    run("ip", "-n", host, "address", "add", address, "dev", "eth0")
    run("ip", "-n", host, "link", "set", "eth0", "up")


def unplug(switch: str, port: str) -> None:
    """Delete a host's veth pair now. The kernel deletes the devices of a removed namespace only later."""
    if port in device_names(switch):
        run("ip", "-n", switch, "link", "delete", port)


def raise_neighbour_limit(hosts: int) -> None:
    """Raise the limits of the kernel's neighbour table, so that it can hold an entry for each pair of hosts.

    All network namespaces share the table. If it is full, packets of the lab and of this machine are dropped (arp(7),
    `gc_thresh3`).
    """
    needed = 2 * hosts * hosts
    for family in ("ipv4", "ipv6"):
        for number in (3, 2):  # the limit, and the size from which old entries are removed
            path = Path(f"/proc/sys/net/{family}/neigh/default/gc_thresh{number}")
            if path.exists() and int(path.read_text()) < needed:
                path.write_text(str(needed))


def set_cuts(switch: str, pairs: Sequence[tuple[str, str]]) -> None:
    """Replace the underlay's drop rules, so that traffic is blocked only between these pairs of MAC addresses."""
    run("ip", "netns", "exec", switch, "nft", "-f", "-", stdin=_cut_rules(pairs))


def _cut_rules(pairs: Sequence[tuple[str, str]]) -> str:
    both = sorted({pair for a, b in pairs for pair in ((a, b), (b, a))})
    rules = "\n".join(f"ether saddr {a} ether daddr {b} drop" for a, b in both)
    return (
        f"table bridge {CUT_TABLE}\ndelete table bridge {CUT_TABLE}\ntable bridge {CUT_TABLE} {{\n"
        f"chain cut {{ type filter hook forward priority 0; policy accept;\n{rules}\n}}\n}}\n"
    )


@contextmanager
def counting(switch: str, matches: Mapping[str, Sequence[str]]) -> Iterator[dict[str, int]]:
    """Count the underlay packets that match each nft expression; the counts are set when the `with` block ends."""
    table, packets = f"bridge {CUT_TABLE}_counters", dict[str, int]()
    lines = [f"add table {table}", f"add chain {table} count {{ type filter hook forward priority 0; }}"]
    for name, expressions in matches.items():
        lines += [
            f"add counter {table} n_{name}",
            *(f"add rule {table} count {expression} counter name n_{name}" for expression in expressions),
        ]
    run(*inside(switch, "nft", "-f", "-"), stdin="\n".join([*lines, ""]))
    try:
        yield packets
        listing = json.loads(run(*inside(switch, "nft", "-j", f"list counters table {table}")))["nftables"]
        packets |= {item["counter"]["name"][2:]: item["counter"]["packets"] for item in listing if "counter" in item}
    finally:
        run(*inside(switch, "nft", f"delete table {table}"))


def device_names(name: str) -> list[str]:
    """Return the names of the devices in a namespace."""
    return [str(link["ifname"]) for link in json.loads(run("ip", "-n", name, "-j", "link", "show"))]
