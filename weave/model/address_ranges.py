"""Parse and format address ranges: `192.168.1.50-192.168.1.60, 192.168.1.64/28, fd00::50`.

An IPv6 range can have more addresses than fit into memory, so all iteration is lazy.
"""

from collections.abc import Iterator, Set
from dataclasses import dataclass

from weave.errors import LocalError
from weave.model.addresses import IPAddress, int_to_address, parse_address, parse_network


@dataclass(frozen=True, slots=True)
class AddressRange:
    """All addresses from the first to the last, both included."""

    first: IPAddress
    last: IPAddress

    def __contains__(self, address: IPAddress) -> bool:
        """Return whether an address is in the range."""
        return address.version == self.first.version and int(self.first) <= int(address) <= int(self.last)

    def __str__(self) -> str:
        """Return the range in its input syntax."""
        return str(self.first) if self.first == self.last else f"{self.first}-{self.last}"


@dataclass(frozen=True, slots=True)
class AddressRanges:
    """A pool of address ranges, in allocation order."""

    ranges: tuple[AddressRange, ...] = ()

    def __bool__(self) -> bool:
        """Return whether the pool contains any address."""
        return bool(self.ranges)

    def __contains__(self, address: IPAddress) -> bool:
        """Return whether an address is in one of the ranges."""
        return any(address in part for part in self.ranges)

    def __str__(self) -> str:
        """Return the ranges in their input syntax."""
        return ", ".join(map(str, self.ranges))

    @property
    def families(self) -> frozenset[int]:
        """Return the address families (4, 6) in the pool."""
        return frozenset(part.first.version for part in self.ranges)

    def first_free(self, family: int, taken: Set[IPAddress]) -> IPAddress | None:
        """Return the first free address of an address family; None if there is none.

        IPv4 addresses that end in 0 or 255 are left out: they are the network and broadcast address of most subnets.
        """
        return next(
            (
                address
                for address in self._iter_addresses(family)
                if address not in taken and (family == 6 or int(address) & 0xFF not in (0, 0xFF))
            ),
            None,
        )

    def _iter_addresses(self, family: int) -> Iterator[IPAddress]:
        """Return the addresses of a family lazily."""
        for part in self.ranges:
            if part.first.version == family:
                for number in range(int(part.first), int(part.last) + 1):
                    yield int_to_address(family, number)


def parse_ranges(text: str) -> AddressRanges:
    """Parse comma-separated ranges; raise `LocalError` if one is invalid."""
    return AddressRanges(tuple(_parse_range(word.strip()) for word in text.split(",") if word.strip()))


def _parse_range(word: str) -> AddressRange:
    if "/" in word:
        network = parse_network(word)
        return AddressRange(network[0], network[-1])
    low, dash, high = word.partition("-")
    first = parse_address(low)
    last = parse_address(high) if dash else first
    if first.version != last.version or int(first) > int(last):
        raise LocalError(
            f"{word!r} is not a range of addresses; write the lower address first, as in 192.168.1.50-192.168.1.60"
        )
    return AddressRange(first, last)
