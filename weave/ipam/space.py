"""Tracks the addresses that this peer owns: which are allocated, free, or temporarily unavailable.

An owned address is free unless one of these applies:

* It is allocated on this host, or another host announces an endpoint with it.
* It was released recently and is on hold, until neighbour caches and conntrack entries have expired.
* It was taken over from a dead peer recently and is quarantined, until a concurrent takeover would be detected.
* It is reserved for a container of a peer that was taken over, because that peer may return.
* It is suspect: another peer reported it as in use, but no endpoint with it is known yet.

Space is *shared* if another host may allocate from it too: the previous owner of taken-over space, which may still run
in another partition, or a clone with a copy of the state file. Shared space is used only when no peer has other free
space.

The previous owner of taken-over space may keep allocating from it, even after the new owner has granted the space to a
third peer. So each takeover flips the order (lowest or highest address first) in which all later owners allocate.
*Reversed* space is allocated from the opposite end, and after the rest of the local space.

A container keeps its address even if this peer no longer owns it, or it is outside the allocation range.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import heappop, heappush
from math import inf

from weave.ipam.blocks import AddressBlock, largest_block
from weave.ipam.intervals import IntervalSet
from weave.ipam.ring import RingSegment
from weave.model.names import PeerName

NO_PEERS: frozenset[PeerName] = frozenset()
type Skip = Callable[[int], tuple[int, int] | None]
"""Returns the interval around an address that must not be allocated, or None."""


def exclude_nothing(_address: int) -> None:
    """The default allocation filter, which excludes no address."""


@dataclass(frozen=True, slots=True)
class Allocation:
    """The allocation of one IP: its owner (`owner_id`, usually a container ID), and the prefix length of its subnet."""

    owner_id: str
    prefix_length: int


class AddressPool:
    """The address pool of one peer."""

    def __init__(self) -> None:
        self.owned_space = IntervalSet()
        self.free_space = IntervalSet()
        self.allocated_outside_owned_space: set[int] = set()
        """Addresses that are allocated on this host but not owned by this peer."""
        self.dead_peer_by_reserved_ip: dict[int, PeerName] = {}
        """Addresses of containers of a peer that was taken over."""
        self.is_state_file_cloned = False
        """Whether another machine may have a copy of the state file; see `mark_shared_with_clone`."""
        self._taken_over_space = IntervalSet()
        self._space_allocated_top_down = IntervalSet()
        self._space_allocated_bottom_up = IntervalSet()
        """The owned space that is allocated in the normal direction, not reversed by a takeover."""
        self._space_shared_with_clone = IntervalSet()
        self._allocations_by_address: dict[int, Allocation] = {}
        self._addresses_by_owner: dict[str, dict[int, int]] = {}
        self._reuse_deadline_heap: list[tuple[float, int]] = []
        self._reusable_at_by_address: dict[int, float] = {}
        self._quarantines: list[tuple[float, int, int]] = []
        self._auto_allocation_exclusions: list[tuple[float, int, int]] = []
        self._remote_peers_by_address: dict[int, frozenset[PeerName]] = {}
        """The addresses that other hosts announce, each with the announcing peers."""

    # --- reading -------------------------------------------------------------------------------------------------

    @property
    def allocated_count(self) -> int:
        """Return the number of addresses in use."""
        return len(self._allocations_by_address)

    def allocation(self, address: int) -> Allocation | None:
        """Return the allocation of an address, or None."""
        return self._allocations_by_address.get(address)

    def addresses_of(self, owner_id: str) -> dict[int, int]:
        """Return the IPs allocated to `owner_id` (usually a container ID), with their prefix lengths."""
        return self._addresses_by_owner.get(owner_id, {})

    def allocations(self) -> Iterator[tuple[int, Allocation]]:
        """Yield all allocated addresses with their allocations, sorted."""
        for address in sorted(self._allocations_by_address):
            yield address, self._allocations_by_address[address]

    def owner_ids(self) -> list[str]:
        """Return the owner IDs (usually container IDs) that have an allocated IP, sorted."""
        return sorted(self._addresses_by_owner)

    def peers_using_address(self, address: int) -> frozenset[PeerName]:
        """Return the remote peers that announce this address as in use."""
        return self._remote_peers_by_address.get(address, NO_PEERS)

    def addresses_used_by_peers(self) -> Iterator[tuple[int, frozenset[PeerName]]]:
        """Yield each address that remote peers announce as in use, with those peers, in address order."""
        for address in sorted(self._remote_peers_by_address):
            yield address, self._remote_peers_by_address[address]

    @property
    def quarantined_intervals(self) -> tuple[tuple[float, int, int], ...]:
        """Return the quarantined intervals as (expiry time, start, end)."""
        return tuple(self._quarantines)

    def is_quarantined(self, address: int) -> bool:
        """Return whether an IP is temporarily unavailable because its range was just taken over from a dead peer."""
        return _is_temporarily_excluded(self._quarantines, address)

    # --- choosing ------------------------------------------------------------------------------------------------

    def next_free_address(
        self, low: int, high: int, skip: Skip = exclude_nothing, *, from_top: bool = False
    ) -> int | None:
        """Return the lowest free address between `low` and `high` (the highest with `from_top`), or None.

        Each takeover of a range from a dead peer reverses the order in which the range is allocated. Reversed ranges
        are searched last, from the opposite end. Ranges that another host may also allocate from are skipped; see
        `next_fallback_address`.
        """
        return self._choose_free_address(
            low,
            high,
            lambda candidate: skip(candidate) or self._conflict_prone_interval_at(candidate),
            from_top=from_top,
        )

    def next_fallback_address(
        self,
        low: int,
        high: int,
        skip: Skip = exclude_nothing,
        *,
        from_top: bool = False,
        preferred: Sequence[tuple[int, int]] = (),
    ) -> int | None:
        """Return a fallback address between `low` and `high`, for use when no peer has free addresses; or None.

        In order of preference:

        1. Ranges taken over from a dead peer, first within the `preferred` intervals.
        2. Ranges shared with a clone (a host with a copy of the state file), searched in reverse order.
        3. Recently released addresses that are not yet due for reuse, oldest first.
        4. Addresses reserved for a dead peer's containers.
        """
        for bounds in (*preferred, (low, high)):
            address = self._choose_free_address(
                *bounds,
                lambda candidate: skip(candidate) or self._space_shared_with_clone.interval_containing(candidate),
                from_top=from_top,
            )
            if address is not None:
                return address
        address = self._choose_free_address(low, high, skip, from_top=not from_top)
        if address is not None:
            return address
        held = [(until, address) for address, until in self._reusable_at_by_address.items() if low <= address < high]
        left = [(inf, address) for address in self.dead_peer_by_reserved_ip if low <= address < high]
        return next(
            (
                address
                for _, address in sorted(held) + sorted(left)
                if address in self.owned_space and not self._may_be_used_remotely(address) and skip(address) is None
            ),
            None,
        )

    def _choose_free_address(self, low: int, high: int, skip: Skip, *, from_top: bool) -> int | None:
        """Return the lowest or the highest free address of an interval."""
        address = self._first_non_excluded_ip(
            low,
            high,
            lambda candidate: skip(candidate) or self._space_allocated_top_down.interval_containing(candidate),
            from_top=from_top,
        )
        if address is not None:
            return address
        return self._first_non_excluded_ip(
            low,
            high,
            lambda candidate: skip(candidate) or self._space_allocated_bottom_up.interval_containing(candidate),
            from_top=not from_top,
        )

    def _first_non_excluded_ip(self, low: int, high: int, skip: Skip, *, from_top: bool) -> int | None:
        while (
            address := self.free_space.highest_between(low, high)
            if from_top
            else self.free_space.lowest_between(low, high)
        ) is not None:
            skipped = skip(address)
            if skipped is None:
                return address
            low, high = (low, skipped[0]) if from_top else (skipped[1], high)
        return None

    def largest_grantable_block(
        self, segments: Sequence[RingSegment], low: int, high: int
    ) -> tuple[RingSegment, AddressBlock] | None:
        """Return the block between `low` and `high` to grant to another peer, and the ring segment that contains it.

        The result is the largest CIDR block that leaves this peer at least half of its free addresses in the interval.
        If only one address is free, that address is granted. Ties go to the highest block, because allocation starts at
        the lowest address. Addresses that another host may still allocate are granted only if no others are free. That
        host is their previous owner, or has a copy of this peer's state file.
        """
        most = max(1, self.free_space.count_between(low, high) // 2)
        free = [
            (segment, start, end)
            for segment in segments
            for start, end in self.free_space.intervals_between(max(low, segment.start), min(high, segment.end))
        ]
        own = [(segment, *part) for segment, start, end in free for part in self._conflict_free_intervals(start, end)]
        return _largest_block(own, most) or _largest_block(free, most)

    def _conflict_prone_interval_at(self, address: int) -> tuple[int, int] | None:
        """Return the interval around `address` that another host may also allocate from, or None.

        Such an interval was taken over from a dead peer, or comes from a copied state file.
        """
        return self._taken_over_space.interval_containing(address) or self._space_shared_with_clone.interval_containing(
            address
        )

    def _conflict_free_intervals(self, start: int, end: int) -> IntervalSet:
        unshared = IntervalSet([(start, end)])
        for part in (
            *self._taken_over_space.intervals_between(start, end),
            *self._space_shared_with_clone.intervals_between(start, end),
        ):
            unshared.remove(*part)
        return unshared

    # --- changing ------------------------------------------------------------------------------------------------

    def allocate(self, address: int, allocation: Allocation) -> None:
        """Mark an address as allocated, even if it is outside this peer's IP ranges."""
        self._allocations_by_address[address] = allocation
        self._addresses_by_owner.setdefault(allocation.owner_id, {})[address] = allocation.prefix_length
        self._reusable_at_by_address.pop(address, None)
        self.dead_peer_by_reserved_ip.pop(address, None)
        self.free_space.remove(address, address + 1)
        if address not in self.owned_space:
            self.allocated_outside_owned_space.add(address)

    def release(self, address: int, until: float) -> None:
        """Release an IP, and block its reuse until the time `until`."""
        owner_id = self._allocations_by_address.pop(address).owner_id
        self.allocated_outside_owned_space.discard(address)
        local = self._addresses_by_owner[owner_id]
        del local[address]
        if not local:
            del self._addresses_by_owner[owner_id]
        self._delay_reuse(address, until)

    def reserve_for_peer(self, address: int, peer: PeerName) -> None:
        """Reserve an IP that is still in use on a peer whose ranges were taken over."""
        self.dead_peer_by_reserved_ip[address] = peer
        self.free_space.remove(address, address + 1)

    def release_peer_reservation(self, address: int, until: float) -> None:
        """Release an IP that was reserved for a removed peer, because that peer has rejoined.

        This host does not allocate the IP before the time `until`, so that the rejoined peer can request it.
        """
        del self.dead_peer_by_reserved_ip[address]
        self._delay_reuse(address, until)

    def set_peers_using_address(self, address: int, peers: frozenset[PeerName]) -> None:
        """Set the remote peers that announce an address as in use; with no peers, the address is free again."""
        if peers:
            self._remote_peers_by_address[address] = peers
            self.free_space.remove(address, address + 1)
        elif self._remote_peers_by_address.pop(address, None) is not None:
            self._free_if_unused(address)

    def quarantine(self, start: int, end: int, until: float) -> None:
        """Block allocation of the addresses from `start` up to (excluding) `end` until `until`."""
        self._quarantines.append((until, start, end))
        self.free_space.remove(start, end)

    def exclude_from_auto_allocation(self, start: int, end: int, until: float) -> None:
        """Skip possibly used IPs in automatic allocation until the time `until`. They can still be claimed."""
        self._auto_allocation_exclusions.append((until, start, end))
        self.free_space.remove(start, end)

    def set_owned_segments(self, segments: Sequence[RingSegment]) -> None:
        """Set the segments of the IPAM ring that this peer owns."""
        owned = IntervalSet((segment.start, segment.end) for segment in segments)
        self._taken_over_space = IntervalSet(
            (segment.start, segment.end) for segment in segments if segment.range.is_taken_over
        )
        self._space_allocated_top_down = IntervalSet(
            (segment.start, segment.end) for segment in segments if segment.takeover_count % 2
        )
        self._space_allocated_bottom_up = IntervalSet(
            (segment.start, segment.end) for segment in segments if not segment.takeover_count % 2
        )
        if owned == self.owned_space:
            return
        self.owned_space = owned
        self.allocated_outside_owned_space = {
            address for address in self._allocations_by_address if address not in owned
        }
        self._rebuild_free_set()

    def mark_shared_with_clone(self) -> None:
        """Record that a clone with a copy of the state file may allocate from this peer's ranges."""
        self.is_state_file_cloned = True
        self._space_shared_with_clone = IntervalSet(self.owned_space)

    def expire_exclusions(self, now: float) -> bool:
        """Free the addresses whose temporary exclusion has expired; return whether any address was freed."""
        has_freed = False
        while self._reuse_deadline_heap and self._reuse_deadline_heap[0][0] <= now:
            until, address = heappop(self._reuse_deadline_heap)
            if self._reusable_at_by_address.get(address) == until:
                del self._reusable_at_by_address[address]
                self._free_if_unused(address)
                has_freed = True
        quarantined = _unexpired_exclusions(self._quarantines, now)
        suspect = _unexpired_exclusions(self._auto_allocation_exclusions, now)
        if len(quarantined) + len(suspect) != len(self._quarantines) + len(self._auto_allocation_exclusions):
            self._quarantines = quarantined
            self._auto_allocation_exclusions = suspect
            self._rebuild_free_set()
            has_freed = True
        return has_freed

    def deadline(self) -> float:
        """Return the time at which the next temporary exclusion of an address expires."""
        first = self._reuse_deadline_heap[0][0] if self._reuse_deadline_heap else inf
        return min([first, *(until for until, _, _ in (*self._quarantines, *self._auto_allocation_exclusions))])

    def _delay_reuse(self, address: int, until: float) -> None:
        if address in self.owned_space:
            self._reusable_at_by_address[address] = until
            heappush(self._reuse_deadline_heap, (until, address))

    def _may_be_used_remotely(self, address: int) -> bool:
        """Return whether another host uses, or may use, an address."""
        return (
            address in self._remote_peers_by_address
            or _is_temporarily_excluded(self._quarantines, address)
            or _is_temporarily_excluded(self._auto_allocation_exclusions, address)
        )

    def _free_if_unused(self, address: int) -> None:
        known: Iterable[Collection[int]] = (
            self._allocations_by_address,
            self._reusable_at_by_address,
            self.dead_peer_by_reserved_ip,
        )
        if (
            address in self.owned_space
            and not self._may_be_used_remotely(address)
            and not any(address in addresses for addresses in known)
        ):
            self.free_space.add(address, address + 1)

    def _rebuild_free_set(self) -> None:
        self.free_space = IntervalSet(self.owned_space)
        for address in (
            *self._allocations_by_address,
            *self._reusable_at_by_address,
            *self.dead_peer_by_reserved_ip,
            *self._remote_peers_by_address,
        ):
            self.free_space.remove(address, address + 1)
        for _, start, end in (*self._quarantines, *self._auto_allocation_exclusions):
            self.free_space.remove(start, end)


def _is_temporarily_excluded(periods: Iterable[tuple[float, int, int]], address: int) -> bool:
    return any(start <= address < end for _, start, end in periods)


def _unexpired_exclusions(periods: Iterable[tuple[float, int, int]], now: float) -> list[tuple[float, int, int]]:
    return [period for period in periods if period[0] > now]


def _largest_block(
    parts: Iterable[tuple[RingSegment, int, int]], max_count: int
) -> tuple[RingSegment, AddressBlock] | None:
    """Return the largest CIDR block of at most `max_count` addresses in the intervals, preferring higher addresses."""
    best: tuple[RingSegment, AddressBlock] | None = None
    for segment, start, end in parts:
        block = largest_block(start, end, max_count)
        if block is not None and (best is None or block.size >= best[1].size):
            best = segment, block
    return best
