"""The IPAM ring: the map from address blocks to the peers that own them.

It begins with the blocks of the initial allocation. Each later change adds a block with an owner and a version. An
address belongs to the owner of the smallest block that contains it, as in a routing table:

    10.32.0.0/12   initial allocation      a a a a a a a a b b b b b b b b
    10.34.0.0/15   a gave to c, version 1  . . . . c c . .
    10.35.0.0/16   c gave to b, version 1  . . . . . b . .
    result                                 a a a a c b a a b b b b b b b b

Weave Net used tokens: start addresses of ranges that end at the next token. But changes arrive one by one. A peer that
lacks a token would overestimate the preceding range, and two peers could own the same address. A block states its own
size. Two rules make every partial view safe:

* A peer may write a record only for a block that it owns entirely: a higher version of an existing record, or a record
  for a smaller block that contains no other record. So a new record of an address overrides all earlier records.
* A peer stores a record before sending it. So a peer that transferred an address never considers itself the owner.

Therefore the peer with the latest record of an address is its only owner, whatever the other peers know. Exceptions are
takeovers and restored databases; even then the merge has the same result at all peers.

Records are merged block by block. The record with the higher version wins. Ties go to the higher owner name, then to
the higher writer name.
"""

from bisect import bisect_right
from collections.abc import Iterator
from dataclasses import dataclass

from weave.ipam.blocks import AddressBlock, AllocationRange, blocks_between
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.limits import TAKEOVER_BUMP
from weave.model.names import PeerName


@dataclass(frozen=True, slots=True)
class OwnedRange:
    """A ring record: an address block and its owner. Records are gossiped, stored and sent in messages."""

    block: AddressBlock
    owner: PeerName
    version: int
    """The record's version; 0 for ranges of the initial allocation, which are computed and never published."""
    written_by: PeerName
    """The peer that wrote this record: the block's previous owner, or the peer that took the block over."""

    @property
    def precedence(self) -> tuple[int, PeerName, PeerName]:
        """Return the sort key that resolves conflicts between ring records of the same block; the highest wins."""
        return self.version, self.owner, self.written_by

    @property
    def is_taken_over(self) -> bool:
        """Return whether the owner took the block over from a dead peer."""
        return self.version > 0 and self.written_by == self.owner


@dataclass(frozen=True, slots=True)
class RingSegment:
    """A contiguous run of addresses with one owner: a whole block, or the part of a block outside its sub-blocks."""

    start: int
    end: int
    range: OwnedRange
    takeover_count: int = 0
    """How often the addresses were taken over from a dead peer, including takeovers by previous owners."""

    @property
    def size(self) -> int:
        """Return the number of addresses in the segment."""
        return self.end - self.start


class Ring:
    """One peer's copy of the IPAM ring, which maps address blocks to the peers that own them."""

    def __init__(self, address_range: AllocationRange, initial: InitialAllocation) -> None:
        self.address_range = address_range
        self.initial_allocation = initial
        self.reassigned_block_count = 0
        """The number of blocks that were written since the initial allocation."""
        self._ranges_by_size: dict[int, dict[int, OwnedRange]] = {}
        self._block_sizes: list[int] = []
        self._segments: tuple[RingSegment, ...] | None = None
        self._segment_starts: list[int] = []
        for block, owner in initial.initial_blocks():
            self._put(OwnedRange(block, owner, 0, owner))

    def merge(self, new: OwnedRange) -> bool:
        """Merge one record into the IPAM ring; return whether the record was new."""
        old = self.get(new.block)
        if old is not None and old.precedence >= new.precedence:
            return False
        self.reassigned_block_count += old is None or old.version == 0
        self._put(new)
        return True

    def get(self, block: AddressBlock) -> OwnedRange | None:
        """Return the ring record for exactly this address block, or None."""
        return self._ranges_by_size.get(block.size, {}).get(block.start)

    def range_at(self, address: int) -> OwnedRange:
        """Return the most specific ring record that contains an address. That record determines the address's owner."""
        for size in self._block_sizes:
            range_ = self._ranges_by_size[size].get(address & -size)
            if range_ is not None:
                return range_
        raise AssertionError(f"{address} is outside the address range of the IPAM ring")

    def segments(self) -> tuple[RingSegment, ...]:
        """Return all segments of the ring, sorted by address."""
        if self._segments is None:
            self._segments = tuple(self._compute_segments())
            self._segment_starts = [segment.start for segment in self._segments]
        return self._segments

    def segments_between(self, low: int, high: int) -> Iterator[RingSegment]:
        """Yield the segments that overlap the interval from `low` to `high`, unclipped."""
        segments = self.segments()
        index = max(0, bisect_right(self._segment_starts, low) - 1)
        while index < len(segments) and segments[index].start < high:
            if segments[index].end > low:
                yield segments[index]
            index += 1

    def segments_of(self, owner: PeerName) -> list[RingSegment]:
        """Return the segments that a peer owns."""
        return [segment for segment in self.segments() if segment.range.owner == owner]

    def ranges(self) -> list[OwnedRange]:
        """Return the ring records written since the initial allocation, sorted by address."""
        written = [
            range_ for by_start in self._ranges_by_size.values() for range_ in by_start.values() if range_.version
        ]
        return sorted(written, key=lambda range_: (range_.block.start, -range_.block.size))

    def overlapping_ranges(self, low: int, high: int, max_count: int) -> list[OwnedRange]:
        """Return up to `max_count` ring records that overlap an interval, except those of the initial allocation."""
        by_block = {
            segment.range.block: segment.range for segment in self.segments_between(low, high) if segment.range.version
        }
        return [by_block[block] for block in sorted(by_block)][:max_count]

    def transfer(
        self,
        segment: RingSegment,
        block: AddressBlock,
        successor: PeerName,
        writer: PeerName,
        version_increment: int = 1,
    ) -> OwnedRange:
        """Build the ring record that transfers `block` to `successor`. The caller must merge it into the ring.

        `block` must lie within `segment`. That guarantees that no more specific ring record overlaps the block.
        """
        assert segment.start <= block.start
        assert block.end <= segment.end
        base = segment.range.version if block == segment.range.block else 0
        return OwnedRange(block, successor, base + version_increment, writer)

    def transfer_all(
        self, segments: list[RingSegment], successor: PeerName, writer: PeerName, version_increment: int = 1
    ) -> list[OwnedRange]:
        """Return the ring records that transfer whole segments to `successor`; the caller must merge them."""
        return [
            self.transfer(segment, block, successor, writer, version_increment)
            for segment in segments
            for block in blocks_between(segment.start, segment.end)
        ]

    def _put(self, new: OwnedRange) -> None:
        by_start = self._ranges_by_size.get(new.block.size)
        if by_start is None:
            by_start = self._ranges_by_size[new.block.size] = {}
            self._block_sizes = sorted(self._ranges_by_size)
        by_start[new.block.start] = new
        self._segments = None

    def _compute_segments(self) -> Iterator[RingSegment]:
        """Yield all segments of the ring in address order.

        `stack` holds the nested blocks that contain the current address. Each block is paired with the number of times
        that it or an enclosing block was taken over from a dead peer.
        """
        everything = [range_ for by_start in self._ranges_by_size.values() for range_ in by_start.values()]
        everything.sort(key=lambda range_: (range_.block.start, -range_.block.size))
        position = self.address_range.start
        stack: list[tuple[OwnedRange, int]] = []
        for range_ in everything:
            while stack and stack[-1][0].block.end <= range_.block.start:
                closed, takeovers = stack.pop()
                if position < closed.block.end:
                    yield RingSegment(position, closed.block.end, closed, takeovers)
                    position = closed.block.end
            if stack and position < range_.block.start:
                yield RingSegment(position, range_.block.start, *stack[-1])
            position = range_.block.start
            stack.append((range_, (stack[-1][1] if stack else 0) + range_.version // TAKEOVER_BUMP))
        while stack:
            closed, takeovers = stack.pop()
            if position < closed.block.end:
                yield RingSegment(position, closed.block.end, closed, takeovers)
                position = closed.block.end
