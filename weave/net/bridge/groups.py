"""Decide which multicast groups are forwarded only to hosts with group members, instead of flooded. No I/O.

The bridge snoops IGMP and MLD to learn which ports have members of a group. A VXLAN device sends a frame to the hosts
that have a forwarding entry for its MAC, or to all hosts if there is no entry. So hosts publish the MACs of their
groups. Several groups can share a MAC. Their packets go to the members of all these groups, so a host may get packets
that it does not need, but never misses a packet.

Members of link-local groups need not send reports, so every group that may share a MAC with one is always flooded:

* IPv4: the last 23 bits match a group in 224.0.0.0/24.
* IPv6: the last 32 bits match a well-known group in `ff02::/16` (the low group IDs, RFC 3307) or a solicited-node
  address (`ff02::1:ff00:0/104`).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.net.model import Mac, Packed

PREFIX4 = b"\x01\x00\x5e"
PREFIX6 = b"\x33\x33"
LOCAL_BLOCK4 = b"\x00\x00"
"""The fourth and fifth byte of a MAC, for the groups in 224.0.0.0/24."""
FIRST_PRUNED6 = 0x0002_0000
LAST_PRUNED6 = 0xFEFF_FFFF
BLACK_HOLE = {4: Packed(bytes([127, 0, 0, 1])), 6: Packed(bytes(15) + b"\1")}
"""The blackhole address for groups without members behind a VXLAN device, by IP version."""

Receivers = Mapping[Mac, frozenset[PeerName]]
"""The hosts that get copies, for each pruned MAC."""


@dataclass(frozen=True, slots=True)
class MulticastMembership:
    """The multicast groups with members on a host."""

    macs: frozenset[Mac]
    everything: bool
    """The host needs the packets of all groups: it has a multicast router, or members of too many groups."""


def multicast_mac(group: IPAddress) -> Mac:
    """Return the MAC that frames to a group are sent to (RFC 1112, 6.4; RFC 2464, 7)."""
    if group.version == 6:
        return Mac(PREFIX6 + group.packed[12:])
    return Mac(PREFIX4 + (int(group) & 0x7FFFFF).to_bytes(3))


def is_pruned(mac: Mac) -> bool:
    """Return whether frames for this multicast MAC go only to hosts with group members, instead of being flooded."""
    if mac.startswith(PREFIX4):
        return mac[3] < 0x80 and mac[3:5] != LOCAL_BLOCK4
    return mac.startswith(PREFIX6) and FIRST_PRUNED6 <= int.from_bytes(mac[2:]) <= LAST_PRUNED6


def multicast_entries(
    receivers: Receivers, vteps: Mapping[PeerName, Packed], floods: Iterable[Packed]
) -> set[tuple[Mac, Packed]]:
    """Return the multicast FDB entries for head-end replication: one per group MAC and receiving VTEP."""
    sizes = {len(vtep) for vtep in floods}
    black_holes = [vtep for vtep in BLACK_HOLE.values() if len(vtep) in sizes]
    entries: set[tuple[Mac, Packed]] = set()
    for mac, peers in receivers.items():
        targets = {vteps[peer] for peer in peers if vteps.get(peer)}
        served = {len(target) for target in targets}
        entries |= {(mac, target) for target in (*targets, *(vtep for vtep in black_holes if len(vtep) not in served))}
    return entries
