"""Poll the kernel's flow counters, and store the flows of this host.

Polls run in a thread, one at a time, because a poll of 20,000 flows takes a fifth of a second.
"""

import logging
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import batched
from math import inf
from pathlib import Path
from typing import NamedTuple

import trio

from weave.api.client import Client, NotRunning, Refused
from weave.api.control import ContainerAttachment
from weave.api.monitoring.flows import (
    COUNTED_S,
    FlowQuery,
    FlowReport,
    HttpRequestCountReport,
    add_dns_names,
    list_flow_containers,
    mark_incomplete,
)
from weave.api.report import EndpointReport
from weave.clock import sleep_aligned_to_second, sleep_until_multiple_of
from weave.controllers.change_counter import GenerationCounter
from weave.errors import EnvironmentFailure, WeaveError
from weave.features.flows.aggregation import FlowStore
from weave.features.flows.endpoints import EndpointNameResolver
from weave.features.flows.history_file import FlowHistoryFile
from weave.features.flows.ruleset import (
    MAX_ELEMENTS,
    SETS,
    Totals,
    build_flow_counter_table,
    foreign_port_elements,
    read_counter_totals,
    seconds_until_full,
    select_counters_to_evict,
)
from weave.features.flows.snapshot import decode_flow_store, encode_flow_store
from weave.logs import fields
from weave.model.addresses import IPAddress, parse_address
from weave.model.containers.foreign_interfaces import ForeignInterface
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter.conntrack import FiveTuple
from weave.netlink.netfilter.nftables import NFPROTO_BRIDGE, NOT_FOUND, NftSetElement, element_transaction
from weave.netlink.netfilter.set_elements import read_elements
from weave.nft.hooks import FLOWS, TableName
from weave.nft.managed import ManagedTable
from weave.nft.set_dump import dump_set
from weave.nft.table import table_deletion_script
from weave.system.reconciler import Reconciler
from weave.system.text_files import replace_file

log = logging.getLogger("weave.flows")

READ_INTERVAL_S = 15.0
"""At the rate limit, fewer flows start in this time than a set has room for above its high-water mark."""
SAVE_INTERVAL_S = 60.0
ENDPOINTS_INTERVAL_S = 1.0
MAX_CPU_SHARE = 0.002
"""The CPU budget for polling the counters, as a fraction of one core. More flows mean less frequent polls."""
MAX_EARLY_POLL_S = 0.02
"""If a poll takes less CPU time, the counters are also read when a container releases an IP on a foreign bridge."""
DENIAL_AGE_ERROR_S = 0.1
"""weave-npc rounds the age of a denial to this precision."""
FRESH_S = 1.0
"""The maximum age of cached counters that a query may use."""
DELETE_BATCH = 2000
"""The number of set elements deleted per netlink transaction: 80 kB, which fits into the socket buffer."""
ADVICE = "the router works without flow counters; --no-flows turns them off"
FULL = "has more flows than its counters can hold, so some are missing"
TIMEOUT_S = 1.0
NO_REPLY = "has a policy controller that does not answer, so denied connections are missing"
OLD = "has a policy controller of another version, so denied connections are missing"


class NpcFlowReports(NamedTuple):
    """The denied flows and the HTTP request counts that weave-npc reports."""

    denied_flows: Sequence[FlowReport] = ()
    http_request_counts: Sequence[HttpRequestCountReport] = ()
    unavailable_reason: str = ""


async def fetch_npc_flow_reports(
    socket: Path, endpoint_names: EndpointNameResolver, since_s: int, host: str
) -> NpcFlowReports:
    """Return the flows that weave-npc denied, and a warning if the list is incomplete.

    The result is empty if weave-npc is not running.
    """
    request = partial(
        Client(socket).request_json, "GET", "policy", "denials", query={"since": str(since_s)}, timeout_s=TIMEOUT_S
    )
    try:
        answer = await trio.to_thread.run_sync(request)
        if not isinstance(answer, dict):
            return NpcFlowReports(unavailable_reason=OLD)
        return NpcFlowReports(
            [_parse_denied_flow(row, endpoint_names, host) for row in answer["denials"]],
            [
                {
                    "Policy": str(row["policy"]),
                    "Allowed": int(row["allowed"]),
                    "Refused": int(row["refused"]),
                    "Host": host,
                }
                for row in answer.get("requests", ())
            ],
        )
    except Refused, KeyError, TypeError, ValueError:
        return NpcFlowReports(unavailable_reason=OLD)
    except NotRunning:
        return NpcFlowReports()
    except WeaveError:
        return NpcFlowReports(unavailable_reason=NO_REPLY)


def _parse_denied_flow(
    row: Mapping[str, str | int | float], endpoint_names: EndpointNameResolver, host: str
) -> FlowReport:
    source, destination = (parse_address(str(row[name])) for name in ("source", "destination"))
    denied_at = time.monotonic() - float(row["seconds_ago"])
    addresses = endpoint_names.foreign_addresses.translate(
        source, destination, denied_at - DENIAL_AGE_ERROR_S, denied_at + DENIAL_AGE_ERROR_S
    )
    client, server = (
        endpoint_names.endpoint_of_denial(address, str(row.get(key, "")), denied_at)
        for address, key in zip(addresses, ("source_container", "destination_container"), strict=True)
    )
    direction = f" ({row['direction']})" if row["direction"] else ""
    request = f": {row['request']}" if row.get("request") else ""
    flow: FlowReport = {
        "From": client,
        "To": server,
        "Protocol": str(row["protocol"]),
        "Port": int(row["port"]),
        "Connections": int(row["connections"]),
        "Bytes": None,
        "SecondsAgo": float(row["seconds_ago"]),
        "Verdict": "denied",
        "Policy": f"{row['policy']}{direction}{request}",
        "Host": host,
    }
    if "probe_id" in row:
        flow["ProbeID"] = int(row["probe_id"])
    return add_dns_names(flow, endpoint_names.dns_names.find(client, server))


def flow_snapshot_path(control_socket: Path) -> Path:
    """Return the path of the file that preserves flows across router restarts, but not across reboots."""
    return control_socket.with_name("flows.json")


class FlowCollector:
    """Polls the nftables counters of this host's flows, and adds them to the flow store."""

    def __init__(
        self,
        *,
        endpoint_names: EndpointNameResolver,
        endpoints: Callable[[], Sequence[EndpointReport]],
        changes: GenerationCounter,
        nickname: str,
        file: Path,
        history_file: FlowHistoryFile,
        policy_socket: Path,
        fetch_dns_names: Callable[[], Awaitable[None]],
        take_cached_bytes: Callable[[], Mapping[FiveTuple, int]] = dict,
    ) -> None:
        """Create the collector of this host's flows.

        `endpoints` returns the endpoints of all hosts, and `changes` counts endpoint changes. `take_cached_bytes`
        returns the bytes that the flow cache has forwarded since the previous call. `fetch_dns_names` brings the DNS
        names in `endpoint_names` up to date.
        """
        self._take_flow_cache_byte_counts = take_cached_bytes
        self._fetch_dns_names = fetch_dns_names
        self._name_resolver = endpoint_names
        self._endpoints = endpoints
        self._endpoint_change_counter = changes
        self._nickname = nickname
        self._snapshot_path = file
        self._history_file = history_file
        self._npc_socket = policy_socket
        self._flow_store: FlowStore | None = None
        self._foreign_ports: frozenset[int] = frozenset()
        self._early_poll = Reconciler("flow-poll", self._poll_counters, impact="a flow may name the wrong container")
        self._table = ManagedTable(
            "flows",
            (FLOWS,),
            lambda: None if self._flow_store is None else [build_flow_counter_table(self._foreign_ports)],
            impact="connections are not counted",
            advice=ADVICE,
        )
        self._table.on_drift.subscribe(self._on_table_damaged)
        self._were_counters_reset = False
        """Another program has deleted the table since the last reading, so the counters have restarted at zero."""
        self._poll_error = ""
        self._is_counter_set_full = False
        self._lock = trio.Lock()
        self._endpoints_lock = trio.Lock()
        self._poll_duration_s = 0.0
        self._counters_read_at = 0.0
        self._snapshot_saved_at = -inf  # not 0, because the monotonic clock starts at the boot

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Poll the kernel's flow counters until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._table.run)
            nursery.start_soon(self._run_endpoint_name_updates)
            nursery.start_soon(self._save_history)
            nursery.start_soon(self._early_poll.run)
            task_status.started()
            while True:
                await self._poll_counters()
                totals = {} if self._flow_store is None else self._flow_store.last_counter_totals
                interval_s = min(self._poll_duration_s / MAX_CPU_SHARE, seconds_until_full(totals))
                if interval_s > READ_INTERVAL_S:
                    await sleep_aligned_to_second(interval_s)
                else:
                    await sleep_until_multiple_of(READ_INTERVAL_S)

    def set_foreign_interfaces(
        self, interfaces: Sequence[ForeignInterface], attachments: Sequence[ContainerAttachment]
    ) -> None:
        """Count the connections on these interfaces, as connections of their containers."""
        weave_addresses: dict[str, list[IPAddress]] = {}
        for attachment in attachments:
            weave_addresses.setdefault(attachment.container, []).extend(address.ip for address in attachment.addresses)
        since = 0.0 if self._flow_store is None else time.monotonic()  # weave-npc has denials from before a restart
        has_released = self._name_resolver.foreign_addresses.update(interfaces, weave_addresses, since)
        if has_released and self._poll_duration_s < MAX_EARLY_POLL_S:
            self._early_poll.trigger()  # before the next container gets the IP
        before = self._foreign_ports
        after = self._foreign_ports = frozenset(interface.port_ifindex for interface in interfaces)
        if before == after:
            return
        with suppress(NetlinkFailure):  # the table's reconciler retries, and reports a lasting error
            self._table.update_elements(
                element_transaction(foreign_port_elements(before - after), foreign_port_elements(after - before))
            )

    async def reports(self, query: FlowQuery) -> tuple[list[FlowReport], Sequence[HttpRequestCountReport], str]:
        """Return the matching flows, the HTTP request counts, and a warning if the flows are incomplete."""
        await self._fetch_dns_names()
        await self._update_endpoint_names()
        query = self._resolve_workloads(query)
        flows = [] if query.only_denied else await self._query_allowed_flows(query)
        await self._update_endpoint_names()  # a denial can name a container that has just started
        verdicts = await fetch_npc_flow_reports(self._npc_socket, self._name_resolver, query.since_s, self._nickname)
        flows += filter(query.matches, verdicts.denied_flows)
        return (
            flows,
            verdicts.http_request_counts,
            self._poll_error or verdicts.unavailable_reason or (FULL if self._is_counter_set_full else ""),
        )

    def _resolve_workloads(self, query: FlowQuery) -> FlowQuery:
        if query.source_backends is None:
            query = replace(query, source_backends=self._name_resolver.find_workload_ips(query.source))
        if query.destination_backends is None:
            query = replace(query, destination_backends=self._name_resolver.find_workload_ips(query.destination))
        return query

    def watched_seconds(self, flows: Iterable[FlowReport], since_s: int) -> dict[str, int]:
        """Return for how much of the last `since_s` seconds the workload of each container in `flows` was recorded."""
        return {
            container: min(since_s, self._history_file.watched_seconds(endpoint))
            for container, endpoint in list_flow_containers(flows).items()
        }

    async def _query_allowed_flows(self, query: FlowQuery) -> list[FlowReport]:
        if time.monotonic() - self._counters_read_at > FRESH_S:
            await self._poll_counters()
        async with self._lock:
            store = self._flow_store
            return [] if store is None else await trio.to_thread.run_sync(self._select_flows, store, query)

    def _select_flows(self, store: FlowStore, query: FlowQuery) -> list[FlowReport]:
        flows = store.reports(time.monotonic(), query.since_s, self._nickname)
        if query.since_s > COUNTED_S:
            flows += self._history_file.flow_reports(query.since_s, flows)
        return mark_incomplete(filter(query.matches, flows), self._history_file.list_truncated(query.since_s))

    async def _save_history(self) -> None:
        """Load the flow history, then periodically merge the counted flows into the history and save it to disk."""
        async with self._lock:
            await trio.to_thread.run_sync(self._history_file.load)
        while True:
            await sleep_until_multiple_of(self._history_file.save_interval_s)
            async with self._lock:
                if self._flow_store is not None:
                    await trio.to_thread.run_sync(self._history_file.merge_new_flows, self._flow_store)
            await trio.to_thread.run_sync(self._history_file.save)

    async def _run_endpoint_name_updates(self) -> None:
        """Keep the endpoint names up to date, so that the flows of short-lived containers get names too."""
        generation = None
        while True:
            generation = await self._endpoint_change_counter.wait_for_change(generation)
            await self._update_endpoint_names()
            await trio.sleep(ENDPOINTS_INTERVAL_S)

    async def _update_endpoint_names(self) -> None:
        async with self._endpoints_lock:
            for _ in self._name_resolver.update_in_batches(self._endpoints(), time.monotonic()):
                await trio.lowlevel.checkpoint()

    async def _poll_counters(self) -> None:
        """Add the increase of the kernel's counters since the last poll to the flow store."""
        async with self._lock:
            try:
                await self._refresh_flow_store()
                self._poll_error = ""
            except EnvironmentFailure as exc:
                if self._poll_error != str(exc) and self._table.reconciler.error is None:
                    log.warning("cannot count connections", extra=fields(reason=exc))
                self._poll_error = str(exc)

    async def _refresh_flow_store(self) -> None:
        await self._update_endpoint_names()
        self._name_resolver.evict_removed_dns_names()
        if self._flow_store is None:
            self._flow_store = await self._load_or_create_flow_store()
        await self._table.apply()
        if self._were_counters_reset:
            self._flow_store.set_counter_baseline({})
            self._were_counters_reset = False
        await trio.to_thread.run_sync(self._read_counters, self._flow_store, self._take_flow_cache_byte_counts())

    def _on_table_damaged(self, name: TableName) -> None:
        self._were_counters_reset |= self._table.nft_client.table_schema(name) is None

    async def _load_or_create_flow_store(self) -> FlowStore:
        """Return the flow store that the previous router process saved; or reset the counters and start empty."""
        try:
            saved = decode_flow_store(self._snapshot_path.read_text(encoding="utf-8"), self._name_resolver)
        except FileNotFoundError:
            log.debug("no connection counters were saved")
        except (OSError, ValueError) as exc:
            log.info("cannot load the saved connection counters; restarting them from zero", extra=fields(reason=exc))
        else:
            if self._table.nft_client.table_schema(FLOWS) is not None:
                return saved
        if self._table.nft_client.table_schema(FLOWS) is not None:  # its counters have an unknown age
            await self._table.nft_client.load(table_deletion_script(FLOWS), "reset the flow counters", ADVICE)
        return FlowStore(self._name_resolver)

    def _read_counters(self, store: FlowStore, take_cached_bytes: Mapping[FiveTuple, int]) -> None:
        """Read the flow counters into `store`, evict flows from nearly full sets, and save `store` when due."""
        started = time.thread_time()
        totals = read_counters()
        if totals is None:
            return  # another program has just deleted the table, and `ManagedTable` restores it
        evicted = select_counters_to_evict(totals, store.last_counter_totals)
        now = self._counters_read_at = time.monotonic()
        store.add_counter_deltas(totals, now)
        store.add_flow_cache_bytes(take_cached_bytes, now)
        self._history_file.start_watching(store)
        for name, keys in evicted.items():
            delete_flow_counters(name, keys)
            store.clear_counter_baselines(name, keys)
        if now - self._snapshot_saved_at > SAVE_INTERVAL_S:
            self._save_snapshot(store)
            self._snapshot_saved_at = now
        self._is_counter_set_full = any(len(counted) >= MAX_ELEMENTS for counted in totals.values())
        self._poll_duration_s = time.thread_time() - started

    def _save_snapshot(self, store: FlowStore) -> None:
        try:
            replace_file(self._snapshot_path, [encode_flow_store(store)], 0o600)
        except OSError as exc:
            raise EnvironmentFailure(f"cannot save the flows in {self._snapshot_path}: {exc.strerror}") from exc


def read_counters() -> Totals | None:
    """Return the flow counters; None if the table does not exist. Reading 20,000 flows takes about 0.1 s."""
    interned_keys: dict[bytes, bytes] = {}
    try:
        with Netlink(NETLINK_NETFILTER) as netlink:
            return {
                name: read_counter_totals(
                    name,
                    (element for body in dump_set(netlink, FLOWS, name) for element in read_elements(body)),
                    interned_keys,
                )
                for name in SETS
            }
    except NetlinkFailure as exc:
        if exc.code in NOT_FOUND:
            return None
        raise


def delete_flow_counters(name: str, keys: Sequence[bytes]) -> None:
    """Delete the counters of these flows from the nftables set `name`, to make room when the set is nearly full."""
    with Netlink(NETLINK_NETFILTER) as netlink:
        for batch in batched(keys, DELETE_BATCH):
            elements = [NftSetElement(NFPROTO_BRIDGE, FLOWS.name, name, key) for key in batch]
            netlink.transact(element_transaction(elements, []), "delete the counters of evicted flows")
