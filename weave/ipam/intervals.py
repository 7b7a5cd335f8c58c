"""A set of integers, stored as sorted, disjoint, non-adjacent intervals.

Each operation costs a binary search and a move of memory, independent of the size of the intervals.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator


class IntervalSet:
    """Half-open intervals `[start, end)`."""

    def __init__(self, intervals: Iterable[tuple[int, int]] = ()) -> None:
        self._starts: list[int] = []
        self._ends: list[int] = []
        self.size = 0
        """The number of integers in the set."""
        for start, end in intervals:
            self.add(start, end)

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return zip(self._starts, self._ends, strict=True)

    def __contains__(self, number: int) -> bool:
        index = bisect_right(self._starts, number) - 1
        return index >= 0 and number < self._ends[index]

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, IntervalSet):
            return NotImplemented
        return self._starts == other._starts and self._ends == other._ends

    __hash__ = None  # type: ignore[assignment]  # the set is mutable

    def add(self, start: int, end: int) -> None:
        """Add all integers from `start` up to (excluding) `end`."""
        if start >= end:
            return
        low = bisect_left(self._ends, start)
        high = bisect_right(self._starts, end)
        if low < high:
            start = min(start, self._starts[low])
            end = max(end, self._ends[high - 1])
        self._replace_intervals(low, high, [(start, end)])

    def remove(self, start: int, end: int) -> None:
        """Remove all integers from `start` up to (excluding) `end`."""
        low = bisect_right(self._ends, start)
        high = bisect_left(self._starts, end)
        if low >= high or start >= end:
            return
        rest = [(self._starts[low], start), (end, self._ends[high - 1])]
        self._replace_intervals(low, high, [(first, last) for first, last in rest if first < last])

    def lowest_between(self, low: int, high: int) -> int | None:
        """Return the lowest integer in the set between `low` and `high`, or None."""
        index = bisect_right(self._ends, low)
        if index == len(self._ends):
            return None
        lowest = max(low, self._starts[index])
        return lowest if lowest < high else None

    def highest_between(self, low: int, high: int) -> int | None:
        """Return the highest integer in the set between `low` and `high`, or None."""
        index = bisect_left(self._starts, high) - 1
        if index < 0:
            return None
        highest = min(high, self._ends[index]) - 1
        return highest if highest >= low else None

    def interval_containing(self, number: int) -> tuple[int, int] | None:
        """Return the interval that contains a number, or None."""
        index = bisect_right(self._starts, number) - 1
        is_member = index >= 0 and number < self._ends[index]
        return (self._starts[index], self._ends[index]) if is_member else None

    def intervals_between(self, low: int, high: int) -> Iterator[tuple[int, int]]:
        """Yield the parts of the intervals that lie between `low` and `high`."""
        for index in range(bisect_right(self._ends, low), bisect_left(self._starts, high)):
            yield max(low, self._starts[index]), min(high, self._ends[index])

    def count_between(self, low: int, high: int) -> int:
        """Return how many integers between `low` and `high` are in the set."""
        return sum(end - start for start, end in self.intervals_between(low, high))

    def covering_intervals(self, max_count: int) -> tuple[tuple[int, int], ...]:
        """Return at most `max_count` intervals that cover the set, merging the closest intervals first."""
        intervals = list(self)
        gaps = sorted(range(1, len(intervals)), key=lambda index: intervals[index][0] - intervals[index - 1][1])
        closed = set(gaps[: max(0, len(intervals) - max_count)])
        merged: list[tuple[int, int]] = []
        for index, (start, end) in enumerate(intervals):
            merged.append((merged.pop()[0], end) if index in closed else (start, end))
        return tuple(merged)

    def _replace_intervals(self, low: int, high: int, intervals: list[tuple[int, int]]) -> None:
        self.size -= sum(self._ends[low:high]) - sum(self._starts[low:high])
        self._starts[low:high] = [start for start, _ in intervals]
        self._ends[low:high] = [end for _, end in intervals]
        self.size += sum(end - start for start, end in intervals)
