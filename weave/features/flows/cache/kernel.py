"""Load the programs and maps of the flow cache, and attach the programs to devices.

The cache is invalidated inside the kernel, without the router. This module subscribes netlink sockets to changes of
nftables, devices, neighbours, routes, qdiscs and IPsec, and installs a program as each socket's filter. The filter runs
before the changing system call returns, whichever process made the change, and even while the router is busy or
suspended.

The sockets close with the router's process, so the programs must stop then too. The kernel removes tcx links by itself.
A clsact filter stays, so it reaches its program only through a lease: a program array, which the kernel empties when
its last descriptor is closed.
"""

import errno
import json
import os
import socket
import sys
from collections.abc import Mapping
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

from weave.errors import EnvironmentFailure
from weave.features.flows.cache import clsact, state
from weave.features.flows.cache.state import FlowUsage, ForwardTarget, Role
from weave.netlink import constants as nl
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.listener import listen
from weave.netlink.qdiscs import ClsactHook
from weave.system.linux import bpf
from weave.system.linux.bpf import MapType, ProgramType, TcxHook

BYTECODE = Path(__file__).with_name("bytecode.json")
RING_BYTES = 1 << 16
"""Room for 900 proposals, and a multiple of every page size. A lost proposal is repeated after a second."""
MAX_CANDIDATES = 4096
"""The number of unknown flows whose samples the programs count. The least recently sampled flow is evicted."""
_MAPS = {
    "flows": (MapType.HASH, state.FLOW.size, state.ENTRY.size, state.MAX_FLOWS),
    "candidates": (MapType.LRU_HASH, state.FLOW.size, state.CANDIDATE_BYTES, MAX_CANDIDATES),
    "proposals": (MapType.RING, 0, 0, RING_BYTES),
    "traces": (MapType.PER_CPU_ARRAY, 4, state.TRACE_BYTES, 3),
    "changes": (MapType.ARRAY, 4, state.CHANGES.size, 1),
    "tunnel": (MapType.ARRAY, 4, state.TUNNEL.size, 1),
    "acks": (MapType.ARRAY, 4, 4, state.ACK_SLOTS),
    "grants": (MapType.LRU_HASH, 16, 8, state.MAX_FLOWS),
}
_TC_PROGRAMS = tuple(f"{role}_{hook}" for role in Role for hook in ("ingress", "egress"))
_PROGRAMS = {
    **dict.fromkeys(_TC_PROGRAMS, ProgramType.TC),
    **dict.fromkeys(("invalidate", "qdisc_changed"), ProgramType.SOCKET_FILTER),
}
RTNLGRP_TC = 4
XFRMNLGRP_SA = 3
XFRMNLGRP_POLICY = 4
_SUBSCRIPTIONS = (
    ("invalidate", nl.NETLINK_NETFILTER, (nl.NFNLGRP_NFTABLES,)),
    (
        "invalidate",
        nl.NETLINK_ROUTE,
        (nl.RTNLGRP_LINK, nl.RTNLGRP_NEIGH, nl.RTNLGRP_IPV4_IFADDR, nl.RTNLGRP_IPV4_ROUTE, nl.RTNLGRP_IPV4_RULE),
    ),
    ("invalidate", nl.NETLINK_ROUTE, (nl.RTNLGRP_IPV6_IFADDR, nl.RTNLGRP_IPV6_ROUTE, nl.RTNLGRP_IPV6_RULE)),
    ("invalidate", nl.NETLINK_XFRM, (XFRMNLGRP_SA, XFRMNLGRP_POLICY)),
    ("qdisc_changed", nl.NETLINK_ROUTE, (RTNLGRP_TC,)),
)
_FIRST = bytes(4)


class BpfFlowCache:
    """Owns the kernel objects of the flow cache. The cache stops when this object or the process ends."""

    def __init__(self, bytecode: Path = BYTECODE) -> None:
        """Load the eBPF programs; raise `EnvironmentFailure` with the reason if this host cannot run them."""
        self.has_tcx = bpf.has_tcx()
        self._tcx_link_fds: dict[tuple[int, str], int] = {}
        self._clsact_devices: set[int] = set()
        with ExitStack() as stack:
            self._rtnetlink = stack.enter_context(Netlink())
            try:
                self._load_programs(stack, bytecode)
            except OSError as exc:
                raise EnvironmentFailure(f"cannot load the eBPF programs: {exc.strerror}") from exc
            self._exit_stack = stack.pop_all()

    def _load_programs(self, stack: ExitStack, bytecode: Path) -> None:
        self._maps = {
            name: stack.enter_context(closing(bpf.BpfMap(f"weave_{name}", *layout))) for name, layout in _MAPS.items()
        }
        self._ring = stack.enter_context(closing(bpf.RingBufferReader(self._maps["proposals"], RING_BYTES)))
        self._maps["changes"].put(_FIRST, state.CHANGES.pack(0, self._rtnetlink.port_id))
        compiled = json.loads(bytecode.read_text(encoding="utf-8"))
        self._programs = {
            name: _load_program(stack, compiled, name, kind, self._maps) for name, kind in _PROGRAMS.items()
        }
        if not self.has_tcx:
            self._programs |= {name: _lease_program(stack, compiled, self._programs[name]) for name in _TC_PROGRAMS}
        for name, protocol, groups in _SUBSCRIPTIONS:
            try:
                listener = stack.enter_context(listen(protocol, groups))
            except NetlinkFailure as exc:
                if (protocol, exc.code) == (nl.NETLINK_XFRM, errno.EPROTONOSUPPORT):
                    continue  # no program can configure IPsec either
                raise
            listener.setsockopt(socket.SOL_SOCKET, bpf.SO_ATTACH_BPF, self._programs[name])

    def close(self) -> None:
        """Detach the eBPF programs, then release the cache's other kernel objects. Blocks."""
        with self._exit_stack:
            self.set_attached_devices({})

    def set_attached_devices(self, roles: Mapping[int, Role]) -> None:
        """Attach the eBPF programs of each role to these devices, and detach them from all other devices. Blocks."""
        if self.has_tcx:
            self._set_tcx_links(roles)
        else:
            self._set_clsact_filters(roles)

    def _set_tcx_links(self, roles: Mapping[int, Role]) -> None:
        desired = {(device, f"{role}_{hook.name.lower()}"): hook for device, role in roles.items() for hook in TcxHook}
        for key in self._tcx_link_fds.keys() - desired.keys():
            os.close(self._tcx_link_fds.pop(key))
        for (device, name), hook in desired.items():
            if (device, name) not in self._tcx_link_fds:
                try:
                    self._tcx_link_fds[device, name] = bpf.attach_tcx_program(self._programs[name], device, hook)
                except OSError as exc:
                    if exc.errno != errno.ENODEV:  # the container has just been removed
                        raise

    def _set_clsact_filters(self, roles: Mapping[int, Role]) -> None:
        """Write the filters of all desired devices again, because another program may have deleted them."""
        for device in self._clsact_devices - roles.keys():
            clsact.detach_filters(self._rtnetlink, device)
        self._clsact_devices = set(roles)
        for device, role in roles.items():
            programs = {hook: self._programs[f"{role}_{hook.name.lower()}"] for hook in ClsactHook}
            clsact.attach_filters(self._rtnetlink, device, programs)

    def set_vxlan_devices(self, ifindex_by_ip_version: Mapping[int, int], udp_port: int) -> None:
        """Set the ifindexes and the UDP port of the VXLAN devices."""
        indexes = (ifindex_by_ip_version.get(version, 0) for version in (4, 6))
        self._maps["tunnel"].put(_FIRST, state.TUNNEL.pack(*indexes, udp_port.to_bytes(2)))

    @property
    def candidate_flows_fd(self) -> int:
        """Return a file descriptor that is readable when the eBPF programs have proposed flows for caching."""
        return self._maps["proposals"].descriptor

    def take_candidate_flows(self) -> list[tuple[bytes, int]]:
        """Return the key and egress port of each busy flow that the eBPF programs have proposed since the last call."""
        return [state.PROPOSAL.unpack(record) for record in self._ring.read_records()]

    def read_qdisc_change_count(self) -> int:
        """Return the number of changes to qdiscs and tc filters so far, except the cache's own changes."""
        return int(state.CHANGES.unpack(self._maps["changes"].get(_FIRST))[0])

    def add_flow(self, key: bytes, target: ForwardTarget, qdisc_changes: int) -> None:
        """Add a flow to the cache. The fast path starts only after the bridge has forwarded the flow's next frame."""
        self._maps["flows"].put(
            key, state.ADMISSION.pack(target.egress_ifindex, target.is_to_tunnel, target.vtep or b"", qdisc_changes)
        )

    def read_usage(self, key: bytes) -> FlowUsage:
        """Read the counters of a cached flow."""
        return FlowUsage(*state.ENTRY.unpack(self._maps["flows"].get(key)))

    def remove_flow(self, key: bytes) -> None:
        """Delete a flow from the cache."""
        self._maps["flows"].delete(key)


def _load_program(
    stack: ExitStack, compiled: Mapping[str, Any], name: str, kind: ProgramType, maps: Mapping[str, bpf.BpfMap]
) -> int:
    references = [(offset, maps[used]) for offset, used in compiled[name]["maps"]]
    program = bpf.load_program(name, kind, bytes.fromhex(compiled[name]["code"]), references)
    stack.callback(os.close, program)
    return program


def _lease_program(stack: ExitStack, compiled: Mapping[str, Any], program: int) -> int:
    """Return a tc program that runs `program` until `stack` is closed or the process ends."""
    lease = stack.enter_context(closing(bpf.BpfMap("weave_lease", MapType.PROGRAM_ARRAY, 4, 4, 1)))
    lease.put(_FIRST, program.to_bytes(4, sys.byteorder))
    return _load_program(stack, compiled, "weave_leased", ProgramType.TC, {"lease": lease})
