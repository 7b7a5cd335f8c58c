"""Flows: the recent connections between endpoints, as the JSON of `GET /flows`; filters and merging."""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import lru_cache
from math import inf
from typing import Literal, NotRequired, TypedDict

from weave.errors import LocalError
from weave.model.addresses import IPNetwork, ip_address, parse_network
from weave.model.containers.labels import workload_name_of
from weave.model.quota import order_by_quota

DEFAULT_SINCE_S = 300
COUNTED_S = 3600
"""Connections are counted for an hour."""
MAX_SINCE_S = 8 * 86400
"""The flow history is kept for eight days."""
MAX_FLOWS = 5000
"""The maximum number of flows in one response, about 2 MB of JSON."""
COUNTER_DELAY_S = 60
"""A packet is dated by the next poll of the flow counters, so it can seem this much newer than its denial."""
MIN_PREFIX_CHARACTERS = 3
"""The shortest id prefix that identifies a container, as in `weave ps`."""
UNKNOWN_CLIENT = "unknown-client"
"""The name of a client whose address a proxy has replaced. Its address in a flow is 0.0.0.0 or ::."""
INVALID_PACKET = "weave:invalid-packet"
"""Stands for the policy in the denial of an invalid packet. No manifest can have this name."""
INBOUND_PREFIX = "to "
"""Marks the quota that the external clients of one workload share."""
_PORT = re.compile(r"(tcp/|udp/)?[1-9][0-9]{0,4}|[1-9][0-9]{0,4}/(tcp|udp)", re.ASCII)
PairKey = tuple[str, str, str, int, bool]
"""The key of a flow: client, server, protocol, port, and an IPv6 flag."""


class FlowEndpointReport(TypedDict):
    """One endpoint of a flow: the client or the server."""

    Name: str
    """The display name: NAMESPACE/POD, a DNS name, a short container id, or else the address."""
    Address: str
    NickName: str
    """The nickname of the endpoint's host; empty for an external address."""
    ContainerID: str
    Workload: NotRequired[str]
    """PROJECT/SERVICE, for a container of Compose. `Name` may be an alias, which other projects use too."""


class FlowReport(TypedDict):
    """A flow: the connections from one client to one server port."""

    From: FlowEndpointReport
    To: FlowEndpointReport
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
    Probe: NotRequired[bool]
    """Present and true if the denied packets were probes of `weave check`."""
    DNSNames: NotRequired[list[str]]
    """The sorted names that the client has resolved to a server outside weave. The first is also the server's `Name`.
    The client has chosen these names, so they prove nothing."""
    Incomplete: NotRequired[bool]
    """Present and true if a quota has removed other flows of the client's workload in the requested time."""
    ProbeID: NotRequired[int]
    """Only between routers: the id of a denied packet that claims to be a probe."""


class HttpRequestCountReport(TypedDict):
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
    Requests: list[HttpRequestCountReport]
    """All HTTP request counters; the query does not filter them."""
    Missing: dict[str, str]
    """Hosts whose flows are not complete, and why."""
    LeftOut: int
    """Number of flows that did not fit into the response."""
    Watched: NotRequired[dict[str, int]]
    """By container ID: the seconds since the first recorded connection of its workload, at most the requested time."""


@dataclass(frozen=True, slots=True)
class FlowQuery:
    """A filter for flows. An empty field matches all flows."""

    source: str = ""
    """An address, a subnet, a name, a pod, a workload, a host, or the beginning of a container's id."""
    destination: str = ""
    port: str = ""
    """The server port: `5432`, `tcp/5432` or `5432/tcp`."""
    since_s: int = DEFAULT_SINCE_S
    only_denied: bool = False
    """Return only flows that network policy denied."""
    source_backends: frozenset[str] | None = None
    """The names and addresses of the backends, if `source` is a service."""
    destination_backends: frozenset[str] | None = None
    """The names and addresses of the backends, if `destination` is a service."""

    def __post_init__(self) -> None:
        """Raise `LocalError` for an invalid port."""
        if self.port and _PORT.fullmatch(self.port.lower()) is None:
            raise LocalError(f"{self.port!r} is not a valid port; write 5432 or tcp/5432")

    def matches(self, flow: FlowReport) -> bool:
        """Return whether a flow matches all fields of this filter."""
        return (
            (not self.only_denied or flow["Verdict"] == "denied")
            and set(filter(None, self.port.lower().split("/"))) <= {str(flow["Port"]), flow["Protocol"]}
            and _matches_service_or_endpoint(self.source_backends, self.source, flow["From"])
            and (
                _matches_service_or_endpoint(self.destination_backends, self.destination, flow["To"])
                or _matches_dns_name(self.destination, flow)
            )
        )


def matches_client_or_server(flow: FlowReport, selectors: Collection[str]) -> bool:
    """Return whether any of the filter values in `selectors` matches the client or the server of a flow."""
    return any(
        matches_endpoint(selector, flow["From"])
        or matches_endpoint(selector, flow["To"])
        or _matches_dns_name(selector, flow)
        for selector in filter(None, selectors)
    )


def _matches_dns_name(selector: str, flow: FlowReport) -> bool:
    return selector.lower().removesuffix(".") in flow.get("DNSNames", ())


def add_dns_names(flow: FlowReport, names: Collection[str]) -> FlowReport:
    """Return a flow with the names that its client has resolved to its server."""
    if not names:
        return flow
    return {**flow, "To": {**flow["To"], "Name": min(names)}, "DNSNames": sorted(names)}


def list_flow_containers(flows: Iterable[FlowReport]) -> dict[str, FlowEndpointReport]:
    """Return the clients and the servers of flows by container ID, except those outside weave."""
    endpoints = {endpoint["ContainerID"]: endpoint for flow in flows for endpoint in (flow["From"], flow["To"])}
    endpoints.pop("", None)
    return endpoints


def _matches_service_or_endpoint(
    containers: Collection[str] | None, selector: str, endpoint: FlowEndpointReport
) -> bool:
    if containers is None:
        return matches_endpoint(selector, endpoint)
    return endpoint["Name"] in containers or endpoint["Address"] in containers


def matches_endpoint(selector: str, endpoint: FlowEndpointReport) -> bool:
    """Return whether a value of `--from` or `--to` selects an endpoint. An empty value selects all."""
    if not selector or selector in (endpoint["Name"], endpoint["NickName"], endpoint["Address"]):
        return True
    if selector in (endpoint["ContainerID"], endpoint.get("Workload")):
        return True
    if len(selector) >= MIN_PREFIX_CHARACTERS and endpoint["ContainerID"].startswith(selector):
        return True
    network = parse_subnet_or_address(selector)
    address = None if network is None else ip_address(endpoint["Address"])
    return address is not None and network is not None and address.version == network.version and address in network


@lru_cache(maxsize=16)
def parse_subnet_or_address(selector: str) -> IPNetwork | None:
    """Parse a subnet or a single address; return None if the text is neither."""
    try:
        return parse_network(selector)
    except LocalError:
        return None


def merge_flows(
    flows: Sequence[FlowReport],
    missing: Mapping[str, str],
    left_out: int,
    requests: Sequence[HttpRequestCountReport] = (),
) -> FlowsReport:
    """Merge the flows of several hosts into one report.

    The client's host reports a UDP flow as allowed even if the server's host denies it. If a UDP flow is reported as
    both allowed and denied, the allowed flow is kept only if it continued after its last denial.
    """
    newest_first = sorted(flows, key=_age_of)
    last_denial_ages = {
        _connection_key(flow): flow["SecondsAgo"]
        for flow in reversed(newest_first)
        if flow["Verdict"] == "denied" and flow["Protocol"] == "udp"
    }
    latest = [
        flow
        for flow in newest_first
        if flow["Verdict"] == "denied"
        or flow["SecondsAgo"] + COUNTER_DELAY_S < last_denial_ages.get(_connection_key(flow), inf)
    ]
    return {
        "Flows": limit_flows(latest, MAX_FLOWS),
        "Missing": dict(sorted(missing.items())),
        "Requests": sorted(requests, key=lambda row: (row["Policy"], row["Host"])),
        "LeftOut": left_out + max(0, len(latest) - MAX_FLOWS),
    }


def limit_flows(flows: Sequence[FlowReport], limit: int) -> list[FlowReport]:
    """Return at most `limit` flows, the latest first. The busiest clients lose their oldest flows."""
    if len(flows) > limit:
        ordered = order_by_quota(sorted(flows, key=_age_of), quota_owner_of_flow)
        flows = mark_incomplete(ordered[:limit], set(map(quota_owner_of_flow, ordered[limit:])))
    return sorted(flows, key=_age_of)


def _age_of(flow: FlowReport) -> float:
    return flow["SecondsAgo"]


def mark_incomplete(flows: Iterable[FlowReport], owners: Collection[str]) -> list[FlowReport]:
    """Set `Incomplete` in the flows of these quota owners."""
    return [{**flow, "Incomplete": True} if owners and quota_owner_of_flow(flow) in owners else flow for flow in flows]


def quota_owner(client: FlowEndpointReport, server: FlowEndpointReport) -> str:
    """Return whose quota a flow uses. External clients have none of their own, because their number is unlimited."""
    return workload_or_address(client) if client["ContainerID"] else INBOUND_PREFIX + workload_or_address(server)


def quota_owner_of_flow(flow: FlowReport) -> str:
    """Return the `quota_owner` of a reported flow."""
    return quota_owner(flow["From"], flow["To"])


def collect_workloads(endpoints: Iterable[FlowEndpointReport]) -> dict[str, str]:
    """Map container ids to workloads. The encoded endpoints have no such field."""
    return {endpoint["ContainerID"]: endpoint["Workload"] for endpoint in endpoints if "Workload" in endpoint}


def build_flow_endpoint(columns: Sequence[str], workloads: Mapping[str, str]) -> FlowEndpointReport:
    """Return the endpoint with an encoded name, address, nickname and container id."""
    name, address, nickname, container = columns
    endpoint: FlowEndpointReport = {"Name": name, "Address": address, "NickName": nickname, "ContainerID": container}
    if workload := workloads.get(container):
        endpoint["Workload"] = workload
    return endpoint


def flow_group_key(client: FlowEndpointReport, server: FlowEndpointReport, protocol: str, port: int) -> PairKey:
    """Return a key for grouping flows by client, server, protocol, port and address family.

    All containers of one workload count as one client or server.
    """
    return workload_or_address(client), workload_or_address(server), protocol, port, ":" in server["Address"]


def workload_or_address(endpoint: FlowEndpointReport) -> str:
    """Return the workload of a container, or the address of any other endpoint."""
    if not endpoint["ContainerID"]:
        return endpoint["Address"]
    return endpoint.get("Workload") or workload_name_of(endpoint["Name"])


def _connection_key(flow: FlowReport) -> tuple[str, str, str, int]:
    return flow["From"]["Address"], flow["To"]["Address"], flow["Protocol"], flow["Port"]
