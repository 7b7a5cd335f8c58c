"""Reconcile one load balancer table in the host's network namespace."""

import logging
from collections.abc import Iterable

import trio

from weave.errors import WeaveError
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.netlink.netfilter.nftables import NFPROTO_INET, NftSetElement, element_transaction
from weave.nft.conntrack import ConntrackCleaner, StaleEntryFilter
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables
from weave.nft.managed import ManagedTable
from weave.nft.table import Table
from weave.traffic.balancing.conntrack import missing_dnat_filter
from weave.traffic.balancing.frontend_table import Changes, FrontendTable, decode_frontends
from weave.traffic.balancing.pools import Frontend
from weave.traffic.balancing.ruleset import Assignments, build_table
from weave.traffic.balancing.slots import HashSlotAssignment

log = logging.getLogger("weave.services")


class LoadBalancerTable:
    """Owns one load balancer table. The table exists only while it has frontends.

    The table of the previous router process stays unchanged until the first `update`, which must list all frontends.
    """

    def __init__(self, label: str, name: TableName, *, impact: str) -> None:
        self._name = name
        self._frontend_table = FrontendTable(name)
        self._pending_changes: dict[Frontend, HashSlotAssignment | None] = {}
        """The changes that wait for `nft` to load the table."""
        self._loading_frontends: set[Frontend] = set()
        """The new frontends in the table that `nft` is loading."""
        self._listeners = frozenset[Frontend]()
        self._has_adopted_kernel_table = False
        self._has_desired_frontends = False
        self._is_table_deletion_pending = False
        """Whether the last frontend has been removed, but `nft` has not deleted the table yet."""
        self._conntrack_cleaner = ConntrackCleaner(label, self._build_conntrack_filter)
        self._managed_table = ManagedTable(
            label, (name,), self._desired_tables, impact=impact, conntrack=self._conntrack_cleaner
        )
        self._managed_table.on_applied.subscribe(self._on_ruleset_loaded)
        self.reconciler = self._managed_table.reconciler

    @property
    def frontends(self) -> Assignments:
        """Return the frontends that were last written to the kernel's table."""
        return self._frontend_table.frontends

    @property
    def is_kernel_in_sync(self) -> bool:
        """Return whether the kernel's table includes all changes that were passed to `update`."""
        if self._pending_changes or self._is_table_deletion_pending:
            return False
        return not self.frontends or self._managed_table.loaded_table(self._name) is not None

    @property
    def loaded_vips(self) -> frozenset[IPAddress]:
        """Return the frontend IPs for which the kernel has rules."""
        return frozenset(frontend.address for frontend in self.frontends.keys() - self._loading_frontends)

    def vips_with_backend(self, addresses: Iterable[IPAddress]) -> frozenset[IPAddress]:
        """Return the frontend IPs that the kernel DNATs to any of these backends; empty after a failed load."""
        packed = {address.packed for address in addresses} if self.reconciler.error is None else set()
        return self.loaded_vips.intersection(
            frontend.address
            for frontend, assignment in self.frontends.items()
            if any(slot[:-2] in packed for slot in {*assignment.backend_by_slot})
        )

    def exists_in_kernel(self) -> bool:
        """Return whether this load balancer table exists in the kernel."""
        return self._managed_table.nft_client.table_schema(self._name) is not None

    def briefly_drop_untracked_tcp(self, addresses: Iterable[IPAddress]) -> None:
        """Briefly drop the TCP segments to these addresses that have no conntrack entry, instead of balancing them."""
        own = {frontend.address for frontend in self.frontends}.intersection(addresses)
        keys = sorted((f"incoming{address.version}", address.packed) for address in own)
        if keys:
            self._managed_table.update_elements(
                element_transaction([], [NftSetElement(NFPROTO_INET, self._name.name, *key) for key in keys])
            )

    async def set_listeners(self, listeners: frozenset[Frontend]) -> None:
        """Leave the host's own connections to these published ports to local sockets."""
        if listeners != self._listeners:
            self._listeners = listeners
            await self._managed_table.apply()

    def restore_after(self, other: ManagedTable) -> None:
        """After `nft flush ruleset`, restore `other` before this table."""
        self._managed_table.restore_after(other)

    def adopt_existing_table(self) -> None:
        """Adopt the nftables table of the previous router process. Call this before the first `update`."""
        try:
            frontends = read_frontends(self._managed_table.nft_client, self._name)
        except WeaveError as exc:
            log.warning("cannot adopt an nftables table; replacing it", extra=fields(table=self._name, reason=exc))
            return
        self._frontend_table = FrontendTable(self._name, frontends)
        self._has_adopted_kernel_table = frontends is not None

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Keep the load balancer table loaded in the kernel until cancelled."""
        await self._managed_table.run(task_status)

    def update(self, changes: Changes) -> None:
        """Apply changes to frontends.

        Changes to map elements are applied synchronously. If the whole table must be loaded, `nft` loads it in the
        background.
        """
        if not self._has_desired_frontends:
            self._has_desired_frontends = True
            changes = self._frontend_table.changes_to_replace_all(changes)
            self._managed_table.trigger()
        self._pending_changes |= changes
        self._write_pending_changes()

    async def wait_until_kernel_in_sync(self) -> None:
        """Wait until all updates are in effect; raise `EnvironmentFailure` if the table cannot be loaded."""
        if not self.is_kernel_in_sync:
            await self._managed_table.apply()

    def _build_conntrack_filter(self, _removed: frozenset[Frontend]) -> StaleEntryFilter | None:
        return missing_dnat_filter(self.frontends) if self.frontends else None

    def _needs_full_reload(self) -> bool:
        return (
            self._managed_table.loaded_table(self._name) is None
            or self._frontend_table.needs_rule_reload(self._pending_changes)
            or (
                len(self._pending_changes) >= len(self.frontends)
                and not any(
                    self._pending_changes.get(frontend, True) for frontend in (*self.frontends, *self._pending_changes)
                )
            )
        )

    def _on_ruleset_loaded(self) -> None:
        self._is_table_deletion_pending = False
        self._loading_frontends = set()
        self._write_pending_changes()

    def _write_pending_changes(self) -> None:
        if not self._pending_changes:
            return
        if self._needs_full_reload():
            self._managed_table.trigger()
            return
        changes = self._pending_changes
        self._pending_changes = {}
        if not changes.keys() <= self.frontends.keys():
            self._conntrack_cleaner.trigger()
        for messages in self._frontend_table.apply(changes):
            self._managed_table.update_elements(messages)

    def _desired_tables(self) -> list[Table] | None:
        if not self._has_desired_frontends and not self._has_adopted_kernel_table:
            return None
        if self._needs_full_reload():
            had_frontends = bool(self.frontends)
            self._loading_frontends |= self._pending_changes.keys() - self.frontends.keys()
            self._frontend_table.apply(self._pending_changes)
            self._pending_changes = {}
            self._is_table_deletion_pending |= had_frontends and not self.frontends
        if not self.frontends:
            return []
        return [
            build_table(
                self._name, self.frontends, can_rewrite_headers=can_rewrite_headers(), listeners=self._listeners
            )
        ]


def read_frontends(kernel: Nftables, name: TableName) -> Assignments | None:
    """Read the frontends of a load balancer table; return None if the table is missing or inconsistent."""
    with kernel.keep_socket_open():
        outline = kernel.table_schema(name)
        return (
            None
            if outline is None
            else decode_frontends(outline.set_names, lambda set_name: kernel.raw_elements(name, set_name))
        )
