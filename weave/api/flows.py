"""Flows: the recent connections between endpoints, as the JSON of `GET /flows` and as a table."""

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Literal, TypedDict

from weave.addresses import IPNetwork, ip_address, parse_network
from weave.errors import LocalError
from weave.labels import workload_of

DEFAULT_SINCE_S = 300
COUNTED_S = 3600
"""Connections are counted for an hour."""
MAX_SINCE_S = 8 * 86400
"""The flow history is kept for eight days."""
MAX_FLOWS = 5000
"""The maximum number of flows in one response, about 2 MB of JSON."""
MIN_PREFIX_CHARACTERS = 3
"""The shortest id prefix that identifies a container, as in `weave ps`."""
_PORT = re.compile(r"(tcp/|udp/)?[1-9][0-9]{0,4}|[1-9][0-9]{0,4}/(tcp|udp)", re.ASCII)
SECONDS = {"s": 1, "m": 60, "h": 3600, "d": 86400}
PairKey = tuple[str, str, str, int, bool]
"""The key of a flow: client, server, protocol, port, and an IPv6 flag."""
UNITS = ("B", "kB", "MB", "GB", "TB")
STEP = 1000


class FlowEndReport(TypedDict):
    """One endpoint of a flow: the client or the server."""

    Name: str
    """The display name: NAMESPACE/POD, a DNS name, a short container id, or else the address."""
    Address: str
    NickName: str
    """The nickname of the endpoint's host; empty for an external address."""
    ContainerID: str


class FlowReport(TypedDict):
    """A flow: the connections from one client to one server port."""

    From: FlowEndReport
    To: FlowEndReport
    Protocol: str
    Port: int
    Connections: int
    """Connections opened in the requested time, but at most in the last hour; 0 for older flows.
    Denied connections are counted over the whole last hour."""
    Bytes: int | None
    """Bytes in both directions; None for clients outside the network, and for denied connections."""
    SecondsAgo: float
    """Time since a connection was last seen to open or to carry data."""
    Verdict: Literal["allowed", "denied"]
    Policy: str
    """The policies that denied the flow, and the direction."""
    Host: str
    """Nickname of the host that recorded the flow."""


class RequestCountReport(TypedDict):
    """The numbers of HTTP requests that the policies in `Policy` allowed and denied since a host's proxy started."""

    Policy: str
    Allowed: int
    Refused: int
    Host: str
    """Nickname of the host that evaluated the requests."""


class FlowsReport(TypedDict):
    """The combined flows of all hosts."""

    Flows: list[FlowReport]
    """The flows, the most recent first."""
    Requests: list[RequestCountReport]
    """All HTTP request counters; the query does not filter them."""
    Missing: dict[str, str]
    """Hosts whose flows are not complete, and why."""
    LeftOut: int
    """Number of flows that did not fit into the response."""


@dataclass(frozen=True, slots=True)
class FlowQuery:
    """A filter for flows. An empty field matches all flows."""

    source: str = ""
    """An address, a subnet, a name, a pod, a host, or the beginning of a container's id."""
    destination: str = ""
    port: str = ""
    """The server port: `5432`, `tcp/5432` or `5432/tcp`."""
    since_s: int = DEFAULT_SINCE_S
    denied: bool = False
    """Return only flows that network policy denied."""
    clients: frozenset[str] | None = None
    """The names and addresses of the backends, if `source` is a service."""
    servers: frozenset[str] | None = None
    """The names and addresses of the backends, if `destination` is a service."""

    def __post_init__(self) -> None:
        """Raise `LocalError` for an invalid port."""
        if self.port and _PORT.fullmatch(self.port.lower()) is None:
            raise LocalError(f"{self.port!r} is not a valid port; write 5432 or tcp/5432")

    def matches(self, flow: FlowReport) -> bool:
        """Return whether a flow matches all fields of this filter."""
        return (
            (not self.denied or flow["Verdict"] == "denied")
            and set(filter(None, self.port.lower().split("/"))) <= {str(flow["Port"]), flow["Protocol"]}
            and _matches_any(self.clients, self.source, flow["From"])
            and _matches_any(self.servers, self.destination, flow["To"])
        )


def involves(flow: FlowReport, words: Collection[str]) -> bool:
    """Return whether any of the filter values in `words` matches the client or the server of a flow."""
    return any(_matches_end(word, end) for word in words if word for end in (flow["From"], flow["To"]))


def _matches_any(containers: Collection[str] | None, word: str, end: FlowEndReport) -> bool:
    if containers is None:
        return _matches_end(word, end)
    return end["Name"] in containers or end["Address"] in containers


def _matches_end(word: str, end: FlowEndReport) -> bool:
    if not word or word in (end["Name"], end["NickName"], end["Address"]):
        return True
    if len(word) >= MIN_PREFIX_CHARACTERS and end["ContainerID"].startswith(word):
        return True
    network = as_network(word)
    address = None if network is None else ip_address(end["Address"])
    return address is not None and network is not None and address.version == network.version and address in network


@lru_cache(maxsize=16)
def as_network(word: str) -> IPNetwork | None:
    """Parse a subnet or a single address; return None if the text is neither."""
    try:
        return parse_network(word)
    except LocalError:
        return None


def render_flows(report: FlowsReport) -> str:
    """Render flows as a table, the most recent first."""
    rows = [("FROM", "TO", "PORT", "CONNECTIONS", "BYTES", "LAST", "VERDICT"), *map(_row, report["Flows"])]
    lines = aligned(rows, numbers=(3, 4))
    if not report["Flows"]:
        lines = ["no connections"]
    if report["LeftOut"]:
        lines.append(f"{report['LeftOut']} more are not shown; filter with --from, --to or --port")
    lines += [f"{host}: {why}" for host, why in sorted(report["Missing"].items())]
    return "\n".join([*lines, ""])


def first_names(names: Sequence[str], limit: int) -> str:
    """Join up to `limit` names with commas, and count the rest: `h1, h2 and 5 more`."""
    return ", ".join(names[:limit]) + (f" and {len(names) - limit} more" if len(names) > limit else "")


def aligned(rows: Sequence[Sequence[str]], numbers: Collection[int] = ()) -> list[str]:
    """Return the lines of a table, with the given numeric columns right-aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(
            cell.rjust(width) if index in numbers else cell.ljust(width)
            for index, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in rows
    ]


def _row(flow: FlowReport) -> tuple[str, ...]:
    port = port_words(flow["Protocol"], flow["Port"])
    return (
        flow["From"]["Name"],
        flow["To"]["Name"],
        port,
        str(flow["Connections"]),
        "-" if flow["Bytes"] is None else size(flow["Bytes"]),
        age(flow["SecondsAgo"]),
        f"denied by {flow['Policy']}" if flow["Policy"] else flow["Verdict"],
    )


def port_words(protocol: str, port: int) -> str:
    """Format a port, such as `5432/tcp`. For a protocol without ports, return only the protocol."""
    return f"{port}/{protocol}" if port else protocol


def size(count: int) -> str:
    """Return a number of bytes as text, such as `1.5 MB`."""
    value, unit = float(count), 0
    while value >= STEP and unit < len(UNITS) - 1:
        value, unit = value / STEP, unit + 1
    return f"{value:.{1 if unit and value < 10 else 0}f} {UNITS[unit]}"


def age(seconds: float) -> str:
    """Format a duration in the largest unit that fits, such as `5 m` for minutes."""
    unit = next((unit for unit in ("d", "h", "m") if seconds >= SECONDS[unit]), "s")
    return f"{seconds / SECONDS[unit]:.0f} {unit}"


def parse_duration(text: str) -> int:
    """Parse a duration (`90`, `30s`, `5m`, `1h`, `3d`) into seconds; raise `LocalError` if it is invalid."""
    number, unit = (text[:-1], text[-1]) if text[-1:] in SECONDS else (text, "s")
    if not (number.isascii() and number.isdecimal() and 1 <= int(number[:9]) * SECONDS[unit] <= MAX_SINCE_S):
        raise LocalError(f"{text!r} is not a valid duration; write it like 30s, 5m, 1h or 3d, up to 8d")
    return int(number) * SECONDS[unit]


def merged(
    flows: Sequence[FlowReport], missing: Mapping[str, str], left_out: int, requests: Sequence[RequestCountReport] = ()
) -> FlowsReport:
    """Merge the flows of several hosts into one report.

    The client's host reports a UDP flow as allowed even if the server's host denies it. If a UDP flow is reported as
    both allowed and denied, only the denied flow is kept.
    """
    denied = {_pair(flow) for flow in flows if flow["Verdict"] == "denied" and flow["Protocol"] == "udp"}
    latest = sorted(
        (flow for flow in flows if flow["Verdict"] == "denied" or _pair(flow) not in denied),
        key=lambda flow: flow["SecondsAgo"],
    )
    return {
        "Flows": latest[:MAX_FLOWS],
        "Missing": dict(sorted(missing.items())),
        "Requests": sorted(requests, key=lambda row: (row["Policy"], row["Host"])),
        "LeftOut": left_out + max(0, len(latest) - MAX_FLOWS),
    }


def pair_key(client: FlowEndReport, server: FlowEndReport, protocol: str, port: int) -> PairKey:
    """Return a key for grouping flows by client, server, protocol, port and address family.

    All pods of one workload count as one client or server.
    """
    return _identity(client), _identity(server), protocol, port, ":" in server["Address"]


def _identity(end: FlowEndReport) -> str:
    return workload_of(end["Name"]) if end["ContainerID"] else end["Address"]


def _pair(flow: FlowReport) -> tuple[str, str, str, int]:
    return flow["From"]["Address"], flow["To"]["Address"], flow["Protocol"], flow["Port"]
