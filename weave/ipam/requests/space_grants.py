"""Answers a peer's request for address space by granting half of the free space in the requested interval.

A peer that was considered dead, and whose ranges were taken over, may return and reclaim the IPs that its containers
still use. Each such IP is granted unless another container now uses it.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator
from itertools import islice

from weave.ipam.blocks import AddressBlock, blocks_between
from weave.ipam.encoding.messages import SpaceDenial, SpaceDenialReason, SpaceGrant, SpaceRequest
from weave.ipam.limits import MAX_CACHED_GRANTS, MAX_ENTRIES_PER_MESSAGE, MAX_RECLAIM, MAX_WRITTEN
from weave.ipam.ownership import RingOwnership
from weave.ipam.ring import OwnedRange, RingSegment
from weave.model.names import PeerName

SHOWN_RANGES = 32
"""The maximum number of ranges in a denial: enough to name the owners of a small subnet."""


class SpaceGranter:
    """Grants or denies other peers' requests for address space."""

    def __init__(
        self, local_peer: PeerName, ownership: RingOwnership, reachable: Callable[[], frozenset[PeerName]]
    ) -> None:
        self._local_peer = local_peer
        self._ownership = ownership
        self._get_reachable_peers = reachable
        self._grant_cache: OrderedDict[tuple[PeerName, int], SpaceGrant] = OrderedDict()

    def grant_or_deny(self, peer: PeerName, request: SpaceRequest) -> SpaceGrant | SpaceDenial:
        """Grant or deny a peer's request for address space. A repeated request gets the same grant again.

        The transfer of ownership is stored before the grant is sent.
        """
        known = self._grant_cache.get((peer, request.nonce))
        if known is not None:
            return known
        given = (
            self._grant_reclaimed_ranges(peer, request)
            if request.is_used_by_sender
            else self._transfer_block(peer, request)
        )
        if not given:
            return self._deny(request)
        self._ownership.merge(given)
        grant = self._grant_cache[peer, request.nonce] = SpaceGrant(request.nonce, tuple(given))
        while len(self._grant_cache) > MAX_CACHED_GRANTS:
            self._grant_cache.popitem(last=False)
        return grant

    def _transfer_block(self, peer: PeerName, request: SpaceRequest) -> list[OwnedRange]:
        """Return a list with the ownership transfer of one address block to `peer`; empty if the request is denied."""
        ownership = self._ownership
        if request.end_address - request.start_address == 1:  # a claim of one address ignores the reuse delay
            grant = next(self._transferable_blocks(request.start_address, request.end_address, peer), None)
            if ownership.address_pool.is_quarantined(request.start_address):
                return []
        else:
            grant = ownership.address_pool.largest_grantable_block(
                ownership.owned_segments, request.start_address, request.end_address
            )
        if grant is None:
            return []
        segment, block = grant
        if ownership.ring.reassigned_block_count >= MAX_WRITTEN and block != segment.range.block:
            return []
        return [ownership.ring.transfer(segment, block, peer, self._local_peer)]

    def _grant_reclaimed_ranges(self, peer: PeerName, request: SpaceRequest) -> list[OwnedRange]:
        """Return the ownership transfers that let `peer` reclaim the IPs of its containers.

        `peer` lost these IPs when its ranges were taken over. IPs that are now in use on another host are not
        transferred.
        """
        if (
            self._ownership.ring.reassigned_block_count >= MAX_WRITTEN
            or request.end_address - request.start_address > MAX_RECLAIM
        ):
            return []
        blocks = islice(
            self._transferable_blocks(request.start_address, request.end_address, peer), MAX_ENTRIES_PER_MESSAGE
        )
        return [self._ownership.ring.transfer(segment, block, peer, self._local_peer) for segment, block in blocks]

    def _transferable_blocks(self, low: int, high: int, peer: PeerName) -> Iterator[tuple[RingSegment, AddressBlock]]:
        """Yield the CIDR blocks between `low` and `high` that this peer owns and can transfer to `peer`.

        The blocks contain no IP that is in use on this host, or on a reachable host other than `peer`. Each block is
        paired with the segment of the IPAM ring that contains the block.
        """
        space = self._ownership.address_pool
        others = self._get_reachable_peers() - {peer}
        for segment in self._ownership.owned_segments:
            start = max(low, segment.start)
            end = min(high, segment.end)
            if start >= end:
                continue
            used = [
                address
                for address in range(start, end)
                if space.allocation(address) is not None or space.peers_using_address(address) & others
            ]
            for first, last in zip([start, *(address + 1 for address in used)], [*used, end], strict=True):
                yield from ((segment, block) for block in blocks_between(first, last))

    def _deny(self, request: SpaceRequest) -> SpaceDenial:
        space = self._ownership.address_pool
        ring = self._ownership.ring
        if not space.owned_space.count_between(request.start_address, request.end_address):
            owners = tuple(ring.overlapping_ranges(request.start_address, request.end_address, SHOWN_RANGES))
            return SpaceDenial(request.nonce, SpaceDenialReason.NOT_OWNER, ranges=owners)
        allocation = (
            space.allocation(request.start_address) if request.end_address - request.start_address == 1 else None
        )
        if allocation is not None:
            return SpaceDenial(request.nonce, SpaceDenialReason.IN_USE, allocation.owner_id)
        return SpaceDenial(request.nonce, SpaceDenialReason.NONE_FREE)
