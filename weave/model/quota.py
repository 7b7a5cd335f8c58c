"""Share a bounded table among its clients, so that a busy client displaces only its own entries. No I/O.

A client's quota is its max-min fair share: a table that is not full drops nothing.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Sequence

MIN_QUOTA = 100
"""Clients with at most this many entries rank alike. Otherwise many one-off jobs would push every quota down to 1."""


def order_by_quota[T](entries: Sequence[T], client_of: Callable[[T], Hashable]) -> list[T]:
    """Reorder entries, given the most valuable first, so that cutting off the tail hits the busiest clients."""
    counts = Counter[Hashable]()
    ranks = []
    for client in map(client_of, entries):
        counts[client] += 1
        ranks.append(max(counts[client], MIN_QUOTA))
    return [entries[index] for index in sorted(range(len(entries)), key=ranks.__getitem__)]
