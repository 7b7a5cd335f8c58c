"""Encodes the values that gossip entries, messages and stored rows have in common.

Every value is a msgpack list. Later versions may append fields, which are ignored. Decoding raises `RemoteError` if a
value is invalid.
"""

from collections.abc import Sequence

from weave import wire
from weave.errors import LocalError, RemoteError
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import RING_ID_BYTES, InitialAllocation
from weave.ipam.bootstrap.paxos import NO_BALLOT, Ballot, Vote
from weave.ipam.limits import MAX_SEED_PEERS, MAX_VERSION
from weave.ipam.ring import OwnedRange
from weave.model.addresses import IPNetwork, parse_network
from weave.model.names import PEER_NAME_BYTES, PeerName, peer_name_from_bytes, peer_name_to_bytes

MAX_NETWORK_CHARS = 64


def expect_fields(value: object, subject: str, count: int) -> list[object]:
    """Return the first `count` items of a list; raise `WireError` if it has fewer."""
    items = wire.expect_list(value, subject)
    if len(items) < count:
        raise wire.WireError(f"{subject} has too few fields: {len(items)}, expected {count}")
    return items[:count]


# --- parts ----------------------------------------------------------------------------------------------------------


def decode_peer_name(value: object) -> PeerName:
    """Decode a peer name."""
    return peer_name_from_bytes(wire.expect_bytes(value, "peer name", size=PEER_NAME_BYTES))


def decode_ring_id(value: object) -> bytes:
    """Decode a ring id."""
    return wire.expect_bytes(value, "ring id", size=RING_ID_BYTES)


def encode_peer_names(names: Sequence[PeerName]) -> bytes:
    """Encode a list of peer names by concatenating them."""
    return b"".join(map(peer_name_to_bytes, names))


def decode_peer_names(value: object) -> tuple[PeerName, ...]:
    """Decode a list of peer names, which must be sorted and without duplicates."""
    encoded = wire.expect_bytes(value, "peer names", max_len=MAX_SEED_PEERS * PEER_NAME_BYTES)
    parts = [encoded[at : at + PEER_NAME_BYTES] for at in range(0, len(encoded), PEER_NAME_BYTES)]
    names = tuple(map(peer_name_from_bytes, parts))
    if list(names) != sorted(set(names)):
        raise RemoteError("invalid peer list: unsorted, or contains duplicates")
    return names


def decode_network(value: object, address_range: AllocationRange) -> IPNetwork:
    """Decode the CIDR that an IPAM ring divides among its peers; it must have the allocator's address family."""
    try:
        network = parse_network(wire.expect_str(value, "range", max_len=MAX_NETWORK_CHARS))
    except LocalError as exc:
        raise RemoteError(str(exc)) from exc
    if network.version != address_range.family:
        raise RemoteError(f"range {network} is not in the address family of the IP allocation range")
    return network


def encode_block(address_range: AllocationRange, block: AddressBlock) -> bytes:
    """Encode a block: its first address and its prefix length."""
    return block.start.to_bytes(address_range.address_bytes) + bytes([address_range.prefix_length(block)])


def decode_block(address_range: AllocationRange, value: object) -> AddressBlock:
    """Decode a block within the range."""
    encoded = wire.expect_bytes(value, "block", size=address_range.address_bytes + 1)
    if encoded[-1] > address_range.address_bits:
        raise RemoteError(f"invalid prefix length of an address block: {encoded[-1]}")
    start = int.from_bytes(encoded[:-1])
    size = 1 << (address_range.address_bits - encoded[-1])
    if not address_range.contains_block(start, size):
        raise RemoteError("invalid address block: outside the IP allocation range")
    return AddressBlock(start, size)


# --- ranges ---------------------------------------------------------------------------------------------------------


def encode_range_fields(range_: OwnedRange) -> list[wire.Plain]:
    """Return the fields that encode an IPAM ring record, except its address block."""
    return [peer_name_to_bytes(range_.owner), range_.version, peer_name_to_bytes(range_.written_by)]


def decode_range(block: AddressBlock, values: Sequence[object]) -> OwnedRange:
    """Decode the ring record of `block` from its fields: owner, version and writer."""
    owner, version, writer = values
    return OwnedRange(
        block, decode_peer_name(owner), wire.expect_int(version, "version", 1, MAX_VERSION), decode_peer_name(writer)
    )


# --- initial allocations and votes ----------------------------------------------------------------------------------


def encode_initial_allocation(initial: InitialAllocation) -> bytes:
    """Encode an initial allocation."""
    return wire.pack([str(initial.network), encode_peer_names(initial.peers)])


def decode_initial_allocation(address_range: AllocationRange, data: bytes) -> InitialAllocation:
    """Decode an initial allocation without checking it against the local range."""
    network, peers = expect_fields(wire.unpack(data), "initial allocation", 2)
    names = decode_peer_names(peers)
    if not names:
        raise RemoteError("invalid initial allocation: the peer list is empty")
    return InitialAllocation(decode_network(network, address_range), names)


def encode_vote(network: IPNetwork, vote: Vote) -> bytes:
    """Encode the Paxos state of a voting peer."""
    return wire.pack(
        [
            str(network),
            vote.expected_voter_count,
            vote.is_awaiting_ring,
            _ballot_fields(vote.promised_ballot),
            _ballot_fields(vote.accepted_ballot),
            encode_peer_names(vote.accepted_value),
        ]
    )


def decode_vote(address_range: AllocationRange, data: bytes) -> tuple[IPNetwork, Vote]:
    """Decode a voter's Paxos state and its IPAM range; raise `RemoteError` if the state contradicts itself."""
    network, expected, wants, promised, accepted, value = expect_fields(wire.unpack(data), "vote", 6)
    vote = Vote(
        wire.expect_int(expected, "expected peers", 1, MAX_SEED_PEERS),
        wire.expect_bool(wants, "wants"),
        _decode_ballot(promised),
        _decode_ballot(accepted),
        decode_peer_names(value),
    )
    if vote.accepted_ballot > vote.promised_ballot or (vote.accepted_ballot == NO_BALLOT) != (not vote.accepted_value):
        raise RemoteError("invalid Paxos vote: the accepted ballot is inconsistent with the promise or the value")
    return decode_network(network, address_range), vote


def _ballot_fields(ballot: Ballot) -> list[wire.Plain]:
    return [ballot.round, peer_name_to_bytes(ballot.proposer) if ballot != NO_BALLOT else b""]


def _decode_ballot(value: object) -> Ballot:
    round_, proposer = expect_fields(value, "ballot", 2)
    if round_ == 0 and proposer == b"":
        return NO_BALLOT
    return Ballot(wire.expect_int(round_, "round", 1, MAX_VERSION), decode_peer_name(proposer))
