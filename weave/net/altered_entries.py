"""Detect from rtnetlink notifications that another program changed weave's FDB or neighbour entries. No I/O.

The router itself changes these entries for every container, and reads the notifications with a short delay. So only the
latest notification for an entry is evaluated. If that notification differs from the router's last write, another
program has changed the entry.
"""

from typing import Protocol

from weave.net.model import Mac, Packed
from weave.netlink.codec import KernelReply, read_fixed_header
from weave.netlink.constants import AF_BRIDGE, NTF_EXT_LEARNED, NUD_FAILED, NUD_NOARP, NUD_PERMANENT, RTM_DELNEIGH
from weave.netlink.messages import NEIGHBOUR, PROTOCOL
from weave.netlink.replies import RawNeighbourOrFdbEntry, read_raw_neighbour

MAX_ENTRIES = 1024
"""Maximum number of drifted entries to record. One entry is enough to cause a full resync."""
_GROUP_BIT = 1
"""Marks a multicast address, in the first byte of a MAC."""


class ExpectedForwardingEntries(Protocol):
    """The FDB and neighbour entries that the router has programmed."""

    def neighbour_mac(self, address: Packed) -> Mac | None:
        """Return the expected MAC in the neighbour entry for an IP address."""

    def has_fdb_entry(self, mac: Mac, vtep: Packed | None) -> bool:
        """Return whether the kernel should have an FDB entry for this MAC and VTEP."""


class ForwardingDriftTracker:
    """Tracks drift: the FDB and neighbour entries that another program changed after the router wrote them."""

    def __init__(self, entries: ExpectedForwardingEntries) -> None:
        self._expected_entries = entries
        self._drifted_entries: set[tuple[int, bytes, bytes]] = set()

    def __bool__(self) -> bool:
        """Return whether an FDB or neighbour entry has drifted. Handle all pending notifications first."""
        return bool(self._drifted_entries)

    def clear(self) -> None:
        """Clear the recorded drift, because the caller is about to resync all FDB and neighbour entries."""
        self._drifted_entries = set()

    def handle_notification(self, notification: KernelReply, bridge: int, ports: frozenset[int]) -> None:
        """Record whether an FDB or neighbour notification shows drift. `ports` are the tunnel devices' ifindexes."""
        family, device, *_ = read_fixed_header(NEIGHBOUR, notification.body)
        if family != AF_BRIDGE and device != bridge:
            return
        entry = read_raw_neighbour(notification.body)
        if entry.has_vlan:
            return
        is_deleted = notification.message_type == RTM_DELNEIGH
        if family != AF_BRIDGE:
            key = 0, entry.destination or b"", b""
            is_altered = self._has_neighbour_drift(entry, is_deleted=is_deleted)
        elif not entry.is_bridge_entry and entry.destination is None and not is_deleted:
            return  # Linux 6.1 repeats the notification of a VXLAN entry without the VTEP, which would hide drift
        elif entry.is_bridge_entry or entry.ifindex in ports:
            # a multicast MAC, and that of zeros, has an entry for each underlay address
            vtep = b"" if entry.mac[:1] and not entry.mac[0] & _GROUP_BIT and any(entry.mac) else entry.destination
            key = -1 if entry.is_bridge_entry else entry.ifindex, entry.mac, vtep or b""
            is_altered = self._has_fdb_drift(entry, is_deleted=is_deleted, is_tunnel=entry.ifindex in ports)
        else:
            return
        if not is_altered:
            self._drifted_entries.discard(key)
        elif len(self._drifted_entries) < MAX_ENTRIES:
            self._drifted_entries.add(key)

    def _has_neighbour_drift(self, entry: RawNeighbourOrFdbEntry, *, is_deleted: bool) -> bool:
        if entry.destination is None:
            return False
        expected = self._expected_entries.neighbour_mac(Packed(entry.destination))
        if is_deleted or entry.state & NUD_FAILED:  # the kernel marks an entry as failed before it removes it
            return expected is not None and entry.origin_protocol == PROTOCOL
        return (Mac(entry.mac) if entry.origin_protocol == PROTOCOL else None) != expected

    def _has_fdb_drift(self, entry: RawNeighbourOrFdbEntry, *, is_deleted: bool, is_tunnel: bool) -> bool:
        if not entry.mac:
            return False
        mac = Mac(entry.mac)
        vtep = None if entry.destination is None else Packed(entry.destination)
        # Entries that the bridge learned age out; the router's entries are permanent or externally learned.
        is_written = bool(entry.state & (NUD_PERMANENT | NUD_NOARP) or entry.flags & NTF_EXT_LEARNED)
        if is_deleted:
            return is_tunnel and is_written and self._expected_entries.has_fdb_entry(mac, vtep)
        if is_tunnel and (vtep is not None or entry.flags & NTF_EXT_LEARNED):
            return not self._expected_entries.has_fdb_entry(mac, vtep)
        return entry.is_bridge_entry and self._expected_entries.has_fdb_entry(
            mac, None
        )  # the bridge learned it at another port
