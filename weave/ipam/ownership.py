"""This peer's view of the IPAM ring: the address ranges that it owns, and the ranges that it gossips.

Every change of the ring goes through `merge`, which stores the change, recomputes the owned addresses, and updates the
gossip entries. Each peer gossips the ranges that it owns. A peer that transfers a range also gossips that range until
the new owner does, so that the transfer is not lost.
"""

from collections.abc import Collection, Iterable

from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.encoding.entries import GossipKeyCodec, encode_range
from weave.ipam.encoding.rows import IpamRowCodec
from weave.ipam.outbox import PendingEffects
from weave.ipam.ring import OwnedRange, Ring, RingSegment
from weave.ipam.space import AddressPool
from weave.model.names import PeerName


class RingOwnership:
    """Tracks the IPAM ring and the address space that this peer owns."""

    def __init__(
        self,
        local_peer: PeerName,
        address_range: AllocationRange,
        initial: InitialAllocation,
        space: AddressPool,
        outbox: PendingEffects,
    ) -> None:
        self.ring = Ring(address_range, initial)
        self.initial_allocation = initial
        self.address_pool = space
        self.owned_segments: tuple[RingSegment, ...] = ()
        """The segments that this peer owns, in address order."""
        self.losing_ranges_by_block: dict[AddressBlock, OwnedRange] = {}
        """The losing record of each block that two peers changed concurrently."""
        self._local_peer = local_peer
        self._outbox = outbox
        self._key_codec = GossipKeyCodec(address_range)
        self._row_codec = IpamRowCodec(address_range)
        self._gossiped_ranges: dict[AddressBlock, OwnedRange] = {}
        self._update_owned_segments()

    def restore(self, ranges: Iterable[OwnedRange]) -> None:
        """Load the IPAM ring records from the state file, without gossiping them yet."""
        for range_ in ranges:
            self.ring.merge(range_)
        self._update_owned_segments()

    def publish_ranges(self) -> None:
        """After a restart, gossip this peer's ranges, and transferred ranges that the new owner does not gossip yet."""
        for range_ in self.ring.ranges():
            self._publish_block_owner(range_.block)

    def merge(self, ranges: Iterable[OwnedRange]) -> list[OwnedRange]:
        """Merge ring records into the IPAM ring and store them; return the records that were new."""
        new = [range_ for range_ in ranges if self._merge_range(range_)]
        for range_ in new:
            self._publish_block_owner(range_.block)
        if any(map(self._affects_owned_space, new)):
            self._update_owned_segments()
        return new

    def reserve_addresses_used_by(self, peer: PeerName) -> None:
        """Reserve locally owned addresses that another peer's containers still use."""
        addresses = [
            address
            for address, peers in self.address_pool.addresses_used_by_peers()
            if peer in peers
            and address in self.address_pool.owned_space
            and self.address_pool.allocation(address) is None
        ]
        for address in addresses:
            self.address_pool.reserve_for_peer(address, peer)
        self._outbox.persist([self._row_codec.put_reservation(address, peer) for address in addresses])

    def release_peer_reservations(self, peers: Collection[PeerName], until: float) -> None:
        """End the IP reservations of peers that were considered dead but are reachable again.

        This host does not allocate those IPs before the time `until`, so that the peers can reclaim them.
        """
        addresses = [
            address for address, peer in sorted(self.address_pool.dead_peer_by_reserved_ip.items()) if peer in peers
        ]
        for address in addresses:
            self.address_pool.release_peer_reservation(address, until)
        self._outbox.persist([self._row_codec.delete_address(address) for address in addresses])

    def record_gossiped_range(self, publisher: PeerName, block: AddressBlock, range_: OwnedRange | None) -> None:
        """Record that `publisher` gossips who owns an address block. Only `merge` changes the IPAM ring itself."""
        if range_ is not None and range_.owner == publisher:
            self._gossiped_ranges[block] = range_
        self._publish_block_owner(block)

    def is_published_by_owner(self, range_: OwnedRange) -> bool:
        """Return whether a range's owner gossips the range at this version or a newer version."""
        copy = self._gossiped_ranges.get(range_.block)
        return copy is not None and copy.precedence >= range_.precedence

    def address_count_of(self, owner: PeerName) -> int:
        """Return the number of addresses that a peer owns."""
        return sum(segment.size for segment in self.ring.segments() if segment.range.owner == owner)

    def has_other_owners(self) -> bool:
        """Return whether another peer owns any part of the range."""
        return any(segment.range.owner != self._local_peer for segment in self.ring.segments())

    def _merge_range(self, new: OwnedRange) -> bool:
        old = self.ring.get(new.block)
        if old is not None and old.version == new.version and old.owner != new.owner:
            self.losing_ranges_by_block[new.block] = min(old, new, key=lambda range_: range_.precedence)
        if not self.ring.merge(new):
            return False
        if old is not None and old.version != new.version:
            self.losing_ranges_by_block.pop(new.block, None)
        self._outbox.persist([self._row_codec.put_range(self.initial_allocation.ring_id, new)])
        return True

    def _affects_owned_space(self, new: OwnedRange) -> bool:
        """Return whether a new ring record may change the address space that this peer owns."""
        return (
            new.owner == self._local_peer
            or self.address_pool.owned_space.count_between(new.block.start, new.block.end) > 0
        )

    def _update_owned_segments(self) -> None:
        local = tuple(self.ring.segments_of(self._local_peer))
        if local != self.owned_segments:
            self.owned_segments = local
            self.address_pool.set_owned_segments(local)

    def _publish_block_owner(self, block: AddressBlock) -> None:
        """Gossip who owns an address block while this peer owns or transfers the block; else withdraw the entry."""
        held = self.ring.get(block)
        is_due = (
            held is not None
            and held.version > 0
            and (
                held.owner == self._local_peer
                or (held.written_by == self._local_peer and not self.is_published_by_owner(held))
            )
        )
        value = encode_range(self.initial_allocation.ring_id, held) if is_due and held is not None else None
        self._outbox.publish(self._key_codec.range_key(block), value)
