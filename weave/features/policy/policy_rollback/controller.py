"""Apply policy changes, and roll them back unless they are confirmed.

`weave policy apply` decides whether a change is good. This controller guarantees the rollback if that command exits or
hangs before it confirms the change. Only one change can be pending at a time.
"""

import logging
import os
import secrets
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Final, Protocol

import trio

from weave.api.client import Client
from weave.api.errors import Conflict, NotFound
from weave.api.policy_change import MAX_WATCH_S, PolicyChange, PolicyChangeReport
from weave.api.text.formatting import abbreviate_list
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.policy.policy_rollback.core import (
    RENEW_S,
    PolicyChangeLease,
    PolicyUndoRecord,
    RollbackAction,
    RollbackJournal,
    build_set_records,
    choose_rollback_action,
    decode_journal,
    encode_journal,
    plan_set_rollback,
)
from weave.kube.node.files import read_file, remove_file, write_file
from weave.logs import fields
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.policy")

LONG_POLL_S = 20.0
"""The duration of one long poll for the outcome of a change. The client then polls again."""
MAX_BACKOFF_S = 1.0
"""The maximum backoff after a failed rollback. Kept short, because a bad policy may be blocking traffic."""
ROLLED_BACK: Final = "taken back"
"""The API state value of a rolled-back change. The string is kept for compatibility."""
RESTORE_DEADLINE_S = 30.0
RELOAD_TIMEOUT_S = 1.0
"""The timeout for weave-npc to reload policy files. Without a reload, a change takes effect after the debounce."""
LEAVE_TIMEOUT_S = 3.0
"""How long `weave reset` waits until the other hosts have received a rollback."""
NAME_BYTES = 8
JOURNAL_MODE = 0o600
"""The file mode of the journal, which may contain Kubernetes credentials."""
NEW_FILE_MODE = 0o644
MAX_LOGGED = 10


class PolicyBackend(Protocol):
    """A storage backend for policies: files, or Kubernetes objects."""

    async def read(self, path: str) -> bytes | None:
        """Return the current content; None if the file or object does not exist."""

    async def merge_existing_metadata(self, path: str, content: bytes) -> bytes:
        """Return the content to write, merged with the metadata that other tools added."""

    async def write(self, path: str, content: bytes) -> bytes:
        """Create or replace a file or object. Return the content as it was stored."""

    async def remove(self, path: str) -> None:
        """Delete a file or object, if it exists."""


class NetworkPolicySet(Protocol):
    """The policy set that all hosts enforce."""

    def manifests(self) -> Mapping[str, str]:
        """Return the objects that are in force, by name."""

    async def prepare_change(self) -> None:
        """Raise `WeaveError` unless this host has the set, and all known hosts can enforce it."""

    async def change(self, manifests: Mapping[str, str | None]) -> None:
        """Change objects on all hosts, as one change; None removes an object."""

    async def wait_until_enforced(self) -> str:
        """Wait until this host enforces the set; return the error, or an empty string."""

    async def report_enforcement(self) -> object:
        """Wait until the reachable hosts enforce the set."""


class PolicyFileBackend:
    """Stores policies in files, by absolute path. A write is atomic and preserves the file's owner and mode."""

    async def read(self, path: str) -> bytes | None:
        """Return the content of the policy file at the path `path`."""
        return await trio.to_thread.run_sync(read_file, Path(path))

    async def merge_existing_metadata(self, path: str, content: bytes) -> bytes:  # noqa: ARG002 - files are replaced as a whole
        """Return the content unchanged, because a policy file has no metadata from other tools to merge."""
        return content

    async def write(self, path: str, content: bytes) -> bytes:
        """Create or replace a file."""
        await trio.to_thread.run_sync(_write_policy_file, Path(path), content)
        return content

    async def remove(self, path: str) -> None:
        """Remove a file."""
        await trio.to_thread.run_sync(remove_file, Path(path))


def _write_policy_file(path: Path, content: bytes) -> None:
    try:
        previous = path.stat() if path.exists() else None
    except OSError as exc:
        raise EnvironmentFailure(f"cannot read {path}: {exc.strerror}") from exc
    write_file(path, content, NEW_FILE_MODE if previous is None else previous.st_mode & 0o7777)
    if previous is not None:
        with suppress(PermissionError):  # the router may run without CAP_CHOWN
            os.chown(path, previous.st_uid, previous.st_gid)


@dataclass(slots=True)
class _TrackedPolicyChange:
    journal: RollbackJournal
    lease: PolicyChangeLease
    outcome_ready: trio.Event = field(default_factory=trio.Event)
    report: PolicyChangeReport = field(default_factory=lambda: PolicyChangeReport(State="watched", Reason=""))

    def set_outcome(self, report: PolicyChangeReport) -> None:
        self.report = report
        self.outcome_ready.set()


class PolicyRollbackController:
    """Owns the unconfirmed policy change, and the journal on disk from which that change is rolled back."""

    def __init__(self, file: Path, policy_set: NetworkPolicySet, npc_socket: Path | None = None) -> None:
        self._policy_set = policy_set
        self._journal_path = file
        self._npc_socket = npc_socket
        self._latest_change: _TrackedPolicyChange | None = None
        """The latest policy change, retained after completion so that the client can fetch the outcome."""
        self._lock = trio.Lock()
        """The lock that serialises writes of policy files and objects."""
        self._reconciler = Reconciler(
            "policy_rollback",
            self._reconcile,
            max_backoff_s=MAX_BACKOFF_S,
            impact="an unconfirmed policy change is not rolled back",
        )

    @property
    def components(self) -> tuple[Component]:
        """Return the startup step that resumes a pending policy change, and the task that rolls changes back."""
        return (
            Component(
                name="policy changes",
                restore_state=self.resume_pending_change,
                tasks=(self.run,),
                on_reset=self._roll_back_before_leaving,
            ),
        )

    async def resume_pending_change(self) -> None:
        """Resume the pending change of the previous router process."""
        journal = load_journal(self._journal_path)
        if journal is not None:
            now = trio.current_time()
            left_s = min(journal.confirmation_deadline - time.time(), MAX_WATCH_S)  # the clock may have been changed
            self._latest_change = _TrackedPolicyChange(journal, PolicyChangeLease(now + left_s, now + RENEW_S))

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Roll back each policy change whose client has exited or whose deadline has passed, until cancelled."""
        task_status.started()  # the first pass may wait for the Kubernetes API server
        await self._reconciler.run()

    @property
    def _pending_change(self) -> _TrackedPolicyChange | None:
        return (
            None if self._latest_change is None or self._latest_change.outcome_ready.is_set() else self._latest_change
        )

    # -- API requests ------------ ----------------------------------------------------------------------------------

    async def begin_change(self, change: PolicyChange) -> str:
        """Apply a policy change and return its id. Raise `Conflict` while another policy change is pending."""
        async with self._lock:
            if self._pending_change is not None:
                raise Conflict("another policy change is pending; try again after it is confirmed or rolled back")
            if change.set_objects:
                await self._policy_set.prepare_change()
            async with _open_backend(change.kube_api_config) as backend:
                written = [PolicyUndoRecord(path, await backend.read(path)) for path in change.manifests]
                contents = {
                    path: await backend.merge_existing_metadata(path, content)
                    for path, content in change.manifests.items()
                }
                now = trio.current_time()
                journal = RollbackJournal(
                    secrets.token_hex(NAME_BYTES),
                    time.time() + change.confirm_timeout_s,
                    written,
                    change.kube_api_config,
                    build_set_records(self._policy_set.manifests(), change.set_objects),
                    [PolicyUndoRecord(path, await backend.read(path)) for path in change.replaced_files],
                )
                await self._save_journal(journal)
                pending = self._latest_change = _TrackedPolicyChange(
                    journal, PolicyChangeLease(now + change.confirm_timeout_s, now)
                )
                try:
                    stored = {path: await backend.write(path, content) for path, content in contents.items()}
                    pending.journal = replace(
                        journal, undo_records=[replace(entry, written_content=stored[entry.path]) for entry in written]
                    )
                    await self._save_journal(pending.journal)
                    await self._change_set(change)
                    await self._reload_files(journal)
                    pending.lease.confirmation_deadline = trio.current_time() + change.confirm_timeout_s
                    pending.lease.renewal_deadline = trio.current_time() + RENEW_S
                finally:  # after a failure the change is due at once
                    self._reconciler.trigger()
        places = abbreviate_list([*contents, *change.set_objects], MAX_LOGGED)
        log.info("applied a policy change", extra=fields(places=places, watch_s=change.confirm_timeout_s))
        return journal.change_id

    async def _change_set(self, change: PolicyChange) -> None:
        """Write the objects of the set. The files that they replace stay until the objects are in force."""
        if not change.set_objects:
            return
        await self._policy_set.change(change.set_objects)
        if change.replaced_files and (error := await self._policy_set.wait_until_enforced()):
            raise EnvironmentFailure(f"rolled back, because weave-npc did not enforce the policies: {error}")
        for path in change.replaced_files:
            await PolicyFileBackend().remove(path)

    async def wait_for_outcome(self, name: str) -> PolicyChangeReport:
        """Long-poll for the outcome of a policy change. If the caller is cancelled, the change is rolled back."""
        change = self._get_change_by_id(name)
        is_broken = True
        change.lease.record_long_poll_start()
        try:
            with trio.move_on_after(LONG_POLL_S):
                await change.outcome_ready.wait()
            is_broken = False
        finally:
            change.lease.record_long_poll_end(trio.current_time(), is_broken=is_broken)
            self._reconciler.trigger()
        return change.report

    async def confirm_or_roll_back(self, name: str, *, keep: bool) -> PolicyChangeReport:
        """Confirm the policy change `name` if `keep` is true; otherwise roll it back."""
        change = self._get_change_by_id(name)
        async with self._lock:
            if change.outcome_ready.is_set():
                return change.report
            if keep:
                await trio.to_thread.run_sync(remove_file, self._journal_path)
                log.info("a policy change was confirmed")
                change.set_outcome({"State": "kept", "Reason": ""})
            else:
                await self._roll_back(change, "`weave policy apply` requested the rollback")
            self._reconciler.trigger()
        return change.report

    def _get_change_by_id(self, name: str) -> _TrackedPolicyChange:
        if self._latest_change is None or self._latest_change.journal.change_id != name:
            raise NotFound(
                "this policy change is not pending; it may have been rolled back before the router restarted"
            )
        return self._latest_change

    # -- rollback -- ------------------------------------------------------------------------------------------------

    async def _reconcile(self) -> None:
        async with self._lock:
            change = self._pending_change
            if change is None:
                return
            if reason := change.lease.rollback_reason(trio.current_time()):
                await self._roll_back(change, reason)
            else:
                self._reconciler.trigger_at(change.lease.rollback_deadline)

    async def _roll_back(self, change: _TrackedPolicyChange, reason: str) -> None:
        skipped = await restore_policies(change.journal)
        await self._reload_files(change.journal)
        restored, skipped_objects = plan_set_rollback(change.journal.set_records, self._policy_set.manifests())
        if restored:
            await self._policy_set.change(restored)
        skipped += skipped_objects
        await trio.to_thread.run_sync(remove_file, self._journal_path)
        if skipped:
            reason += f"; not restored, because modified since by another writer: {', '.join(skipped)}"
        log.warning("rolled back a policy change", extra=fields(reason=reason))
        change.set_outcome({"State": ROLLED_BACK, "Reason": reason})

    async def _roll_back_before_leaving(self) -> None:
        """Roll back a change of the set while this host can still gossip."""
        async with self._lock:
            if (change := self._pending_change) is None or not change.journal.set_records:
                return
            try:
                await self._roll_back(change, "this host has left the network")
            except WeaveError as exc:
                log.warning("cannot roll back an unconfirmed policy change", extra=fields(reason=exc))
        with trio.move_on_after(LEAVE_TIMEOUT_S):
            await self._policy_set.report_enforcement()

    async def _reload_files(self, journal: RollbackJournal) -> None:
        """Ask weave-npc to load the files of a change at once, without its debounce."""
        paths = [record.path for record in (*journal.undo_records, *journal.removed_files)]
        if self._npc_socket is None or journal.kubernetes_credentials is not None or not paths:
            return
        query = {"files": "\n".join(paths)}
        client = Client(self._npc_socket)
        with suppress(WeaveError):  # weave-npc also polls the files
            await trio.to_thread.run_sync(
                partial(client.request_json, "POST", "policy", "reload", query=query, timeout_s=RELOAD_TIMEOUT_S)
            )

    async def _save_journal(self, journal: RollbackJournal) -> None:
        await trio.to_thread.run_sync(write_file, self._journal_path, encode_journal(journal).encode(), JOURNAL_MODE)


def load_journal(file: Path) -> RollbackJournal | None:
    """Return the journal of the unconfirmed change, if there is one."""
    content = read_file(file)
    try:
        return None if content is None else decode_journal(content.decode())
    except ValueError as exc:
        log.warning(
            "cannot read the journal of an unconfirmed policy change, so the change stays in effect",
            extra=fields(file=file, reason=exc),
        )
        return None


async def roll_back_journalled_change(file: Path) -> None:
    """Roll back a journalled change while no router is running. A failure is logged, not raised."""
    journal = load_journal(file)
    if journal is not None:
        try:
            await restore_policies(journal)
        except WeaveError as exc:
            log.warning(
                "cannot roll back an unconfirmed policy change, so the change stays in effect", extra=fields(reason=exc)
            )


async def restore_policies(journal: RollbackJournal) -> list[str]:
    """Restore the policy files or objects to their contents before the journalled change.

    Return the files or objects that were skipped because another writer changed them.
    """
    skipped = []
    with trio.move_on_after(RESTORE_DEADLINE_S) as scope:
        async with _open_backend(journal.kubernetes_credentials) as backend:
            for written in journal.undo_records:
                action = choose_rollback_action(written, await backend.read(written.path))
                if action is RollbackAction.LEAVE:
                    skipped.append(written.path)
                elif action is RollbackAction.REMOVE:
                    await backend.remove(written.path)
                elif action is RollbackAction.WRITE and written.previous_content is not None:
                    await backend.write(written.path, written.previous_content)
            for removed in journal.removed_files:
                if removed.previous_content is not None and await backend.read(removed.path) is None:
                    await backend.write(removed.path, removed.previous_content)
    if scope.cancelled_caught:
        raise EnvironmentFailure(f"the rollback of the policy change did not finish within {RESTORE_DEADLINE_S:g} s")
    return skipped


@asynccontextmanager
async def _open_backend(access: Mapping[str, str] | None) -> AsyncIterator[PolicyBackend]:
    if access is None:
        yield PolicyFileBackend()
        return
    objects = await trio.to_thread.run_sync(import_module, "weave.features.policy.policy_rollback.objects")
    async with objects.open_kubernetes_backend(access) as backend:
        yield backend
