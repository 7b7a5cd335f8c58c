"""The space of one peer, compared with a model that tracks each address."""

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule

from tests.unit.ipam.cluster import RANGE, peer
from weave.ipam.blocks import AddressBlock, AllocationRange, blocks_between
from weave.ipam.ring import OwnedRange, RingSegment
from weave.ipam.space import AddressPool, Allocation
from weave.model.names import PeerName

BASE = AllocationRange(RANGE).start
SIZE = 32
ADDRESSES = st.integers(BASE, BASE + SIZE - 1)
BOUNDS = st.tuples(st.integers(0, SIZE), st.integers(0, SIZE)).map(lambda pair: (BASE + min(pair), BASE + max(pair)))
HOLD_S = 30.0


def segments(bounds: list[tuple[int, int]]) -> list[RingSegment]:
    blocks = [block for start, end in bounds for block in blocks_between(start, end)]
    return [RingSegment(block.start, block.end, OwnedRange(block, peer(1), 1, peer(2))) for block in blocks]


class SpaceMachine(RuleBasedStateMachine):
    def __init__(self) -> None:
        super().__init__()
        self.space = AddressPool()
        self.now = 0.0
        self.owned: set[int] = set()
        self.used: dict[int, str] = {}
        self.held: dict[int, float] = {}
        self.quarantined: list[tuple[float, int, int]] = []
        self.suspect: list[tuple[float, int, int]] = []
        self.announced: set[int] = set()
        self.reserved: set[int] = set()

    @initialize()
    def own_everything(self) -> None:
        self.own([(BASE, BASE + SIZE)])

    @rule(bounds=st.lists(BOUNDS, max_size=3))
    def own(self, bounds: list[tuple[int, int]]) -> None:
        self.owned = {address for pair in bounds for address in range(*pair)}
        self.space.set_owned_segments(segments(bounds))

    @rule(address=ADDRESSES, ident=st.sampled_from("abc"))
    def take(self, address: int, ident: str) -> None:
        if address not in self.used:
            self.used[address] = ident
            self.held.pop(address, None)
            self.reserved.discard(address)
            self.space.allocate(address, Allocation(ident, 24))

    @rule(low=ADDRESSES, ident=st.sampled_from("abc"))
    def take_lowest(self, low: int, ident: str) -> None:
        found = self.space.next_free_address(low, BASE + SIZE)
        assert found == self.space.free_space.lowest_between(low, BASE + SIZE)
        if found is not None:
            self.take(found, ident)

    @rule(address=ADDRESSES)
    def drop(self, address: int) -> None:
        if address in self.used:
            del self.used[address]
            if address in self.owned:
                self.held[address] = self.now + HOLD_S
            self.space.release(address, self.now + HOLD_S)

    @rule(bounds=BOUNDS)
    def quarantine(self, bounds: tuple[int, int]) -> None:
        self.quarantined.append((self.now + 10, *bounds))
        self.space.quarantine(*bounds, self.now + 10)

    @rule(bounds=BOUNDS)
    def mark_suspect(self, bounds: tuple[int, int]) -> None:
        self.suspect.append((self.now + 10, *bounds))
        self.space.exclude_from_auto_allocation(*bounds, self.now + 10)

    @rule(address=ADDRESSES, peers=st.frozensets(st.sampled_from((peer(2), peer(3)))))
    def announce(self, address: int, peers: frozenset[PeerName]) -> None:
        self.announced = self.announced | {address} if peers else self.announced - {address}
        self.space.set_peers_using_address(address, peers)

    @rule(address=ADDRESSES)
    def reserve(self, address: int) -> None:
        if address not in self.used:
            self.reserved.add(address)
            self.space.reserve_for_peer(address, peer(2))

    @rule(address=ADDRESSES)
    def end_reservation(self, address: int) -> None:
        if address in self.reserved:
            self.reserved.remove(address)
            if address in self.owned:
                self.held[address] = self.now + HOLD_S
            self.space.release_peer_reservation(address, self.now + HOLD_S)

    @rule(seconds=st.sampled_from((1.0, 10.0, 40.0)))
    def wait(self, seconds: float) -> None:
        self.now += seconds
        self.space.expire_exclusions(self.now)
        self.held = {address: until for address, until in self.held.items() if until > self.now}
        self.quarantined = [each for each in self.quarantined if each[0] > self.now]
        self.suspect = [each for each in self.suspect if each[0] > self.now]

    def elsewhere(self) -> set[int]:
        """Return the addresses that other hosts use or may use."""
        periods = (*self.quarantined, *self.suspect)
        return self.announced | {address for _, start, end in periods for address in range(start, end)}

    @invariant()
    def free_excludes_used_and_suspect_addresses(self) -> None:
        free = self.owned - self.used.keys() - self.held.keys() - self.reserved - self.elsewhere()
        assert {address for start, end in self.space.free_space for address in range(start, end)} == free

    @invariant()
    def idents_know_their_addresses(self) -> None:
        for ident in "abc":
            used = {address for address, user in self.used.items() if user == ident}
            assert self.space.addresses_of(ident).keys() == used
        assert self.space.allocated_count == len(self.used)
        assert self.space.owner_ids() == sorted(set(self.used.values()))

    @invariant()
    def last_resort_is_what_was_freed_first_then_what_is_reserved(self) -> None:
        found = self.space.next_fallback_address(BASE, BASE + SIZE)
        if self.space.free_space.size:
            assert found == self.space.free_space.lowest_between(BASE, BASE + SIZE)
            return
        local = self.owned - self.elsewhere()
        held = [(until, address) for address, until in self.held.items() if address in local]
        assert found == (min(held)[1] if held else min(self.reserved & local, default=None))

    @invariant()
    def used_addresses_of_other_owners_are_unowned(self) -> None:
        assert self.space.allocated_outside_owned_space == self.used.keys() - self.owned

    @invariant()
    def grants_leave_half(self) -> None:
        mine = segments([(start, end) for start, end in self.space.owned_space])
        grant = self.space.largest_grantable_block(mine, BASE, BASE + SIZE)
        free = self.space.free_space.size
        assert (grant is None) == (free == 0)
        if grant is not None:
            block = grant[1]
            assert block.size <= max(1, free // 2)
            assert self.space.free_space.count_between(block.start, block.end) == block.size


TestSpace = pytest.mark.slow(SpaceMachine.TestCase)
TestSpace.settings = settings(max_examples=60, stateful_step_count=30, deadline=None)


def test_grant_is_the_largest_then_highest_block_of_half() -> None:
    space, mine = AddressPool(), segments([(BASE, BASE + 16)])
    space.set_owned_segments(mine)
    space.allocate(BASE, Allocation("a", 24))
    grant = space.largest_grantable_block(mine, BASE, BASE + 256)
    assert grant is not None
    assert grant[1] == AddressBlock(BASE + 12, 4)


def test_grant_lies_where_it_is_needed() -> None:
    space, mine = AddressPool(), segments([(BASE, BASE + 16)])
    space.set_owned_segments(mine)
    grant = space.largest_grantable_block(mine, BASE + 3, BASE + 4)
    assert grant is not None
    assert grant[1] == AddressBlock(BASE + 3, 1)


def test_freed_address_is_held_before_it_is_free_again() -> None:
    space = AddressPool()
    space.set_owned_segments(segments([(BASE, BASE + 2)]))
    space.allocate(BASE, Allocation("a", 24))
    space.release(BASE, until=30.0)
    assert space.free_space.lowest_between(BASE, BASE + 2) == BASE + 1
    assert space.deadline() == 30.0
    assert space.expire_exclusions(30.0)
    assert space.free_space.lowest_between(BASE, BASE + 2) == BASE


@pytest.mark.parametrize("writer", [peer(1), peer(2)], ids=["by us", "by who gave it to us"])
@pytest.mark.parametrize(("from_top", "order"), [(False, [4, 5, 3, 2, 1, 0]), (True, [5, 4, 0, 1, 2, 3])])
def test_space_that_was_taken_over_comes_last_and_from_its_other_end(
    writer: PeerName, *, from_top: bool, order: list[int]
) -> None:
    space = AddressPool()
    taken = OwnedRange(AddressBlock(BASE, 4), peer(1), 101, writer)
    space.set_owned_segments([RingSegment(BASE, BASE + 4, taken, takeover_count=1), *segments([(BASE + 4, BASE + 6)])])
    given = []
    for choose in (space.next_free_address, space.next_fallback_address):
        while (address := choose(BASE, BASE + SIZE, from_top=from_top)) is not None:
            space.allocate(address, Allocation("c", 24))
            given.append(address - BASE)
    assert given == order


def test_second_takeover_reverses_the_allocation_direction_again() -> None:
    space = AddressPool()
    space.set_owned_segments(
        [RingSegment(BASE, BASE + 4, OwnedRange(AddressBlock(BASE, 4), peer(1), 201, peer(1)), takeover_count=2)]
    )
    assert space.next_free_address(BASE, BASE + SIZE) is None
    assert space.next_fallback_address(BASE, BASE + SIZE) == BASE


def test_skipped_addresses_are_never_allocated() -> None:
    space = AddressPool()
    space.set_owned_segments(segments([(BASE, BASE + 6)]))

    def skip(address: int) -> tuple[int, int] | None:
        return (BASE - 9, BASE + 2) if address < BASE + 2 else (BASE + 4, BASE + 9) if address >= BASE + 4 else None

    assert space.next_free_address(BASE, BASE + SIZE, skip) == BASE + 2
    assert space.next_free_address(BASE, BASE + SIZE, skip, from_top=True) == BASE + 3
    for address in range(BASE, BASE + 6):
        space.reserve_for_peer(address, peer(2))
    assert space.next_fallback_address(BASE, BASE + SIZE, skip) == BASE + 2


def test_space_in_a_copied_state_file_is_a_last_resort_but_not_what_was_added_since() -> None:
    space = AddressPool()
    space.set_owned_segments(segments([(BASE, BASE + 8)]))
    space.mark_shared_with_clone()
    assert space.next_free_address(BASE, BASE + SIZE) is None
    assert space.next_fallback_address(BASE, BASE + SIZE) == BASE + 7
    space.set_owned_segments(segments([(BASE, BASE + 8), (BASE + 8, BASE + 16)]))
    assert space.next_free_address(BASE, BASE + SIZE) == BASE + 8
    granted = space.largest_grantable_block(segments([(BASE, BASE + 16)]), BASE, BASE + SIZE)
    assert granted is not None
    assert granted[1] == AddressBlock(BASE + 8, 8)
