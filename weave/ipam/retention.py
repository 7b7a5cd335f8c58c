"""The retention rule of the gossip channel `ipam`: which unreachable peers must not be garbage-collected.

The rule reads only the channel's entries. So every router computes the same result, even one without an IPAM range.

Invariant: the entries of the needed peers yield the same rings as all entries do. A ring record is only ever replaced
by a record of higher rank, so a collected record that is gossiped again changes nothing.
"""

from collections.abc import Iterable, Iterator
from functools import lru_cache

from weave.errors import RemoteError
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.encoding.entries import AnyEntry, InitialAllocationEntry, RangeEntry, VoteEntry, decode_entry
from weave.ipam.limits import SEED_COPIES
from weave.ipam.ring import OwnedRange, Ring
from weave.model.names import PeerName

DECODE_CACHE_SIZE = 4096
"""The rule runs again after each change of the channel, and most entries are then unchanged."""

_decode = lru_cache(maxsize=DECODE_CACHE_SIZE)(decode_entry)
_Records = list[tuple[PeerName, OwnedRange]]
"""Ring records, each with the peer that gossips it."""


def peers_to_retain(entries: Iterable[tuple[PeerName, bytes, bytes]]) -> set[PeerName]:
    """Return the peers that own address space, or that gossip an entry which no other entry replaces."""
    needed: set[PeerName] = set()
    seeds: dict[InitialAllocation, list[PeerName]] = {}
    records: dict[bytes, _Records] = {}
    votes: list[tuple[PeerName, VoteEntry]] = []
    for publisher, key, value in entries:
        match _decode_or_none(key, value):
            case None:
                needed.add(publisher)  # a later release may understand the entry
            case InitialAllocationEntry(initial) if initial is not None:
                seeds.setdefault(initial, []).append(publisher)
            case RangeEntry(_, ring_id, record) if record is not None:
                records.setdefault(ring_id, []).append((publisher, record))
            case VoteEntry() as vote:
                votes.append((publisher, vote))
    decided = {initial.network for initial in seeds}
    needed.update(voter for voter, vote in votes if vote.network not in decided)
    for initial, publishers in seeds.items():
        needed.update(sorted(publishers)[:SEED_COPIES])  # the other publishers withdraw their copies
        needed.update(_range_owners(initial, records.get(initial.ring_id, [])))
    for ring_records in records.values():
        needed.update(_winning_record_publishers(ring_records))
    return needed


def _decode_or_none(key: bytes, value: bytes) -> AnyEntry | None:
    try:
        return _decode(key, value)
    except RemoteError:
        return None


def _range_owners(initial: InitialAllocation, records: _Records) -> set[PeerName]:
    address_range = AllocationRange(initial.network)
    ring = Ring(address_range, initial)
    for _, record in records:
        if address_range.contains_block(record.block.start, record.block.size):
            ring.merge(record)
    return {segment.range.owner for segment in ring.segments()}


def _winning_record_publishers(records: _Records) -> Iterator[PeerName]:
    """Yield one publisher of each block's winning record: the block's owner, if the owner gossips the record."""
    by_block: dict[AddressBlock, _Records] = {}
    for publisher, record in records:
        by_block.setdefault(record.block, []).append((publisher, record))
    for copies in by_block.values():
        yield max((record.precedence, publisher == record.owner, publisher) for publisher, record in copies)[-1]
