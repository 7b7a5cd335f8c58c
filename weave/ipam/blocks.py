"""Blocks of addresses, with addresses as integers.

A block is a CIDR prefix: its size is a power of two, and its start is a multiple of the size. Two blocks are either
disjoint or one contains the other. The ring depends on that.
"""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass

from weave.model.addresses import IPAddress, IPInterface, IPNetwork, int_to_address, ip_interface


@dataclass(frozen=True, slots=True, order=True)
class AddressBlock:
    """The addresses from `start` up to (excluding) `end`."""

    start: int
    size: int

    @property
    def end(self) -> int:
        """Return the first address after the block."""
        return self.start + self.size

    def halves(self) -> tuple[AddressBlock, AddressBlock]:
        """Return both halves of a block, which must have at least two addresses."""
        half = self.size // 2
        return AddressBlock(self.start, half), AddressBlock(self.start + half, half)


def is_aligned(start: int, size: int) -> bool:
    """Return whether this start and size form an aligned CIDR block."""
    return start >= 0 and size > 0 and size & (size - 1) == 0 and start & (size - 1) == 0


def blocks_between(start: int, end: int) -> Iterator[AddressBlock]:
    """Yield the smallest number of blocks that cover exactly the addresses from `start` up to (excluding) `end`."""
    while start < end:
        most = 1 << ((end - start).bit_length() - 1)
        size = min(start & -start, most) if start else most
        yield AddressBlock(start, size)
        start += size


def largest_block(start: int, end: int, max_addresses: int) -> AddressBlock | None:
    """Return the largest CIDR block of up to `max_addresses` addresses in an interval, preferring higher addresses."""
    size = 1 << (min(end - start, max_addresses).bit_length() - 1) if min(end - start, max_addresses) > 0 else 0
    while size:
        aligned = (end - size) & -size
        if aligned >= start:
            return AddressBlock(aligned, size)
        size >>= 1
    return None


class AllocationRange:
    """The IP allocation range; converts its addresses between integers, address objects and bytes."""

    def __init__(self, network: IPNetwork) -> None:
        self.network = network
        self.family = network.version
        self.address_bits = network.max_prefixlen
        self.address_bytes = self.address_bits // 8
        self.block = AddressBlock(int(network.network_address), network.num_addresses)
        self.start = self.block.start
        self.end = self.block.end

    def contains(self, address: int) -> bool:
        """Return whether an address lies in the range."""
        return self.start <= address < self.end

    def addresses_in_range(self, addresses: Iterable[int]) -> list[int]:
        """Filter the given addresses to those within the allocation range, and sort them."""
        return sorted(address for address in addresses if self.start <= address < self.end)

    def contains_block(self, start: int, size: int) -> bool:
        """Return whether this start and size form an aligned CIDR block within the range."""
        return is_aligned(start, size) and self.start <= start and start + size <= self.end

    def to_address(self, number: int) -> IPAddress:
        """Convert an integer to an IP address."""
        return int_to_address(self.family, number)

    def to_interface(self, number: int, prefix: int) -> IPInterface:
        """Convert an integer to an IP address with this prefix length."""
        return ip_interface((number, prefix))

    def prefix_length(self, block: AddressBlock) -> int:
        """Return the prefix length of a block."""
        return self.address_bits - (block.size.bit_length() - 1)

    def to_cidr(self, block: AddressBlock) -> str:
        """Return a block in CIDR notation."""
        return f"{self.to_address(block.start)}/{self.prefix_length(block)}"

    def usable_address_interval(self, subnet: IPNetwork) -> tuple[int, int]:
        """Return the usable host addresses of a subnet as a half-open interval.

        IPv4 reserves the network and broadcast addresses; IPv6 reserves the subnet-router anycast address.
        """
        first = int(subnet.network_address)
        return first + 1, first + subnet.num_addresses - (self.family == 4)
