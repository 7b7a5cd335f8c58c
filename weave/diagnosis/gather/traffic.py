"""Read the state of real traffic in the network namespace of the calling thread. Blocking."""

import os
from contextlib import suppress
from itertools import islice

from weave.diagnosis.findings.paths.traffic import WaitingConnection, parse_waiting_connections
from weave.diagnosis.gather.kernel import list_busy_tcp_tables, read_counters, read_sysctls
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.nft.foreign.reader import read_ruleset
from weave.system.linux.tcp_sockets import read_tcp_sockets
from weave.system.readings import THREAD_NET, read_text
from weave.system.shared_readings import read_once

MAX_SOCKETS = 10_000
"""The number of TCP sockets that are read per IP version."""


@read_once
def read_waiting_connections() -> list[WaitingConnection]:
    """Return the waiting TCP connections, except the router's probes and health checks."""
    if not (first := _read_tcp_tables()):
        return []
    # A socket that is in both readings was open while the router's descriptors were listed.
    foreign = {connection.inode for connection in first} - _own_socket_inodes()
    return [connection for connection in _read_tcp_tables() if connection.inode in foreign] if foreign else []


def _read_tcp_tables() -> list[WaitingConnection]:
    connections = []
    for name in list_busy_tcp_tables():
        with suppress(FileNotFoundError), (THREAD_NET / name).open(encoding="ascii") as table:  # IPv6 is optional
            connections += parse_waiting_connections(islice(table, 1, 1 + MAX_SOCKETS))
    return connections


def _own_socket_inodes() -> set[int]:
    inodes = set()
    for name in os.listdir("/proc/self/fd"):
        with suppress(FileNotFoundError):  # closed in the meantime
            if (target := os.readlink(f"/proc/self/fd/{name}")).startswith("socket:["):
                inodes.add(int(target.removeprefix("socket:[").removesuffix("]")))
    return inodes


def has_accepted_connection(connection: FiveTuple) -> bool:
    """Return whether this network namespace has the server's socket of a TCP connection."""
    client, server, _, client_port, _ = connection
    return any(
        (local.remote_port, local.remote_address.packed, local.local_address.packed) == (client_port, client, server)
        for local in read_tcp_sockets()
    )


def read_forwarded_packet_count() -> int:
    """Return the number of IP packets that the kernel has forwarded; 0 if forwarding is disabled."""
    if "1" not in read_sysctls(("ipv4.ip_forward", "ipv6.conf.all.forwarding")).values():
        return 0
    counters = read_counters()
    return counters["IpForwDatagrams"] + counters["Ip6OutForwDatagrams"]


def may_masquerade() -> bool:
    """Return whether a table other than weave's has a source NAT rule, or iptables-legacy has a NAT table."""
    if any("nat" in read_text(THREAD_NET / name).split() for name in ("ip_tables_names", "ip6_tables_names")):
        return True
    return any(chain.is_nat and chain.hook == "postrouting" and chain.rules for chain in read_ruleset().chains.values())
