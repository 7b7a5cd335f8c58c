"""Reconcile nftables tables with their desired state, using incremental updates where possible.

The caller describes its tables with a pure function (`weave.nft.table`), and starts `run` in its nursery::

    self._table = ManagedTable("egress", (EGRESS,), self._desired_tables, impact="egress rules are not applied")

After a change of the desired state, call `trigger`, or await `apply` to get the result. Each pass is one transaction
for all tables, so no packet sees a partly applied change. A failed pass is retried and reported by the `Reconciler`.
When another program changes a table, the kernel's notification starts a repair; nothing is polled.
After each load of a NAT table, the conntrack entries that disagree with the table are deleted (`conntrack`).
"""

import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import trio

from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.netlink.codec import KernelReply, MalformedNetlink, Message
from weave.netlink.connection import NetlinkFailure
from weave.netlink.netfilter.nftables import STALE, changed_tables_and_sets
from weave.nft.conntrack import ConntrackCleaner
from weave.nft.hooks import TableName
from weave.nft.kernel import Nftables, host_nftables
from weave.nft.presence import FAMILIES
from weave.nft.table import (
    SetUpdateMethod,
    Table,
    element_command,
    element_diff_script,
    element_replacement_script,
    existing_dynamic_sets,
    table_deletion_script,
    table_replacement_script,
)
from weave.system.reconciler import Reconciler

log = logging.getLogger("weave.nft")

REPAIR_DELAY_S = 0.1
"""Lets the other program finish, and limits the rate of repairs if that program undoes each repair."""
ADVICE = "weave needs nftables 0.9.8 or newer, and a kernel with nf_tables, NAT and bridge support"

Desired = Mapping[TableName, Table | None]


class ManagedTable:
    """Owns one nftables table, or several tables that must change together."""

    def __init__(
        self,
        name: str,
        tables: Sequence[TableName],
        desired: Callable[[], Iterable[Table] | None],
        *,
        impact: str,
        advice: str = ADVICE,
        debounce_s: float = 0.0,
        kernel: Nftables | None = None,
        conntrack: ConntrackCleaner[Any] | None = None,
    ) -> None:
        """Set up the management of these nftables tables. The kernel is not changed until `run` or `apply`.

        `tables` names all managed tables. The callback `desired` returns the tables that should exist; a managed table
        that the callback omits is deleted. While `desired` returns None, the tables of the previous router process are
        left unchanged. `name`, `impact` and `debounce_s` are passed to the `Reconciler`. `advice` is appended to the
        error message if a load fails. `conntrack` is run with the tables, and triggered after each load.
        """
        self.reconciler = Reconciler(name, self._reconcile, impact=impact, debounce_s=debounce_s)
        self.on_applied = Hook[[]]()
        """Called after each successful pass."""
        self.on_drift = Hook[[TableName]]()
        """Called when another program has changed a table, before the repair."""
        self.on_out_of_sync = Hook[[]]()
        """Called as soon as the kernel may lack the desired state: after a foreign change, or after a failed load."""
        self._conntrack_cleaner = conntrack
        self._restore_first_callbacks: list[Callable[[], Awaitable[None]]] = []
        self.transaction_count = 0
        """The number of transactions so far."""
        self._owned_table_names = tuple(tables)
        self._build_desired_tables = desired
        self._failure_advice = advice
        self._nft_client_override = kernel
        self._loaded_tables: dict[TableName, Table | None] = {}
        """The state of each table in the kernel. A table that is not listed has an unknown state."""
        self._drifted_tables: set[TableName] = set()
        self._dynamic_set_names: set[tuple[TableName, str | None]] = set()
        self._needs_drift_check = False
        self._elements_changed_since_reconcile = False
        """Whether `update_elements` has written elements since the last pass began."""
        self._element_updates_to_replay: list[Sequence[Message]] | None = None
        """During a pass, the netlink updates that are newer than the description that the pass loads."""

    @property
    def nft_client(self) -> Nftables:
        """Return the `Nftables` client. Changes made through this client do not count as drift."""
        return self._nft_client_override or host_nftables()

    def loaded_table(self, name: TableName) -> Table | None:
        """Return the `Table` last loaded into the kernel; None if the table does not exist or its state is unknown."""
        return self._loaded_tables.get(name)

    def restore_after(self, other: ManagedTable) -> None:
        """After `nft flush ruleset`, restore `other` before these tables, so that no packet bypasses its drop rules."""
        self._restore_first_callbacks.append(other.apply)

    def trigger(self) -> None:
        """Trigger a reconcile, because the desired state has changed."""
        self.reconciler.trigger()

    async def apply(self, *, verify: bool = False) -> None:
        """Wait until the desired state is in effect; raise `EnvironmentFailure` if it cannot be loaded.

        With `verify`, first check the kernel's tables for changes by other programs. That is needed only if neither
        `run` nor `watch_for_drift` is active.
        """
        self._needs_drift_check |= verify
        await self.reconciler.reconcile_now()

    @contextmanager
    def watch_for_drift(self) -> Iterator[None]:
        """Detect table changes by other programs during the `with` block. Use this to call `apply` before `run`."""
        with self.nft_client.subscribe(self._on_notifications):
            self._needs_drift_check = True
            yield

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Reconcile until cancelled, and leave the tables in the kernel. Report readiness after the first pass."""
        with self.watch_for_drift():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.nft_client.dispatch_notifications)
                if self._conntrack_cleaner is not None:
                    nursery.start_soon(self._conntrack_cleaner.run)
                await self.reconciler.run(task_status)

    def update_elements(self, transaction: Sequence[Message]) -> None:
        """Add or delete nftables set elements immediately, through netlink, without waiting for a reconcile.

        Update the desired state first, so that the `desired` callback already includes the change. Use this method for
        sets in the modes `UpdateMethod.NETLINK` and `UpdateMethod.DYNAMIC`. In the mode `UpdateMethod.DECLARED`, only
        add elements that the next reconcile would add anyway. If the table is missing or has an unexpected structure,
        the reconciler reloads it.
        """
        self._elements_changed_since_reconcile = True
        if self._element_updates_to_replay is not None:
            self._element_updates_to_replay.append(transaction)
        try:
            self.nft_client.transact(transaction, f"change elements of the nftables table {self._table_names_text}")
            self.transaction_count += 1
        except NetlinkFailure as exc:
            if self._element_updates_to_replay is None:
                self._loaded_tables.clear()
            self._needs_drift_check = True
            self.trigger()
            if exc.code not in STALE:
                raise

    @property
    def _table_names_text(self) -> str:
        return " and ".join(map(str, self._owned_table_names))

    def _on_notifications(self, notifications: Sequence[KernelReply] | None) -> None:
        try:
            changes = changed_tables_and_sets(tuple(notifications or ()))
        except MalformedNetlink:
            notifications = None
            changes = frozenset()
        self._needs_drift_check |= notifications is None
        for name in self._owned_table_names:
            if any(
                (family, changed) == (bytes([FAMILIES[name.family]]), name.name)
                and (name, set_name) not in self._dynamic_set_names
                for family, changed, set_name in changes
            ):
                self._drifted_tables.add(name)
        if self._drifted_tables:
            self.on_out_of_sync()
        if self._drifted_tables or self._needs_drift_check:
            self.reconciler.trigger_at(trio.current_time() + REPAIR_DELAY_S)

    async def _reconcile(self) -> None:
        self.nft_client.poll_notifications()
        for restore in self._restore_first_callbacks if self._drifted_tables else ():
            with suppress(WeaveError):  # the reconciler of that table reports the error
                await restore()
        described = self._build_desired_tables()
        if described is None:
            return
        desired: Desired = dict.fromkeys(self._owned_table_names) | {table.name: table for table in described}
        self._dynamic_set_names = {
            (table.name, nft_set.name)
            for table in filter(None, desired.values())
            for nft_set in table.sets
            if nft_set.update_method is SetUpdateMethod.DYNAMIC
        }
        with self.nft_client.keep_socket_open():
            damaged = self._pop_and_report_drifted_tables(desired)
            self._elements_changed_since_reconcile = False
            loaded = self._loaded_tables
            self._loaded_tables = {}  # unknown, should this pass fail or be cancelled
            self._element_updates_to_replay = []
            try:
                is_reloaded = await self._apply_desired_tables(desired, loaded, damaged)
            except BaseException:
                self._drifted_tables |= damaged
                self.on_out_of_sync()
                raise
            finally:
                replay = self._element_updates_to_replay
                self._element_updates_to_replay = None
            self._loaded_tables = dict(desired)
            for transaction in replay if is_reloaded else ():
                self.update_elements(transaction)
        self.on_applied()

    def _pop_and_report_drifted_tables(self, desired: Desired) -> set[TableName]:
        """Report and return the tables that another program has changed since the last reconcile."""
        if self._needs_drift_check:
            self._verify_kernel_tables(desired)
        damaged = self._drifted_tables
        self._drifted_tables = set()
        self._needs_drift_check = False
        for name in sorted(damaged & self._loaded_tables.keys()):
            if self._loaded_tables[name] is not None:
                log.warning("another program changed an nftables table; restoring it", extra=fields(table=name))
                self.on_drift(name)
        return damaged

    def _verify_kernel_tables(self, desired: Desired) -> None:
        """Compare the kernel's tables with the loaded ones, because notifications may have been lost."""
        for name, loaded in list(self._loaded_tables.items()):
            actual = self.nft_client.table_schema(name)
            if loaded is None and actual is None:
                continue
            if loaded is None or actual is None or not actual.matches(loaded):
                self._drifted_tables.add(name)
            elif self._set_sizes_match(loaded, desired[name] or loaded):
                continue
            elif desired[name] == loaded and not self._elements_changed_since_reconcile:
                self._drifted_tables.add(name)
            else:  # this process may have caused the difference, so refill the sets without a warning
                del self._loaded_tables[name]

    def _set_sizes_match(self, loaded: Table, desired: Table) -> bool:
        """Return whether the sets of a table in the kernel have the expected number of elements."""
        updated = {
            nft_set.name: nft_set for nft_set in desired.sets if nft_set.update_method is SetUpdateMethod.NETLINK
        }
        for nft_set in loaded.sets:
            if nft_set.update_method is SetUpdateMethod.DYNAMIC:
                continue
            size = len(self.nft_client.element_keys(loaded.name, nft_set.name))
            expected = len(updated.get(nft_set.name, nft_set).elements)
            if (expected and not size) if nft_set.has_intervals else size != expected:
                return False
        return True

    async def _apply_desired_tables(self, desired: Desired, loaded: Desired, drifted: set[TableName]) -> bool:
        """Bring the kernel's tables to the `desired` state: incrementally if possible, otherwise by replacing them.

        Return True if set elements may have been overwritten with those of `desired`, rather than updated one by one.
        """
        text = ""
        is_refilled = False
        for name, table in desired.items():
            is_known = name in loaded and name not in drifted
            old = loaded[name] if is_known else None
            if table is None:
                text += (
                    ""
                    if (is_known and old is None) or self.nft_client.table_schema(name) is None
                    else table_deletion_script(name)
                )
            elif old is not None and old.text_without_elements == table.text_without_elements:
                text += element_diff_script(old, table)
            elif name not in drifted and (actual := self.nft_client.table_schema(name)) and actual.matches(table):
                text = text + ("" if await self.nft_client.elements_match(table) else element_replacement_script(table))
                is_refilled = True
            else:
                text = text + await self._table_replacement_script(table)
                is_refilled = True
        if not text:
            return False
        try:
            await self._run_transaction(text)
        except EnvironmentFailure as exc:
            return await self._replace_all_tables(desired, text, exc)
        return is_refilled

    async def _table_replacement_script(self, table: Table) -> str:
        """Return the commands that delete and recreate a table, and restore the elements of its dynamic sets."""
        text = table_replacement_script(table)
        actual = self.nft_client.table_schema(table.name)
        for nft_set in existing_dynamic_sets(table, actual) if actual else ():
            try:
                elements = await self.nft_client.elements(table.name, nft_set)
            except EnvironmentFailure as exc:
                log.warning(
                    "cannot preserve the connection state in an nftables set; open connections may be reset",
                    extra=fields(table=table.name, set=nft_set.name, reason=exc),
                )
            else:
                text += element_command("add", table.name, nft_set.name, elements)
        return text

    async def _replace_all_tables(self, desired: Desired, refused: str, failure: EnvironmentFailure) -> bool:
        """Replace the tables after a failed transaction. Preserve their dynamic set elements if possible."""
        tables = [table for table in desired.values() if table is not None]
        deletions = "".join(table_deletion_script(name) for name, table in desired.items() if table is None)
        plain = deletions + "".join(map(table_replacement_script, tables))
        copying = deletions + "".join([await self._table_replacement_script(table) for table in tables])
        for text in dict.fromkeys(text for text in (copying, plain) if text != refused):
            try:
                await self._run_transaction(text)
            except EnvironmentFailure as exc:
                failure = exc
                continue
            if text != copying:
                log.warning(
                    "reloading an nftables table emptied its dynamic sets; open connections may be reset",
                    extra=fields(table=self._table_names_text, reason=failure),
                )
            return True
        raise failure

    async def _run_transaction(self, text: str) -> None:
        await self.nft_client.load(text, f"load the nftables table {self._table_names_text}", self._failure_advice)
        self.transaction_count += 1
        if self._conntrack_cleaner is not None:
            self._conntrack_cleaner.trigger()
