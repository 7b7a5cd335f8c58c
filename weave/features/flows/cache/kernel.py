"""Load the programs and maps of the flow cache, and attach the programs to devices.

The cache is invalidated inside the kernel, without the router. This module subscribes netlink sockets to changes of
nftables, devices, neighbours, routes, qdiscs and IPsec, and installs a program as each socket's filter. The filter runs
before the changing system call returns, whichever process made the change, and even while the router is busy or
suspended.
"""

import errno
import json
import os
import socket
from collections.abc import Collection
from contextlib import ExitStack, closing
from pathlib import Path

from weave.errors import EnvironmentFailure
from weave.features.flows.cache import state
from weave.features.flows.cache.state import FlowUsage, ForwardTarget
from weave.netlink import constants as nl
from weave.netlink.connection import NetlinkFailure
from weave.netlink.listener import listen
from weave.system import bpf
from weave.system.bpf import MapType, ProgramType, TcxHook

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
}
_PROGRAMS = {
    **dict.fromkeys(("port_ingress", "port_egress", "nic_ingress", "nic_egress"), ProgramType.TC),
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
    ("invalidate", nl.NETLINK_XFRM, (XFRMNLGRP_SA, XFRMNLGRP_POLICY)),
    ("qdisc_changed", nl.NETLINK_ROUTE, (RTNLGRP_TC,)),
)
_FIRST = bytes(4)


class BpfFlowCache:
    """Owns the kernel objects of the flow cache. The kernel removes them when this object or the process ends."""

    def __init__(self, bytecode: Path = BYTECODE) -> None:
        """Load the eBPF programs; raise `EnvironmentFailure` with the reason if this host cannot run them."""
        self._tcx_link_fds: dict[tuple[int, str], int] = {}
        with ExitStack() as stack:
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
        compiled = json.loads(bytecode.read_text(encoding="utf-8"))
        self._programs: dict[str, int] = {}
        for name, kind in _PROGRAMS.items():
            maps = [(offset, self._maps[used]) for offset, used in compiled[name]["maps"]]
            self._programs[name] = bpf.load_program(name, kind, bytes.fromhex(compiled[name]["code"]), maps)
            stack.callback(os.close, self._programs[name])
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
            self.set_attached_devices((), ())

    def set_attached_devices(self, ports: Collection[int], nics: Collection[int]) -> None:
        """Attach the eBPF programs to these bridge ports and NICs, and detach them from all other devices. Blocks."""
        desired = self._desired_tcx_links(ports, nics)
        for key in self._tcx_link_fds.keys() - desired.keys():
            os.close(self._tcx_link_fds.pop(key))
        for (device, name), hook in desired.items():
            if (device, name) not in self._tcx_link_fds:
                try:
                    self._tcx_link_fds[device, name] = bpf.attach_tcx_program(self._programs[name], device, hook)
                except OSError as exc:
                    if exc.errno != errno.ENODEV:  # the container has just been removed
                        raise

    def is_attached_to_devices(self, ports: Collection[int], nics: Collection[int]) -> bool:
        """Return whether `set_attached_devices` would change nothing."""
        return self._tcx_link_fds.keys() == self._desired_tcx_links(ports, nics).keys()

    @staticmethod
    def _desired_tcx_links(ports: Collection[int], nics: Collection[int]) -> dict[tuple[int, str], TcxHook]:
        return {
            (device, f"{role}_{hook.name.lower()}"): hook
            for role, devices in (("port", ports), ("nic", nics))
            for device in sorted(devices)
            for hook in TcxHook
        }

    def set_vxlan_device(self, index: int, udp_port: int) -> None:
        """Set the ifindex and the UDP port of the VXLAN device for IPv4 underlays."""
        self._maps["tunnel"].put(_FIRST, state.TUNNEL.pack(index, udp_port.to_bytes(2)))

    @property
    def candidate_flows_fd(self) -> int:
        """Return a file descriptor that is readable when the eBPF programs have proposed flows for caching."""
        return self._maps["proposals"].descriptor

    def take_candidate_flows(self) -> list[tuple[bytes, int]]:
        """Return the key and egress port of each busy flow that the eBPF programs have proposed since the last call."""
        return [state.PROPOSAL.unpack(record) for record in self._ring.read_records()]

    def read_qdisc_change_count(self) -> int:
        """Return the number of changes to qdiscs and tc filters so far."""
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
