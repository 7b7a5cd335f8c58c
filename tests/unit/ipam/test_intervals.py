import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.ipam.intervals import IntervalSet

SIZE = 40
BOUNDS = st.tuples(st.integers(0, SIZE), st.integers(0, SIZE)).map(lambda pair: (min(pair), max(pair)))
CHANGES = st.lists(st.tuples(st.booleans(), BOUNDS), max_size=30)


def build(changes: list[tuple[bool, tuple[int, int]]]) -> tuple[IntervalSet, set[int]]:
    intervals, model = IntervalSet(), set[int]()
    for is_added, (start, end) in changes:
        (intervals.add if is_added else intervals.remove)(start, end)
        (model.update if is_added else model.difference_update)(range(start, end))
    return intervals, model


@pytest.mark.slow
@given(CHANGES)
def test_intervals_hold_what_a_set_would_hold(changes: list[tuple[bool, tuple[int, int]]]) -> None:
    intervals, model = build(changes)
    assert {number for start, end in intervals for number in range(start, end)} == model
    assert intervals.size == len(model)
    assert all((number in intervals) == (number in model) for number in range(-1, SIZE + 1))


@pytest.mark.slow
@given(CHANGES)
def test_intervals_are_sorted_and_never_touch(changes: list[tuple[bool, tuple[int, int]]]) -> None:
    bounds = [bound for interval in build(changes)[0] for bound in interval]
    assert bounds == sorted(set(bounds))


@pytest.mark.slow
@given(CHANGES, BOUNDS)
def test_first_count_and_between_respect_their_bounds(
    changes: list[tuple[bool, tuple[int, int]]], bounds: tuple[int, int]
) -> None:
    intervals, model = build(changes)
    part = sorted(model & set(range(*bounds)))
    assert intervals.lowest_between(*bounds) == (part[0] if part else None)
    assert intervals.highest_between(*bounds) == (part[-1] if part else None)
    assert intervals.count_between(*bounds) == len(part)
    assert [number for start, end in intervals.intervals_between(*bounds) for number in range(start, end)] == part


@pytest.mark.slow
@given(CHANGES)
def test_intervals_with_the_same_members_are_equal(changes: list[tuple[bool, tuple[int, int]]]) -> None:
    intervals, model = build(changes)
    assert intervals == IntervalSet((number, number + 1) for number in sorted(model, reverse=True))


@pytest.mark.slow
@given(CHANGES, st.integers(0, SIZE))
def test_around_is_the_interval_of_a_member(changes: list[tuple[bool, tuple[int, int]]], number: int) -> None:
    intervals, _ = build(changes)
    assert intervals.interval_containing(number) == next(
        (each for each in intervals if each[0] <= number < each[1]), None
    )


@pytest.mark.slow
@given(CHANGES, st.integers(1, 5))
def test_condensed_intervals_contain_all_members(changes: list[tuple[bool, tuple[int, int]]], most: int) -> None:
    intervals, _ = build(changes)
    found = intervals.covering_intervals(most)
    assert len(found) <= most
    assert all(any(low <= start and end <= high for low, high in found) for start, end in intervals)


def test_condensing_closes_the_smallest_gaps() -> None:
    intervals = IntervalSet([(0, 2), (9, 10), (12, 13), (14, 15)])
    assert intervals.covering_intervals(2) == ((0, 2), (9, 15))
