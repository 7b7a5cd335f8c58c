"""The flow history: the time of each client's last connection to each server, retained for several days. No I/O.

The flow store counts the connections of one hour. The history keeps only the time of each flow's last connection, so
that nightly and weekly traffic is also listed. It uses wall-clock times, because it survives reboots.

The containers of one workload count as one client or server. Otherwise a frequent job would fill the history.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from heapq import nsmallest

from weave.api.flows import (
    MAX_SINCE_S,
    FlowEndpointReport,
    FlowReport,
    PairKey,
    build_flow_endpoint,
    collect_workloads,
    flow_group_key,
)
from weave.features.flows.aggregation import CountedFlow
from weave.features.flows.ruleset import PROTOCOLS, decode_flow_key

FORMAT = "weave flows 1"
WORKLOAD_ROW = "workload"
"""The protocol of a row that has only a container's id and workload. Older routers read it as an expired flow."""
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


class FlowHistory:
    """Retains the time of each flow's last connection for several days."""

    def __init__(self, flows: Iterable[HistoryEntry] = ()) -> None:
        self.flows = {flow_group_key(flow.client, flow.server, flow.protocol, flow.port): flow for flow in flows}

    def merge_flows(self, counted: Iterable[CountedFlow], beyond: float, offset: float) -> None:
        """Add the flows in `counted` to the history, if they were active after the monotonic time `beyond`.

        `offset` is the Unix time minus the monotonic time.
        """
        for flow in counted:
            if flow.last_seen_at > beyond:
                _, _, protocol, port = decode_flow_key(flow.key)
                entry = HistoryEntry(flow.client, flow.server, PROTOCOLS[protocol], port, flow.last_seen_at + offset)
                key = flow_group_key(entry.client, entry.server, entry.protocol, port)
                known = self.flows.get(key)
                if known is None or known.last_seen_at <= entry.last_seen_at:
                    self.flows[key] = entry

    def expire_flows(self, now: float) -> None:
        """Drop expired flows. Above the size limit, evict the oldest flows, but container-to-container flows last."""
        old = [key for key, flow in self.flows.items() if now - flow.last_seen_at > MAX_SINCE_S]
        if len(self.flows) - len(old) > MAX_PAIRS:
            old = nsmallest(len(self.flows) - MAX_PAIRS, self.flows, key=lambda key: self._retention_priority(key, now))
        for key in old:
            del self.flows[key]

    def _retention_priority(self, key: PairKey, now: float) -> tuple[bool, bool, float]:
        flow = self.flows[key]
        is_inside = bool(flow.client["ContainerID"] and flow.server["ContainerID"])
        return now - flow.last_seen_at <= MAX_SINCE_S, is_inside, flow.last_seen_at

    def historical_flow_reports(
        self, now: float, since_s: float, host: str, counted: Sequence[FlowReport]
    ) -> Iterator[FlowReport]:
        """Yield the historical flows that no longer have a kernel counter. Their connection count is unknown."""
        listed = {flow_group_key(flow["From"], flow["To"], flow["Protocol"], flow["Port"]) for flow in counted}
        for key, flow in self.flows.items():
            seconds_ago = max(0.0, now - flow.last_seen_at)  # the clock may have been set back
            if key not in listed and seconds_ago <= since_s:
                yield {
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


# The file


def encode_history(flows: Iterable[HistoryEntry]) -> Iterator[str]:
    """Encode the history file line by line, so that other threads can run in between."""
    yield f"{FORMAT}\n"
    written: set[str] = set()
    for flow in flows:
        for container, workload in collect_workloads((flow.client, flow.server)).items():
            if container not in written:
                written.add(container)
                yield _encode_row([workload, "", "", container, "", "", "", "", WORKLOAD_ROW, 0, 0])
        row = [
            *_encode_endpoint(flow.client),
            *_encode_endpoint(flow.server),
            flow.protocol,
            flow.port,
            round(flow.last_seen_at),
        ]
        yield _encode_row(row)


def _encode_row(row: Sequence[object]) -> str:
    return f"{json.dumps(row, separators=(',', ':'))}\n"


def _encode_endpoint(endpoint: FlowEndpointReport) -> tuple[str, str, str, str]:
    return endpoint["Name"], endpoint["Address"], endpoint["NickName"], endpoint["ContainerID"]


def decode_history(lines: Iterable[str]) -> Iterator[HistoryEntry]:
    """Yield the entries of a history file; raise `ValueError` if it is invalid."""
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
            continue
        client, server = build_flow_endpoint(row[:4], workloads), build_flow_endpoint(row[4:8], workloads)
        yield HistoryEntry(client, server, *row[8:])
