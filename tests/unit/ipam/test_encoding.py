"""Entries, messages and rows round-trip; other input raises `RemoteError` or is ignored."""

from ipaddress import ip_network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from store.changes import Delete, Put
from tests.unit.ipam.cluster import peer
from weave import wire
from weave.errors import LocalError, RemoteError
from weave.ipam.blocks import AddressBlock, AllocationRange
from weave.ipam.bootstrap.initial_allocation import InitialAllocation
from weave.ipam.bootstrap.paxos import NO_BALLOT, Ballot, Vote
from weave.ipam.encoding import codec, entries, messages
from weave.ipam.encoding.messages import (
    Message,
    PeerRangesRequest,
    PeerRangesResponse,
    RangeHandoverMessage,
    SpaceDenial,
    SpaceDenialReason,
    SpaceGrant,
    SpaceRequest,
)
from weave.ipam.encoding.rows import IpamRowCodec
from weave.ipam.ring import OwnedRange
from weave.ipam.space import Allocation
from weave.model.addresses import IPNetwork

V4, V6 = AllocationRange(ip_network("10.32.0.0/12")), AllocationRange(ip_network("fd00:32::/48"))
BOTH = pytest.mark.parametrize("address_range", [V4, V6], ids=["IPv4", "IPv6"])
RING = b"ringring"


def a_range(address_range: AllocationRange, size: int = 16, version: int = 3) -> OwnedRange:
    return OwnedRange(AddressBlock(address_range.start + 4 * size, size), peer(2), version, peer(1))


# --- gossip ---------------------------------------------------------------------------------------------------------


@BOTH
def test_entries_round_trip(address_range: AllocationRange) -> None:
    keys, range_ = entries.GossipKeyCodec(address_range), a_range(address_range)
    initial = InitialAllocation.divide_among(address_range.network, [peer(3), peer(1)])
    vote = Vote(3, True, Ballot(5, peer(1)), Ballot(4, peer(2)), (peer(1), peer(3)))
    assert keys.decode(keys.range_key(range_.block), entries.encode_range(RING, range_)) == entries.RangeEntry(
        range_.block, RING, range_
    )
    encoded = codec.encode_initial_allocation(initial)
    assert keys.decode(keys.initial, encoded) == entries.InitialAllocationEntry(initial)
    assert keys.decode(keys.vote, codec.encode_vote(address_range.network, vote)) == entries.VoteEntry(
        address_range.network, vote
    )
    assert keys.decode(
        keys.observer, entries.encode_observer_request(address_range.network)
    ) == entries.ObserverRingRequestEntry(address_range.network)
    assert keys.decode(keys.hint, entries.encode_free_space(RING, 20)) == entries.FreeSpaceEntry(RING, 20)


@BOTH
def test_withdrawn_entries_decode_as_empty(address_range: AllocationRange) -> None:
    keys, block = entries.GossipKeyCodec(address_range), a_range(address_range).block
    assert keys.decode(keys.range_key(block), None) == entries.RangeEntry(block)
    assert keys.decode(keys.initial, None) == entries.InitialAllocationEntry(None)
    assert keys.decode(keys.vote, None) == entries.VoteEntry(None, None)
    assert keys.decode(keys.hint, None) == entries.FreeSpaceEntry()


def test_families_do_not_meet_in_one_channel() -> None:
    four, six = entries.GossipKeyCodec(V4), entries.GossipKeyCodec(V6)
    for key in (six.initial, six.vote, six.observer, six.hint, six.range_key(a_range(V6).block), b"later", b""):
        assert four.decode(key, b"whatever") is None


BAD_ENTRIES = [
    ("range", b""),
    ("range", wire.pack([RING, b"short", 1, b"123456"])),
    ("range", wire.pack([RING, b"123456", 0, b"123456"])),
    ("range", wire.pack([RING, b"123456", 1 << 60, b"123456"])),
    ("range", wire.pack([b"ring", b"123456", 1, b"123456"])),
    ("range", wire.pack([RING, b"123456"])),
    ("initial", wire.pack(["10.32.0.0/12", b""])),
    ("initial", wire.pack(["10.32.0.1/12", b"123456"])),
    ("initial", wire.pack(["fd00::/48", b"123456"])),
    ("initial", wire.pack(["10.32.0.0/12", b"123456123456"])),
    ("initial", wire.pack(["10.32.0.0/12", b"1234567"])),
    ("vote", wire.pack(["10.32.0.0/12", 0, False, [0, b""], [0, b""], b""])),
    ("vote", wire.pack(["10.32.0.0/12", 3, False, [1, b"123456"], [2, b"123456"], b"123456"])),
    ("vote", wire.pack(["10.32.0.0/12", 3, False, [2, b"123456"], [2, b"123456"], b""])),
    ("vote", wire.pack(["10.32.0.0/12", 3, 1, [0, b""], [0, b""], b""])),
    ("hint", wire.pack([RING, 34])),
    ("hint", wire.pack([RING, -1])),
    ("observer", wire.pack([4])),
]


@pytest.mark.parametrize(("kind", "value"), BAD_ENTRIES)
def test_bad_values_are_refused(kind: str, value: bytes) -> None:
    keys = entries.GossipKeyCodec(V4)
    key = keys.range_key(a_range(V4).block) if kind == "range" else getattr(keys, kind)
    with pytest.raises(RemoteError):
        keys.decode(key, value)


@pytest.mark.parametrize(
    "octets", [bytes([10, 0, 0, 0, 12]), bytes([10, 32, 0, 1, 24]), bytes([10, 32, 0, 0, 33]), bytes([10, 32, 0, 0, 8])]
)
def test_blocks_outside_of_the_range_are_refused(octets: bytes) -> None:
    with pytest.raises(RemoteError):
        entries.GossipKeyCodec(V4).decode(b"t" + octets, entries.encode_range(RING, a_range(V4)))


def test_fields_of_a_later_version_are_skipped() -> None:
    keys = entries.GossipKeyCodec(V4)
    assert keys.decode(keys.hint, wire.pack([RING, 3, "later"])) == entries.FreeSpaceEntry(RING, 3)


# --- messages -------------------------------------------------------------------------------------------------------


def all_messages(address_range: AllocationRange) -> list[Message]:
    ranges = (a_range(address_range), a_range(address_range, size=1))
    used = ((address_range.start, address_range.start + 3), (address_range.end - 1, address_range.end))
    return [
        SpaceRequest(7, address_range.start + 1, address_range.end),
        SpaceRequest(7, address_range.start, address_range.start + 2, is_used_by_sender=True),
        SpaceGrant(8, ranges),
        SpaceDenial(9, SpaceDenialReason.IN_USE, "c1", ranges),
        PeerRangesRequest(10, peer(5)),
        PeerRangesResponse(11, ()),
        PeerRangesResponse(11, ranges, used),
        RangeHandoverMessage(1 << 62, ranges),
    ]


@BOTH
def test_messages_round_trip(address_range: AllocationRange) -> None:
    for message in all_messages(address_range):
        assert messages.decode(address_range, RING, messages.encode(address_range, RING, message)) == message


def test_messages_of_other_rings_are_ignored() -> None:
    for message in all_messages(V6):
        assert messages.decode(V4, RING, messages.encode(V6, RING, message)) is None
    assert messages.decode(V4, b"otherone", messages.encode(V4, RING, SpaceRequest(1, V4.start, V4.end))) is None
    assert messages.decode(V4, RING, wire.pack([99, 4, RING, 1, "later"])) is None


@pytest.mark.parametrize("address_range", [V4])
def test_truncated_messages_are_refused(address_range: AllocationRange) -> None:
    for message in all_messages(address_range):
        payload = messages.encode(address_range, RING, message)
        for end in range(len(payload)):
            with pytest.raises(RemoteError):
                messages.decode(address_range, RING, payload[:end])


@pytest.mark.parametrize(("low", "high"), [(0, 5), (5, 5), (V4.end - 1, V4.end + 1)])
def test_request_outside_of_the_range_is_refused(low: int, high: int) -> None:
    payload = wire.pack([1, 4, RING, 1, low.to_bytes(4), high.to_bytes(5)])
    with pytest.raises(RemoteError):
        messages.decode(V4, RING, payload)


# --- rows -----------------------------------------------------------------------------------------------------------


def tables_of(address_range: AllocationRange, vote: Vote | None = None) -> dict[str, dict[bytes, bytes]]:
    rows, initial = (
        IpamRowCodec(address_range),
        InitialAllocation.divide_among(address_range.network, [peer(1), peer(2)]),
    )
    changes = [
        *rows.put_initial_allocation(initial),
        rows.put_range(initial.ring_id, a_range(address_range)),
        rows.put_allocation(address_range.start + 9, Allocation("c1", 24)),
        *([rows.put_vote(vote)] if vote else []),
    ]
    tables: dict[str, dict[bytes, bytes]] = {}
    for change in changes:
        if isinstance(change, Put):
            tables.setdefault(change.table, {})[change.key] = change.value
    return tables


@BOTH
def test_rows_round_trip(address_range: AllocationRange) -> None:
    vote = Vote(3, False, Ballot(5, peer(1)), NO_BALLOT, ())
    stored = IpamRowCodec(address_range).read(tables_of(address_range, vote))
    assert stored.initial_allocation == InitialAllocation.divide_among(address_range.network, [peer(1), peer(2)])
    assert stored.ranges == (a_range(address_range),)
    assert stored.allocations == ((address_range.start + 9, Allocation("c1", 24)),)
    assert stored.vote == vote


def test_empty_tables_are_a_first_start() -> None:
    stored = IpamRowCodec(V4).read({})
    assert (stored.initial_allocation, stored.ranges, stored.allocations, stored.vote) == (None, (), (), None)


def test_forgetting_an_address_deletes_its_row() -> None:
    rows = IpamRowCodec(V4)
    used = rows.put_allocation(V4.start, Allocation("c1", 24))
    assert rows.delete_address(V4.start) == Delete(used.table, used.key)


@pytest.mark.parametrize("other", [ip_network("10.32.0.0/13"), ip_network("10.0.0.0/8")])
def test_state_of_another_range_is_rejected_with_both_fixes(other: IPNetwork) -> None:
    with pytest.raises(LocalError, match=r"--ipalloc-range 10\.32\.0\.0/12.*weave reset"):
        IpamRowCodec(AllocationRange(other)).read(tables_of(V4))


@pytest.mark.slow
@given(table=st.sampled_from(["ring", "used", "seed", "paxos"]), at=st.integers(0, 200), flip=st.integers(1, 255))
def test_damaged_rows_are_refused_with_advice_or_read(table: str, at: int, flip: int) -> None:
    tables = tables_of(V4, Vote(3, False, Ballot(5, peer(1)), NO_BALLOT, ()))
    rows = tables[f"ipam.{table}"]
    key, value = next(iter(rows.items()))
    spoilt = bytearray(value)
    spoilt[at % len(value)] ^= flip
    rows[key] = bytes(spoilt)
    try:
        IpamRowCodec(V4).read(tables)
    except LocalError as exc:
        assert "weave reset" in str(exc)  # noqa: PT017 - both outcomes are right
