"""Read the listening sockets of this host, and find their processes. All functions block."""

import os
from collections.abc import Collection
from contextlib import suppress

from weave.net.host.sysctl import enabled_ip_versions
from weave.netlink import constants as nl
from weave.netlink.connection import Netlink
from weave.netlink.netfilter.conntrack import NETLINK_SOCK_DIAG
from weave.netlink.sock_diag import Listener, dump_listeners, read_listener
from weave.system.linux.procfs import list_pids, read_process_file

DOCKER_PROCESSES = ("docker-proxy", "dockerd")
"""One of these processes binds each port that Docker publishes."""
UNKNOWN_USER = "a local socket"
"""The socket belongs to the kernel, or to a process outside the router's PID namespace."""
_FAMILIES = {4: nl.AF_INET, 6: nl.AF_INET6}


def read_listeners(protocols: Collection[int]) -> list[Listener]:
    """Return the listeners of these IP protocols."""
    with Netlink(NETLINK_SOCK_DIAG) as netlink:
        return [
            read_listener(protocol, body)
            for protocol in protocols
            for version in enabled_ip_versions()
            for body in netlink.dump(dump_listeners(_FAMILIES[version], protocol), "list the listening sockets")
        ]


def describe_socket_users(inodes: Collection[int]) -> dict[int, str]:
    """Return a description of the process that has each of these sockets. The newest process counts."""
    links = {f"socket:[{inode}]": inode for inode in inodes}
    users = dict.fromkeys(inodes, UNKNOWN_USER)
    for pid in list_pids():
        with suppress(OSError):  # the process has exited
            for link in _read_descriptor_links(pid) & links.keys():
                users[links[link]] = _describe_process(read_process_file(pid, "comm").decode(errors="replace").strip())
    return users


def _read_descriptor_links(pid: int) -> set[str]:
    links = set()
    for descriptor in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):  # the process has closed the descriptor
            links.add(os.readlink(f"/proc/{pid}/fd/{descriptor}"))
    return links


def _describe_process(name: str) -> str:
    return "Docker" if name in DOCKER_PROCESSES else f"the process {name if name.isprintable() else ascii(name)}"
