"""The host names that a container has resolved, by IP. No I/O.

The container chooses its queries, and can forge the replies. So these names only describe its flows: no policy is
enforced with them. Each container has its own bounded table, so that a flood of names evicts only its own.
"""

from collections import OrderedDict
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from weave.dns.limits import MAX_RESOLVED_IPS
from weave.model.dns.domain_names import merge_names


class ResolvedIp(NamedTuple):
    """An IP that a container has resolved."""

    container: str
    packed_ip: bytes
    names: tuple[str, ...]
    """The queried names, the latest first."""


class ResolvedNames:
    """The table of one container. Names do not expire, because clients use an IP for longer than its TTL."""

    def __init__(self) -> None:
        self._names_by_ip: OrderedDict[bytes, tuple[str, ...]] = OrderedDict()

    def __len__(self) -> int:
        return len(self._names_by_ip)

    def __iter__(self) -> Iterator[tuple[bytes, tuple[str, ...]]]:
        """Yield each packed IP with its names, the least recently resolved IP first."""
        return iter(self._names_by_ip.items())

    def add(self, packed_ip: bytes, names: Sequence[str]) -> None:
        """Record an IP's latest names. A full table evicts the least recently resolved IP."""
        self._names_by_ip[packed_ip] = merge_names(names, self.find(packed_ip))
        self._names_by_ip.move_to_end(packed_ip)
        if len(self._names_by_ip) > MAX_RESOLVED_IPS:
            self.pop_oldest()

    def find(self, packed_ip: bytes) -> tuple[str, ...]:
        """Return the names of an IP, the latest first."""
        return self._names_by_ip.get(packed_ip, ())

    def pop_oldest(self) -> tuple[bytes, tuple[str, ...]]:
        """Remove the least recently resolved IP, and return it with its names."""
        return self._names_by_ip.popitem(last=False)
