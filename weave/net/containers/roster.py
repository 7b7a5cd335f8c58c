"""Our records of this host's veth pairs, with the MACs and addresses behind them.

A change updates the records of one container only, so its cost does not depend on the number of containers.
"""

from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from weave.addresses import mac_bytes
from weave.net.model import Attachment, Mac, Packed

Key = tuple[str, str]
"""Container and interface."""


@dataclass(frozen=True, slots=True)
class Known:
    """The record of a veth pair."""

    index: int
    """Interface index of the host end. The same name with another index is another veth pair."""
    attachment: Attachment
    mac: Mac
    packed: tuple[Packed, ...]

    @classmethod
    def of(cls, index: int, attachment: Attachment) -> "Known":
        """Return the record for an attachment."""
        return cls(index, attachment, Mac(mac_bytes(attachment.mac)),
                   tuple(Packed(item.packed) for item in attachment.addresses))


class Roster:
    """Own the records of all veth pairs; others only read its attributes."""

    def __init__(self, bridge_mac: Mac) -> None:
        self.pairs: dict[Key, Known] = {}
        self.macs = Counter([bridge_mac])
        """The MACs on this host: of the bridge and of containers. The value says how many interfaces have it."""
        self.neighbours: dict[Packed, Mac] = {}
        """The MAC behind which each address is. If several interfaces have the address, the last one counts."""
        self._indexes: dict[int, Key] = {}
        self._containers: dict[str, dict[str, Known]] = {}
        self._holders: dict[Packed, list[Mac]] = {}
        self._leaving: set[Key] = set()
        self._changed_macs = {bridge_mac}
        self._changed_addresses: set[Packed] = set()

    def holds(self, index: int) -> bool:
        """Say whether a device is the host end of a recorded veth pair that we are not removing."""
        return index in self._indexes and self._indexes[index] not in self._leaving

    @contextmanager
    def removing(self, key: Key) -> Iterator[None]:
        """Expect a veth pair to vanish during the block. Otherwise the kernel's notice starts a check of all."""
        self._leaving.add(key)
        try:
            yield
        finally:
            self._leaving.discard(key)

    def of_container(self, container: str) -> Mapping[str, Known]:
        """Return the records of one container, by interface."""
        return self._containers.get(container, {})

    def put(self, key: Key, known: Known) -> None:
        """Add or replace the record of a veth pair."""
        self.drop(key)
        self.pairs[key] = known
        self._containers.setdefault(key[0], {})[key[1]] = known
        self.macs[known.mac] += 1
        self._indexes[known.index] = key
        for address in known.packed:
            self._holders.setdefault(address, []).append(known.mac)
            self.neighbours[address] = known.mac
        self._note_change(known)

    def drop(self, key: Key) -> None:
        """Remove the record of a veth pair, if there is one."""
        known = self.pairs.pop(key, None)
        if known is None:
            return
        del self._containers[key[0]][key[1]]
        if not self._containers[key[0]]:
            del self._containers[key[0]]
        self.macs[known.mac] -= 1
        if not self.macs[known.mac]:
            del self.macs[known.mac]
        self._indexes.pop(known.index, None)
        for address in known.packed:
            holders = self._holders[address]
            holders.remove(known.mac)
            if holders:
                self.neighbours[address] = holders[-1]
            else:
                del self._holders[address], self.neighbours[address]
        self._note_change(known)

    def replace(self, pairs: Mapping[Key, Known]) -> None:
        """Replace all records."""
        for key in self.pairs.keys() - pairs.keys():
            self.drop(key)
        for key, known in pairs.items():
            if self.pairs.get(key) is not known:
                self.put(key, known)

    def take_changes(self) -> tuple[set[Mac], set[Packed]]:
        """Return the MACs and addresses that may have been added, moved or removed since the last call."""
        macs, self._changed_macs = self._changed_macs, set()
        addresses, self._changed_addresses = self._changed_addresses, set()
        return macs, addresses

    def _note_change(self, known: Known) -> None:
        self._changed_macs.add(known.mac)
        self._changed_addresses.update(known.packed)
