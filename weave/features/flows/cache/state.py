"""Decide which flows are added to and removed from the flow cache. No I/O.

Caching a flow never allows additional traffic: the eBPF programs forward only what the bridge and nftables have just
forwarded. A flow is cached only if skipping the bridge and nftables has no side effect. The structures match those in
`state.h`.
"""

from collections.abc import Collection
from dataclasses import dataclass
from enum import StrEnum
from struct import Struct
from typing import NamedTuple, Self

from weave.features.flows.cache.activity import BUSY_PACKETS
from weave.net.bridge.ports import BridgeForwardingView
from weave.net.model import Mac, Packed
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.netlink.qdiscs import Qdisc

MAX_FLOWS = 1024
"""The maximum number of cached flows. The router reads each entry once a second."""
MAX_ADMISSIONS = 256
"""The maximum number of admissions per second. The limit bounds the router's CPU time."""

FLOW = Struct("=I6s6s16s16s2s2sBB2x")
PROPOSAL = Struct(f"={FLOW.size}sQ")
ADMISSION = Struct("=II16sI4x")
ENTRY = Struct(f"={ADMISSION.size}xQQI108x")
CHANGES = Struct("=8xI12xQ")
"""The count of qdisc changes, and the netlink port whose changes are not counted."""
TUNNEL = Struct("=II2s2x")
TRACE_BYTES = 136
CANDIDATE_BYTES = 16
ACK_SLOTS = 1 << 14
_ADDRESS_BYTES = {4: 4, 6: 16}


class Role(StrEnum):
    """The function of a device, which selects its pair of eBPF programs."""

    PORT = "port"
    NIC = "nic"
    WIREGUARD = "wireguard"


class BridgedFlow(NamedTuple):
    """One direction of a connection, as it enters the bridge."""

    ingress_ifindex: int
    """The ifindex of the ingress port."""
    source_mac: Mac
    destination_mac: Mac
    source: Packed
    destination: Packed
    protocol: int
    source_port: int
    destination_port: int

    @classmethod
    def from_key(cls, key: bytes) -> Self:
        """Decode a key of the map `flows`."""
        port, to_mac, from_mac, source, destination, from_port, to_port, version, protocol = FLOW.unpack(key)
        size = _ADDRESS_BYTES[version]
        return cls(
            port,
            from_mac,
            to_mac,
            source[:size],
            destination[:size],
            protocol,
            int.from_bytes(from_port),
            int.from_bytes(to_port),
        )

    @property
    def five_tuple(self) -> FiveTuple:
        """Return the source, destination, protocol, source port and destination port."""
        return self.source, self.destination, self.protocol, self.source_port, self.destination_port


class FlowUsage(NamedTuple):
    """The fields of a flow cache entry that the eBPF programs update while they forward the flow."""

    packets: int = 0
    bytes: int = 0
    is_closed: int = 0
    """The programs have seen a SYN, FIN or RST, and no longer use the entry."""


_UNUSED = FlowUsage()


class ForwardTarget(NamedTuple):
    """The destination to which the flow cache forwards a flow's frames."""

    egress_ifindex: int
    is_to_tunnel: bool
    vtep: Packed | None
    """The other host's VXLAN address; None if the flow is local, or must pass the VXLAN device."""


@dataclass(slots=True)
class CachedFlow:
    """A flow with an entry in the cache."""

    flow: BridgedFlow
    target: ForwardTarget
    qdisc_change_count: int
    """The kernel's count of qdisc changes at admission. The entry is unusable after the next change."""
    usage_added_to_totals: FlowUsage = _UNUSED
    """The usage that the router has added to its totals."""
    packets_at_last_sweep: int | None = None
    """The entry's packet counter at the previous sweep; None before the first sweep."""


@dataclass(frozen=True, slots=True)
class QdiscSnapshot:
    """The devices with bandwidth limits or tc filters of other programs, which cached frames must not bypass."""

    qdisc_change_count: int
    """The kernel's count of qdisc changes before the qdiscs were listed."""
    devices_with_qdisc: frozenset[int]
    devices_with_ingress_qdisc: frozenset[int]

    @classmethod
    def from_dump(cls, changes: int, qdiscs: Collection[Qdisc]) -> Self:
        """Classify the network devices by whether they have qdiscs or tc filters that the cache must not bypass."""
        return cls(
            changes,
            frozenset(qdisc.ifindex for qdisc in qdiscs if qdisc.kind != "noqueue"),
            frozenset(qdisc.ifindex for qdisc in qdiscs if qdisc.kind in ("ingress", "clsact")),
        )


def find_forward_target(
    flow: BridgedFlow, egress: int, ports: BridgeForwardingView, qdiscs: QdiscSnapshot
) -> ForwardTarget | None:
    """Return where the cache forwards a flow that leaves the bridge at the port `egress`; None if not cacheable.

    Source and destination must both be known endpoints, each behind its expected bridge port. So a flooded frame is
    never cached with a wrong port, and the dynamic nftables sets that track external connections see every packet.
    """
    ends = ((flow.ingress_ifindex, flow.source_mac, flow.source), (egress, flow.destination_mac, flow.destination))
    vteps = []
    for port, mac, address in ends:
        if port in qdiscs.devices_with_qdisc:
            return None
        if (local := ports.veths_by_ifindex.get(port)) is not None:
            if mac != local.mac or address not in local.packed_addresses:
                return None
        elif (
            address in ports.mac_by_ip
            and (vtep := ports.vtep_by_mac.get(mac))
            and _find_vxlan_ifindex(vtep, ports) == port
        ):
            vteps.append(vtep)
        else:
            return None
    if flow.ingress_ifindex == egress or len(vteps) == len(ends):
        return None
    return ForwardTarget(egress, egress not in ports.veths_by_ifindex, next(iter(vteps), None))


def _find_vxlan_ifindex(vtep: Packed, ports: BridgeForwardingView) -> int | None:
    return ports.vxlan_ifindex_by_ip_version.get(4 if len(vtep) == 4 else 6)


def should_evict(entry: CachedFlow, usage: FlowUsage, ports: BridgeForwardingView, qdiscs: QdiscSnapshot) -> bool:
    """Return whether to remove a flow from the cache because it has ended, slowed down or become uncacheable.

    Call this once each time that the counters are read.
    """
    is_slow = entry.packets_at_last_sweep is not None and usage.packets - entry.packets_at_last_sweep < BUSY_PACKETS
    return (
        bool(usage.is_closed)
        or is_slow
        or entry.qdisc_change_count != qdiscs.qdisc_change_count
        or find_forward_target(entry.flow, entry.target.egress_ifindex, ports, qdiscs) != entry.target
    )
