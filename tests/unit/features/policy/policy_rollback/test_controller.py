"""A policy change is rolled back unless it is confirmed, whatever happens to the command, the router or the files."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import pytest
import trio
from hypothesis import given
from hypothesis import strategies as st
from trio.testing import MockClock, wait_all_tasks_blocked

from tests.unit.features.policy.policy_rollback.memory_set import MemorySet
from weave.api.errors import Conflict, NotFound
from weave.api.policy_change import PolicyChange, decode_policy_change, encode_policy_change
from weave.errors import EnvironmentFailure, LocalError
from weave.features.policy.policy_rollback import core
from weave.features.policy.policy_rollback.controller import (
    MAX_BACKOFF_S,
    PolicyRollbackController,
    roll_back_journalled_change,
)
from weave.features.policy.policy_rollback.core import (
    PolicyChangeLease,
    PolicyUndoRecord,
    RollbackAction,
    RollbackJournal,
    canonical_json,
    choose_rollback_action,
    decode_journal,
    encode_journal,
    merge_labels_and_annotations,
)
from weave.system.reconciler import running_reconcilers

contents = st.none() | st.binary(max_size=3)


def test_a_change_stays_while_its_command_waits_and_no_longer() -> None:
    lease = PolicyChangeLease(confirmation_deadline=300, renewal_deadline=10)
    lease.record_long_poll_start()
    assert (lease.rollback_deadline, lease.rollback_reason(299)) == (300, "")
    lease.record_long_poll_end(20, is_broken=False)
    assert (lease.rollback_deadline, lease.rollback_reason(20)) == (20 + core.RENEW_S, "")
    lease.record_long_poll_start()
    lease.record_long_poll_end(25, is_broken=True)
    assert (lease.rollback_deadline, lease.rollback_reason(25)) == (25, core.LOST)


def test_a_command_that_hangs_cannot_keep_a_change() -> None:
    lease = PolicyChangeLease(confirmation_deadline=300, renewal_deadline=10)
    lease.record_long_poll_start()
    assert lease.rollback_reason(300) == core.LATE


@given(contents, contents, contents, st.booleans())
def test_previous_content_is_restored_unless_another_writer_changed_it(
    before: bytes | None, after: bytes | None, other: bytes | None, is_known: bool
) -> None:
    written = PolicyUndoRecord("/a", before, after if is_known else None)
    result = {
        RollbackAction.NOTHING: after,
        RollbackAction.LEAVE: after,
        RollbackAction.WRITE: before,
        RollbackAction.REMOVE: None,
    }
    assert result[choose_rollback_action(written, after)] == before
    if is_known and after is not None and other not in (before, after):
        assert choose_rollback_action(written, other) is RollbackAction.LEAVE


@pytest.mark.slow
@given(
    st.lists(st.builds(PolicyUndoRecord, st.text(), contents, contents)),
    st.floats(0, 1e10),
    st.none() | st.dictionaries(st.text(), st.text()),
)
def test_a_journal_is_read_as_it_was_written(
    written: list[PolicyUndoRecord], deadline: float, access: dict[str, str] | None
) -> None:
    journal = RollbackJournal("a1", deadline, written, access)
    assert decode_journal(encode_journal(journal)) == journal


@pytest.mark.parametrize("text", ["", "[]", "{}", '{"format": 2}', '{"format": 1, "name": "a", "written": [[1]]}'])
def test_an_invalid_journal_is_refused(text: str) -> None:
    with pytest.raises(ValueError):  # noqa: PT011 - any field may be wrong
        decode_journal(text)


def test_a_request_is_read_as_it_was_written() -> None:
    change = PolicyChange({"/p/a.yaml": b"\0\xff" * 100_000}, 300, {"server": "https://a"})
    data = encode_policy_change(change)
    assert decode_policy_change(data) == change
    assert len(data) < 64 * 1024


@pytest.mark.parametrize(
    "change", [PolicyChange({}, 300), PolicyChange({"a.yaml": b""}, 300), PolicyChange({"/a.yaml": b""}, 0)]
)
def test_an_invalid_request_is_refused(change: PolicyChange) -> None:
    with pytest.raises(LocalError):
        decode_policy_change(encode_policy_change(change))
    with pytest.raises(LocalError):
        decode_policy_change(encode_policy_change(change)[:-5])


def test_labels_of_other_tools_stay_on_an_object() -> None:
    old = {
        "kind": "X",
        "metadata": {"name": "a", "uid": "1", "resourceVersion": "7", "labels": {"tool": "helm"}},
        "spec": {"a": 1},
        "status": {},
    }
    new = merge_labels_and_annotations({"kind": "X", "metadata": {"name": "a", "labels": {"b": "c"}}, "spec": {}}, old)
    assert new == {"kind": "X", "metadata": {"name": "a", "labels": {"tool": "helm", "b": "c"}}, "spec": {}}
    assert json.loads(canonical_json(old)) == {
        "kind": "X",
        "metadata": {"name": "a", "labels": {"tool": "helm"}},
        "spec": {"a": 1},
    }


class Host:
    """A router's watch over a directory of policies, on a clock that stands still."""

    def __init__(self, place: Path, clock: MockClock) -> None:
        self.place, self.clock = place, clock
        self.journal = place / "weave.db.policy-change"
        self.network = MemorySet()
        self.changes = PolicyRollbackController(self.journal, self.network)
        (place / "old.yaml").write_bytes(OLD)
        (place / "old.yaml").chmod(0o640)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the controller during the block, as one router process."""
        self.changes = PolicyRollbackController(self.journal, self.network)
        await self.changes.resume_pending_change()
        async with trio.open_nursery() as nursery:
            await nursery.start(self.changes.run)
            with trio.fail_after(1e6):
                yield
            nursery.cancel_scope.cancel()

    async def begin(self) -> str:
        name = await self.changes.begin_change(
            PolicyChange({str(self.place / "old.yaml"): NEW, str(self.place / "new.yaml"): NEW}, 300)
        )
        assert self.files() == {"old.yaml": NEW, "new.yaml": NEW}
        return name

    async def restored(self) -> None:
        while True:
            with suppress(FileNotFoundError):  # the rollback's thread removed a file between the listing and the read
                if self.files() == BEFORE:
                    return
            await trio.lowlevel.checkpoint()

    def files(self) -> dict[str, bytes]:
        return {path.name: path.read_bytes() for path in self.place.iterdir() if path.suffix == ".yaml"}


OLD, NEW = b"\xff\xfeo\0l\0d\0", b"new"
BEFORE = {"old.yaml": OLD}


@pytest.fixture
def host(tmp_path: Path, mock_clock: MockClock) -> Host:
    return Host(tmp_path, mock_clock)


async def test_a_confirmed_change_stays(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        name = await host.begin()
        assert await host.changes.confirm_or_roll_back(name, keep=True) == {"State": "kept", "Reason": ""}
        host.clock.jump(1000)
        assert (await host.changes.wait_for_outcome(name))["State"] == "kept"
    assert host.files() == {"old.yaml": NEW, "new.yaml": NEW}
    assert not host.journal.exists()


async def test_a_change_is_rolled_back_on_request_with_its_mode(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        assert (await host.changes.confirm_or_roll_back(await host.begin(), keep=False))["State"] == "taken back"
    assert host.files() == BEFORE
    assert (host.place / "old.yaml").stat().st_mode & 0o777 == 0o640


async def test_a_change_of_the_set_is_rolled_back_after_a_restart_with_the_file_that_it_replaced(host: Host) -> None:
    objects = dict.fromkeys(("edited", "added", "contested"), "new")
    async with host.running():
        name = await host.changes.begin_change(PolicyChange({}, 300, None, objects, [str(host.place / "old.yaml")]))
    assert (host.network.objects, host.files()) == (objects, {})
    await host.network.change({"contested": "newer"})
    async with host.running():
        assert "another writer: contested" in (await host.changes.confirm_or_roll_back(name, keep=False))["Reason"]
    assert (host.network.objects, host.files()) == ({"edited": "old", "contested": "newer"}, BEFORE)


async def test_a_file_stays_while_its_replacement_is_not_enforced(host: Host) -> None:
    host.network.error = "no nft"
    with pytest.raises(EnvironmentFailure, match="no nft"):
        await host.changes.begin_change(PolicyChange({}, 300, None, {"edited": "new"}, [str(host.place / "old.yaml")]))
    assert host.files() == BEFORE


async def test_a_change_is_rolled_back_when_its_command_dies(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        name = await host.begin()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host.changes.wait_for_outcome, name)
            await wait_all_tasks_blocked()
            nursery.cancel_scope.cancel()
        assert await host.changes.wait_for_outcome(name) == {"State": "taken back", "Reason": core.LOST}
    assert host.files() == BEFORE


async def test_a_change_is_rolled_back_at_its_deadline_although_its_command_waits(
    host: Host, mock_clock: MockClock
) -> None:
    async with host.running():
        name = await host.begin()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(host.changes.wait_for_outcome, name)
            await wait_all_tasks_blocked()
            host.clock.jump(300)
        assert (await host.changes.wait_for_outcome(name))["Reason"] == core.LATE
    assert host.files() == BEFORE


@pytest.mark.parametrize("returns", [True, False])
async def test_a_router_that_was_killed_goes_on_watching(host: Host, returns: bool, mock_clock: MockClock) -> None:
    names = []

    async with host.running():
        names.append(await host.begin())

    async with host.running():
        assert host.files() != BEFORE
        if returns:
            assert (await host.changes.confirm_or_roll_back(names[0], keep=True))["State"] == "kept"
        else:
            host.clock.jump(core.RENEW_S)
            await host.restored()
            assert (await host.changes.wait_for_outcome(names[0]))["Reason"] == core.LOST

    assert (host.files() == BEFORE) is not returns


async def test_reset_rolls_a_change_back(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        await host.begin()
    await roll_back_journalled_change(host.journal)
    assert host.files() == BEFORE


async def test_a_file_that_another_writer_changed_is_not_restored(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        name = await host.begin()
        (host.place / "new.yaml").write_bytes(b"mine")
        assert (
            "modified since by another writer" in (await host.changes.confirm_or_roll_back(name, keep=False))["Reason"]
        )
    assert host.files() == {**BEFORE, "new.yaml": b"mine"}


async def test_a_change_that_cannot_be_written_as_a_whole_is_rolled_back(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        places = {str(host.place / "old.yaml"): NEW, f"{host.place}/old.yaml/x.yaml": NEW}
        with pytest.raises(EnvironmentFailure):
            await host.changes.begin_change(PolicyChange(places, 300))
        await host.restored()
        await host.begin()


async def test_one_change_at_a_time_is_watched(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        await host.begin()
        with pytest.raises(Conflict):
            await host.begin()
        with pytest.raises(NotFound):
            await host.changes.confirm_or_roll_back("other", keep=True)


async def test_a_failed_rollback_is_reported_and_retried(host: Host, mock_clock: MockClock) -> None:
    async with host.running():
        name = await host.begin()
        old = host.place / "old.yaml"
        old.unlink()
        old.mkdir()  # reading it fails
        mock_clock.jump(core.RENEW_S)
        [reconciler] = running_reconcilers()
        while reconciler.error is None:
            await trio.lowlevel.checkpoint()
        assert reconciler.error.startswith("an unconfirmed policy change is not rolled back: ")
        old.rmdir()
        old.write_bytes(NEW)
        mock_clock.jump(MAX_BACKOFF_S)
        await host.restored()
        assert (await host.changes.wait_for_outcome(name))["State"] == "taken back"
    assert host.files() == BEFORE
