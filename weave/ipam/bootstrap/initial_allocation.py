"""The initial allocation of the range, from which all peers derive the same initial owners.

The initial allocation consists of the range and the peers that share it. Its hash is the ring id. Peers with the same
ring id run the same ring; data of different rings must never be mixed.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import cached_property
from hashlib import blake2b

from weave.ipam.blocks import AddressBlock
from weave.model.addresses import IPNetwork
from weave.model.names import PeerName

RING_ID_BYTES = 8
_CONTEXT = "weave ring 1"


@dataclass(frozen=True)
class InitialAllocation:
    """An IPAM range, and the sorted, deduplicated list of the peers that initially share it."""

    network: IPNetwork
    peers: tuple[PeerName, ...]

    @classmethod
    def divide_among(cls, network: IPNetwork, peers: Sequence[PeerName]) -> InitialAllocation:
        """Create the initial division of the IPAM range among these peers. The order of `peers` does not matter."""
        return cls(network, tuple(sorted(set(peers))))

    @cached_property
    def ring_id(self) -> bytes:
        """Return the ring id: a hash of the IPAM range and the initial peers."""
        text = " ".join([_CONTEXT, str(self.network), *self.peers])
        return blake2b(text.encode(), digest_size=RING_ID_BYTES).digest()

    @property
    def tie_break_key(self) -> tuple[int, bytes]:
        """Return the sort key that breaks a tie between competing rings: the initial peer count, then the ring id."""
        return len(self.peers), self.ring_id

    def initial_blocks(self) -> list[tuple[AddressBlock, PeerName]]:
        """Return the blocks and their first owners, in the order of the addresses.

        Each peer gets one block; the sizes differ at most by a factor of two. If there are more peers than addresses,
        the last peers get no block and must request space later.
        """
        whole = AddressBlock(int(self.network.network_address), self.network.num_addresses)
        return list(_divide_block_among_peers(whole, self.peers))


def _divide_block_among_peers(
    block: AddressBlock, peers: Sequence[PeerName]
) -> Iterator[tuple[AddressBlock, PeerName]]:
    if len(peers) == 1 or block.size == 1:
        yield block, peers[0]
        return
    middle = (len(peers) + 1) // 2
    low, high = block.halves()
    yield from _divide_block_among_peers(low, peers[:middle])
    yield from _divide_block_among_peers(high, peers[middle:])
