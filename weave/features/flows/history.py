"""The flow history: the time of each client's last connection to each server, retained for several days. No I/O.

The flow store counts the connections of one hour. The history keeps only the time of each flow's last connection, so
that nightly and weekly traffic is also listed. It uses wall-clock times, because it survives reboots.

The containers of one workload count as one client or server. Otherwise a frequent job would fill the history.
Likewise, a server with DNS names has one entry for each name, with its latest IP, so that a CDN cannot fill it.
A full history evicts the flows of its busiest clients, and records that their history is incomplete.

4.0.0 reads the file after a rollback, and rejects further columns. So additions use the existing columns.
"""

import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from heapq import nsmallest
from typing import Any, NamedTuple

from weave.api.monitoring.flows import (
    INBOUND_PREFIX,
    MAX_SINCE_S,
    FlowEndpointReport,
    FlowReport,
    PairKey,
    add_dns_names,
    build_flow_endpoint,
    collect_workloads,
    flow_group_key,
    quota_owner,
    workload_or_address,
)
from weave.features.flows.aggregation import CountedFlow
from weave.features.flows.ruleset import PROTOCOLS, decode_flow_key
from weave.model.quota import order_by_quota

FORMAT = "weave flows 1"
WORKLOAD_ROW = "workload"
"""The protocol of a row that has only a container's id and workload."""
WATCHED_ROW = "watched"
"""The protocol of a row that has only a workload and, as its port, the time of its first connection."""
TRUNCATED_ROW = "truncated"
"""The protocol of a row that has only a quota owner and, as its port, the time of its latest lost flow."""
DNS_NAME_PREFIX = "dns:"
"""Marks a server's name as a DNS name, in the file and in keys."""
MAX_NAMES_PER_CLIENT = 2000
"""The maximum number of a client's entries with a DNS name, so that a flood of names evicts only its own entries."""
MAX_PAIRS = 20_000
"""The maximum number of flows in the history: about 6 MB on disk and 15 MB of memory."""


@dataclass(frozen=True, slots=True)
class HistoryEntry:
    """One history entry: a client, and the server and port that the client connected to."""

    client: FlowEndpointReport
    server: FlowEndpointReport
    protocol: str
    port: int
    last_seen_at: float
    """Unix time."""
    dns_name: str = ""
    """A name that the client has resolved to the server."""

    @property
    def key(self) -> PairKey:
        """Return the entry's key in the history."""
        return _key_by_name(flow_group_key(self.client, self.server, self.protocol, self.port), self.dns_name)

    def owner(self) -> str:
        """Return whose quota the entry uses."""
        return quota_owner(self.client, self.server)


class WatchedWorkload(NamedTuple):
    """A workload, and the Unix time of its first recorded connection."""

    workload: str
    first_seen_at: float


class Truncation(NamedTuple):
    """A quota owner, and the Unix time of its latest lost flow."""

    owner: str
    truncated_at: float


HistoryRow = HistoryEntry | WatchedWorkload | Truncation


def _key_by_name(key: PairKey, dns_name: str) -> PairKey:
    client, server, protocol, port, is_ipv6 = key
    return client, DNS_NAME_PREFIX + dns_name if dns_name else server, protocol, port, is_ipv6


def _is_between_containers(flow: HistoryEntry) -> bool:
    return bool(flow.client["ContainerID"] and flow.server["ContainerID"])


class FlowHistory:
    """Retains the time of each flow's last connection for several days."""

    def __init__(self, rows: Iterable[HistoryRow] = ()) -> None:
        self.flows: dict[PairKey, HistoryEntry] = {}
        self._first_seen_at: dict[str, float] = {}
        """By workload."""
        self._truncated_at: dict[str, float] = {}
        """By quota owner."""
        for row in rows:
            if isinstance(row, WatchedWorkload):
                self._first_seen_at[row.workload] = row.first_seen_at
            elif isinstance(row, Truncation):
                self.mark_truncated(*row)
            else:
                self.flows[row.key] = row
        if len(self.flows) >= MAX_PAIRS and not self._truncated_at:
            self._infer_truncations()

    def _infer_truncations(self) -> None:
        """Mark the clients that are older than the oldest external flow. 3.1.0 evicted such flows without a record."""
        oldest = min((flow.last_seen_at for flow in self.flows.values() if not _is_between_containers(flow)), default=0)
        for owner in map(HistoryEntry.owner, self.flows.values()):
            if self._first_seen_at.get(owner, 0) < oldest:
                self.mark_truncated(owner, oldest)

    def rows(self) -> list[HistoryRow]:
        """Return the contents of the history file. Another thread may call `start_watching` in the meantime."""
        return [
            *map(WatchedWorkload._make, self._first_seen_at.copy().items()),
            *map(Truncation._make, self._truncated_at.copy().items()),
            *self.flows.values(),
        ]

    def mark_truncated(self, owner: str, lost_at: float) -> None:
        """Record that a flow of a quota owner, which was last seen at `lost_at`, is lost."""
        self._truncated_at[owner] = max(round(lost_at), self._truncated_at.get(owner, 0))

    def list_truncated(self, since: float) -> set[str]:
        """Return the quota owners that have lost a flow which was last seen at or after `since`."""
        return {owner for owner, lost_at in self._truncated_at.items() if lost_at >= since}

    def start_watching(self, endpoints: Iterable[FlowEndpointReport], now: float) -> None:
        """Record the first connection of each new workload among these containers."""
        for endpoint in endpoints:
            self._first_seen_at.setdefault(workload_or_address(endpoint), round(now))

    def watched_seconds(self, endpoint: FlowEndpointReport, now: float) -> int:
        """Return the time since the first recorded connection of a container's workload."""
        return max(0, round(now - self._first_seen_at.get(workload_or_address(endpoint), now)))

    def merge_flows(self, counted: Iterable[CountedFlow], beyond: float, offset: float) -> None:
        """Add the flows in `counted` to the history, if they were active after the monotonic time `beyond`.

        `offset` is the Unix time minus the monotonic time.
        """
        for flow in counted:
            if flow.last_seen_at > beyond:
                _, _, protocol, port = decode_flow_key(flow.key)
                entry = HistoryEntry(flow.client, flow.server, PROTOCOLS[protocol], port, flow.last_seen_at + offset)
                self._add_entry(entry, flow.dns_names)

    def _add_entry(self, unnamed: HistoryEntry, dns_names: Sequence[str]) -> None:
        if dns_names:
            self.flows.pop(unnamed.key, None)  # it was recorded before its names
        for entry in [replace(unnamed, dns_name=name) for name in dns_names] or [unnamed]:
            key = entry.key
            known = self.flows.get(key)
            if known is None or known.last_seen_at <= entry.last_seen_at:
                self.flows[key] = entry

    def expire_flows(self, now: float) -> None:
        """Drop expired flows. A client beyond its quota loses its oldest flows, but those to containers last."""
        self.flows = {key: flow for key, flow in self.flows.items() if now - flow.last_seen_at <= MAX_SINCE_S}
        self._evict_excess_names()
        if len(self.flows) > MAX_PAIRS:
            ranked = sorted(
                self.flows.values(), key=lambda flow: (not _is_between_containers(flow), -flow.last_seen_at)
            )
            for flow in order_by_quota(ranked, HistoryEntry.owner)[MAX_PAIRS:]:
                self._evict(flow.key)
        workloads = {workload for client, server, *_ in self.flows for workload in (client, server)}
        self._first_seen_at = {name: time for name, time in self._first_seen_at.items() if name in workloads}
        self._truncated_at = {
            owner: time for owner, time in self._truncated_at.items() if owner.removeprefix(INBOUND_PREFIX) in workloads
        }

    def _evict(self, key: PairKey) -> None:
        flow = self.flows.pop(key)
        self.mark_truncated(flow.owner(), flow.last_seen_at)

    def _evict_excess_names(self) -> None:
        keys_by_client: defaultdict[str, list[PairKey]] = defaultdict(list)
        for key, flow in self.flows.items():
            if flow.dns_name:
                keys_by_client[key[0]].append(key)
        for keys in keys_by_client.values():
            for key in nsmallest(len(keys) - MAX_NAMES_PER_CLIENT, keys, key=lambda key: self.flows[key].last_seen_at):
                self._evict(key)

    def historical_flow_reports(
        self, now: float, since_s: float, host: str, counted: Sequence[FlowReport]
    ) -> Iterator[FlowReport]:
        """Yield the historical flows that no longer have a kernel counter. Their connection count is unknown."""
        listed = {
            _key_by_name(flow_group_key(flow["From"], flow["To"], flow["Protocol"], flow["Port"]), name)
            for flow in counted
            for name in ("", *flow.get("DNSNames", ()))
        }
        for key, flow in self.flows.items():
            seconds_ago = max(0.0, now - flow.last_seen_at)  # the clock may have been set back
            if key not in listed and seconds_ago <= since_s:
                report: FlowReport = {
                    "From": flow.client,
                    "To": flow.server,
                    "Protocol": flow.protocol,
                    "Port": flow.port,
                    "Connections": 0,
                    "Bytes": None,
                    "SecondsAgo": round(seconds_ago, 1),
                    "Verdict": "allowed",
                    "Policy": "",
                    "Host": host,
                }
                yield add_dns_names(report, [flow.dns_name] if flow.dns_name else [])


# The file


def encode_history(rows: Iterable[HistoryRow]) -> Iterator[str]:
    """Encode the history file line by line, so that other threads can run in between."""
    yield f"{FORMAT}\n"
    written: set[str] = set()
    for flow in rows:
        if not isinstance(flow, HistoryEntry):
            name, time = flow
            kind = TRUNCATED_ROW if isinstance(flow, Truncation) else WATCHED_ROW
            yield _encode_row([name, "", "", "", "", "", "", "", kind, round(time), 0])
            continue
        for container, workload in collect_workloads((flow.client, flow.server)).items():
            if container not in written:
                written.add(container)
                yield _encode_row([workload, "", "", container, "", "", "", "", WORKLOAD_ROW, 0, 0])
        row = [
            *_encode_endpoint(flow.client),
            *_encode_endpoint(flow.server, flow.dns_name),
            flow.protocol,
            flow.port,
            round(flow.last_seen_at),
        ]
        yield _encode_row(row)


def _encode_row(row: Sequence[object]) -> str:
    return f"{json.dumps(row, separators=(',', ':'))}\n"


def _encode_endpoint(endpoint: FlowEndpointReport, dns_name: str = "") -> tuple[str, str, str, str]:
    name = DNS_NAME_PREFIX + dns_name if dns_name else endpoint["Name"]
    return name, endpoint["Address"], endpoint["NickName"], endpoint["ContainerID"]


def decode_history(lines: Iterable[str]) -> Iterator[HistoryRow]:
    """Yield the rows of a history file; raise `ValueError` if it is invalid."""
    rows = iter(lines)
    if next(rows, "").strip() != FORMAT:
        raise ValueError("invalid flow history: unsupported format in the first line")
    workloads: dict[str, str] = {}
    for line in rows:
        row = json.loads(line)
        if not isinstance(row, list) or [type(value) for value in row] != [str] * 9 + [int] * 2:
            raise ValueError(f"invalid flow history: a line has unexpected fields: {line[:80]!r}")
        if row[8] == WORKLOAD_ROW:
            workloads[row[3]] = row[0]
        elif row[8] == WATCHED_ROW:
            yield WatchedWorkload(row[0], row[9])
        elif row[8] == TRUNCATED_ROW:
            yield Truncation(row[0], row[9])
        else:
            yield _decode_entry(row, workloads)


def _decode_entry(row: Sequence[Any], workloads: Mapping[str, str]) -> HistoryEntry:
    client, server = build_flow_endpoint(row[:4], workloads), build_flow_endpoint(row[4:8], workloads)
    protocol, port, last_seen_at = row[8:]
    if not server["Name"].startswith(DNS_NAME_PREFIX):
        return HistoryEntry(client, server, protocol, port, last_seen_at)
    dns_name = server["Name"].removeprefix(DNS_NAME_PREFIX)
    return HistoryEntry(client, {**server, "Name": server["Address"]}, protocol, port, last_seen_at, dns_name)
