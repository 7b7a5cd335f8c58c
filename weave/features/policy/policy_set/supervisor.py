"""Run `weave-npc` while this host has a policy, and attach no container before its rules exist.

A policy is an object of the set, a file in the policy directory, or a label of a local container. When the last policy
is gone, the supervisor removes a `weave-npc` that it has started. Marker files beside the state file record that start,
and a `weave-npc --wipe`.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from math import inf
from pathlib import Path

import trio

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding
from weave.api.errors import RouterNotReady
from weave.api.policy_set import ENFORCE_TIMEOUT_S
from weave.controllers.change_counter import GenerationCounter
from weave.controllers.component import Component
from weave.errors import EnvironmentFailure
from weave.features.policy.policy_set.controller import PolicySetController
from weave.features.policy.policy_set.directory_watch import may_contain_policies, watch_directory
from weave.features.policy.policy_set.npc_process import NpcProcess
from weave.model.containers.policy_labels import has_policy_labels
from weave.nft.admission import has_policy_admission_table
from weave.system.reconciler import Reconciler
from weave.system.text_files import replace_file, sync_directory
from weave.ticks import next_tick

log = logging.getLogger("weave.policy")

LINGER_S = 30.0
"""How long `weave-npc` runs without a policy. It covers the recreation of the only container with a policy label."""
TABLE_POLL_S = 0.05


class MarkerFile:
    """A small file whose existence and text survive a reboot."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self.text = path.read_text(encoding="ascii", errors="replace") if path.exists() else None

    def set(self, text: str | None) -> None:
        """Write the file, or remove it with None; raise `EnvironmentFailure` if the disk refuses."""
        if text == self.text:
            return
        try:
            if text is None:
                self._path.unlink(missing_ok=True)
            else:
                replace_file(self._path, [text], 0o644, sync=True)
            sync_directory(self._path.parent)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot update {self._path}: {exc.strerror}") from exc
        self.text = text


class NpcSupervisor:
    """Decides whether `weave-npc` runs, and knows which version of the set it enforces."""

    def __init__(
        self,
        policy_set: PolicySetController,
        process: NpcProcess,
        *,
        started_marker: MarkerFile,
        wiped_marker: MarkerFile,
        directory: Path | None,
        attachments: Callable[[], Sequence[ContainerAttachment]],
        npc_has_policies: Callable[[], bool],
    ) -> None:
        """`npc_has_policies` returns what `weave-npc` has last reported, which includes the files of any directory."""
        self._policy_set = policy_set
        self._process = process
        self._started_marker = started_marker
        self._wiped_marker = wiped_marker
        """Has the digest of the set at the time of the wipe."""
        self._directory = directory
        self._list_attachments = attachments
        self._npc_has_policies = npc_has_policies
        self._required_until = trio.current_time() + LINGER_S if started_marker.text is not None else -inf
        self._enforcement_reports = GenerationCounter(0)
        self._set_changed_at = trio.current_time()
        self._is_router_stopping = False
        self._lock = trio.Lock()
        self._reconciler = Reconciler("npc", self._reconcile, impact="cannot start or stop weave-npc")
        policy_set.on_changed.subscribe(self._on_set_changed)

    @property
    def component(self) -> Component:
        """Return the tasks and handlers that the router runs for this controller."""
        return Component(
            name="weave-npc",
            tasks=(self._reconciler.run, self._watch_directory),
            on_graceful_shutdown=self._stop_supervising,
            before_attach=self._before_attach,
            on_containers_changed=self._on_containers_changed,
            warnings=self._warnings,
        )

    @property
    def is_wiped(self) -> bool:
        """Return whether `weave-npc --wipe` has freed this host, and the set has not changed since."""
        return self._wiped_marker.text == self._policy_set.policies.digest.hex()

    @property
    def is_npc_required(self) -> bool:
        """Return whether this host has a policy to enforce."""
        return not self.is_wiped and (self._has_policy() or self._npc_has_policies())

    def check_npc(self) -> None:
        """Check whether `weave-npc` still runs, because it has closed a connection."""
        self._reconciler.trigger()

    async def set_wiped(self, *, is_wiped: bool) -> None:
        """Stop the enforcement of policy on this host, or resume it and wait until the rules are loaded."""
        async with self._lock:
            self._wiped_marker.set(self._policy_set.policies.digest.hex() if is_wiped else None)
            if is_wiped:
                await self._process.abort_start()
                self._started_marker.set(None)
                self._required_until = -inf
                self._policy_set.record_enforced_version(0)
        self._on_set_changed()
        if not is_wiped and self._has_policy():
            await self._wait_for_rules()

    def record_enforced_version(self, version: int) -> None:
        """Record the version of the set whose rules `weave-npc` has loaded. That report ends a wipe."""
        self._policy_set.record_enforced_version(version)
        self._enforcement_reports.increment()
        self._wiped_marker.set(None)
        self._policy_set.advertise_wipe(is_wiped=False)

    async def wait_until_enforced(self) -> str:
        """Wait until this host enforces its current replica; return the error, or an empty string."""
        version = self._policy_set.policies.version
        with trio.move_on_after(ENFORCE_TIMEOUT_S):
            generation = None
            while not self._is_enforced(version):
                if self.is_wiped:
                    return codes.POLICY_WIPED.finding().text
                generation = await self._enforcement_reports.wait_for_change(generation)
            return ""
        status = await self._process.query("status")
        if status is None:
            return self._reconciler.error or "weave-npc does not respond"
        return str(status.get("trouble") or "weave-npc has not loaded the set; see `weave policy status`")

    def _is_enforced(self, version: int) -> bool:
        if self._policy_set.enforced_version >= version:
            return True
        return self._policy_set.is_empty and not has_policy_admission_table()

    def _has_policy(self) -> bool:
        return (
            not self._policy_set.is_empty
            or self._has_labelled_container()
            or (self._directory is not None and may_contain_policies(self._directory))
            or (self._started_marker.text is not None and self._npc_has_policies())
        )

    def _has_labelled_container(self) -> bool:
        return any(has_policy_labels(attachment.labels) for attachment in self._list_attachments())

    def _on_set_changed(self) -> None:
        self._set_changed_at = trio.current_time()
        self._enforcement_reports.increment()
        self._reconciler.trigger()

    def _on_containers_changed(self) -> None:
        if trio.current_time() >= self._required_until:  # otherwise the next tick follows the change
            self._reconciler.trigger()

    async def _watch_directory(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        if self._directory is not None:
            await watch_directory(self._directory, self._reconciler.trigger)

    async def _stop_supervising(self) -> None:
        """Start no `weave-npc` any more, because its systemd unit would start the router again."""
        self._is_router_stopping = True

    async def _before_attach(self, attachment: ContainerAttachment) -> None:
        """Wait for the set, and for the table in which `weave-npc` admits containers. Running containers continue."""
        if self.is_wiped:
            return
        await self._policy_set.wait_before_attach()
        if not has_policy_labels(attachment.labels) and not self._has_policy():
            return
        async with self._lock:  # a removal may be running
            self._required_until = trio.current_time() + LINGER_S
        self._reconciler.trigger()
        await self._wait_for_rules()

    async def _wait_for_rules(self) -> None:
        deadline = trio.current_time() + ENFORCE_TIMEOUT_S
        while not has_policy_admission_table():
            if trio.current_time() > deadline:
                reason = self._reconciler.error or "see `weave policy status` and `weave logs`"
                raise RouterNotReady(f"this host has policies, but weave-npc has not loaded its rules: {reason}")
            await trio.sleep(TABLE_POLL_S)

    async def _reconcile(self) -> None:
        async with self._lock:
            if self._is_router_stopping:
                return
            now = trio.current_time()
            has_policy = self._has_policy()
            self._policy_set.advertise_wipe(is_wiped=self.is_wiped and has_policy)
            if self.is_wiped and (has_policy or not self._policy_set.is_complete):
                return
            if has_policy:
                self._required_until = now + LINGER_S
            if now < self._required_until:
                self._reconciler.trigger_at(next_tick(now))
                await self._start_npc()
            elif self._started_marker.text is not None:
                log.info("this host has no policy any more; removing the rules of weave-npc")
                await self._process.remove()
                if self._has_policy():  # a policy arrived during the removal, so containers wait for weave-npc
                    self._reconciler.trigger()
                else:
                    self._started_marker.set(None)
            self._wiped_marker.set(None)

    async def _start_npc(self) -> None:
        was_running = self._process.is_running()
        try:
            await self._process.ensure_running()
        finally:  # afterwards, because a full disk must not prevent the start
            if not was_running:
                self._started_marker.set("")

    def _warnings(self) -> Iterator[Finding]:
        if self.is_wiped:
            if self._has_policy():
                yield codes.POLICY_WIPED.finding()
            return
        is_late = trio.current_time() > self._set_changed_at + ENFORCE_TIMEOUT_S
        policies = self._policy_set.policies
        if is_late and not self._policy_set.is_empty and not self._is_enforced(policies.version):
            yield codes.POLICY_SET_NOT_ENFORCED.finding(version=policies.version)
