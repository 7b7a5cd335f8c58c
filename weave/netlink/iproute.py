"""The adapter for pyroute2: the lab's named namespaces, devices and addresses, and the diagnosis's tc filters.

All calls block, and act on the network namespace of the calling thread. pyroute2 is slow to load, so callers import
this module in the function that needs it. The datapath uses `weave.netlink.connection` instead.

The router never imports this module, because pyroute2 would keep 9 MiB of its memory. It runs
`python -m weave.netlink.iproute IFINDEX...`, which prints the tc filters of these devices as JSON.
"""

import ctypes
import fcntl
import json
import os
import sys
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path

import pyroute2
from pyroute2 import netns

from weave.errors import EnvironmentFailure
from weave.netlink.connection import NetlinkFailure
from weave.netlink.qdiscs import WEAVE_FILTER_HANDLE, ClsactHook

_libc = ctypes.CDLL(None, use_errno=True)


def bind_mount_namespace(path: Path) -> None:
    """Bind-mount the calling thread's network namespace at a path, as `ip netns add` does."""
    with _translate_errors(f"create the network namespace {path}"):
        path.parent.mkdir(mode=0o755, exist_ok=True)
        directory = os.open(path.parent, os.O_RDONLY)
        try:
            fcntl.flock(directory, fcntl.LOCK_EX)  # as in iproute2: only one process may make the directory a mount
            netns.attach(str(path), "thread-self", _libc)
        finally:
            os.close(directory)


def remove_namespace(path: Path) -> None:
    """Unmount and delete a named network namespace."""
    with _translate_errors(f"remove the network namespace {path}"):
        netns.remove(str(path), _libc)


def set_link_up(device: str) -> None:
    """Set a device up."""
    with _open_iproute(f"set {device} up") as route:
        route.link("set", index=_ifindex(route, device), state="up")


def add_bridge(name: str) -> None:
    """Create a bridge without STP and without a forwarding delay, and set it up."""
    with _open_iproute(f"create the bridge {name}") as route:
        route.link("add", ifname=name, kind="bridge", br_stp_state=0, br_forward_delay=0, state="up")


def add_veth(port: str, *, bridge: str, peer: str, peer_mac: str, peer_namespace: int) -> None:
    """Create a veth pair: a port of a bridge, which is up, and a peer in the namespace with this descriptor."""
    with _open_iproute(f"create the veth pair {port}") as route:
        peer_link = {"ifname": peer, "address": peer_mac, "net_ns_fd": peer_namespace}
        route.link("add", ifname=port, kind="veth", master=_ifindex(route, bridge), state="up", peer=peer_link)


def delete_device(device: str) -> None:
    """Delete a device."""
    with _open_iproute(f"delete {device}") as route:
        route.link("del", index=_ifindex(route, device))


def replace_address(device: str, address: str) -> None:
    """Add an address with its prefix length to a device, unless the device has the address already."""
    ip, _, prefix_length = address.partition("/")
    with _open_iproute(f"add {address} to {device}") as route:
        route.addr("replace", index=_ifindex(route, device), address=ip, prefixlen=int(prefix_length))


def list_tc_filters(ifindexes: Collection[int]) -> list[tuple[int, str]]:
    """Return the ifindex and the direction (`ingress`, `egress`) of each hook of these devices that has a filter."""
    with _open_iproute("list the tc filters") as route:
        return [(index, direction) for index in ifindexes for direction in _directions_with_filters(route, index)]


def _directions_with_filters(route: pyroute2.IPRoute, index: int) -> tuple[str, ...]:
    """Return the directions that have another program's filter. Handle 0 is only the header of a priority."""
    return tuple(
        hook.name.lower()
        for hook in ClsactHook
        if {entry["handle"] for entry in route.get_filters(index, parent=hook.value)} - {0, WEAVE_FILTER_HANDLE}
    )


def _ifindex(route: pyroute2.IPRoute, device: str) -> int:
    (link,) = route.link("get", ifname=device)
    return int(link["index"])


@contextmanager
def _open_iproute(action: str) -> Iterator[pyroute2.IPRoute]:
    with _translate_errors(action), pyroute2.IPRoute(groups=0) as route:
        yield route


@contextmanager
def _translate_errors(action: str) -> Iterator[None]:
    try:
        yield
    except pyroute2.NetlinkError as exc:
        raise NetlinkFailure(action, exc.code) from exc
    except OSError as exc:
        raise EnvironmentFailure(f"cannot {action}: {os.strerror(exc.errno) if exc.errno else exc}") from exc


if __name__ == "__main__":
    json.dump(list_tc_filters([*map(int, sys.argv[1:])]), sys.stdout)
