"""The entries of the gossip channel `ipam`.

    t <address> <prefix length>   a range of the ring         [ring id, owner, version, writer]
    seed<family>                  the initial allocation      [range, names]
    paxos<family>                 the state of a voter        [range, expected, wants, promised, accepted, value]
    wish<family>                  a non-voter requests a ring [range]
    free<family>                  a peer's free space         [ring id, bits]
    joining<family>               yields to another ring      []

The columns are the key, its meaning and its value. In a Paxos entry, `expected` is the configured number of voters, and
`wants` says whether requests are waiting for the ring. `bits` is the bit length of the free address count.

Each address family has its own allocator, which ignores the keys of the other family.
"""

from contextlib import suppress
from dataclasses import dataclass

from weave import wire
from weave.errors import RemoteError
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.paxos import Vote
from weave.ipam.encoding import codec
from weave.ipam.ring import OwnedRange
from weave.model.addresses import IPNetwork, ip_network

RANGE_PREFIX = b"t"


@dataclass(frozen=True, slots=True)
class RangeEntry:
    """A gossip entry that says who owns one address block. `range` is None if the peer has withdrawn the entry."""

    block: AddressBlock
    ring_id: bytes = b""
    range: OwnedRange | None = None


@dataclass(frozen=True, slots=True)
class InitialAllocationEntry:
    """A gossip entry with a ring's initial allocation. `allocation` is None if the peer has withdrawn the entry."""

    allocation: InitialAllocation | None


@dataclass(frozen=True, slots=True)
class VoteEntry:
    """A gossip entry with a voter's Paxos state and IPAM range. Both are None if the peer has withdrawn the entry."""

    network: IPNetwork | None
    vote: Vote | None


@dataclass(frozen=True, slots=True)
class ObserverRingRequestEntry:
    """A gossip entry in which a non-voting peer asks the voters to create the IPAM ring for `network`.

    `network` is None if the peer has withdrawn the request.
    """

    network: IPNetwork | None


@dataclass(frozen=True, slots=True)
class FreeSpaceEntry:
    """A peer's ring id, and its number of free addresses on a logarithmic scale."""

    ring_id: bytes = b""
    free_count_log2: int = 0


@dataclass(frozen=True, slots=True)
class RingTiebreakEntry:
    """A gossip entry that says whether a peer yields to a competing IPAM ring in a tie."""

    yields_to_competing_ring: bool


type BootstrapEntry = InitialAllocationEntry | VoteEntry | ObserverRingRequestEntry | FreeSpaceEntry | RingTiebreakEntry
type AnyEntry = RangeEntry | BootstrapEntry
JOINING = wire.pack([])


class GossipKeyCodec:
    """Builds the IPAM gossip keys of one address family, and decodes the gossip entries."""

    def __init__(self, address_range: AllocationRange) -> None:
        self.family = address_range.family
        suffix = b"%d" % self.family
        self.initial, self.vote, self.observer, self.hint, self.joining = (
            prefix + suffix for prefix in (b"seed", b"paxos", b"wish", b"free", b"joining")
        )
        self._address_range = address_range
        self._range_key_length = len(RANGE_PREFIX) + address_range.address_bytes + 1

    def range_key(self, block: AddressBlock) -> bytes:
        """Return the gossip key for the ring record of an address block."""
        return RANGE_PREFIX + codec.encode_block(self._address_range, block)

    def decode(self, key: bytes, value: bytes | None) -> AnyEntry | None:
        """Decode an entry; return None for an unknown key; raise `RemoteError` if the entry is invalid."""
        if key[:1] == RANGE_PREFIX and len(key) == self._range_key_length:
            return self._decode_range(codec.decode_block(self._address_range, key[1:]), value)
        if key == self.initial:
            return InitialAllocationEntry(
                None if value is None else codec.decode_initial_allocation(self._address_range, value)
            )
        if key == self.vote:
            return VoteEntry(*((None, None) if value is None else codec.decode_vote(self._address_range, value)))
        if key == self.observer:
            return ObserverRingRequestEntry(None if value is None else self._decode_observer_request(value))
        if key == self.hint:
            return FreeSpaceEntry() if value is None else self._decode_free_space(value)
        if key == self.joining:
            return RingTiebreakEntry(value is not None)
        return None

    def _decode_range(self, block: AddressBlock, value: bytes | None) -> RangeEntry:
        if value is None:
            return RangeEntry(block)
        ring_id, *rest = codec.expect_fields(wire.unpack(value), "range", 4)
        return RangeEntry(block, codec.decode_ring_id(ring_id), codec.decode_range(block, rest))

    def _decode_observer_request(self, value: bytes) -> IPNetwork:
        (network,) = codec.expect_fields(wire.unpack(value), "observer", 1)
        return codec.decode_network(network, self._address_range)

    def _decode_free_space(self, value: bytes) -> FreeSpaceEntry:
        ring_id, bits = codec.expect_fields(wire.unpack(value), "hint", 2)
        return FreeSpaceEntry(
            codec.decode_ring_id(ring_id), wire.expect_int(bits, "free bits", 0, self._address_range.address_bits + 1)
        )


_FAMILIES = tuple(GossipKeyCodec(AllocationRange(ip_network(everything))) for everything in ("0.0.0.0/0", "::/0"))


def decode_entry(key: bytes, value: bytes) -> AnyEntry | None:
    """Decode an entry of any range; return None for an unknown key; raise `RemoteError` if the entry is invalid."""
    decoded = (keys.decode(key, value) for keys in _FAMILIES)
    return next((entry for entry in decoded if entry is not None), None)


def decode_ring_membership(key: bytes, value: bytes) -> tuple[int, bytes] | None:
    """Return the address family and the ring id in a peer's valid `free` entry; None for any other entry."""
    for keys in _FAMILIES:
        with suppress(RemoteError):
            if key == keys.hint and isinstance(entry := keys.decode(key, value), FreeSpaceEntry):
                return keys.family, entry.ring_id
    return None


def encode_range(ring_id: bytes, range_: OwnedRange) -> bytes:
    """Encode an IPAM ring record as the value of a gossip entry."""
    return wire.pack([ring_id, *codec.encode_range_fields(range_)])


def encode_free_space(ring_id: bytes, free_bits: int) -> bytes:
    """Encode the gossip entry with this peer's ring id and its approximate number of free addresses."""
    return wire.pack([ring_id, free_bits])


def encode_observer_request(network: IPNetwork) -> bytes:
    """Encode the gossip entry in which a non-voting peer asks the voters to create the IPAM ring."""
    return wire.pack([str(network)])
