"""Write forwarding and neighbour entries, and cache the kernel's state. Blocking; runs often.

A remote endpoint has three entries. The kernel answers ARP for it only if all three exist:

    fdb of the VXLAN device   MAC -> underlay address
    fdb of the bridge         MAC -> port of the VXLAN device, marked as externally learned so that it never expires
    neighbour of the bridge   address -> MAC, marked with weave's protocol number

An endpoint behind the sleeve has only the last two, because the TAP device needs no underlay addresses.

Broadcasts and frames for unknown MACs are flooded: the all-zeros MAC has an entry per peer (head-end replication).
The MAC of a multicast group has an entry for each peer with members. A group without entries is flooded.
"""

import errno
from collections.abc import Iterator, Mapping, Sequence
from itertools import batched

from weave.net.bridge.groups import BLACK_HOLE
from weave.net.limits import PROGRAM_SLICE
from weave.net.model import SLEEVE, SLEEVE_VERSION, ForwardingEntries, Mac, Packed
from weave.net.plan import ForwardingChange
from weave.netlink import messages
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NTF_EXT_LEARNED
from weave.netlink.replies import RawNeighbourOrFdbEntry, read_raw_neighbour

ADDRESS_BYTES = {SLEEVE_VERSION: len(SLEEVE), 4: messages.IPV4_OCTETS, 6: messages.IPV6_OCTETS}
"""The size of an underlay address, which identifies the tunnel device of an entry."""
FLOOD = Mac(bytes(6))
_INCOMPLETE = {version: Packed(bytes(size)) for version, size in ADDRESS_BYTES.items()}
"""Placeholder for the underlay address of an endpoint that lacks a forwarding entry. It differs from all desired
addresses, so the entries of the endpoint are written again or removed. For the sleeve, whose endpoints have a single
forwarding entry, it equals `SLEEVE`."""
_GROUP_BIT = 1
"""Marks a multicast address, in the first byte of a MAC."""
_BLACK_HOLES = frozenset(BLACK_HOLE.values())
_NOT_FOUND = frozenset({errno.ENOENT, errno.ESRCH, errno.ENODEV})


class ForwardingTable:
    """Owns the FDB entries for the VXLAN devices and the sleeve, and the bridge's neighbour entries."""

    def __init__(self, netlink: Netlink) -> None:
        self._netlink = netlink
        self._bridge_ifindex = 0
        self._ifindex_by_vtep_length: dict[int, int] = {}
        self._flood_vteps: set[Packed] = set()
        self._multicast_entries: set[tuple[Mac, Packed]] = set()
        self._vtep_by_mac: dict[Mac, Packed] = {}
        self._neighbours: dict[Packed, Mac] = {}

    @property
    def cached_entries(self) -> ForwardingEntries:
        """Return the cached copy of the kernel's FDB and neighbour entries."""
        return ForwardingEntries(
            frozenset(self._flood_vteps), self._vtep_by_mac, self._neighbours, frozenset(self._multicast_entries)
        )

    def neighbour_mac(self, address: Packed) -> Mac | None:
        """Return the expected MAC in the neighbour entry for an IP address."""
        return self._neighbours.get(address)

    def has_fdb_entry(self, mac: Mac, vtep: Packed | None) -> bool:
        """Return whether the cache has an FDB entry for this MAC and VTEP. A VTEP of None selects the bridge's FDB."""
        if mac == FLOOD:
            return vtep in self._flood_vteps
        if mac[0] & _GROUP_BIT:
            return (mac, vtep) in self._multicast_entries
        cached = self._vtep_by_mac.get(mac)
        return cached is not None and vtep in (None, cached)

    def load_from_kernel(self, netlink: Netlink, bridge: int, tunnels: Mapping[int, int]) -> Iterator[int]:
        """Dump the FDB and neighbour entries in batches. Yield the size of each batch, so that other tasks can run.

        No other task may use the connection `netlink` until the iterator ends. `tunnels` holds the device index for
        each IP version of the underlay. The cache changes only after everything has been read.
        """
        table = ForwardingTable(netlink)
        for version, device in sorted(tunnels.items()):
            yield from table._read_tunnel_fdb(version, device)
        for version in (4, 6):
            for entries in _dump_entries(netlink, messages.dump_neighbours(version), "list neighbours"):
                for entry in entries:
                    if (
                        entry.ifindex == bridge
                        and entry.origin_protocol == messages.PROTOCOL
                        and entry.destination is not None
                    ):
                        table._neighbours[Packed(entry.destination)] = Mac(entry.mac)
                yield len(entries)
        self._bridge_ifindex = bridge
        self._ifindex_by_vtep_length = {ADDRESS_BYTES[version]: device for version, device in tunnels.items()}
        self._flood_vteps = table._flood_vteps
        self._multicast_entries = table._multicast_entries
        self._vtep_by_mac = table._vtep_by_mac
        self._neighbours = table._neighbours

    def _read_tunnel_fdb(self, version: int, device: int) -> Iterator[int]:
        halves: dict[Mac, list[Packed | None]] = {}
        for entries in _dump_entries(self._netlink, messages.dump_fdb(device), "list forwarding entries"):
            for entry in entries:
                if entry.ifindex != device or entry.has_vlan:
                    continue
                mac = Mac(entry.mac)
                vtep = None if entry.destination is None else Packed(entry.destination)
                if mac == FLOOD and vtep is not None:
                    self._flood_vteps.add(vtep)
                elif mac[0] & _GROUP_BIT and vtep is not None:
                    self._multicast_entries.add((mac, vtep))
                elif vtep is not None or (entry.is_bridge_entry and entry.flags & NTF_EXT_LEARNED):
                    halves.setdefault(mac, []).append(vtep)
            yield len(entries)
        for batch in batched([*halves.items()], PROGRAM_SLICE):
            for mac, vteps in batch:
                known = [vtep for vtep in vteps if vtep is not None]
                self._vtep_by_mac[mac] = known[0] if len(known) == 1 and len(vteps) == 2 else _INCOMPLETE[version]
                if len(known) > 1:  # replacing one entry would leave the other entries
                    self._multicast_entries.update((mac, vtep) for vtep in known)
            yield len(batch)

    def apply(self, change: ForwardingChange) -> Iterator[int]:
        """Apply FDB and neighbour changes in batches. Yield the number of netlink messages in each batch.

        The cache is updated after each batch, before another task can read the kernel's notifications for that batch.
        After an error, call `load_from_kernel` before applying the next change.
        """
        for vteps in batched(change.flood_vteps, PROGRAM_SLICE):
            done = self._add_entries(
                [messages.append_vxlan_fdb(self._ifindex_by_vtep_length[len(vtep)], FLOOD, vtep) for vtep in vteps]
            )
            self._flood_vteps.update(vteps)
            yield done
        for copies in batched(change.multicast_entries, PROGRAM_SLICE):
            done = self._add_entries([self._add_multicast_message(mac, vtep) for mac, vtep in copies])
            self._multicast_entries.update(copies)
            yield done
        for copies in batched(change.stale_multicast_entries, PROGRAM_SLICE):
            done = self._remove_entries([self._delete_multicast_message(mac, vtep) for mac, vtep in copies])
            self._multicast_entries.difference_update(copies)
            yield done
        for tunnels in batched(change.fdb_entries, PROGRAM_SLICE):
            done = self._add_entries(
                [message for mac, vtep in tunnels for message in self._set_unicast_messages(mac, vtep)]
            )
            self._vtep_by_mac.update(tunnels)
            yield done
        for neighbours in batched(change.neighbours, PROGRAM_SLICE):
            done = self._add_entries([messages.set_neighbour(self._bridge_ifindex, ip, mac) for ip, mac in neighbours])
            self._neighbours.update(neighbours)
            yield done
        for neighbours in batched(change.stale_neighbours, PROGRAM_SLICE):
            done = self._remove_entries(
                [messages.delete_neighbour(self._bridge_ifindex, ip, mac) for ip, mac in neighbours]
            )
            for ip, _ in neighbours:
                del self._neighbours[ip]
            yield done
        for tunnels in batched(change.stale_fdb_entries, PROGRAM_SLICE):
            done = self._remove_entries(
                [message for mac, vtep in tunnels for message in self._delete_unicast_messages(mac, vtep)]
            )
            for mac, vtep in tunnels:
                if self._vtep_by_mac.get(mac) == vtep:
                    del self._vtep_by_mac[mac]
            yield done
        for vteps in batched(change.stale_flood_vteps, PROGRAM_SLICE):
            done = self._remove_entries(
                [messages.delete_vxlan_fdb(self._ifindex_by_vtep_length[len(vtep)], FLOOD, vtep) for vtep in vteps]
            )
            self._flood_vteps.difference_update(vteps)
            yield done

    def _set_unicast_messages(self, mac: Mac, vtep: Packed) -> tuple[Message, ...]:
        device = self._ifindex_by_vtep_length[len(vtep)]
        if vtep == SLEEVE:
            return (messages.set_bridge_fdb(device, mac),)
        return messages.set_vxlan_fdb(device, mac, vtep), messages.set_bridge_fdb(device, mac)

    def _delete_unicast_messages(self, mac: Mac, vtep: Packed) -> tuple[Message, ...]:
        device = self._ifindex_by_vtep_length[len(vtep)]
        if vtep == SLEEVE:
            return (messages.delete_bridge_fdb(device, mac),)
        return messages.delete_bridge_fdb(device, mac), messages.delete_vxlan_fdb(device, mac, vtep)

    def _add_multicast_message(self, mac: Mac, vtep: Packed) -> Message:
        device = self._ifindex_by_vtep_length[len(vtep)]
        return (messages.add_blackhole_fdb if vtep in _BLACK_HOLES else messages.append_vxlan_fdb)(device, mac, vtep)

    def _delete_multicast_message(self, mac: Mac, vtep: Packed) -> Message:
        device = self._ifindex_by_vtep_length[len(vtep)]
        return (messages.delete_blackhole_fdb if vtep in _BLACK_HOLES else messages.delete_vxlan_fdb)(device, mac, vtep)

    def _add_entries(self, batch: Sequence[Message]) -> int:
        return self._run_batch(batch, "add forwarding entries", frozenset({errno.EEXIST}))

    def _remove_entries(self, batch: Sequence[Message]) -> int:
        return self._run_batch(batch, "remove forwarding entries", _NOT_FOUND)

    def _run_batch(self, batch: Sequence[Message], subject: str, ignored: frozenset[int]) -> int:
        for error in self._netlink.run_collecting_errors(batch):
            if error.code not in ignored:
                raise NetlinkFailure(subject, error.code, error.reason)
        return len(batch)


def _dump_entries(netlink: Netlink, request: Message, subject: str) -> Iterator[list[RawNeighbourOrFdbEntry]]:
    """Dump the kernel's FDB or neighbour entries, and yield them in batches."""
    for bodies, is_interrupted in netlink.dump_in_chunks(request, subject):
        if is_interrupted:
            raise NetlinkFailure(subject, errno.EAGAIN, "the forwarding table changed during the netlink dump")
        yield [read_raw_neighbour(body) for body in bodies]
