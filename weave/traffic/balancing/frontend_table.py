"""Encode load balancer changes as netlink updates of nftables map elements, and decode a loaded table. No I/O.

A netlink transaction takes 0.1 ms, where `nft` takes 20 ms. The cost of a change does not depend on the table's size.
"""

import sys
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from itertools import batched
from struct import Struct

from weave.model.addresses import IPAddress, ip_address
from weave.netlink.codec import Message
from weave.netlink.netfilter.nftables import NFPROTO_INET, NftSetElement, add_elements, delete_elements, wrap_in_batch
from weave.nft.hooks import TableName
from weave.nft.table import IP
from weave.traffic.balancing.pools import PROTOCOL_NUMBERS, PROTOCOLS, Frontend
from weave.traffic.balancing.ruleset import (
    RANGE_PREFIX,
    Assignments,
    backend_id_map_name,
    needs_dedicated_rules,
    port_range_map_name,
)
from weave.traffic.balancing.slots import HashSlotAssignment, restore_assignment

ELEMENTS_PER_STEP = 256
MAX_TRANSACTION_BYTES = 100_000
"""With one more step, a transaction still fits into the socket buffer."""
CACHED_UPDATES = 2048
"""All containers of a subnet get the same updates, so each update is encoded once."""
EMPTY = HashSlotAssignment()
_PROTOCOL_AND_PORT = Struct(">B3xH2x")

Changes = Mapping[Frontend, HashSlotAssignment | None]
"""The new assignment of each frontend; None removes the frontend."""
Step = Sequence[Message]
"""Messages that must be in the same transaction."""
ReadSet = Callable[[str], Iterable[tuple[bytes, bytes]]]
"""Returns the keys and values of a set in the kernel's encoding."""


class FrontendTable:
    """The frontends of one load balancer table, with their backends."""

    def __init__(self, name: TableName, frontends: Assignments | None = None) -> None:
        self._table_name = name.name
        self.frontends = dict(frontends or {})
        self._frontend_count_by_vip = Counter(frontend.address for frontend in self.frontends)
        self._sticky_count = _count_sticky(self.frontends.values())

    def changes_to_replace_all(self, frontends: Changes) -> Changes:
        """Return the changes that replace the table's content: set the given frontends, and remove all others."""
        return {**dict.fromkeys(self.frontends), **frontends}

    def needs_rule_reload(self, changes: Changes) -> bool:
        """Return whether the changes alter the table's rules, so that `nft` has to reload the whole table."""

        def rules(frontend: Frontend, assignment: HashSlotAssignment | None) -> object:
            return (
                (assignment.source_ranges, assignment.is_left_to_host)
                if assignment is not None and needs_dedicated_rules(frontend, assignment)
                else None
            )

        if bool(self._sticky_count) != bool(self._sticky_count_after(changes)):
            return True
        return any(rules(key, new) != rules(key, self.frontends.get(key)) for key, new in changes.items())

    def apply(self, changes: Changes) -> Iterator[list[Message]]:
        """Update the in-memory frontends, and return the netlink transactions that update the kernel."""
        had_vip = {frontend.address: frontend.address in self._frontend_count_by_vip for frontend in changes}
        self._sticky_count = self._sticky_count_after(changes)
        updates = []
        for frontend, new in changes.items():
            old = self.frontends.pop(frontend, None)
            if new is not None:
                self.frontends[frontend] = new
            self._frontend_count_by_vip[frontend.address] += (new is not None) - (old is not None)
            if old != new:
                updates.append((frontend, old or EMPTY, new or EMPTY))
        for vip in had_vip:
            if not self._frontend_count_by_vip[vip]:
                del self._frontend_count_by_vip[vip]
        added = [vip for vip, had in had_vip.items() if not had and vip in self._frontend_count_by_vip]
        removed = [vip for vip, had in had_vip.items() if had and vip not in self._frontend_count_by_vip]
        return _batch_into_transactions(self._build_netlink_steps(updates, added, removed))

    def initial_fill_transactions(self) -> Iterator[list[Message]]:
        """Return the netlink transactions that add the elements of all frontends to an empty nftables table."""
        return _batch_into_transactions(
            self._build_netlink_steps(
                [(key, EMPTY, new) for key, new in self.frontends.items()], [*self._frontend_count_by_vip], []
            )
        )

    def _sticky_count_after(self, changes: Changes) -> int:
        return self._sticky_count + _count_sticky(changes.values()) - _count_sticky(map(self.frontends.get, changes))

    def _build_netlink_steps(
        self,
        updates: Iterable[tuple[Frontend, HashSlotAssignment, HashSlotAssignment]],
        added: Iterable[IPAddress],
        removed: Iterable[IPAddress],
    ) -> Iterator[Step]:
        for update in updates:
            yield from _build_update_steps(self._table_name, *update)
        for change, vips in ((add_elements, added), (delete_elements, removed)):
            keys = sorted((f"vips{vip.version}", vip.packed) for vip in vips)
            yield from (
                [message] for message in change([NftSetElement(NFPROTO_INET, self._table_name, *key) for key in keys])
            )


def _count_sticky(assignments: Iterable[HashSlotAssignment | None]) -> int:
    return sum(assignment is not None and assignment.is_sticky for assignment in assignments)


def _batch_into_transactions(steps: Iterable[Step]) -> Iterator[list[Message]]:
    batch = list[Message]()
    size = 0
    for step in steps:
        batch += step
        size += sum(len(message.body) for message in step)
        if size > MAX_TRANSACTION_BYTES:
            yield wrap_in_batch(batch)
            batch = []
            size = 0
    if batch:
        yield wrap_in_batch(batch)


@lru_cache(maxsize=CACHED_UPDATES)
def _build_update_steps(
    table: str, frontend: Frontend, old: HashSlotAssignment, new: HashSlotAssignment
) -> Sequence[Step]:
    """Return the netlink steps that change a frontend's map elements from the backends in `old` to those in `new`.

    New elements are added before old elements are removed, so that the frontend has a backend after every step.
    """
    before = _build_map_elements(frontend, old)
    after = _build_map_elements(frontend, new)
    keys = [key for key in after if after[key] != before.get(key)] + [key for key in before if key not in after]
    return [
        [
            *delete_elements([NftSetElement(NFPROTO_INET, table, *key) for key in chunk if key in before]),
            *add_elements(
                [NftSetElement(NFPROTO_INET, table, *key, value=after[key]) for key in chunk if key in after]
            ),
        ]
        for chunk in batched(keys, ELEMENTS_PER_STEP)
    ]


def _build_map_elements(frontend: Frontend, assignment: HashSlotAssignment) -> dict[tuple[str, bytes], bytes]:
    """Return a frontend's nftables map elements as {(map name, key): value}. Key fields are padded to four bytes."""
    slots = {_pack_slot_number(number): slot for number, slot in assignment.backend_by_number.items()}
    if frontend.last_port:
        name = port_range_map_name(frontend)
        return {(name, number): slot[:-2] for number, slot in slots.items()} | _build_id_elements(
            frontend, b"", assignment
        )
    version = frontend.address.version
    ports = {slot[-2:] for slot in slots.values()}
    key = frontend.address.packed + _PROTOCOL_AND_PORT.pack(PROTOCOL_NUMBERS[frontend.protocol], frontend.port)
    elements = (
        {(f"ports{version}", key): ports.pop()}
        if len(ports) == 1
        else {(f"slot_ports{version}", key + number): slot[-2:] for number, slot in slots.items()}
    )
    elements |= {(f"slots{version}", key + number): slot[:-2] for number, slot in slots.items()}
    return elements | _build_id_elements(frontend, key, assignment)


def _build_id_elements(
    frontend: Frontend, key: bytes, assignment: HashSlotAssignment
) -> dict[tuple[str, bytes], bytes]:
    name = backend_id_map_name(frontend)
    return {
        (name, key + _pack_slot_number(number)): _pack_slot_number(backend_id)
        for number, backend_id in assignment.backend_id_by_slot.items()
    }


def _pack_slot_number(number: int) -> bytes:
    return number.to_bytes(4, sys.byteorder)


def decode_frontends(sets: Collection[str], read: ReadSet) -> Assignments | None:
    """Decode a load balancer table; return None if its elements are inconsistent.

    Source restrictions are not decoded. An address without backends is returned as a frontend with port 0.
    """
    try:
        by_frontend = _read_backend_hash_tables(sets, read)
    except KeyError, ValueError:
        return None
    frontends: dict[Frontend, HashSlotAssignment] = {}
    for frontend, slots in by_frontend.items():
        if (assignment := restore_assignment(slots) if slots else EMPTY) is None:
            return None
        frontends[frontend] = assignment
    vips = {ip_address(key) for version in IP for key, _ in read(f"vips{version}")}
    return frontends | {Frontend(vip, "tcp", 0): EMPTY for vip in vips - {frontend.address for frontend in frontends}}


def _read_backend_hash_tables(sets: Collection[str], read: ReadSet) -> dict[Frontend, dict[int, bytes]]:
    by_key: dict[bytes, dict[int, bytes]] = {}
    for version in IP:
        ports = dict([*read(f"ports{version}"), *read(f"slot_ports{version}")])
        for key, value in read(f"slots{version}"):
            port = ports.get(key) or ports[key[:-4]]
            by_key.setdefault(key[:-4], {})[int.from_bytes(key[-4:], sys.byteorder)] = value + port
    by_frontend = {
        Frontend(ip_address(key[:-8]), PROTOCOLS[key[-8]], int.from_bytes(key[-4:-2])): slots
        for key, slots in by_key.items()
    }
    for name in sets:
        if name.startswith(RANGE_PREFIX):
            address, protocol, first, last = name.removeprefix(RANGE_PREFIX).split("_")
            by_frontend[Frontend(ip_address(bytes.fromhex(address)), protocol, int(first), int(last))] = {
                int.from_bytes(key, sys.byteorder): value + int(first).to_bytes(2) for key, value in read(name)
            }
    return by_frontend
