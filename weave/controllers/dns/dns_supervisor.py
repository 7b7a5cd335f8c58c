"""Keep the DNS process running while containers need it, and keep its records, views and queues up to date.

A restarted router adopts the running process. Until the router has its peers' state, it only adds its own records, and
closes no queue that it does not know.

A process of another version keeps its queues until then. Each queue is then moved without losing a query:

    STANDBY_QUEUE, old process ──► DNS_QUEUE, new process; delete the marker ──► STANDBY_QUEUE, new process

The queue returns to `STANDBY_QUEUE`, because the next upgrade or rollback needs `DNS_QUEUE` for the same move.
"""

import logging
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from math import inf

import trio

from weave.controllers.dns.dns_intercept import InterceptedNamespace
from weave.controllers.dns.dns_messages import CloseQueue, OpenQueue, RecordUpdate, SetView, Status
from weave.controllers.dns.dns_process_client import DnsProcessClient, DnsProcessFiles, encode_identity
from weave.dns.answer import ContainerView
from weave.dns.limits import MARKER_POLL_S, NAME_FETCH_TIMEOUT_S, PROCESS_CHECK_INTERVAL_S
from weave.dns.records.record_store import RecordStore
from weave.dns.records.replica import Row, export_rows, export_settings
from weave.dns.resolved_names import ResolvedIp
from weave.errors import EnvironmentFailure, WeaveError
from weave.hooks import Hook
from weave.logs import fields
from weave.model.networks import NetworkMap
from weave.nft.routing import DNS_QUEUE, STANDBY_QUEUE
from weave.system.reconciler import Reconciler
from weave.wire import WireError

log = logging.getLogger("weave.networks")


@dataclass(slots=True)
class _RunningProcess:
    """A DNS process, and what it has received from this router."""

    client: DnsProcessClient
    queue_numbers: dict[int, int] = field(default_factory=dict)
    """By the inode of the namespace."""
    views: dict[int, ContainerView] = field(default_factory=dict)
    rows: set[Row] = field(default_factory=set)
    exported_version: tuple[int, bool] | None = None
    """The store's generation and sync state in `rows`."""
    has_full_sync: bool = False
    has_served: bool = False
    needed_at: float = -inf


class DnsProcessSupervisor:
    """Owns the DNS process and the intercepted namespaces."""

    def __init__(
        self,
        *,
        files: DnsProcessFiles,
        record_store: RecordStore,
        network_map: Callable[[], NetworkMap],
        build_views: Callable[[], Mapping[int, ContainerView]],
        counters: Counter[str],
        logs_replies: bool,
    ) -> None:
        """`build_views` returns the view of each namespace. The process's counts are added to `counters`.

        With `logs_replies`, the process records the names that Docker's containers resolve.
        """
        self.on_resolved = Hook[[Sequence[ResolvedIp]]]()
        self.namespaces: dict[int, InterceptedNamespace] = {}
        """By inode."""
        self._files = files
        self._record_store = record_store
        self._network_map = network_map
        self._build_views = build_views
        self._counters = counters
        self._logs_replies = logs_replies
        self._identity = encode_identity(export_settings(record_store), logs_replies=logs_replies)
        self._names_received = trio.Event()
        self._process: _RunningProcess | None = None
        self._views: Mapping[int, ContainerView] | None = None
        self._is_synced = False
        self._reconciler = Reconciler(
            "dns-process",
            self._reconcile,
            impact="containers in Docker and Podman networks may not resolve the names of other containers",
            watch=self._wait_until_process_exits,
        )
        record_store.on_changed.subscribe(self._trigger)

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Supervise the process until cancelled, and leave it running."""
        try:
            await self._adopt_process()
            await self._reconciler.run(task_status)
        finally:
            if self._process is not None:
                self._process.client.close()

    def add(self, namespace: InterceptedNamespace) -> None:
        """Own a namespace, and pass its queue to the process."""
        self.namespaces[namespace.inode] = namespace
        self.invalidate_views()

    def remove(self, namespace: InterceptedNamespace) -> None:
        """Release a namespace."""
        if self.namespaces.get(namespace.inode) is namespace:
            del self.namespaces[namespace.inode]
            namespace.close()
            self._trigger()

    def invalidate_views(self) -> None:
        """Build the views again."""
        self._views = None
        self._trigger()

    def mark_synced(self) -> None:
        """Replace the state of earlier routers, because this router knows all names and containers."""
        self._is_synced = True
        self._files.remove_markers(except_inodes=self.namespaces)
        self._trigger()

    async def open_queue(self, namespace: InterceptedNamespace) -> bool:
        """Open a namespace's regular queue, as `InterceptedNamespace.open_queue` does."""
        return await namespace.open_queue(STANDBY_QUEUE, logs_replies=self._logs_replies)

    async def fetch_resolved_names(self) -> None:
        """Wait briefly until `on_resolved` has had the names that the process has now."""
        if self._process is not None and self._reconciler.error is None:
            with trio.move_on_after(NAME_FETCH_TIMEOUT_S):
                await self._reconciler.wait_until_idle()  # the status of a running pass may be older
                self._reconciler.trigger()
                await self._names_received.wait()

    def _trigger(self) -> None:
        if self.namespaces or self._process is not None:
            self._reconciler.trigger()

    async def _wait_until_process_exits(self) -> None:
        if self._process is None:
            await trio.sleep_forever()
        else:
            await self._process.client.wait_until_exited()

    # --- the process ----------------------------------------------------------------------------------------------

    async def _adopt_process(self) -> None:
        client = DnsProcessClient.connect(self._files.socket)
        if client is None:
            return
        process = self._process = _RunningProcess(client)
        try:
            status = await client.receive_first_status()
        except WireError:
            status = None
        except EnvironmentFailure as exc:
            log.warning("replacing the DNS process", extra=fields(reason=exc))
            await self._end_process()
            return
        if status is not None and status.identity == self._identity:
            self._record_status(process, status)
        else:
            log.info("replacing the DNS process after the first sync, because it has another version or other settings")
            client.close()
            self._process = None

    async def _start_process(self) -> _RunningProcess:
        process = self._process = _RunningProcess(await DnsProcessClient.start(self._files.socket, self._identity))
        await process.client.receive_first_status()
        return process

    async def _end_process(self) -> None:
        if self._process is not None:
            await self._process.client.kill()
            self._process = None
            self._files.socket.unlink(missing_ok=True)

    async def _reconcile(self) -> None:
        if not self.namespaces and self._process is None:
            return
        errors = await self._open_missing_queues()
        try:
            process = self._process or await self._start_process()
            await self._update_process(process)
        except WeaveError:
            with trio.CancelScope(shield=True):  # `kill` has a deadline
                await self._handle_process_failure()
            raise
        now = trio.current_time()
        if self.namespaces or process.queue_numbers:
            process.needed_at = now
        if now > process.needed_at + PROCESS_CHECK_INTERVAL_S:  # not at once, because a container may be restarting
            await self._end_process()
        else:
            self._reconciler.trigger_at((now // PROCESS_CHECK_INTERVAL_S + 1) * PROCESS_CHECK_INTERVAL_S)
        if errors:
            raise errors[0]

    async def _handle_process_failure(self) -> None:
        """Replace a process that has worked at once. Otherwise, let the queries bypass the queues until the retry."""
        has_served = self._process is not None and self._process.has_served
        await self._end_process()
        if has_served:
            self._trigger()
            return
        for namespace in self.namespaces.values():
            namespace.close_unsent_queue()

    # --- the queues -----------------------------------------------------------------------------------------------

    async def _open_missing_queues(self) -> list[WeaveError]:
        """Open the queues that the process lacks; return the errors, so that one container does not stop the others."""
        numbers = {} if self._process is None else self._process.queue_numbers
        errors = []
        for inode, namespace in list(self.namespaces.items()):
            try:
                if numbers.get(inode) == STANDBY_QUEUE or await self.open_queue(namespace):
                    continue
                if self._is_synced and inode not in numbers and await namespace.open_queue(DNS_QUEUE):
                    self._files.marker(inode).unlink(missing_ok=True)
                    self._reconciler.trigger_at(trio.current_time() + 2 * MARKER_POLL_S)
            except WeaveError as exc:
                errors.append(exc)
        return errors

    async def _update_process(self, process: _RunningProcess) -> None:
        await self._send_records(process)
        if self._views is None:
            self._views = self._build_views()
        for inode, view in self._views.items():
            if inode in self.namespaces:
                await self._send_namespace(process, self.namespaces[inode], view)
        for inode in process.queue_numbers.keys() - self.namespaces.keys():
            if self._is_synced or inode in process.views:
                self._files.marker(inode).unlink(missing_ok=True)
                await process.client.send(CloseQueue(inode))
        self._record_status(process, await process.client.request_status())
        process.has_served = True

    async def _send_records(self, process: _RunningProcess) -> None:
        is_synced = self._is_synced and not any(self._record_store.is_syncing.all_results())
        version = self._record_store.generation, is_synced
        if version == process.exported_version:
            return
        rows = export_rows(self._record_store, self._network_map(), is_synced=is_synced)
        if is_synced and not process.has_full_sync:
            await process.client.send(RecordUpdate(frozenset(rows), is_full_sync=True))
            process.has_full_sync = True
        elif rows != process.rows:
            await process.client.send(RecordUpdate(frozenset(rows - process.rows), frozenset(process.rows - rows)))
        process.rows = rows
        process.exported_version = version

    async def _send_namespace(
        self, process: _RunningProcess, namespace: InterceptedNamespace, view: ContainerView
    ) -> None:
        inode = namespace.inode
        if (unsent := namespace.take_unsent_queue()) is not None:
            number, sockets = unsent
            marker = self._files.marker(inode)
            with closing(sockets):
                if number == STANDBY_QUEUE:
                    self._files.create_marker(inode)
                request = OpenQueue(
                    inode,
                    number,
                    socket_count=len([*sockets]),
                    netns_path=str(namespace.path),
                    marker_path=str(marker),
                    view=view,
                    has_reply_log=sockets.reply_log is not None,
                )
                await process.client.send(request, sockets)
        elif process.views.get(inode) != view:
            await process.client.send(SetView(inode, view))
        process.views[inode] = view

    def _record_status(self, process: _RunningProcess, status: Status) -> None:
        process.queue_numbers = dict(status.queues)
        process.views = {inode: view for inode, view in process.views.items() if inode in process.queue_numbers}
        self._counters.update(status.counters)
        self.on_resolved(status.resolved_ips)
        if status.has_more_resolved_ips:
            self._trigger()
        else:
            self._names_received.set()
            self._names_received = trio.Event()
        for error in status.errors:
            log.warning("a container's DNS queue has failed; opening it again", extra=fields(reason=error))
