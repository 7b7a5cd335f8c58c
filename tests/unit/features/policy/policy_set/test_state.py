"""The policy set is a join, in which a change is indivisible and concurrent edits stay visible."""

from functools import reduce

import pytest
from hypothesis import given
from hypothesis import strategies as st

from weave.errors import LocalError
from weave.features.policy.policy_set import gossip, state
from weave.features.policy.policy_set.state import Author, PolicySet, apply_change, merge
from weave.wire import WireError

AUTHORS = [Author(number, f"h{number}") for number in range(3)]
HOSTS = st.integers(0, len(AUTHORS) - 1)
CHANGES = st.dictionaries(st.sampled_from("abc"), st.sampled_from(["x", "y", None]), min_size=1)


def edit(policies: PolicySet, host: int, **manifests: str | None) -> PolicySet:
    return apply_change(policies, manifests, AUTHORS[host], 0)


@given(st.lists(st.tuples(HOSTS, CHANGES | HOSTS), max_size=12))
def test_replicas_converge_in_any_order(steps: list[tuple[int, dict[str, str | None] | int]]) -> None:
    sets = [PolicySet()] * len(AUTHORS)
    for host, step in steps:
        sets[host] = merge(sets[host], sets[step]) if isinstance(step, int) else edit(sets[host], host, **step)
    a, b, c = sets
    assert merge(a, merge(b, c)) == merge(merge(c, a), b) == reduce(merge, [*sets, *sets])
    assert gossip.decode_set(gossip.encode_set(merge(a, b))) == merge(b, a)


def test_a_later_edit_or_removal_replaces_an_edit_without_a_conflict() -> None:
    first = edit(PolicySet(), 0, a="x", b="x")
    merged = merge(first, edit(first, 1, a="y", b=None))
    assert (merged.manifests(), merged.lost_edits("a"), merged.version) == ({"a": "y"}, [], 2)


@pytest.mark.parametrize("lost", ["z", None])
def test_the_losing_side_of_a_partition_is_reported_until_the_next_edit(lost: str | None) -> None:
    common = edit(PolicySet(), 0, a="x")
    merged = merge(edit(edit(common, 0, a="w"), 0, a="y"), edit(common, 1, a=lost, b="x"))
    assert merged.manifests() == {"a": "y", "b": "x"}
    assert [(loser.author.host, loser.manifest) for loser in merged.lost_edits("a")] == [("h1", lost)]
    assert not merge(merged, edit(merged, 2, a="y")).lost_edits("a")


def test_equal_edits_are_no_conflict_and_no_change() -> None:
    merged = merge(edit(PolicySet(), 0, a="x"), edit(PolicySet(), 1, a="x"))
    assert (merged.lost_edits("a"), edit(merged, 2, a="x", b=None)) == ([], merged)


def test_a_removed_object_does_not_return_after_its_tombstone_is_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state, "MAX_TOMBSTONES", 1)
    old = edit(PolicySet(), 0, a="x", b="x")
    new = edit(edit(old, 1, a=None), 1, b=None)
    assert (list(new.edits), merge(old, new).is_empty) == (["b"], True)


def test_the_set_is_limited_but_can_always_shrink(monkeypatch: pytest.MonkeyPatch) -> None:
    full = edit(PolicySet(), 0, a="x", b="x", c="x")
    monkeypatch.setattr("weave.api.policy_set.MAX_OBJECTS", 1)
    with pytest.raises(LocalError, match="the limit is 1 objects"):
        edit(full, 0, d="x")
    assert list(edit(full, 0, a=None).manifests()) == ["b", "c"]


def test_chunks_of_two_sets_are_never_joined() -> None:
    old, new = (gossip.split_into_chunks(bytes([n]) * 8, bytes([n]) * (gossip.CHUNK_BYTES + 1)) for n in (1, 2))
    for partial in ({0: new[0]}, {1: new[1]}, {0: new[0], 1: old[1]}, {0: old[0], 1: new[1]}):
        assert gossip.join_chunks(partial) is None
    assert gossip.join_chunks(new) == b"\2" * (gossip.CHUNK_BYTES + 1)


def test_a_truncated_set_is_rejected() -> None:
    encoded = gossip.encode_set(edit(PolicySet(), 0, a="x"))
    for length in range(len(encoded)):
        with pytest.raises(WireError):
            gossip.decode_set(encoded[:length])
