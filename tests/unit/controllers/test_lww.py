"""The last-writer-wins rule is a join, and compaction never changes the value of a key."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.controllers.lww import LwwMap, PerPeerMap, VersionedValue, Write, merge_writes
from weave.model.names import PeerName

PEERS = H1, H2, H3 = tuple(PeerName(f"00:00:00:00:00:0{number}") for number in (1, 2, 3))
entries = st.builds(VersionedValue, st.integers(1, 3), st.sampled_from(["a", "b", None]))
histories = st.dictionaries(st.sampled_from(PEERS), entries, min_size=1).map(lambda found: list(found.items()))


def replica(writes: list[Write[str]]) -> LwwMap[str, str]:
    values = LwwMap[str, str]()
    for peer, entry in writes:
        values.set(peer, "key", entry)
    return values


@pytest.mark.slow
@given(histories, st.data())
def test_merge_is_commutative_associative_and_idempotent(writes: list[Write[str]], data: st.DataObject) -> None:
    a, b, c = (data.draw(st.sampled_from(writes)) for _ in range(3))
    assert merge_writes(a, b) == merge_writes(b, a)
    assert merge_writes(merge_writes(a, b), c) == merge_writes(a, merge_writes(b, c))
    assert merge_writes(a, a) == a


@pytest.mark.slow
@given(histories, st.data())
def test_order_and_repetition_of_entries_do_not_matter(writes: list[Write[str]], data: st.DataObject) -> None:
    assert replica(data.draw(st.permutations(writes * 2))).winning_write("key") == replica(writes).winning_write("key")


@pytest.mark.slow
@given(histories, st.sampled_from(PEERS), st.sampled_from(["new", None]))
def test_a_write_with_the_next_version_wins(writes: list[Write[str]], peer: PeerName, value: str | None) -> None:
    values = replica(writes)
    values.set(peer, "key", VersionedValue(values.next_version("key"), value))
    assert values.get("key") == value


@pytest.mark.slow
@given(histories)
def test_compaction_keeps_the_value_and_leaves_at_most_one_entry(writes: list[Write[str]]) -> None:
    values = replica(writes)
    before = values.get("key")
    for peer in PEERS * 2:
        if values.is_obsolete("key", peer):
            values.set(peer, "key", None)
        assert values.get("key") == before
    assert len(values.entries_by_peer("key")) == (before is not None)


def test_in_a_tie_a_value_wins_over_a_tombstone_and_then_the_lowest_name() -> None:
    values = replica([(H1, VersionedValue(2, None)), (H2, VersionedValue(2, "a")), (H3, VersionedValue(2, "b"))])
    assert values.live_values() == {"key": "a"}


def test_a_peer_table_reports_only_real_changes() -> None:
    table = PerPeerMap[str, int]()
    assert [table.set(H1, "key", value) for value in (None, 1, 1, 2, None)] == [False, True, False, True, True]
    assert not table.all_keys()
