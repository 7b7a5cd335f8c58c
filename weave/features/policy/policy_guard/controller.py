"""Keep a reboot or `nft flush ruleset` from opening network policy.

A reboot clears the rules of `weave-npc`, and runtimes can start containers before `weave-npc` has loaded them again. So
`weave-npc` reports whether it has policies, and the router stores that in a marker file. After a boot, the router then
loads the controller's admission table itself, with no address admitted. The controller's first ruleset replaces it.
The router does the same after a flush, if `weave-npc` does not restore its rules.
That table also holds new ports of other bridges, and the router releases those of other containers.
"""

import logging
import socket
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path

import trio

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.controllers.component import Component
from weave.controllers.containers.foreign_interfaces import ForeignInterfaceTracker
from weave.errors import EnvironmentFailure
from weave.features.policy.policy_guard.port_release import sync_unrelated_ports
from weave.features.policy.policy_guard.ruleset import blocking_ruleset
from weave.model.addresses import IPAddress
from weave.net.naming import HOST_PREFIX
from weave.netlink.codec import KernelReply
from weave.netlink.netfilter.nftables import NFT_MSG_DELTABLE, NFT_MSG_DESTROYTABLE, changed_table_name
from weave.nft.admission import SETS as ADMITTED_SETS
from weave.nft.admission import has_policy_admission_table, has_policy_table
from weave.nft.hooks import ADMISSION, DNS_DENIED_SETS
from weave.nft.kernel import host_nftables
from weave.nft.runner import load
from weave.system.reconciler import Reconciler
from weave.system.text_files import replace_file, sync_directory

log = logging.getLogger("weave.policy")

FLUSH_DEBOUNCE_S = 0.5
"""The time that a running `weave-npc` has to restore its rules, before the router blocks the containers."""
_TABLE_DELETIONS = (NFT_MSG_DELTABLE, NFT_MSG_DESTROYTABLE)


def may_have_removed_admission_table(notifications: Sequence[KernelReply] | None) -> bool:
    """Return whether the notifications report the deletion of a table of `weave-npc`, or were lost (None)."""
    return notifications is None or any(
        changed_table_name(notification) == ADMISSION.name and notification.message_type & 0xFF in _TABLE_DELETIONS
        for notification in notifications
    )


def may_have_changed_admission_table(notifications: Sequence[KernelReply] | None) -> bool:
    """Return whether the notifications report any change of a table of `weave-npc`, or were lost (None)."""
    return notifications is None or ADMISSION.name in map(changed_table_name, notifications)


class PolicyFailClosedGuard:
    """Stores whether this host has network policies, and blocks its containers while their rules are missing."""

    def __init__(
        self,
        database: Path,
        foreign_interfaces: ForeignInterfaceTracker,
        sync_resolver_blocks: Callable[[], Awaitable[None]],
    ) -> None:
        """The marker is a separate file beside `database`, so that restoring the state file does not change it."""
        self._npc_required_flag_file = database.with_name(f"{database.name}.policy")
        self._lock = trio.Lock()
        self._is_npc_required = self._npc_required_flag_file.exists()
        self._is_blocking_traffic = False
        self._foreign_interfaces = foreign_interfaces
        self._port_reconciler = Reconciler(
            "port-release", self._resync_ports, impact="new containers outside the weave network have no connectivity"
        )
        self._resolver_reconciler = Reconciler(
            "docker-resolver", sync_resolver_blocks, impact="Docker's resolver does not follow the egress policies"
        )
        foreign_interfaces.on_unrelated_ports_changed.subscribe(self._sync_ports)
        self._reconciler = Reconciler(
            "policy_guard",
            self._block_if_rules_are_missing,
            impact="network policy is not enforced, and containers are not blocked",
            debounce_s=FLUSH_DEBOUNCE_S,
        )

    @property
    def component(self) -> Component:
        """Return the start-up step, which must precede the first attachment, and the task that detects a flush."""
        return Component(
            name="policy guard",
            restore_state=self._restore_blocking_state,
            tasks=(self._run, self._port_reconciler.run, self._resolver_reconciler.run),
            warnings=self._warnings,
        )

    async def _run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        nftables = host_nftables()
        with nftables.subscribe(self._on_nftables_change):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(nftables.dispatch_notifications)
                await self._reconciler.run(task_status)

    def _on_nftables_change(self, notifications: Sequence[KernelReply] | None) -> None:
        if self._is_npc_required and may_have_changed_admission_table(notifications):
            self._resolver_reconciler.trigger()
        if not may_have_removed_admission_table(notifications):
            return
        self._port_reconciler.trigger()  # weave-npc deletes the table whenever it replaces the table
        if self._is_npc_required:
            self._reconciler.trigger()

    def select_dns_denied(self, addresses: Collection[IPAddress]) -> frozenset[IPAddress]:
        """Return the IPs whose policies allow no DNS, or whose policies are not loaded yet."""
        if not self._is_npc_required:
            return frozenset()
        admitted, denied = (
            {key for name in names.values() for key in host_nftables().element_keys(ADMISSION, name)}
            for names in (ADMITTED_SETS, DNS_DENIED_SETS)
        )
        allowed = admitted - denied
        return frozenset(address for address in addresses if address.packed not in allowed)

    def _sync_ports(self) -> None:
        """Update the kernel at once, because a container that joins weave may be about to start."""
        try:
            sync_unrelated_ports(host_nftables(), self._foreign_interfaces.unrelated_ports)
        except EnvironmentFailure:
            self._port_reconciler.trigger()
            raise

    async def _resync_ports(self) -> None:
        sync_unrelated_ports(host_nftables(), self._foreign_interfaces.unrelated_ports)

    def is_npc_required(self) -> bool:
        """Return whether `weave-npc` has last reported that it has policies."""
        return self._is_npc_required

    async def set_npc_required(self, *, is_required: bool) -> None:
        """Store whether containers must wait for `weave-npc` after a boot."""
        async with self._lock:
            self._is_npc_required |= is_required  # a failed write may have created the marker
            try:
                await trio.to_thread.run_sync(self._persist_npc_required, is_required)
            except OSError as exc:
                raise EnvironmentFailure(f"cannot update {self._npc_required_flag_file}: {exc.strerror}") from exc
            self._is_npc_required = is_required
            self._resolver_reconciler.trigger()

    def _persist_npc_required(self, is_required: bool) -> None:
        if is_required == self._npc_required_flag_file.exists():
            return
        if is_required:
            replace_file(self._npc_required_flag_file, [], 0o644, sync=True)
        else:
            self._npc_required_flag_file.unlink()
        sync_directory(self._npc_required_flag_file.parent)

    async def _restore_blocking_state(self) -> None:
        if not self._npc_required_flag_file.exists():
            return
        if has_policy_admission_table():
            self._is_blocking_traffic = not has_policy_table()  # the previous router process loaded the table
        elif any(name.startswith(HOST_PREFIX) for _, name in socket.if_nameindex()):
            # This is no boot: the rules were removed from running containers while the router was stopped.
            await self.set_npc_required(is_required=False)
        else:
            await self._block_if_rules_are_missing()

    async def _block_if_rules_are_missing(self) -> None:
        async with self._lock:
            if not self._npc_required_flag_file.exists() or has_policy_admission_table():
                return
            await load(
                blocking_ruleset(HOST_PREFIX, self._foreign_interfaces.unrelated_ports),
                None,
                "block containers until policy is loaded",
                "check that nftables works",
            )
            self._is_blocking_traffic = True
            self._port_reconciler.trigger()
            log.info("containers are blocked until weave-npc has loaded its rules")

    def _warnings(self) -> list[Finding]:
        self._is_blocking_traffic = (
            self._is_blocking_traffic and has_policy_admission_table() and not has_policy_table()
        )
        return [codes.POLICY_NOT_LOADED.finding()] if self._is_blocking_traffic else []
