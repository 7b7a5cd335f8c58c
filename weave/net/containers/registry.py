"""The registry of this host's veth pairs, indexed by MAC, address and container.

A change updates the records of one container only, so its cost does not depend on the number of containers.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from weave.model.addresses import mac_bytes
from weave.net.model import Attachment, Mac, Packed

Key = tuple[str, str]
"""Container and interface."""


@dataclass(frozen=True, slots=True)
class VethRecord:
    """A veth pair in the registry: the ifindex of its host end, and the container's MAC and IPs."""

    host_ifindex: int
    """Interface index of the host end. The same name with another index is another veth pair."""
    attachment: Attachment
    mac: Mac
    packed_addresses: tuple[Packed, ...]

    @classmethod
    def from_attachment(cls, index: int, attachment: Attachment) -> VethRecord:
        """Return the registry record for a container's interface whose host-side veth has the ifindex `index`."""
        return cls(
            index,
            attachment,
            Mac(mac_bytes(attachment.mac)),
            tuple(Packed(address.packed) for address in attachment.addresses),
        )


class VethRegistry:
    """Holds the records of all veth pairs. Other classes only read its attributes."""

    def __init__(self, bridge_mac: Mac) -> None:
        self.records_by_key: dict[Key, VethRecord] = {}
        self.mac_refcounts = Counter([bridge_mac])
        """The MACs of the bridge and of the local containers, each with the number of interfaces that have it."""
        self.newest_mac_by_ip: dict[Packed, Mac] = {}
        """The MAC for each address. If several interfaces have the address, the newest interface wins."""
        self.records_by_ifindex: dict[int, VethRecord] = {}
        """The records by the ifindex of the host end."""
        self._keys_by_ifindex: dict[int, Key] = {}
        self._records_by_container: dict[str, dict[str, VethRecord]] = {}
        self._macs_by_ip: dict[Packed, list[Mac]] = {}
        self._expected_removals: set[Key] = set()
        self._changed_macs = {bridge_mac}
        self._changed_addresses: set[Packed] = set()

    def has_ifindex(self, index: int) -> bool:
        """Return whether a device is the host end of a registered veth pair that is not being removed."""
        return index in self._keys_by_ifindex and self._keys_by_ifindex[index] not in self._expected_removals

    @property
    def has_removal_in_progress(self) -> bool:
        """Return whether weave is removing any veth pair."""
        return bool(self._expected_removals)

    @contextmanager
    def expect_removal(self, key: Key) -> Iterator[None]:
        """Mark a veth pair as being removed by weave, so that its removal is not treated as drift."""
        self._expected_removals.add(key)
        try:
            yield
        finally:
            self._expected_removals.discard(key)

    def records_of(self, container: str) -> Mapping[str, VethRecord]:
        """Return the veth pair records of one container, by interface name."""
        return self._records_by_container.get(container, {})

    def put(self, key: Key, record: VethRecord) -> None:
        """Add or replace the record of a veth pair."""
        self.drop(key)
        self.records_by_key[key] = record
        self._records_by_container.setdefault(key[0], {})[key[1]] = record
        self.mac_refcounts[record.mac] += 1
        self._keys_by_ifindex[record.host_ifindex] = key
        self.records_by_ifindex[record.host_ifindex] = record
        for address in record.packed_addresses:
            self._macs_by_ip.setdefault(address, []).append(record.mac)
            self.newest_mac_by_ip[address] = record.mac
        self._mark_addresses_changed(record)

    def drop(self, key: Key) -> None:
        """Remove the record of a veth pair, if there is one."""
        record = self.records_by_key.pop(key, None)
        if record is None:
            return
        del self._records_by_container[key[0]][key[1]]
        if not self._records_by_container[key[0]]:
            del self._records_by_container[key[0]]
        self.mac_refcounts[record.mac] -= 1
        if not self.mac_refcounts[record.mac]:
            del self.mac_refcounts[record.mac]
        self._keys_by_ifindex.pop(record.host_ifindex, None)
        self.records_by_ifindex.pop(record.host_ifindex, None)
        for address in record.packed_addresses:
            owners = self._macs_by_ip[address]
            owners.remove(record.mac)
            if owners:
                self.newest_mac_by_ip[address] = owners[-1]
            else:
                del self._macs_by_ip[address], self.newest_mac_by_ip[address]
        self._mark_addresses_changed(record)

    def replace(self, pairs: Mapping[Key, VethRecord]) -> None:
        """Replace the records of all veth pairs."""
        for key in self.records_by_key.keys() - pairs.keys():
            self.drop(key)
        for key, record in pairs.items():
            if self.records_by_key.get(key) is not record:
                self.put(key, record)

    def take_changed_macs_and_ips(self) -> tuple[set[Mac], set[Packed]]:
        """Return the MACs and addresses that may have been added, moved or removed since the last call."""
        macs = self._changed_macs
        self._changed_macs = set()
        addresses = self._changed_addresses
        self._changed_addresses = set()
        return macs, addresses

    def _mark_addresses_changed(self, record: VethRecord) -> None:
        self._changed_macs.add(record.mac)
        self._changed_addresses.update(record.packed_addresses)
