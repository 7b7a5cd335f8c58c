"""What an owner writes: versions only rise, tombstones do not pile up, earlier lives end."""

import pytest

from tests.sim.fakes import FakeSigner, identity_of
from tests.unit.mesh.fixtures import name
from weave.errors import LocalError
from weave.mesh import limits
from weave.mesh.gossip.author import EntryWriteResult, LocalEntryWriter
from weave.mesh.gossip.channel import GossipChannel
from weave.mesh.gossip.entries import MIN_VERSION_KEY


def author_of(channel: GossipChannel, incarnation: int = 1) -> LocalEntryWriter:
    return LocalEntryWriter(name(1), channel, FakeSigner(identity_of(name(1))), incarnation)


def test_versions_increase_and_start_with_the_incarnation() -> None:
    author = author_of(GossipChannel("dns"), incarnation=7)
    versions = [each.version for key in (b"a", b"b", b"a2") for each in author.write(key, b"v").entries]
    assert versions == [(7 << 32) + n for n in (1, 2, 3)]


def test_writing_the_same_again_spreads_nothing() -> None:
    author = author_of(GossipChannel("dns"))
    author.write(b"a", b"v")
    assert author.write(b"a", b"v") == EntryWriteResult()
    assert author.write(b"never there", None) == EntryWriteResult()


def test_tombstones_are_bounded_by_raising_the_floor() -> None:
    channel = GossipChannel("dns")
    author = author_of(channel)
    author.write(b"stays", b"v")
    spread = 0
    for number in range(1000):
        spread += len(author.write(b"%d" % number, b"v").entries)
        spread += len(author.write(b"%d" % number, None).entries)
    held = channel.entries_of(name(1))
    assert held is not None
    assert held.tombstone_count <= limits.MIN_TOMBSTONES
    assert [change.key for change in channel.live_entries_as_changes()] == [b"stays"]
    assert spread < 2200


def test_replica_follows_a_raised_floor_without_a_gap() -> None:
    here, there = GossipChannel("dns"), GossipChannel("dns")
    author = author_of(here)
    for each in author.write(b"stays", b"v").entries:
        there.put(each)
    reported = [change for each in author.purge_tombstones().entries for change in there.put(each).changes]
    assert reported == []
    assert there.entries_of(name(1)) == here.entries_of(name(1))


def test_sweep_removes_entries_of_previous_processes_only() -> None:
    replica = GossipChannel("dns")
    for each in author_of(GossipChannel("dns"), incarnation=1).write(b"old", b"v").entries:
        replica.put(each)
    author = author_of(GossipChannel("dns"), incarnation=2)
    for each in [*author.write(b"new", b"v").entries, *author.delete_stale_entries().entries]:
        replica.put(each)
    assert [change.key for change in replica.live_entries_as_changes()] == [b"new"]
    assert author.delete_stale_entries() == EntryWriteResult()


def test_entries_are_rewritten_above_foreign_versions() -> None:
    author = author_of(GossipChannel("dns"))
    author.write(b"mine", b"v")
    author.bump_incarnation(9 << 32)
    updates = author.purge_tombstones().entries
    assert [each.key for each in updates] == [b"mine", MIN_VERSION_KEY]
    assert all(each.version > 9 << 32 for each in updates)


@pytest.mark.parametrize(
    ("key", "value"),
    [(MIN_VERSION_KEY, b"v"), (b"k" * (limits.MAX_KEY_BYTES + 1), b"v"), (b"k", b"v" * (limits.MAX_VALUE_BYTES + 1))],
)
def test_invalid_entry_is_rejected_locally(key: bytes, value: bytes) -> None:
    with pytest.raises(LocalError):
        author_of(GossipChannel("dns")).write(key, value)


def test_entries_over_the_limit_are_rejected_locally(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "MAX_ENTRIES_PER_OWNER", 2)
    author = author_of(GossipChannel("dns"))
    author.write(b"a", b"v")
    author.write(b"b", b"v")
    with pytest.raises(LocalError):
        author.write(b"c", b"v")
    assert author.write(b"a", None)


def test_withdrawn_entries_free_the_quota() -> None:
    """Many names live at once, and some come and go for ever."""
    channel = GossipChannel("dns")
    author = author_of(channel)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(limits, "MAX_ENTRIES_PER_OWNER", 400)
        for number in range(300):
            author.write(b"stays %d" % number, b"v")
        for number in range(1000):
            author.write(b"%d" % number, b"v")
            author.write(b"%d" % number, None)
        held = channel.entries_of(name(1))
    assert held is not None
    assert len(held.entries) <= 400


def test_keys_that_a_floor_removed_are_named() -> None:
    channel = GossipChannel("dns")
    author = author_of(channel)
    author.write(b"stays", b"v")
    author.write(b"gone", b"v")
    author.write(b"gone", None)
    assert author.purge_tombstones().keys_below_min_version == (b"gone",)
