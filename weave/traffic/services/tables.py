"""Keep the table `weave_services` loaded in the network namespace of each container.

A notification socket would keep the namespace of a stopped container alive. So these tables are not `ManagedTable`s:
`reload_damaged_tables` polls the ruleset generation of each namespace, which every nftables transaction increments.
"""

import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial

import trio

from weave.api.text.ids import short_id
from weave.errors import EnvironmentFailure, WeaveError
from weave.logs import fields
from weave.net.host.namespace import namespace, run_in_netns
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink
from weave.netlink.netfilter.nftables import get_generation, read_generation
from weave.nft import runner as nft
from weave.nft.conntrack import delete_stale
from weave.nft.header_rewrites import can_rewrite_headers
from weave.nft.hooks import SERVICES
from weave.nft.kernel import Nftables
from weave.nft.managed import ADVICE
from weave.nft.table import Table, element_command, table_deletion_script, table_replacement_script
from weave.system.reconciler import Reconciler
from weave.traffic.balancing.conntrack import missing_dnat_filter
from weave.traffic.balancing.frontend_table import Changes, FrontendTable
from weave.traffic.balancing.host_table import read_frontends
from weave.traffic.balancing.pools import Frontend
from weave.traffic.balancing.ruleset import AFFINITY, Assignments, build_table
from weave.traffic.services.namespaces import ServiceClient, run_in_client_namespaces

log = logging.getLogger("weave.services")

WARNING_DELAY_S = 10.0
"""How long a container may lack its table without a warning. A container that starts or stops has no namespace."""
CONNTRACK_DEBOUNCE_S = 0.5
"""Lets a burst of new services share one conntrack scan, which takes milliseconds for each container."""


class TableLoadState(Enum):
    """The load state of a container's load balancer table in the kernel."""

    MISSING = auto()
    """The table does not exist."""
    OUTDATED = auto()
    """The table may have other rules or elements. It is replaced in one transaction, because it may be in use."""
    LOADED = auto()


@dataclass(slots=True)
class _ContainerTable:
    """The load balancer table of one container."""

    frontend_table: FrontendTable = field(default_factory=lambda: FrontendTable(SERVICES))
    load_state: TableLoadState = TableLoadState.MISSING
    can_update_incrementally: bool = False
    """Whether `frontend_table` has had all changes of the pools."""
    ruleset_generation: int = 0
    """The ruleset generation at which `reload_damaged_tables` last found the table intact."""
    failing_since: float | None = None

    @property
    def needs_full_load(self) -> bool:
        """Return whether this container's table is missing or outdated, so that `nft` has to load it."""
        return self.load_state is TableLoadState.OUTDATED or (
            self.load_state is TableLoadState.MISSING and bool(self.frontend_table.frontends)
        )


class ContainerServiceTables:
    """Owns the table `weave_services` in each container."""

    def __init__(self) -> None:
        self.errors_by_client: dict[ServiceClient, str] = {}
        """The containers that cannot reach services, with the reason."""
        self.load_error: WeaveError | None = None
        """The `nft` error from loading a table during the last `apply_frontend_changes` or `reload_damaged_tables`."""
        self._tables: dict[ServiceClient, _ContainerTable] = {}
        self._is_client_list_complete = False
        self._lock = trio.Lock()
        self._clients_needing_conntrack_scan: set[ServiceClient] = set()
        """The containers that may have flows from before the DNAT rules of their frontend."""
        self.conntrack_reconciler = Reconciler(
            "services-conntrack",
            self._delete_conntrack_entries_without_dnat,
            impact="UDP flows of containers may not reach a new service",
            debounce_s=CONNTRACK_DEBOUNCE_S,
        )

    @property
    def is_empty(self) -> bool:
        """Return whether all containers' tables are known to be absent, and to have no frontends to load."""
        return self._is_client_list_complete and not any(
            table.frontend_table.frontends or table.load_state is TableLoadState.LOADED
            for table in self._tables.values()
        )

    @property
    def clients(self) -> list[ServiceClient]:
        """Return the containers whose load balancer table is loaded."""
        return [client for client, table in self._tables.items() if table.load_state is TableLoadState.LOADED]

    def frontend_table(self, client: ServiceClient) -> FrontendTable:
        """Return the frontends and backends in a container's load balancer table."""
        return self._tables[client].frontend_table

    def can_update_incrementally(self, client: ServiceClient) -> bool:
        """Return whether a container's table can be updated incrementally, rather than reloaded."""
        return self._tables[client].can_update_incrementally

    def require_full_reload(self) -> None:
        """Mark all containers' tables as stale, so that the next `apply_frontend_changes` reloads them."""
        for table in self._tables.values():
            table.can_update_incrementally = False

    async def track_clients(self, clients: Collection[ServiceClient], *, is_complete: bool) -> None:
        """Start tracking new containers, and adopt any load balancer table that they already have.

        With `is_complete`, stop tracking the containers that are not in `clients`.
        """
        async with self._lock:
            self._tables |= {
                client: _ContainerTable(load_state=TableLoadState.OUTDATED)
                if isinstance(adopted, WeaveError)
                else adopted
                for client, adopted in (
                    await run_in_client_namespaces(
                        [client for client in clients if client not in self._tables], _adopt_table
                    )
                ).items()
            }
            if is_complete:
                self._is_client_list_complete = True
                self._tables = {client: self._tables[client] for client in clients}
                self.errors_by_client = {
                    client: reason for client, reason in self.errors_by_client.items() if client in self._tables
                }

    async def apply_frontend_changes(self, changes: Mapping[ServiceClient, Changes]) -> None:
        """Apply frontend changes to the load balancer table of each container in `changes`."""
        for client in changes:  # in case this task is cancelled while it waits for the lock
            self._tables[client].can_update_incrementally = False
        async with self._lock:
            transactions = {}
            for client, changed in changes.items():
                table = self._tables[client]
                if table.load_state is TableLoadState.LOADED and table.frontend_table.needs_rule_reload(changed):
                    table.load_state = TableLoadState.OUTDATED
                self._request_conntrack_scan(
                    client, (frontend for frontend in changed if frontend not in table.frontend_table.frontends)
                )
                table.can_update_incrementally = True
                updates = table.frontend_table.apply(changed)
                if table.load_state is TableLoadState.LOADED and (pending := [*updates]):
                    transactions[client] = pending
            await self._run_transactions(transactions)
            await self._load_tables(changes)

    async def remove_empty_tables(self) -> None:
        """Delete the load balancer table of each container that has no frontends left."""
        async with self._lock:
            for client in self.clients:
                table = self._tables[client]
                if table.frontend_table.frontends:
                    continue
                table.load_state = TableLoadState.OUTDATED  # stays if this task is cancelled
                try:
                    await self._run_nft_in_netns(client, _delete_table)
                except WeaveError as exc:
                    self._record_failure(client, exc)
                    continue
                table.load_state = TableLoadState.MISSING

    async def reload_damaged_tables(self) -> None:
        """Reload each container's load balancer table if another program has changed it, or an earlier load failed."""
        async with self._lock:
            checks = await run_in_client_namespaces(
                self.clients, lambda client, netlink: _is_intact(self._tables[client], netlink)
            )
            for client in [client for client, is_intact in checks.items() if is_intact is False]:
                log.info(
                    "another program changed an nftables table in a container; restoring it",
                    extra=fields(table=SERVICES, container=short_id(client.container)),
                )
                self._tables[client].load_state = TableLoadState.OUTDATED
            await self._load_tables(self._tables)

    async def _run_transactions(self, transactions: Mapping[ServiceClient, Iterable[list[Message]]]) -> None:
        def transact(client: ServiceClient, netlink: Netlink) -> None:
            for transaction in transactions[client]:
                netlink.transact(transaction, "update the backends of services")

        for client in transactions:
            self._tables[client].load_state = TableLoadState.OUTDATED  # stays if this task is cancelled
        for client, error in (await run_in_client_namespaces(transactions, transact)).items():
            if error is None:
                self._tables[client].load_state = TableLoadState.LOADED

    async def _load_tables(self, clients: Iterable[ServiceClient]) -> None:
        """Load each missing or outdated container table with `nft`.

        A new table is loaded empty and then filled through netlink, which is faster.
        """
        self.load_error = None
        for client in [client for client in clients if self._tables[client].needs_full_load]:
            table = self._tables[client]
            is_new = table.load_state is TableLoadState.MISSING
            table.load_state = TableLoadState.OUTDATED
            try:
                await self._run_nft_in_netns(
                    client, partial(load_services_table, content=table.frontend_table.frontends, is_filled=not is_new)
                )
            except WeaveError as exc:
                self._record_failure(client, exc)
                continue
            table.load_state = TableLoadState.LOADED
            table.failing_since = None
            self.errors_by_client.pop(client, None)
            await self._run_transactions({client: table.frontend_table.initial_fill_transactions()} if is_new else {})
            self._request_conntrack_scan(client, table.frontend_table.frontends)

    def _request_conntrack_scan(self, client: ServiceClient, frontends: Iterable[Frontend]) -> None:
        """Request a conntrack scan for newly loaded frontends. TCP needs none: an untranslated connect fails soon."""
        if any(frontend.protocol == "udp" for frontend in frontends):
            self._clients_needing_conntrack_scan.add(client)
            self.conntrack_reconciler.trigger()

    async def _delete_conntrack_entries_without_dnat(self) -> None:
        async with self._lock:  # waits for the load that has requested the scan
            tests = {
                client: missing_dnat_filter(self._tables[client].frontend_table.frontends)
                for client in self._clients_needing_conntrack_scan.intersection(self.clients)
            }
            self._clients_needing_conntrack_scan = set()
        results = await run_in_client_namespaces(tests, lambda client, netlink: delete_stale(netlink, tests[client]))
        for client, error in results.items():
            if error is not None:  # the container has probably stopped
                log.info(
                    "cannot delete a container's untranslated conntrack entries",
                    extra=fields(container=short_id(client.container), reason=error),
                )

    async def _run_nft_in_netns(self, client: ServiceClient, job: Callable[[int], Awaitable[None]]) -> None:
        with namespace(client.netns) as descriptor:
            if error := (await run_in_client_namespaces([client], lambda _client, _netlink: None))[client]:
                raise EnvironmentFailure(str(error))  # the path now names the namespace of another process
            try:
                await job(descriptor)
            except WeaveError as exc:
                self.load_error = exc
                raise

    def _record_failure(self, client: ServiceClient, error: WeaveError) -> None:
        table = self._tables[client]
        now = trio.current_time()
        if table.failing_since is None:
            table.failing_since = now
        if (
            now >= table.failing_since + WARNING_DELAY_S
            and table.frontend_table.frontends
            and self.errors_by_client.get(client) != str(error)
        ):
            self.errors_by_client[client] = str(error)
            log.warning(
                "a container cannot reach services", extra=fields(container=short_id(client.container), reason=error)
            )


async def load_services_table(descriptor: int, content: Assignments, *, is_filled: bool = True) -> None:
    """Create or replace the table `weave_services` in a network namespace, in one transaction.

    The entries for session affinity are copied from the previous table.
    """
    script = table_replacement_script(_build_table(descriptor, content, is_filled=is_filled))
    purpose = f"load the nftables table {SERVICES} in a container"
    if is_filled and any(assignment.is_sticky for assignment in content.values()):
        kernel = Nftables(descriptor, partial(run_in_netns, descriptor))
        try:
            entries = await kernel.elements(SERVICES, AFFINITY)
            await nft.load(
                script + element_command("add", SERVICES, AFFINITY.name, entries), descriptor, purpose, ADVICE
            )
        except EnvironmentFailure as exc:
            log.warning("cannot preserve a container's session affinity", extra=fields(table=SERVICES, reason=exc))
        else:
            return
    await nft.load(script, descriptor, purpose, ADVICE)


async def _delete_table(descriptor: int) -> None:
    await nft.load(
        table_deletion_script(SERVICES), descriptor, f"delete the nftables table {SERVICES} in a container", ADVICE
    )


def _adopt_table(_client: ServiceClient, netlink: Netlink) -> _ContainerTable:
    with (kernel := Nftables()).keep_socket_open():
        if kernel.table_schema(SERVICES) is None:
            return _ContainerTable()
        frontends = read_frontends(kernel, SERVICES)
        table = _ContainerTable(FrontendTable(SERVICES, frontends))
        table.load_state = (
            TableLoadState.LOADED if frontends is not None and _is_intact(table, netlink) else TableLoadState.OUTDATED
        )
        return table


def _is_intact(table: _ContainerTable, netlink: Netlink) -> bool:
    generation = read_generation(netlink.query(get_generation(), "check the nftables table of a container"))
    if generation != table.ruleset_generation:
        outline = Nftables().table_schema(SERVICES)
        if outline is None or not outline.matches(_build_table(None, table.frontend_table.frontends, is_filled=False)):
            return False
        table.ruleset_generation = generation
    return True


def _build_table(netns: int | None, content: Assignments, *, is_filled: bool) -> Table:
    """Return the table for a network namespace; None means that of the calling thread."""
    return build_table(
        SERVICES, content, is_filled=is_filled, can_rewrite_headers=can_rewrite_headers(netns), is_in_container=True
    )
