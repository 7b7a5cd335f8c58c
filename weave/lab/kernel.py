"""Create a lab's namespaces, underlay bridge and partition rules, and run commands in its namespaces.

The namespaces are those of `ip netns`, so users can inspect them by hand. pyroute2 and trio are imported only where
needed, because `weave lab exec` has to start quickly.
"""

import json
import os
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from weave.errors import EnvironmentFailure

COMMAND_TIMEOUT_S = 20.0
NETNS_DIR = Path("/run/netns")
CUT_TABLE = "weavelab"
BRIDGE = "br0"
_DISABLE_IPV6 = Path("/proc/sys/net/ipv6/conf/all/disable_ipv6")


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
    from weave.net.host.namespace import new_namespace, run_in_netns
    from weave.netlink import iproute

    descriptor = new_namespace()
    try:
        run_in_netns(descriptor, lambda: iproute.bind_mount_namespace(NETNS_DIR / name))
        run_in_netns(descriptor, lambda: iproute.set_link_up("lo"))
    finally:
        os.close(descriptor)


def delete_namespace(name: str) -> None:
    """Remove a namespace and its devices."""
    from weave.netlink import iproute

    iproute.remove_namespace(NETNS_DIR / name)


def pids_in(name: str) -> list[int]:
    """Return the PIDs of the processes in a namespace."""
    pids = []
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):  # the process has exited, or belongs to another user
            if (process / "ns/net").samefile(NETNS_DIR / name):
                pids.append(int(process.name))
    return pids


def add_underlay_switch(name: str) -> None:
    """Create the underlay: a namespace with a learning bridge, without a forwarding delay."""
    from weave.netlink import iproute

    add_namespace(name)
    _run_in_netns(name, _disable_ipv6)
    _run_in_netns(name, lambda: iproute.add_bridge(BRIDGE))
    set_partitions(name, [])


def _disable_ipv6() -> None:
    """Keep the underlay's own devices from sending IPv6 packets to the hosts."""
    try:
        if _DISABLE_IPV6.exists():
            _DISABLE_IPV6.write_text("1")
    except OSError as exc:
        raise EnvironmentFailure(f"cannot write {_DISABLE_IPV6}: {exc.strerror}") from exc


def plug(switch: str, host: str, *, port: str, mac: str, address: str) -> None:
    """Create eth0 in a host's namespace, with this address and MAC, and connect it to the underlay."""
    from weave.net.host.namespace import namespace
    from weave.netlink import iproute

    with namespace(NETNS_DIR / host) as descriptor:
        _run_in_netns(
            switch, lambda: iproute.add_veth(port, bridge=BRIDGE, peer="eth0", peer_mac=mac, peer_namespace=descriptor)
        )
    add_address(host, "eth0", address)
    _run_in_netns(host, lambda: iproute.set_link_up("eth0"))


def unplug_host(switch: str, port: str) -> None:
    """Delete a host's veth pair now. The kernel deletes the devices of a removed namespace only later."""
    from weave.netlink import iproute

    if port in list_interfaces(switch):
        _run_in_netns(switch, lambda: iproute.delete_device(port))


def add_address(name: str, device: str, address: str) -> None:
    """Add an address to a device in a namespace, unless the device has the address already."""
    from weave.netlink import iproute

    _run_in_netns(name, lambda: iproute.replace_address(device, address))


def list_interfaces(name: str) -> list[str]:
    """Return the names of the devices in a namespace. pyroute2 would fail if a device vanished during the dump."""
    from weave.net.host.inspection import list_links
    from weave.netlink.connection import Netlink

    with _run_in_netns(name, Netlink) as netlink:
        return [link.name for link in list_links(netlink)]


def _run_in_netns[T](name: str, job: Callable[[], T]) -> T:
    from weave.net.host.namespace import namespace, run_in_netns

    with namespace(NETNS_DIR / name) as descriptor:
        return run_in_netns(descriptor, job)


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


def set_partitions(switch: str, pairs: Sequence[tuple[str, str]]) -> None:
    """Replace the underlay's drop rules, so that traffic is blocked only between these pairs of MAC addresses."""
    run(*inside(switch, "nft", "-f", "-"), stdin=_partition_rules(pairs))


def _partition_rules(pairs: Sequence[tuple[str, str]]) -> str:
    both = sorted({pair for a, b in pairs for pair in ((a, b), (b, a))})
    rules = "\n".join(f"ether saddr {a} ether daddr {b} drop" for a, b in both)
    return (
        f"table bridge {CUT_TABLE}\ndelete table bridge {CUT_TABLE}\ntable bridge {CUT_TABLE} {{\n"
        f"chain cut {{ type filter hook forward priority 0; policy accept;\n{rules}\n}}\n}}\n"
    )


@contextmanager
def count_packets(switch: str, matches: Mapping[str, Sequence[str]]) -> Iterator[dict[str, int]]:
    """Count the underlay packets that match each nft expression; the counts are set when the `with` block ends."""
    table = f"bridge {CUT_TABLE}_counters"
    packets = dict[str, int]()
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
        packets |= {
            entry["counter"]["name"][2:]: entry["counter"]["packets"] for entry in listing if "counter" in entry
        }
    finally:
        run(*inside(switch, "nft", f"delete table {table}"))
