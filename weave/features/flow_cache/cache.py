"""Add busy flows to the flow cache, remove idle flows, and attach the eBPF programs to the busy devices.

The programs report a busy flow through a ring buffer, and the next reconcile pass adds the flow to the cache. Once a
second, a pass also reads the packet counters of the cached flows and of the container ports. These passes affect only
performance, never whether a packet is allowed.
"""

import errno
from collections import Counter
from collections.abc import Callable, Collection
from pathlib import Path

import trio

from weave.addresses import ip_address
from weave.errors import EnvironmentFailure
from weave.features.flow_cache import conntrack, state
from weave.features.flow_cache.kernel import KernelCache
from weave.features.flow_cache.state import Admitted, Flow, PortActivity, Qdiscs, Usage
from weave.net.bridge.ports import BridgePorts
from weave.net.host import inspection
from weave.net.model import Packed
from weave.netlink import messages
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.conntrack import FiveTuple
from weave.netlink.qdiscs import dump_qdiscs, read_qdisc
from weave.netlink.replies import read_route
from weave.system.reconciler import Reconciler

DEBOUNCE_S = 0.01
"""The delay from a proposal to its admission, in which the opposite direction is usually proposed too."""
MAX_UNREPORTED = 16384
"""The maximum number of flows whose cached bytes wait for `take_bytes`. The bytes of further flows are not reported."""
DEVICE_COUNTERS = Path("/proc/self/net/dev")
_NO_ROUTE = (errno.ENETUNREACH, errno.EHOSTUNREACH, errno.ENODEV, errno.EINVAL, errno.EACCES)


class ActiveCache:
    """Owns the entries of a loaded flow cache."""

    def __init__(self, kernel: KernelCache, route: Netlink, netfilter: Netlink, ports: Callable[[], BridgePorts],
                 udp_port: int) -> None:
        self.reconciler = Reconciler("flow-cache", self._reconcile, impact="the flow cache admits no new flows",
                                     debounce_s=DEBOUNCE_S, watch=self._proposed)
        self.entries: dict[bytes, Admitted] = {}
        self.packets = 0
        """The number of packets that the cache has forwarded, as of the last sweep."""
        self._kernel, self._route, self._netfilter = kernel, route, netfilter
        self._ports, self._udp_port = ports, udp_port
        self._activity = PortActivity()
        self._qdiscs: Qdiscs | None = None
        self._attached_ports: set[int] = set()
        self._nics: dict[Packed, int | None] = {}
        """The NIC towards each VTEP with a cached flow; None if the VXLAN device cannot be skipped."""
        self._attached_nics: set[int] = set()
        self._unreported = Counter[FiveTuple]()
        self._admissions = 0
        self._sweep_at = 0.0

    def take_bytes(self) -> Counter[FiveTuple]:
        """Return the bytes that the cache has forwarded for each flow since the last call."""
        for key, entry in self.entries.items():
            self._count(entry, self._kernel.usage(key))
        unreported, self._unreported = self._unreported, Counter()
        return unreported

    def retire_all(self) -> None:
        """Remove all flows from the cache, so that their packets pass the bridge and nftables again."""
        self._retire(list(self.entries))

    async def _proposed(self) -> None:
        await trio.lowlevel.wait_readable(self._kernel.proposals_descriptor)

    async def _reconcile(self) -> None:
        proposals, ports, now = self._kernel.take_proposals(), self._ports(), trio.current_time()
        try:
            if now >= self._sweep_at:
                self._sweep_at = round(now + 1)
                self._sweep(ports, now)
            self._admit(proposals, ports)
            if not self._kernel.has_devices(self._attached_ports, self._attached_nics):
                self._kernel.set_tunnel(ports.vxlan.get(4, 0), self._udp_port)
                await trio.to_thread.run_sync(self._kernel.set_devices, self._attached_ports, self._attached_nics)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot update the eBPF maps and links: {exc.strerror}; to run without the flow "
                                     "cache, start the router with --no-flow-cache") from exc
        if ports.containers or self._attached_ports or self.entries:
            self.reconciler.trigger_at(self._sweep_at)

    def _sweep(self, ports: BridgePorts, now: float) -> None:
        self._admissions = 0
        retired = []
        for key, entry in self.entries.items():
            usage = self._kernel.usage(key)
            self._count(entry, usage)
            if state.is_retired(entry, usage, ports, self._current_qdiscs()):
                retired.append(key)
            entry.swept_packets = usage.packets
        self._retire(retired)
        conntrack.relax(self._netfilter, [entry.flow for entry in self.entries.values()])
        counts = state.read_packet_counts(DEVICE_COUNTERS.read_text(encoding="utf-8", errors="replace"))
        busy = {*self._activity.update({index: counts.get(veth.attachment.host_interface, 0)
                                        for index, veth in ports.containers.items()}, now)}
        self._attached_ports = busy | {*ports.vxlan.values()} if busy else set()
        self._nics = {}
        if not busy:
            self._attached_nics = set()

    def _admit(self, proposals: Collection[tuple[bytes, int]], ports: BridgePorts) -> None:
        for key, egress in proposals:
            if self._admissions >= state.MAX_ADMISSIONS or len(self.entries) >= state.MAX_FLOWS:
                return
            flow, qdiscs = Flow.from_key(key), self._current_qdiscs()
            target = state.target_of(flow, egress, ports, qdiscs)
            if target is None or key in self.entries:
                continue
            self._admissions += 1
            nic = None if target.vtep is None else self._nic_towards(target.vtep)
            conntrack.relax(self._netfilter, [flow])
            if nic is None or nic in qdiscs.ingress:
                self._kernel.admit(key, target._replace(vtep=None), qdiscs.changes)
            else:
                self._kernel.admit(key, target, qdiscs.changes)
                self._attached_nics.add(nic)
            self.entries[key] = Admitted(flow, target, qdiscs.changes)

    def _retire(self, keys: Collection[bytes]) -> None:
        flows = [self.entries[key].flow for key in keys]
        for key in keys:
            self._kernel.retire(key)
            del self.entries[key]
        conntrack.relax(self._netfilter, flows)
        conntrack.restore_timeouts(self._netfilter, flows)

    def _count(self, entry: Admitted, usage: Usage) -> None:
        added, connection = usage.bytes - entry.counted.bytes, entry.flow.five_tuple
        self.packets += usage.packets - entry.counted.packets
        entry.counted = usage
        if added and (connection in self._unreported or len(self._unreported) < MAX_UNREPORTED):
            self._unreported[connection] += added

    def _current_qdiscs(self) -> Qdiscs:
        changes = self._kernel.qdisc_changes()
        if self._qdiscs is None or self._qdiscs.changes != changes:
            self._qdiscs = Qdiscs.of(changes, [*map(read_qdisc, self._route.dump(dump_qdiscs(), "list the qdiscs"))])
            self._attached_nics -= self._qdiscs.ingress
        return self._qdiscs

    def _nic_towards(self, vtep: Packed) -> int | None:
        """Return the Ethernet device of the route to a VTEP; None if there is no such route."""
        if vtep not in self._nics:
            try:
                route = read_route(self._route.query(messages.get_route(ip_address(vtep)), "look up a route"))
                link = None if route is None else inspection.link_at(self._route, route.device)
            except NetlinkFailure as exc:
                if exc.code not in _NO_ROUTE:
                    raise
                link = None
            self._nics[vtep] = link.index if link is not None and link.mac and not link.is_loopback else None
        return self._nics[vtep]
