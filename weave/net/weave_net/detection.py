"""Read what Weave Net has in this network namespace, and refuse to continue while Weave Net runs.

Every start of the router does this. On a host that never had Weave Net, it runs no program unless iptables-legacy is in
use.
"""

import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from weave.errors import EnvironmentFailure, LocalError
from weave.logs import fields
from weave.net.host.inspection import list_links
from weave.net.host_firewall.filters import has_legacy_table, run_iptables
from weave.net.weave_net.devices import find_adopted_bridge, find_devices
from weave.net.weave_net.rules import CHAINS, TableLeftovers, parse_leftovers
from weave.netlink.connection import Netlink
from weave.netlink.replies import NetworkDevice
from weave.nft.hooks import TableName
from weave.nft.presence import has_any_chain
from weave.system.linux.proc_net import TCP_LISTEN
from weave.system.linux.procfs import list_pids, read_process_file
from weave.system.linux.tcp_sockets import read_tcp_sockets

log = logging.getLogger("weave.net")

NFT, LEGACY = "iptables-nft", "iptables-legacy"
TCP_PORTS = (6783, 6784)
"""Weave Net's mesh and HTTP API. They reveal a Weave Net router in another PID namespace."""


@dataclass(frozen=True, slots=True)
class Leftovers:
    """The devices and iptables rules of a stopped Weave Net."""

    devices: Sequence[NetworkDevice]
    tables: Mapping[str, Sequence[TableLeftovers]]
    """The tables by iptables backend."""
    adopted_bridge: NetworkDevice | None


async def read_leftovers() -> Leftovers | None:
    """Return what Weave Net has left, or None; raise `LocalError` while it runs. The caller has the host lock."""
    with Netlink() as netlink:
        links = list_links(netlink)
    devices = find_devices(links)
    if not devices and not await _has_filter_chains():
        return None
    require_weave_net_stopped()
    tables = {
        backend: [leftovers for table in CHAINS if (leftovers := await _read_table(backend, table))]
        for backend in (NFT, LEGACY)
    }
    return Leftovers(devices, tables, find_adopted_bridge(links))


def require_weave_net_stopped() -> None:
    """Raise `LocalError` if Weave Net has devices on this host, and its router runs. The caller has the host lock."""
    with Netlink() as netlink:
        if not find_devices(list_links(netlink)):
            return
    listening = {entry.local_port for entry in read_tcp_sockets() if entry.state == TCP_LISTEN}
    evidence = [f"process weaver, pid {pid}" for pid in list_pids() if _is_weaver(pid)]
    evidence += [f"TCP port {port} is in use" for port in TCP_PORTS if port in listening]
    if evidence:
        raise LocalError(
            f"Weave Net is still running on this host ({evidence[0]}), and uses the same bridge and ports; stop it "
            "with `docker stop weave`, or delete its DaemonSet (see docs/from-weave-net.md)"
        )


def _is_weaver(pid: int) -> bool:
    try:
        return (
            read_process_file(pid, "comm") == b"weaver\n"
            and os.stat(f"/proc/{pid}").st_uid == 0
            and os.path.samefile(f"/proc/{pid}/net/dev", "/proc/thread-self/net/dev")  # the same network namespace
        )
    except OSError:  # the process has exited
        return False


async def _has_filter_chains() -> bool:
    """Return whether a filter table has a chain of Weave Net. Without other evidence, an error stops no router."""
    try:
        return _may_have_chains(NFT, "filter") or await _read_table(LEGACY, "filter") is not None
    except EnvironmentFailure as exc:
        log.warning("cannot check for iptables rules of Weave Net", extra=fields(reason=exc))
        return False


def _may_have_chains(backend: str, table: str) -> bool:
    return has_any_chain(TableName("ip", table), CHAINS[table]) if backend == NFT else has_legacy_table(4, table)


async def _read_table(backend: str, table: str) -> TableLeftovers | None:
    if not _may_have_chains(backend, table):
        return None
    leftovers = parse_leftovers(table, await run_iptables([f"{backend}-save", "-t", table], "", None))
    if leftovers is None and backend == NFT:
        raise EnvironmentFailure(
            f"cannot remove Weave Net's chains from the table ip {table}, because {NFT} cannot read that table; "
            "delete the chains with nft, or reboot"
        )
    return leftovers
