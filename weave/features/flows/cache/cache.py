"""Add busy flows to the flow cache, remove idle flows, and attach the eBPF programs to the busy devices.

The programs report a busy flow through a ring buffer, and the next reconcile pass adds the flow to the cache. Once a
second, a pass also reads the packet counters of the cached flows. These passes affect only performance, never whether a
packet is allowed.
"""

import errno
import os
import time
from collections import Counter
from collections.abc import Collection
from contextlib import ExitStack, closing
from typing import NamedTuple

import trio

from weave.features.flows.cache import clsact, conntrack, state
from weave.features.flows.cache.kernel import BpfFlowCache
from weave.features.flows.cache.state import BridgedFlow, CachedFlow, FlowUsage, QdiscSnapshot, Role
from weave.model.addresses import ip_address
from weave.net.bridge.ports import BridgeForwardingView
from weave.net.host import inspection
from weave.net.model import WIREGUARD_DEVICE, Packed
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.netlink.replies import NetworkDevice, read_route
from weave.system.linux.kernel_version import is_older_kernel

MAX_UNREPORTED = 16384
"""The maximum number of flows whose cached bytes wait for `take_byte_counts`.

The bytes of further flows are not reported.
"""
MIN_KERNEL_FOR_WIREGUARD = (5, 14)
"""Older kernels do not track an added Ethernet header, and change a batch's segment size with its IP version."""
COMPRESSION_DRAIN_S = 0.25
"""The time in which the peers stop compressing, and their last compressed packets arrive: `GRANT_NS` plus an RTT."""
_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENODEV, errno.EINVAL, errno.EACCES)


class Nic(NamedTuple):
    """The device that carries VXLAN to a VTEP."""

    ifindex: int
    role: Role


class FlowCacheManager:
    """Adds flows to the flow cache and removes them, while the cache's eBPF programs are loaded."""

    def __init__(self, udp_port: int) -> None:
        """Load the eBPF programs; raise `EnvironmentFailure` with the reason if this host cannot run them. Blocks."""
        with ExitStack() as stack:
            self._bpf_cache = stack.enter_context(closing(BpfFlowCache()))
            self._rtnetlink = stack.enter_context(Netlink())
            self._conntrack_netlink = stack.enter_context(Netlink(NETLINK_NETFILTER))
            conntrack.require_conntrack_netlink(self._conntrack_netlink)
            self._exit_stack = stack.pop_all()
        self.cached_flows: dict[bytes, CachedFlow] = {}
        self.forwarded_packet_count = 0
        """The number of packets that the cache has forwarded, as of the last sweep."""
        self._vxlan_port = udp_port
        self._qdiscs: QdiscSnapshot | None = None
        self._nic_by_vtep: dict[Packed, Nic | None] = {}
        """The NIC towards each VTEP with a cached flow; None if the VXLAN device cannot be skipped."""
        self._attached_nics: dict[int, Role] = {}
        self._last_attachment: tuple[dict[int, Role], int] | None = None
        """The attached ports and NICs, and the count of qdisc changes before they were attached."""
        self._unreported_bytes = Counter[FiveTuple]()
        self._admissions_since_sweep = 0
        self.next_sweep_at = 0.0
        """The time of the next sweep. A sweep is needed only while there are entries."""

    def take_byte_counts(self) -> Counter[FiveTuple]:
        """Return the bytes that the cache has forwarded for each flow since the last call."""
        for key, entry in self.cached_flows.items():
            self._account_usage(entry, self._bpf_cache.read_usage(key))
        unreported = self._unreported_bytes
        self._unreported_bytes = Counter()
        return unreported

    def close(self) -> None:
        """Remove all flows from the cache, and unload the eBPF programs. Blocks."""
        with self._exit_stack:
            is_draining = bool(self.cached_flows) and Role.WIREGUARD in self._attached_nics.values()
            self._evict_flows(list(self.cached_flows))
            if is_draining:
                time.sleep(COMPRESSION_DRAIN_S)

    async def wait_for_candidate_flow(self) -> None:
        """Wait until the eBPF programs have proposed a busy flow for caching."""
        await trio.lowlevel.wait_readable(self._bpf_cache.candidate_flows_fd)

    async def reconcile(self, ports: BridgeForwardingView, busy: Collection[int], now: float) -> None:
        """Cache the proposed flows, periodically evict idle flows, and attach the eBPF programs to the `busy` ports."""
        proposals = self._bpf_cache.take_candidate_flows()
        if now >= self.next_sweep_at:
            self.next_sweep_at = round(now + 1)
            self._sweep_flows(ports)
        self._admit_flows(proposals, ports)
        await self._attach_programs(ports, busy)

    async def _attach_programs(self, ports: BridgeForwardingView, busy: Collection[int]) -> None:
        qdiscs = self._read_qdiscs()
        attached_ports = {*busy, *ports.vxlan_ifindex_by_ip_version.values()} if busy else set()
        attached_ports -= qdiscs.devices_with_qdisc
        # Each change of a clsact qdisc drops the NIC's queued packets, also those of other programs. So it stays.
        if not busy and self._bpf_cache.has_tcx:
            self._attached_nics = {}
        roles = self._attached_nics | dict.fromkeys(sorted(attached_ports), Role.PORT)
        attachment = roles, qdiscs.qdisc_change_count
        if attachment != self._last_attachment:
            self._last_attachment = None
            self._bpf_cache.set_vxlan_devices(ports.vxlan_ifindex_by_ip_version, self._vxlan_port)
            await trio.to_thread.run_sync(self._bpf_cache.set_attached_devices, roles)
            self._last_attachment = attachment

    def _sweep_flows(self, ports: BridgeForwardingView) -> None:
        self._admissions_since_sweep = 0
        retired = []
        for key, entry in self.cached_flows.items():
            usage = self._bpf_cache.read_usage(key)
            self._account_usage(entry, usage)
            if state.should_evict(entry, usage, ports, self._read_qdiscs()):
                retired.append(key)
            entry.packets_at_last_sweep = usage.packets
        self._evict_flows(retired)
        conntrack.set_tcp_liberal(self._conntrack_netlink, [entry.flow for entry in self.cached_flows.values()])
        self._nic_by_vtep = {}

    def _admit_flows(self, proposals: Collection[tuple[bytes, int]], ports: BridgeForwardingView) -> None:
        for key, egress in proposals:
            if self._admissions_since_sweep >= state.MAX_ADMISSIONS or len(self.cached_flows) >= state.MAX_FLOWS:
                return
            flow = BridgedFlow.from_key(key)
            qdiscs = self._read_qdiscs()
            target = state.find_forward_target(flow, egress, ports, qdiscs)
            if target is None or key in self.cached_flows:
                continue
            self._admissions_since_sweep += 1
            nic = None if target.vtep is None else self._find_nic_for_vtep(target.vtep)
            conntrack.set_tcp_liberal(self._conntrack_netlink, [flow])
            if nic is None or nic.ifindex in qdiscs.devices_with_ingress_qdisc:
                self._bpf_cache.add_flow(key, target._replace(vtep=None), qdiscs.qdisc_change_count)
            else:
                self._bpf_cache.add_flow(key, target, qdiscs.qdisc_change_count)
                self._attached_nics[nic.ifindex] = nic.role
            self.cached_flows[key] = CachedFlow(flow, target, qdiscs.qdisc_change_count)

    def _evict_flows(self, keys: Collection[bytes]) -> None:
        flows = [self.cached_flows[key].flow for key in keys]
        for key in keys:
            self._bpf_cache.remove_flow(key)
            del self.cached_flows[key]
        conntrack.set_tcp_liberal(self._conntrack_netlink, flows)
        conntrack.restore_conntrack_timeouts(self._conntrack_netlink, flows)

    def _account_usage(self, entry: CachedFlow, usage: FlowUsage) -> None:
        added = usage.bytes - entry.usage_added_to_totals.bytes
        connection = entry.flow.five_tuple
        self.forwarded_packet_count += usage.packets - entry.usage_added_to_totals.packets
        entry.usage_added_to_totals = usage
        if added and (connection in self._unreported_bytes or len(self._unreported_bytes) < MAX_UNREPORTED):
            self._unreported_bytes[connection] += added

    def _read_qdiscs(self) -> QdiscSnapshot:
        changes = self._bpf_cache.read_qdisc_change_count()
        if self._qdiscs is None or self._qdiscs.qdisc_change_count != changes:
            self._qdiscs = QdiscSnapshot.from_dump(changes, clsact.list_foreign_qdiscs(self._rtnetlink))
            for device in self._qdiscs.devices_with_ingress_qdisc:
                self._attached_nics.pop(device, None)
        return self._qdiscs

    def _find_nic_for_vtep(self, vtep: Packed) -> Nic | None:
        """Return the device of the route to a VTEP; None if there is no route, or the programs do not support it."""
        if vtep not in self._nic_by_vtep:
            try:
                route = read_route(self._rtnetlink.query(messages.get_route(ip_address(vtep)), "look up a route"))
                link = None if route is None else inspection.link_by_index(self._rtnetlink, route.ifindex)
            except NetlinkFailure as exc:
                if exc.code not in _NO_ROUTE:
                    raise
                link = None
            self._nic_by_vtep[vtep] = None if link is None else _as_supported_nic(link, vtep)
        return self._nic_by_vtep[vtep]


def _as_supported_nic(link: NetworkDevice, vtep: Packed) -> Nic | None:
    """Return the device if the programs can write its headers: IPv4 on Ethernet, or IPv6 in WireGuard."""
    if len(vtep) == 4:
        return Nic(link.index, Role.NIC) if link.mac and not link.is_loopback else None
    if link.name != WIREGUARD_DEVICE or is_older_kernel(os.uname().release, MIN_KERNEL_FOR_WIREGUARD):
        return None
    return Nic(link.index, Role.WIREGUARD)
