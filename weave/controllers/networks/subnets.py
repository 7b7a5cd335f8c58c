"""Choose a subnet for a network. No I/O.

The subnet is derived from the network's name, so hosts that create the same network concurrently nearly always
choose the same subnet. The range is divided into equal blocks, and the hash of the name determines the order in which
the blocks are tried. A block that only unreachable hosts own is skipped, because no container could get an address:

    10.32.0.0/12   1024 blocks of 1022 addresses      10.2.0.0/16   256 blocks of 254

A recreated network therefore gets its previous subnet, unless that block is now in use.
"""

from collections.abc import Callable, Collection, Iterator
from hashlib import blake2b

from weave.model.addresses import IPInterface, IPNetwork, int_to_address, parse_network

LARGEST_V4 = 24
"""The preferred minimum subnet size (254 addresses), used if the range has room for 16 such subnets."""
BLOCK_BITS = {4: 10, 6: 16}
"""A range is divided into 2 ** BLOCK_BITS blocks, or fewer if they would become too small."""
MIN_BITS = 4
SMALLEST = {4: 29, 6: 120}
"""The prefix lengths of the smallest subnets. An IPv4 subnet has room for at least six containers."""
MAX_TRIES = 4096


def dedicated_subnet_prefix_length(range_: IPNetwork) -> int | None:
    """Return the prefix length of the subnets into which an IPAM range is split; None if the range is too small."""
    length = range_.prefixlen + BLOCK_BITS[range_.version]
    if range_.version == 4:
        length = max(min(length, LARGEST_V4), range_.prefixlen + MIN_BITS)
    else:
        length = max(min(length, SMALLEST[6]), range_.prefixlen + MIN_BITS)
    return length if length <= SMALLEST[range_.version] else None


def choose_subnet(
    name: str,
    range_: IPNetwork,
    taken: Collection[IPNetwork],
    used: Collection[IPInterface],
    is_usable: Callable[[IPNetwork], bool] = lambda _: True,
) -> IPNetwork | None:
    """Choose a subnet of `range_` for the network `name`; return None if no subnet is free.

    A candidate is skipped if it overlaps `taken` or contains an address in `used`. An address whose own subnet equals
    the candidate does not count: another host has just created the same network, or the address is a service IP or
    a host IP that has outlived the network.
    """
    others = [subnet for subnet in taken if subnet.version == range_.version]
    busy = [(int(address.ip), address.network) for address in used if address.version == range_.version]
    for block in _candidate_subnets(name, range_):
        first = int(block.network_address)
        last = int(block.broadcast_address)
        if any(int(other.network_address) <= last and first <= int(other.broadcast_address) for other in others):
            continue
        if is_usable(block) and not any(first <= address <= last and subnet != block for address, subnet in busy):
            return block
    return None


def find_used_address_in_subnet(subnet: IPNetwork, used: Collection[IPInterface]) -> IPInterface | None:
    """Return the lowest address in `subnet` that belongs to a larger subnet, such as the common subnet.

    Isolation and DNS would move that address out of its network and into the network of `subnet`.
    """
    covered = (address for address in used if address.network.prefixlen < subnet.prefixlen and address.ip in subnet)
    return min(covered, key=int, default=None)


def _candidate_subnets(name: str, range_: IPNetwork) -> Iterator[IPNetwork]:
    """Yield the candidate subnets of a range, in an order derived from the hash of the network name."""
    length = dedicated_subnet_prefix_length(range_)
    if length is None:
        return
    count = 1 << (length - range_.prefixlen)
    digest = int.from_bytes(blake2b(name.encode(), digest_size=16).digest())
    step = digest >> 64 | 1  # odd, so that every block is tried
    for attempt in range(min(count, MAX_TRIES)):
        number = (digest + attempt * step) % count
        first = int(range_.network_address) + (number << (range_.max_prefixlen - length))
        yield parse_network(f"{int_to_address(range_.version, first)}/{length}")
