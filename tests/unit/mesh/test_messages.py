"""The codec of messages: what goes in comes out, and what is not a message is one kind of error."""

import pytest

from tests.fuzz.targets.messages import EXAMPLES
from tests.unit.mesh.fixtures import entry, name
from weave import wire
from weave.mesh import limits
from weave.mesh.messages import (
    GossipDelta,
    GossipEntryBatch,
    Heartbeat,
    Message,
    UnknownMessage,
    decode,
    encode,
    size_of,
    split_delta,
)
from weave.wire import WireError


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_message_survives_the_wire(message: Message) -> None:
    assert decode(encode(message)) == message


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_truncated_message_is_refused_at_every_offset(message: Message) -> None:
    data = encode(message)
    for size in range(len(data)):
        with pytest.raises(WireError):
            decode(data[:size])


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_fields_of_a_later_version_are_skipped(message: Message) -> None:
    fields = wire.unpack(encode(message))
    assert isinstance(fields, list)
    assert decode(wire.pack([*fields, {"later": 1}, "more"])) == message


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_estimated_size_is_about_right(message: Message) -> None:
    assert abs(size_of(message) - len(encode(message))) <= 24 + len(encode(message)) // 4


def test_message_of_a_later_version_is_unknown() -> None:
    assert decode(wire.pack([99, "whatever", 3])) == UnknownMessage(99)


@pytest.mark.parametrize(
    "fields",
    [
        [],
        {},
        7,
        [0],
        [0, 1, 2, 3],
        [0, -1, 0, 0, []],
        [0, 1, 0, 0, [["dns"]]],
        [0, 1, 0, 0, [["dns", "no number"]]],
        [0, 1, 0, 0, [["x" * 100, 1]]],
        [1, "dns", [1, 2]],
        [2, "dns", 1, [[b"short", 1, 2]]],
        [2, "dns", 1, [[1]]],
        [3, "dns", [[b"123456"]]],
        [4, "dns", 5, None],
        [5, b"123456", b"123456", 99, "ipam", b""],
        [5, b"123456", b"123456", 1, "ipam", "text"],
        [6, b"reason"],
    ],
)
def test_malformed_message_is_refused(fields: wire.Plain) -> None:
    with pytest.raises(WireError):
        decode(wire.pack(fields))


def test_bad_entry_does_not_cost_the_good_ones_beside_it() -> None:
    good = entry(1, b"k", 3, b"v")
    fields = wire.unpack(encode(GossipDelta("dns", (GossipEntryBatch(name(1), b"identity", (good,)),))))
    assert isinstance(fields, list)
    fields[2][0][2] += [[b"k", -1, b"v", b"s"], "nonsense", [b"k"], [b"k" * 1000, 1, b"", b""]]
    fields[2].append([b"short", b"identity", []])
    delta = decode(wire.pack(fields))
    assert isinstance(delta, GossipDelta)
    assert delta.batches[0].entries == (good,)
    assert delta.malformed_entry_count == 5


def test_oversized_value_is_refused_alone() -> None:
    big = entry(1, b"k", 3, b"v" * (limits.MAX_VALUE_BYTES + 1))
    delta = decode(
        encode(GossipDelta("dns", (GossipEntryBatch(name(1), b"identity", (big, entry(1, b"l", 4, b"v"))),)))
    )
    assert isinstance(delta, GossipDelta)
    assert [each.key for each in delta.batches[0].entries] == [b"l"]


def test_heartbeat_is_small() -> None:
    roots = tuple((channel, 1 << 63) for channel in ("dns", "endpoints", "ipam", "topology"))
    assert len(encode(Heartbeat(1 << 40, 1 << 40, 1 << 20, roots))) <= 110


def test_a_large_delta_is_merged_in_pieces_of_bounded_size() -> None:
    """No name is answered while a piece is merged: so much of one does not depend on how much gossip comes."""
    groups = tuple(
        GossipEntryBatch(name(owner), b"i", tuple(entry(owner, b"%04d" % n, n + 1, b"v") for n in range(count)))
        for owner, count in ((1, 100), (2, 1), (3, 1), (4, 40))
    )
    found = list(split_delta(GossipDelta("dns", groups, 42, 3)))
    sizes = [sum(len(group.entries) for group in piece.batches) for piece in found]
    assert max(sizes) == limits.MERGE_BATCH_SIZE
    assert [each for piece in found for group in piece.batches for each in group.entries] == [
        each for group in groups for each in group.entries
    ]
    assert [(piece.root_hash, piece.malformed_entry_count) for piece in found] == [(None, 0)] * (len(found) - 1) + [
        (42, 3)
    ]
    assert list(split_delta(GossipDelta("dns", (), 42))) == [GossipDelta("dns", (), 42)]
